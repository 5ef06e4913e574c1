// A plan, an apply or a removal of a project, followed until it ends.

import type { ReactNode } from "react";
import { api } from "../../api/client";
import type { Schemas } from "../../api/types";
import { DataTable } from "../../components/DataTable";
import { Loaded, Loading, Notice } from "../../components/feedback";
import { Card, Page } from "../../components/layout";
import { Status } from "../../components/values";
import { capitalize, NONE, qualified } from "../../format";
import { stepOf } from "../../logic/projects";
import { changesText } from "../../logic/revision";

type Run = Schemas["ProjectRun"];

const POLL_MS = 500;
const TITLES = { plan: "Plan for", apply: "Changes to", down: "Removal of" };
const TONES = { running: "busy", done: "good", failed: "bad" } as const;

export const PARENT = { label: "Projects", href: "/projects" };

export default function RunPage({ id }: { id: string }) {
  return (
    <Page title="Run" parent={PARENT}>
      <RunReport id={id} />
    </Page>
  );
}

export function RunStatus({ run }: { run: Run }) {
  return <Status tone={TONES[run.state]}>{run.kind === "plan" && run.state === "done" ? "ready" : run.state}</Status>;
}

/** `footer` renders the next steps. */
export function RunReport({ id, footer }: { id: string; footer?: (run?: Run) => ReactNode }) {
  const query = api.useQuery(
    "get",
    "/v1/project-runs/{run}",
    { params: { path: { run: id } } },
    {
      refetchInterval: ({ state }) => state.data?.state === "running" && !state.error && POLL_MS,
    },
  );
  return (
    <>
      <Loaded query={query}>
        {(run) => (
          <Card
            title={`${TITLES[run.kind]} ${qualified(run.tenant, run.project)}`}
            actions={<RunStatus run={run} />}
            flush
          >
            {run.error && <Notice tone="error" title={capitalize(run.error)} remedy={run.remedy} />}
            <Steps run={run} />
            {run.notes.length > 0 && (
              <pre className="log" role="log" aria-label="Notes" tabIndex={0}>
                {run.notes.join("\n")}
              </pre>
            )}
          </Card>
        )}
      </Loaded>
      {footer?.(query.data)}
    </>
  );
}

function Steps({ run }: { run: Run }) {
  return (
    <DataTable
      rows={run.changes}
      rowKey={(row) => row.container}
      pageSize={100}
      empty={run.state === "running" && <Loading />}
      columns={[
        { title: "Container", cell: (row) => row.container },
        { title: "Step", cell: (row) => <Status tone={stepOf(row).tone}>{stepOf(row).label}</Status> },
        run.changes.some((row) => row.site) && { title: "Site", cell: (row) => row.site ?? NONE },
        run.changes.some((row) => row.changes.length > 0) && {
          title: "Changes",
          cell: ({ changes, restarts, recreates }) => {
            const how = recreates ? "recreated" : `${restarts ? "with" : "without"} a restart`;
            return changes.length > 0 ? `${changesText(changes)} (${how})` : NONE;
          },
        },
        run.changes.some((row) => row.reason) && { title: "Reason", cell: (row) => row.reason ?? NONE },
      ]}
    />
  );
}
