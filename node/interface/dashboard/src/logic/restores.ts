// What a restore brings back and what it replaces, for its confirmation. The site makes the actual choice.

import type { Backup, Container, Schemas } from "../api/types";

export const volumesOf = ({ volumes = {} }: Backup) => Object.keys(volumes);

/** The only volume of a backup that has no containers. */
export const loneVolume = (backup: Backup) => (backup.containers.length === 0 ? volumesOf(backup)[0] : undefined);

export const subjectOf = (backup: Backup) => backup.containers.join(", ") || `volume ${loneVolume(backup) ?? ""}`;

export const ofProject = (backups: Backup[] = [], { name, tenant }: Schemas["ProjectView"]) =>
  backups.filter((one) => one.project === name && (one.tenant ?? null) === (tenant ?? null));

/** The present containers that a restore removes. A fleet's member stays, and gets only its volumes back. */
export function replacedBy(backups: Backup[], present: Container[]): string[] {
  const holds = ({ containers, tenant, fleet }: Backup, one: Container) =>
    !fleet && !one.foreign && containers.includes(one.name) && (tenant ?? null) === (one.tenant ?? null);
  return present.filter((one) => backups.some((backup) => holds(backup, one))).map(({ name }) => name);
}

/** Of a project's backups, the oldest first: each container's newest up to `until`, or else its first after that. */
export function selection(backups: Backup[], until?: string): Backup[] {
  const timely = backups.findIndex(({ backup }) => backup === until) + 1 || backups.length;
  const chosen: Backup[] = [];
  for (const backup of [...backups.slice(0, timely).reverse(), ...backups.slice(timely)]) {
    if (!chosen.some(({ containers }) => containers.some((name) => backup.containers.includes(name))))
      chosen.push(backup);
  }
  return chosen;
}
