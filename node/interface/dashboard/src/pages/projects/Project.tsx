// One project: what needs attention, its services, their merged log, and its backups.

import { Layers } from "lucide-react";
import { Link, useSearchParams } from "wouter";
import { useBackups } from "../../api/backups";
import { api, FOLLOW_LEDGER } from "../../api/client";
import { useMesh, withLive } from "../../api/live";
import { useHasRole, useIdentity } from "../../api/session";
import type { Backup, Schemas } from "../../api/types";
import { Health, Use } from "../../components/ContainersTable";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded, Notice } from "../../components/feedback";
import { Card, Page } from "../../components/layout";
import { Ports } from "../../components/ports";
import { Problems } from "../../components/Problems";
import { ContainerLink, ContainerStatus, SiteLink, When } from "../../components/values";
import { duration, NONE, qualified } from "../../format";
import { merged, problemsOf, risksOf } from "../../logic/attention";
import { ofProject } from "../../logic/restores";
import { badgeOf, tallyStates } from "../../logic/state";
import { Controls } from "./Controls";
import { MergedLog } from "./MergedLog";
import { ProjectBackups } from "./ProjectBackups";
import { PARENT } from "./Run";

type View = Schemas["ContainerView"];

const REFRESH = { ...FOLLOW_LEDGER, refetchInterval: 5000 };

export default function Project() {
  const [address] = useSearchParams();
  const { tenant: own } = useIdentity();
  const [name, tenant] = [address.get("name") ?? "", address.get("tenant") ?? own ?? null];
  const { containers: live, sites } = useMesh();
  const projects = api.useQuery("get", "/v1/projects", {}, REFRESH);
  const allFleets = api.useQuery("get", "/v1/fleets", {}, REFRESH).data;
  const listed = projects.data?.find((one) => one.name === name && (one.tenant ?? null) === tenant);
  const containers = listed?.containers.map((view) => withLive(view, live.get(view.container))) ?? [];
  const fleets = allFleets?.filter((one) => !one.foreign && one.project === name && (one.tenant ?? null) === tenant);
  const project = { name, tenant, containers };
  return (
    <Page
      title={qualified(tenant, name) || "Project"}
      parent={PARENT}
      lead={tallyStates(containers)}
      actions={useHasRole("deployer") && listed && fleets && <Controls project={project} fleets={fleets} />}
    >
      <Problems problems={merged([...problemsOf(containers, sites), ...containers.flatMap(risksOf)], [])} />
      {fleets?.map((fleet) => (
        <FleetNotice key={fleet.fleet} fleet={fleet} />
      ))}
      <Loaded query={projects}>
        {() => (
          <>
            <Services project={project} />
            {listed && <MergedLog containers={containers} />}
            <ProjectBackups project={project} fleets={fleets ?? []} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

/** The table of services shows neither an empty slot nor a rollout. */
function FleetNotice({ fleet: { name, state, failure } }: { fleet: Schemas["FleetView"] }) {
  if (state === "ready" || state === "stopped") return null;
  return (
    <Notice
      tone={state === "updating" || state === "removing" ? "info" : "warning"}
      title={`The fleet ${name} is ${state.replace("-", " ")}`}
      remedy={failure}
      action={<Link href="/fleets">Go to Fleets</Link>}
    />
  );
}

function Services({ project }: { project: Schemas["ProjectView"] }) {
  const { containers } = project;
  const stored = ofProject(useBackups().data?.backups, project);
  const service = (row: View) => (
    <>
      <ContainerLink id={row.container} name={row.name} />
      <small className="detail">{row.image}</small>
    </>
  );
  return (
    <Card title="Services" flush>
      <DataTable
        rows={containers}
        rowKey={(row) => row.container}
        empty={
          <Empty icon={Layers} title="This project has no containers">
            Applying its Compose file brings them back, as does a restore of its backups.
          </Empty>
        }
        columns={[
          { title: "Service", cell: service },
          { title: "State", cell: (row) => <State of={row} /> },
          { title: "Site", cell: (row) => <SiteLink id={row.owner} name={row.owner_name} /> },
          containers.some((row) => row.ports?.length) && { title: "Ports", cell: (row) => <Ports view={row} /> },
          { title: "Standby", cell: (row) => <Standby of={row} />, nowrap: true },
          { title: "Last backup", cell: (row) => <LastBackup of={row} stored={stored} /> },
          { title: "Use", cell: (row) => <Use row={row} />, numeric: true },
        ]}
      />
    </Card>
  );
}

/** The state of a container that fails its check says so itself. */
function State({ of }: { of: View }) {
  return (
    <span className="stacked">
      <ContainerStatus of={of} />
      {of.health && of.health !== badgeOf(of).label && <Health of={of} />}
    </span>
  );
}

function Standby({ of: { protection } }: { of: View }) {
  if (!protection) return NONE;
  if (!protection.standby) return <span className="warn">none yet</span>;
  return (
    <>
      <SiteLink id={protection.standby} name={protection.standby_name} />
      <small className="detail">
        {protection.in_step
          ? "in step"
          : protection.copy
            ? `${duration(protection.copy_age_ms)} behind`
            : "no copy yet"}
      </small>
    </>
  );
}

/** A container's status lacks the backups of its predecessors, as after a restore, so the stores' list counts too. */
function LastBackup({ of: { name, backup }, stored }: { of: View; stored: Backup[] }) {
  const listed = stored.findLast(({ containers }) => containers.includes(name));
  const last = Math.max(backup?.last_ms ?? 0, listed?.taken_ms ?? 0);
  return (
    <>
      {last > 0 ? <When ms={last} /> : NONE}
      {backup?.schedule && <small className="detail">every {duration(backup.schedule.every_ms)}</small>}
    </>
  );
}
