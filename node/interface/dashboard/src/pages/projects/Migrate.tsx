// Moves a project's containers and groups, one handoff after another, as `godwit migrate PROJECT` does.

import { bodyOf, http } from "../../api/client";
import { ApiError } from "../../api/error";
import type { Schemas } from "../../api/types";
import { DialogButton, type Fields } from "../../components/actions";
import { MIGRATE_BUTTON, TargetInput } from "../../components/migration";
import { Names, SKIPPED, useInTurn } from "../../components/tasks";
import { toast } from "../../components/Toasts";
import { isOpen } from "../../components/values";
import { reasonToStay, unitsOf, type Unit } from "../../logic/verbs";

const POLL_MS = 500;

/** Offers a container, waits for the end of its handoff, and returns its new site. */
async function move(container: string, body: Schemas["Migrate"]) {
  const path = await bodyOf(http.POST("/v1/containers/{container}/migrate", { params: { path: { container } }, body }));
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    const { state, winner, ended } = await bodyOf(http.GET("/v1/offers/{offer}", { params: { path } }));
    if (state === "done") return winner;
    if (!isOpen(state)) throw new ApiError(ended ?? "it has stayed", "its page under Handoffs has each site's answer");
  }
}

export function Migrate({ project: { name, containers } }: { project: Schemas["ProjectView"] }) {
  const { run, progress } = useInTurn({ label: "Migrate", done: "Migrated", noun: "service" });
  const units = unitsOf(containers);
  const movable = units.filter((unit) => !reasonToStay(unit));
  const migrate = async (fields: Fields) => {
    const to = fields.optional("target");
    let site = to;
    const send = async ({ leader }: Unit) => {
      if (leader.owner === site) return SKIPPED;
      const winner = await move(leader.container, to ? { to } : { prefer: site });
      site ??= winner ?? null;
      return winner;
    };
    toast(await run(movable, send));
  };
  return (
    <DialogButton
      label="Migrate"
      title={`Migrate ${name}`}
      button={MIGRATE_BUTTON}
      action={migrate}
      progress={progress}
    >
      <Names names={movable.map((unit) => unit.name)} />
      <p>
        They move one after another while this tab is open, and one that fails stays where it is. Without a target, the
        later ones prefer the site that wins the first.
      </p>
      {units.map(
        (unit) =>
          reasonToStay(unit) && (
            <p key={unit.name} className="warn">
              <code>{unit.name}</code> stays: {reasonToStay(unit)}
            </p>
          ),
      )}
      <TargetInput label="Target" owners={movable.map(({ leader }) => leader.owner)} />
    </DialogButton>
  );
}
