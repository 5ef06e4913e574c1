// The user or Kubernetes object that caused a record.

import type { Schemas } from "../api/types";
import { NONE } from "../format";

export function Actor({ actor }: { actor: Schemas["ActorView"] | null | undefined }) {
  if (!actor) return NONE;
  return (
    <span>
      <bdi>{actor.uid == null ? actor.user : `uid ${actor.uid}`}</bdi>{" "}
      <span className="muted">
        ({actor.via} at <bdi>{actor.site_name}</bdi>)
      </span>
    </span>
  );
}
