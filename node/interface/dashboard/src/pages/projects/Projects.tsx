// The Compose projects with their containers, and this site's last runs.

import { Button } from "@mantine/core";
import { Layers, Plus } from "lucide-react";
import { Link } from "wouter";
import { api, FOLLOW_LEDGER } from "../../api/client";
import { useMesh } from "../../api/live";
import { useHasRole } from "../../api/session";
import type { Schemas } from "../../api/types";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card, Page } from "../../components/layout";
import { Ports } from "../../components/ports";
import { ContainerLink, ContainerStatus, SiteLink, When } from "../../components/values";
import { qualified } from "../../format";
import { projectHref } from "../../logic/projects";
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
    <Page
      title="Projects"
      lead="The containers of each Compose file. A project's name leads to its logs, backups and controls."
      actions={apply}
    >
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
  const live = useMesh().containers;
  return (
    <Card title={<Link href={projectHref(name, tenant)}>{qualified(tenant, name)}</Link>} flush>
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
