// The Compose projects with their containers, and this site's last runs.

import { Button } from "@mantine/core";
import { Layers, Plus } from "lucide-react";
import { Link, useLocation } from "wouter";
import { api, bodyOf, FOLLOW_LEDGER, http } from "../../api/client";
import { useMesh } from "../../api/live";
import { useHasRole } from "../../api/session";
import type { Schemas } from "../../api/types";
import { DialogButton, IN_ROW } from "../../components/actions";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card, Page } from "../../components/layout";
import { Ports } from "../../components/ports";
import { ContainerLink, ContainerStatus, SiteLink, When } from "../../components/values";
import { plural, qualified } from "../../format";
import { RunStatus } from "./Run";

const REFRESH = { ...FOLLOW_LEDGER, refetchInterval: 5000 };

export default function Projects() {
  const projects = api.useQuery("get", "/v1/projects", {}, REFRESH);
  const mayDeploy = useHasRole("deployer");
  const apply = mayDeploy && (
    <Button component={Link} href="/projects/apply" leftSection={<Plus size={16} />}>
      Apply a file
    </Button>
  );
  return (
    <Page title="Projects" lead="The containers of each Compose file." actions={apply}>
      <Loaded query={projects}>
        {(rows) =>
          rows.length > 0 ? (
            rows.map((project) => <Project key={qualified(project.tenant, project.name)} project={project} />)
          ) : (
            <Card>
              <Empty icon={Layers} title="No projects yet">
                {mayDeploy
                  ? "Upload or paste a Compose file. You see the plan before anything changes."
                  : "A deployer or an admin can apply a Compose file."}
              </Empty>
            </Card>
          )
        }
      </Loaded>
      {mayDeploy && <Runs />}
    </Page>
  );
}

function Project({ project: { name, tenant, containers } }: { project: Schemas["ProjectView"] }) {
  const [, navigate] = useLocation();
  const live = useMesh().containers;
  const remove = async () => {
    const request = { params: { path: { project: name } }, body: { tenant } };
    const { run } = await bodyOf(http.POST("/v1/projects/{project}/down", request));
    navigate(`/projects/runs/${run}`);
  };
  const query = new URLSearchParams({ name, ...(tenant && { tenant }) }).toString();
  const actions = useHasRole("deployer") && (
    <>
      <Button {...IN_ROW} component={Link} href={`/projects/apply?${query}`}>
        Update
      </Button>
      <DialogButton label="Remove" title={`Remove ${name}?`} danger button={IN_ROW} action={remove}>
        <p>
          This stops and deletes {plural(containers.length, "container")}. The named volumes stay until you delete them
          under Volumes.
        </p>
      </DialogButton>
    </>
  );
  return (
    <Card title={qualified(tenant, name)} actions={actions} flush>
      <DataTable
        rows={containers}
        rowKey={(row) => row.container}
        empty={null}
        columns={[
          { title: "Container", cell: (row) => <ContainerLink id={row.container} name={row.name} /> },
          { title: "State", cell: (row) => <ContainerStatus of={live.get(row.container) ?? row} /> },
          { title: "Site", cell: (row) => <SiteLink id={row.owner} name={row.owner_name} /> },
          { title: "Image", cell: (row) => row.image },
          { title: "Ports", cell: (row) => <Ports view={row} /> },
          { title: "Revision", cell: (row) => row.revision, numeric: true },
        ]}
      />
    </Card>
  );
}

function Runs() {
  const runs = api.useQuery("get", "/v1/project-runs", {}, REFRESH).data?.filter(({ kind }) => kind !== "plan");
  if (!runs?.length) return null;
  return (
    <Card title="Recent runs" flush>
      <DataTable
        rows={runs}
        rowKey={(row) => row.run}
        pageSize={5}
        empty={null}
        columns={[
          {
            title: "Run",
            cell: (row) => (
              <Link href={`/projects/runs/${row.run}`}>
                {row.kind} {qualified(row.tenant, row.project)}
              </Link>
            ),
          },
          { title: "State", cell: (row) => <RunStatus run={row} /> },
          { title: "User", cell: (row) => row.user },
          { title: "Started", cell: (row) => <When ms={row.started_ms} /> },
        ]}
      />
    </Card>
  );
}
