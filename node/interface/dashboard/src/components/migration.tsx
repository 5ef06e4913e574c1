// What the dialogs that migrate a container and a project share.

import { NativeSelect, type ButtonProps } from "@mantine/core";
import { ArrowRightLeft } from "lucide-react";
import { sortedSites, useMesh } from "../api/live";
import { Notice } from "./feedback";

export const MIGRATE_BUTTON: ButtonProps = { variant: "filled", leftSection: <ArrowRightLeft size={16} /> };

/** The field `target`, which is empty for the best bidder. `owners` are the sites of the containers that are to move. */
export function TargetInput({ label, owners }: { label: string; owners: string[] }) {
  const targets = sortedSites(useMesh().sites)
    .filter((site) => owners.some((owner) => owner !== site.site) && site.role !== "observer" && site.state !== "away")
    .map((site) => ({ value: site.site, label: site.state === "red" ? `${site.name} (red)` : site.name }));
  return (
    <>
      {targets.length === 0 && (
        <Notice tone="warning" title="No other site is heard" remedy="An admin can invite one under Members." />
      )}
      <NativeSelect
        name="target"
        label={label}
        data={[{ value: "", label: "The best bidder" }, ...targets]}
        data-autofocus
      />
    </>
  );
}
