// The notice about a container that is changing or does not run well, with the remedy.

import { Link } from "wouter";
import { useMesh } from "../../api/live";
import type { Schemas } from "../../api/types";
import { ActionButton } from "../../components/actions";
import { Notice } from "../../components/feedback";
import { isOpen } from "../../components/values";
import { bytes, fromNow } from "../../format";
import { waitingText } from "../../logic/state";
import { cancelUpdate, revise, useRights, type View } from "./shared";

export function Pending({ view }: { view: View }) {
  if (view.pending_since_ms == null) return null;
  return (
    <Notice
      tone="info"
      title={`A change is pending (${fromNow(view.pending_since_ms)})`}
      remedy="Its site made it while cut off. It is in force there, and the ledger gets it when a quorum is back."
    />
  );
}

export function Condition({ view }: { view: View }) {
  const { ending, state, confinement } = view;
  const may = useRights(view);
  const handoff = [...useMesh().handoffs.values()].find(
    (open) => open.container === view.container && isOpen(open.state),
  );
  if (handoff) {
    const watch = <Link href={`/handoffs/${handoff.offer}`}>Watch it</Link>;
    return <Notice tone="info" title="A handoff is under way" action={watch} />;
  }
  if (view.updating) {
    return (
      <Notice
        tone="info"
        title="An update is under way"
        remedy="If the new revision fails, the one before runs again."
        action={
          may.revise && (
            <ActionButton size="xs" action={() => cancelUpdate(view)}>
              Cancel it
            </ActionButton>
          )
        }
      />
    );
  }
  if (state === "unknown") {
    return (
      <Notice tone="warning" title="Its site or that site's engine does not answer" remedy="It may still be running." />
    );
  }
  if (view.waits_for) return <Notice tone="warning" title={`It ${waitingText(view)}`} />;
  if (ending && ending.cause !== "stopped") return <Ending view={view} ending={ending} />;
  if (state === "failed") {
    return <Notice tone="error" title="Its site cannot run it" remedy="`godwit health` at that site says why." />;
  }
  // Its site has reported no cause.
  if (state === "stopped" && !ending && view.exit_code) {
    return (
      <Notice
        tone="warning"
        title={`It exited with code ${view.exit_code}`}
        remedy={view.stop_reason ?? "Its log may say why."}
      />
    );
  }
  if (!confinement?.violation) return null;
  return (
    <Notice
      tone="warning"
      title="Its constraints exclude its present site"
      remedy={`Migrate it: ${confinement.violation}.`}
    />
  );
}

function Ending({ view, ending }: { view: View; ending: Schemas["EndingView"] }) {
  const memory = ending.suggested_memory_bytes ?? 0;
  const isStopped = view.state === "stopped";
  // An update starts a container that has crashed.
  const raise = () => revise(view, { patch: { memory_bytes: memory } });
  const action = useRights(view).revise && memory > view.memory_bytes && (
    <ActionButton size="xs" action={raise}>
      {isStopped ? "Start with" : "Raise to"} {bytes(memory)}
    </ActionButton>
  );
  return (
    <Notice
      tone={ending.is_problem ? "error" : "info"}
      title={`It ${ending.summary}${ending.at_ms ? ` (${fromNow(ending.at_ms)})` : ""}`}
      remedy={ending.remedy}
      action={action}
    />
  );
}
