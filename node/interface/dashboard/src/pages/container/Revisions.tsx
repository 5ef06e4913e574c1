// A container's revisions, newest first, and the way back to an earlier one.

import { useQuery } from "@tanstack/react-query";
import { api, bodyOf, FOLLOW_LEDGER, http } from "../../api/client";
import type { Schemas } from "../../api/types";
import { Actor } from "../../components/Actor";
import { DialogButton, IN_ROW } from "../../components/actions";
import { DataTable } from "../../components/DataTable";
import { Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { StepProgress } from "../../components/StepProgress";
import { Status, When } from "../../components/values";
import { limits, NONE } from "../../format";
import { changesText } from "../../logic/revision";
import type { Tone } from "../../logic/state";
import { pathOf, rollBack, useRights, type View } from "./shared";

type Revision = Schemas["RevisionView"];

const TONES: Record<Revision["state"], Tone> = {
  current: "good",
  earlier: "idle",
  trial: "busy",
  "rolled-back": "bad",
  lost: "warn",
};

export function Revisions({ view }: { view: View }) {
  const revisions = api.useQuery("get", "/v1/containers/{container}/revisions", pathOf(view.container), FOLLOW_LEDGER);
  const may = useRights(view);
  return (
    <Card flush>
      <Loaded query={revisions}>
        {(rows) => (
          <DataTable
            rows={rows.toReversed()}
            rowKey={(row) => row.revision}
            empty={null}
            columns={[
              { title: "Revision", cell: (row) => row.revision },
              { title: "State", cell: (row) => <Status tone={TONES[row.state]}>{row.state.replace("-", " ")}</Status> },
              { title: "Image", cell: (row) => <span title={row.image_id}>{row.image}</span> },
              { title: "Limits", cell: limits, nowrap: true },
              {
                title: "Changes",
                cell: (row) => (
                  <>
                    {row.revision === 1 ? "deployed" : changesText(row.changes)}
                    <div className="muted">
                      {row.reason ?? (row.returns_to && `back to revision ${row.returns_to}`)}
                    </div>
                  </>
                ),
              },
              {
                title: "When",
                cell: (row) =>
                  row.time_ms ? <When ms={row.time_ms} /> : <Deployed container={view.container} revision={row} />,
              },
              { title: "User", cell: (row) => <Author container={view.container} revision={row} /> },
              may.revise && {
                title: "",
                cell: (row) => row.restorable && row.state === "earlier" && <RollBack view={view} to={row} />,
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

interface OfRevision {
  container: string;
  revision: Revision;
}

/** The record that has made a revision. The site has no index of them, and reads its blocks backwards for as long as the page asks. */
async function recordOf(of: OfRevision, signal: AbortSignal, cursor?: string): Promise<Schemas["FoundRecord"] | null> {
  const at = of.revision.time_ms ?? undefined;
  const query = {
    container: of.container,
    kind: at ? "revise" : "register",
    since_ms: at,
    until_ms: at,
    most: 1,
    cursor,
  };
  const { records, next } = await bodyOf(http.GET("/v1/records", { params: { query }, signal }));
  return records[0] ?? (next ? recordOf(of, signal, next) : null);
}

function useRecord(of: OfRevision) {
  const queryKey = ["revision's record", of.container, of.revision.time_ms];
  return useQuery({ queryKey, queryFn: ({ signal }) => recordOf(of, signal), staleTime: "static" }).data;
}

/** The time of the first revision, which only its block has. */
function Deployed(of: OfRevision) {
  const found = useRecord(of);
  return found ? <When ms={found.time_ms} /> : NONE;
}

function Author(of: OfRevision) {
  return <Actor actor={useRecord(of)?.record.actor} />;
}

function RollBack({ view, to }: { view: View; to: Revision }) {
  return (
    <DialogButton
      label="Roll back"
      title={`Roll ${view.name} back to revision ${to.revision}?`}
      button={{ ...IN_ROW, disabled: Boolean(view.updating) || Boolean(view.offer) }}
      action={() => rollBack(view, to.revision)}
      progress={<StepProgress step={{ task: "Try that revision" }} />}
    >
      <p>
        It gets <bdi>{to.image}</bdi> with that revision&apos;s settings. Another image, command, environment or port
        recreates it, which discards the files outside its volumes. The data in its volumes is not rolled back.
      </p>
    </DialogButton>
  );
}
