// The fleets: which site has which revision, what each slot waits for, and why a rollout has stopped.

import { NumberInput } from "@mantine/core";
import { Boxes } from "lucide-react";
import { api, FOLLOW_LEDGER, http } from "../api/client";
import { useHasRole } from "../api/session";
import type { Schemas } from "../api/types";
import { ActionButton, DialogButton, IN_ROW } from "../components/actions";
import { DataTable } from "../components/DataTable";
import { Empty, Loaded, Notice } from "../components/feedback";
import { Card, Facts, Page } from "../components/layout";
import { Bar, ContainerLink, Status } from "../components/values";
import { duration, NONE, plural, qualified } from "../format";
import type { Tone } from "../logic/state";

type View = Schemas["FleetView"];

/** A member's health changes without a record in the ledger. */
const REFRESH = { ...FOLLOW_LEDGER, refetchInterval: 2000 };

const FLEET_TONES: Record<View["state"], Tone> = {
  ready: "good",
  updating: "busy",
  "rolling-back": "warn",
  paused: "bad",
  incomplete: "warn",
  stopped: "idle",
  removing: "busy",
};

const SLOTS: Record<Schemas["SlotState"], { tone: Tone; detail?: string }> = {
  ready: { tone: "good" },
  waiting: { tone: "idle", detail: "It waits for bids, the image or its turn." },
  starting: { tone: "busy", detail: "It is not healthy yet." },
  updating: { tone: "busy" },
  stopping: { tone: "busy" },
  stopped: { tone: "idle" },
  asleep: { tone: "idle", detail: "It takes a new revision when it wakes." },
  unhealthy: { tone: "bad", detail: "It fails its health check." },
  behind: { tone: "warn", detail: "The rollout is paused." },
  silent: { tone: "warn", detail: "Its site does not answer, and catches up when it returns." },
  drained: { tone: "idle", detail: "Its site is drained or has no engine, and catches up afterwards." },
  blocked: { tone: "bad" },
  failed: { tone: "bad" },
};

const pathOf = ({ fleet }: View) => ({ params: { path: { fleet } } });

function ruleText({ every_site, each_client, replicas }: View["options"]) {
  if (each_client) return "one for each vehicle";
  return every_site ? "one at every site" : plural(replicas ?? 0, "replica");
}

export default function Fleets() {
  const fleets = api.useQuery("get", "/v1/fleets", {}, REFRESH);
  return (
    <Page title="Fleets" lead="Services that run as replicas, at every site, or for each vehicle.">
      <Loaded query={fleets}>
        {(rows) =>
          rows.length > 0 ? (
            rows.map((view) => <Fleet key={view.fleet} view={view} />)
          ) : (
            <Card>
              <Empty icon={Boxes} title="No fleets yet">
                A Compose service with several replicas or with mode: global becomes a fleet.
              </Empty>
            </Card>
          )
        }
      </Loaded>
    </Page>
  );
}

function Fleet({ view }: { view: View }) {
  const { options, slots, state } = view;
  const mayChange = useHasRole("deployer") && !view.foreign && state !== "removing";
  const ready = slots.filter((slot) => slot.state === "ready" || slot.state === "asleep").length;
  const hasErrors = Boolean(view.failure) || slots.some((slot) => slot.reason);
  return (
    <Card title={qualified(view.tenant, view.name)} actions={mayChange && <Controls view={view} />} flush>
      <div className="card-body form">
        <Facts
          facts={{
            State: <Status tone={FLEET_TONES[state]}>{state.replace("-", " ")}</Status>,
            Ready: (
              <span className="load">
                <Bar share={ready / Math.max(slots.length, 1)} label="Ready members" tone="good" />
                {ready} of {slots.length}
              </span>
            ),
            Serving: `${slots.filter((slot) => slot.serves).length} of ${slots.length}`,
            Schedule: view.schedule,
            Rule: ruleText(options),
            "Vehicle labels": options.client_labels?.join(", "),
            Revision: view.revision,
            Image: view.image,
            Constraints: view.constraints || null,
            "Replaced after": options.replace_after_ms ? duration(options.replace_after_ms) : null,
          }}
        />
        {view.failure && <Notice tone="error" title={view.failure} />}
        {mayChange && hasErrors && <Failures view={view} />}
      </div>
      <DataTable
        rows={slots}
        rowKey={(slot) => slot.container ?? slot.name}
        empty={null}
        columns={[
          {
            title: "Member",
            cell: ({ container, name }) => (container ? <ContainerLink id={container} name={name} /> : name),
          },
          ...(options.each_client ? [{ title: "Vehicle", cell: (slot: Schemas["SlotView"]) => slot.client_name }] : []),
          { title: "Site", cell: (slot) => slot.site_name ?? NONE },
          { title: "Revision", cell: (slot) => slot.revision ?? NONE, numeric: true },
          { title: "State", cell: (slot) => <Status tone={SLOTS[slot.state].tone}>{slot.state}</Status> },
          { title: "Detail", cell: (slot) => slot.reason ?? SLOTS[slot.state].detail },
        ]}
      />
    </Card>
  );
}

/** The sites' own errors, which may quote the specification and so are shown to deployers only. */
function Failures({ view }: { view: View }) {
  const failures = api.useQuery("get", "/v1/fleets/{fleet}/failures", pathOf(view), FOLLOW_LEDGER).data;
  return failures?.map(({ site_name, lines }) => (
    <pre key={site_name} className="log" role="log" aria-label={`The error at ${site_name}`} tabIndex={0}>
      {`${site_name}: ${lines.join("\n")}`}
    </pre>
  ));
}

function Controls({ view }: { view: View }) {
  const { name, options, state } = view;
  const change = (body: Schemas["ChangeFleet"]) => http.POST("/v1/fleets/{fleet}", { ...pathOf(view), body });
  const remove = () =>
    http.DELETE("/v1/fleets/{fleet}", { params: { ...pathOf(view).params, query: { force: true } } });
  return (
    <>
      {state === "paused" && (
        <ActionButton {...IN_ROW} action={() => change({ revise: {} })}>
          Resume
        </ActionButton>
      )}
      {!options.every_site && !options.each_client && (
        <DialogButton
          label="Scale"
          title={`Scale ${name}`}
          button={IN_ROW}
          action={(fields) => change({ options: { replicas: fields.number("replicas") } })}
        >
          <NumberInput
            name="replicas"
            label="Replicas"
            defaultValue={options.replicas ?? 0}
            allowDecimal={false}
            allowNegative={false}
            required
          />
        </DialogButton>
      )}
      {view.revisions.some(({ revision }) => revision < view.revision) && (
        <DialogButton
          label="Roll back"
          title={`Roll back ${name}?`}
          button={IN_ROW}
          action={() => change({ rollback: {} })}
        >
          <p>A rollout returns its members to the last revision that worked.</p>
        </DialogButton>
      )}
      {state === "stopped" ? (
        <ActionButton {...IN_ROW} action={() => change({ stopped: false })}>
          Start
        </ActionButton>
      ) : (
        <DialogButton label="Stop" title={`Stop ${name}?`} button={IN_ROW} action={() => change({ stopped: true })}>
          <p>The processes of all members end. Their files stay, and they can be started again.</p>
        </DialogButton>
      )}
      <DialogButton label="Remove" title={`Remove ${name}?`} danger button={IN_ROW} action={remove}>
        <p>All members are stopped and deleted with their files. Only their volumes stay.</p>
      </DialogButton>
    </>
  );
}
