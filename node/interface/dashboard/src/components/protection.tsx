// A container's protection against the loss of its site: the inputs that set it, and its state.

import { NativeSelect, TextInput } from "@mantine/core";
import { useState } from "react";
import { Link } from "wouter";
import { http } from "../api/client";
import type { Schemas } from "../api/types";
import { duration, time } from "../format";
import { DialogButton, IN_ROW, type Fields } from "./actions";
import { Notice } from "./feedback";
import { Card, Facts } from "./layout";
import { SiteLink } from "./values";

const ACTIONS: Record<Schemas["OnSiteLoss"], string> = {
  wait: "Wait for the site",
  restart: "Restart at a standby, with its files",
  resume: "Resume at a standby, with its memory unless it has synced since",
  rewind: "Resume at a standby from its last checkpoint, and lose later writes",
};

export function ProtectionInputs({ initial }: { initial?: Schemas["ProtectionView"] | null }) {
  const [action, setAction] = useState<string>(initial?.on_site_loss ?? "wait");
  return (
    <div className="fields">
      <NativeSelect
        name="on_site_loss"
        label="If its site is lost"
        data={Object.entries(ACTIONS).map(([value, label]) => ({ value, label }))}
        value={action}
        onChange={(event) => setAction(event.currentTarget.value)}
      />
      {action !== "wait" && (
        <TextInput
          name="checkpoint_every"
          label="Checkpoint every (s)"
          type="number"
          min={1}
          max={86_400}
          placeholder="5"
          defaultValue={initial ? initial.checkpoint_every_ms / 1000 : undefined}
        />
      )}
    </div>
  );
}

/** The values of `ProtectionInputs`, as fields of a deployment or an update. */
export const protectionOf = (fields: Fields) => ({
  on_site_loss: fields.text("on_site_loss") as Schemas["OnSiteLoss"],
  checkpoint_every_ms: fields.number("checkpoint_every", 1000) ?? undefined,
});

function writesOf({ in_step: inStep }: Schemas["ProtectionView"]) {
  if (inStep === true) return "The standby is in step, and has them all";
  return inStep === false ? "The standby is not in step" : "Those since the last checkpoint are not kept";
}

export function Protection({ view, mayChange }: { view: Schemas["ContainerView"]; mayChange: boolean }) {
  const { container, name, protection, takeover, memory_loss: loss } = view;
  const update = (fields: Fields) =>
    http.POST("/v1/containers/{container}/update", { params: { path: { container } }, body: protectionOf(fields) });
  const change = mayChange && (
    <DialogButton label="Change" title={`Protect ${name}`} submit="Save" button={IN_ROW} action={update}>
      <p>A protected container is cut off while its site cannot reach more than two thirds of the validators.</p>
      <ProtectionInputs initial={protection} />
    </DialogButton>
  );
  return (
    <>
      {protection?.problem && (
        <Notice
          tone="warning"
          title={protection.protected ? "Its protection is limited" : "It is not protected"}
          remedy={protection.problem}
        />
      )}
      {loss && (
        <Notice
          tone="warning"
          title={`It lost its memory at ${loss.site_name} (${time(loss.at_ms)})`}
          remedy={`It was restarted with its last files: ${loss.reason}`}
        />
      )}
      {takeover?.possible_second_copy && (
        <Notice
          tone="warning"
          title={`A second copy may run at ${takeover.from_name}`}
          remedy="That site ends its copy when it returns."
        />
      )}
      <Card title="Protection" actions={change}>
        <Facts
          facts={{
            "If its site is lost": ACTIONS[protection?.on_site_loss ?? "wait"],
            "Checkpoint every": protection && duration(protection.checkpoint_every_ms),
            Standby: protection?.standby && <SiteLink id={protection.standby} name={protection.standby_name} />,
            "Age of its copy": protection?.copy && `${duration(protection.copy_age_ms)} (${protection.copy})`,
            "Acknowledged writes": protection && writesOf(protection),
            "Commits wait": protection?.commit_wait_us && `${(protection.commit_wait_us / 1000).toFixed(1)} ms`,
            "Taken over from": takeover && <Link href={`/ledger?container=${container}`}>{takeover.from_name}</Link>,
            "State as of": takeover?.copy_taken_ms && time(takeover.copy_taken_ms),
          }}
        />
      </Card>
    </>
  );
}
