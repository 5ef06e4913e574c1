// The matrix of moves between the mesh's kinds of machine.

import { api } from "../api/client";
import type { Schemas } from "../api/types";
import type { Tone } from "../logic/state";
import { DataTable } from "./DataTable";
import { Loaded } from "./feedback";
import { Card } from "./layout";
import { Status } from "./values";

type Machine = Schemas["MachineView"];

/** The most sites that a heading names. */
const NAMED = 3;

const VERDICTS: Record<Schemas["PassageVerdict"], [Tone, string]> = {
  here: ["idle", "here"],
  "live-and-back": ["good", "live and back"],
  "live-one-way": ["warn", "live one way"],
  "restart-only": ["bad", "only by a restart"],
  never: ["bad", "never"],
  unknown: ["idle", "unknown"],
};

function names({ sites }: Machine): string {
  const first = sites.slice(0, NAMED).join(", ");
  return sites.length > NAMED ? `${first} and ${String(sites.length - NAMED)} more` : first;
}

function Passage({ verdict, cause }: Schemas["PassageView"]) {
  const [tone, words] = VERDICTS[verdict];
  return (
    <>
      <Status tone={tone}>{words}</Status>
      {cause && <div className="muted">{cause}</div>}
    </>
  );
}

function Source({ machine }: { machine: Machine }) {
  const advice = machine.advised_baseline ? [`more moves with the baseline ${machine.advised_baseline}`] : [];
  return (
    <>
      <bdi title={machine.sites.join(", ")}>{names(machine)}</bdi>
      {[`${machine.architecture}, Linux ${machine.kernel}`, ...machine.limits, ...advice].map((line) => (
        <div key={line} className="muted">
          {line}
        </div>
      ))}
    </>
  );
}

export function Machines() {
  const query = api.useQuery("get", "/v1/machines", {}, { refetchInterval: 10_000 });
  return (
    <Card title="Moves between sites" flush>
      <Loaded query={query}>
        {({ machines }) => (
          <DataTable
            rows={machines}
            rowKey={({ sites }) => sites.join()}
            empty={null}
            columns={[
              { title: "Started at", cell: (machine) => <Source machine={machine} /> },
              ...machines.map((target, column) => ({
                title: `To ${names(target)}`,
                cell: (source: Machine) => {
                  const passage = source.to[column];
                  return passage && (source !== target || source.sites.length > 1) && <Passage {...passage} />;
                },
              })),
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
