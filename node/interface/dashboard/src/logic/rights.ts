// The controls that a user gets. The site checks every request; this only decides what is shown.

import type { Site, UserRole } from "../api/types";

/** Whether this site may deploy at a site, drain it and list its images. */
export const isOwnHost = (site: Pick<Site, "foreign" | "role">) => !site.foreign && site.role !== "observer";

/**
 * A site's operator may stop and move a guest, but only the container's own operator may change it.
 * A fleet's member changes with its fleet.
 */
export function containerRights(
  role: UserRole,
  container: { foreign?: boolean; fleet?: string | null },
  owner?: { foreign?: boolean },
) {
  const operate = role !== "viewer" && !(container.foreign && owner?.foreign);
  return { operate, revise: operate && !container.foreign && !container.fleet };
}

const MEMBER_ROLES = ["observer", "member", "validator"];

/** The roles to which a member can be promoted and demoted. The last validator stays one. */
export function adjacentRoles(role: string, validators: number) {
  const rank = MEMBER_ROLES.indexOf(role);
  const isLast = role === "validator" && validators === 1;
  return { higher: MEMBER_ROLES[rank + 1], lower: isLast ? undefined : MEMBER_ROLES[rank - 1] };
}

/** The number of validators that may fail. Where the mesh allows it, exactly two thirds of one operator's are a quorum. */
export function spareValidators(validators: Pick<Site, "operator">[], twoThirdsSuffice = false) {
  const hasOneOperator = validators.every(({ operator }) => operator && operator === validators[0]?.operator);
  return Math.floor((validators.length - (twoThirdsSuffice && hasOneOperator ? 0 : 1)) / 3);
}
