// What needs attention: the site's list of problems, completed from the states that the pages show and count.

import type { Container, Schemas, Site } from "../api/types";
import { nameList, shortId } from "../format";
import { waitingText } from "./state";

type Problem = Schemas["ProblemView"];
type Finding = Omit<Problem, "container">;

/** Its `problem` follows the container's name. */
function findingOf(one: Container): Finding | undefined {
  if (one.paused) {
    const remedy = "bring its site back in touch with more than two thirds of the validators";
    return { severity: "error", problem: "is cut off and paused", remedy };
  }
  if (one.waits_for) return { severity: "warning", problem: waitingText(one) };
  if (one.ending?.is_problem) return { severity: "error", problem: one.ending.summary, remedy: one.ending.remedy };
  if (one.state !== "failed") return undefined;
  return { severity: "error", problem: "cannot be run there", remedy: "`godwit health` at that site says why" };
}

/** One problem for each container that does not run well, and one for each silent site's containers together. */
export function problemsOf(containers: Container[], sites: Map<string, Pick<Site, "name">>): Problem[] {
  const siteName = (id: string) => sites.get(id)?.name ?? shortId(id);
  const single = containers.flatMap((one) => {
    const found = findingOf(one);
    if (!found) return [];
    return { ...found, problem: `${one.name} at ${siteName(one.owner)} ${found.problem}`, container: one.container };
  });
  const unknown = containers.filter(({ state }) => state === "unknown");
  const silent = [...Map.groupBy(unknown, ({ owner }) => owner)].map(([site, its]): Problem => ({
    severity: "warning",
    problem: `${siteName(site)} or its engine does not answer, so the state of ${nameList(its.map(({ name }) => name))} is unknown`,
    remedy: "`godwit health` at that site says why",
  }));
  return [...single, ...silent];
}

/** Errors come first, and among equals the containers. `reported` is polled, so `live` wins for the same container. */
export function merged(live: Problem[], reported: Problem[]): Problem[] {
  const named = new Set(live.flatMap(({ container }) => container ?? []));
  const all = [...live, ...reported.filter(({ container }) => !container || !named.has(container))];
  return all.sort((a, b) => Number(b.severity === "error") - Number(a.severity === "error"));
}

/** The troubles of a container's standby and backups, which leave its state as it is. */
export function risksOf({ name, container, protection, backup }: Schemas["ContainerView"]): Problem[] {
  const risks: Problem[] = [];
  const add = (problem: string, remedy?: string | null) =>
    risks.push({ severity: "warning", problem, remedy, container });
  if (protection?.problem)
    add(`${name} is ${protection.protected ? "not fully" : "not"} protected`, protection.problem);
  if (backup?.problem) add(`Backup of ${name}: ${backup.problem}`, backup.remedy);
  return risks;
}
