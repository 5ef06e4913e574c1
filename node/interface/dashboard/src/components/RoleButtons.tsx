// Proposes a member's promotion or demotion by one step.

import { Checkbox } from "@mantine/core";
import { api, bodyOf, http } from "../api/client";
import { ApiError } from "../api/error";
import { useMesh } from "../api/live";
import type { Site } from "../api/types";
import { plural } from "../format";
import { adjacentRoles, spareValidators } from "../logic/rights";
import { DialogButton, IN_ROW } from "./actions";
import { toast } from "./Toasts";

const DUTIES: Record<string, string> = {
  validator: "A validator votes on every block and on every change of the membership.",
  member: "A member runs containers, and does not vote.",
  observer: "An observer only follows the ledger. Its containers cannot move, so drain it first.",
};

async function propose({ site, name }: Site, role: string) {
  const { members } = await bodyOf(http.GET("/v1/members"));
  const member = members.find((one) => one.site === site);
  if (!member) throw new ApiError(`${name} is no longer a member`);
  await http.POST("/v1/proposals", { body: { action: { membership: { put: { ...member, role } } } } });
  toast(`Proposed ${name} as ${role}`);
}

export function RoleButtons({ site }: { site: Site }) {
  const validators = [...useMesh().sites.values()].filter(({ role }) => role === "validator");
  const twoThirdsSuffice = api.useQuery("get", "/v1/members", {}).data?.two_thirds_suffice;
  const { higher, lower } = adjacentRoles(site.role, validators.length);
  const button = (label: string, role: string) => {
    const after = validators.filter((one) => one.site !== site.site).concat(role === "validator" ? [site] : []);
    return (
      <DialogButton
        key={role}
        label={label}
        title={`${label} ${site.name} to ${role}?`}
        button={IN_ROW}
        action={() => propose(site, role)}
      >
        <p>{DUTIES[role]}</p>
        {after.length !== validators.length && (
          <p>
            The mesh then has {plural(after.length, "validator")}, of which{" "}
            {spareValidators(after, twoThirdsSuffice) || "none"} may fail.
          </p>
        )}
        {role === "validator" && site.foreign && <Checkbox label="Give another operator's site a vote" required />}
      </DialogButton>
    );
  };
  return [higher && button("Promote", higher), lower && button("Demote", lower)];
}
