// The containers and fleets that an action on several of them, or on a whole project, concerns.

import type { Container, Schemas } from "../api/types";

type View = Schemas["ContainerView"];
type Fleet = Schemas["FleetView"];

export type Verb = "start" | "restart" | "stop";

/** An update stops its container only for a moment. */
export const isDown = ({ state, updating }: Container) => !updating && (state === "stopped" || state === "failed");

export const FITS: Record<Verb, (row: Container) => boolean> = {
  start: isDown,
  restart: (row) => !isDown(row),
  // A container that has exited may be waiting for its restart policy, or for its schedule.
  stop: (row) => !isDown(row) || row.ending?.cause !== "stopped",
};

/** A start or a restart of such a job would be a run. */
const isOnSchedule = ({ schedule, ending }: View) => Boolean(schedule) && ending?.cause !== "stopped";

/**
 * The parts of a project that get a request, in order. A fleet stands for its members, except that a member which has
 * exited is started by itself. A container starts before those that share its network, and stops after them.
 */
export function partsFor(verb: Verb, containers: View[], fleets: Fleet[]): (View | Fleet)[] {
  const stopped = fleets.filter(({ state }) => state === "stopped");
  const active = fleets.filter(({ state }) => state !== "stopped" && state !== "removing");
  const isSingle = ({ fleet }: View) => !fleet || (verb === "start" && active.some(({ name }) => name === fleet));
  const singles = containers
    .filter((one) => isSingle(one) && FITS[verb](one) && (verb === "stop" || !isOnSchedule(one)))
    .sort((a, b) => Number(Boolean(a.group?.network)) - Number(Boolean(b.group?.network)));
  if (verb === "stop") return [...active, ...singles.reverse()];
  return [...singles, ...(verb === "start" ? stopped : active.filter(({ schedule }) => !schedule))];
}

/** A group, which moves and is backed up as one, or a container outside any. */
export interface Unit {
  name: string;
  leader: View;
  members: View[];
}

export function unitsOf(containers: View[]): Unit[] {
  return [...Map.groupBy(containers, (one) => one.group?.leader ?? one.container)].flatMap(([id, members]) => {
    const leader = members.find(({ container }) => container === id) ?? members[0];
    return leader ? { name: members.map(({ name }) => name).join(", "), leader, members } : [];
  });
}

export function reasonToStay({ leader, members }: Unit): string | undefined {
  if (members.every((one) => one.state === "stopped" && !one.moves_as_files)) return "it is stopped";
  const { group, confinement } = leader;
  const constraints = group?.must_stay ?? (confinement?.must_stay ? confinement.summary : undefined);
  return constraints === undefined ? undefined : `no other site is allowed (${constraints})`;
}
