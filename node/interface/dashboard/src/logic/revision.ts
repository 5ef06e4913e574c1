// Turns an edited form into an update, and its outcome into a message.
//
// Invariant: a request names only what the user has changed, so all that the form cannot show stays as it is.

import { ApiError } from "../api/error";
import type { Schemas } from "../api/types";
import { linesOf, MIB, wordsOf } from "../format";
import { scheduleDraftOf, scheduleOf } from "./backups";
import { baselineOf } from "./baseline";
import { healthDraftOf, healthOf } from "./health";
import { parsePorts, portKey, portText } from "./ports";
import { sleepAfterMs, sleepText } from "./sleep";
import { parseVolumes } from "./volumes";

type Spec = Schemas["SpecView"];
type View = Pick<Schemas["ContainerView"], "image" | "cpu_m" | "memory_bytes">;

/** The texts of the form's inputs. */
export type Draft = ReturnType<typeof draftOf>;

/** Whether a text survives as one line of a text area. */
export const isOneLine = (text: string) => text.trim() !== "" && !/[\r\n]/.test(text);

export function splitVariable(variable: string): { name: string; value: string } {
  const [name = "", ...rest] = variable.split("=");
  return { name, value: rest.join("=") };
}

/** Whether a port answers only on some of the site's addresses. The form has no addresses, so an edit would open it. */
const isPrivate = (spec: Spec, port: Schemas["Port"]) => portKey(port) in (spec.options.network?.port_addresses ?? {});

export const hasPrivatePorts = (spec: Spec) => (spec.ports ?? []).some((port) => isPrivate(spec, port));

export function draftOf(view: View, spec: Spec) {
  return {
    image: view.image,
    cpu: view.cpu_m ? String(view.cpu_m / 1000) : "",
    memory: view.memory_bytes ? String(+(view.memory_bytes / MIB).toFixed(2)) : "",
    ports: (spec.ports ?? [])
      .filter((port) => !isPrivate(spec, port))
      .map(portText)
      .join(", "),
    entrySites: (spec.options.network?.entry_sites ?? []).join(", "),
    env: spec.env.filter(isOneLine).join("\n"),
    command: spec.command.join("\n"),
    newVolumes: "",
    restart: spec.options.restart ?? "no",
    sleepAfter: sleepText(spec.options.host?.sleep_after_ms),
    baseline: spec.options.host?.baseline ?? "",
    ...healthDraftOf(spec.options.health),
    ...scheduleDraftOf(spec.options.host?.backup),
  };
}

function environmentChanges(before: string[], after: string[]) {
  const wrong = after.findIndex((line) => !/^[^\s=]+=/.test(line) && !before.includes(line));
  if (wrong >= 0)
    throw new ApiError(`Variable ${wrong + 1} of the environment is not KEY=VALUE`, "Write one on each line.");
  const names = (lines: string[]) => lines.map((line) => splitVariable(line).name);
  const kept = new Set(names(after));
  return {
    set_env: after.filter((line) => !before.includes(line)),
    unset_env: names(before).filter((name) => !kept.has(name)),
  };
}

function portChanges(spec: Spec, before: Schemas["Port"][], after: Schemas["Port"][]) {
  const taken = after.find((port) => isPrivate(spec, port));
  if (taken) throw new ApiError(`Port ${taken.host} is limited to an address`, "Change it with `godwit update -p`.");
  return {
    add_ports: after.filter((port) => !before.map(portText).includes(portText(port))),
    remove_ports: before.map(portKey).filter((key) => !after.map(portKey).includes(key)),
  };
}

export function updateOf(view: View, spec: Spec, draft: Draft): Schemas["Revise"] {
  const before = draftOf(view, spec);
  const differs = (input: keyof Draft) => draft[input] !== before[input];
  const { named, unnamed } = parseVolumes(draft.newVolumes);
  const [present, backup] = [before, draft].map((texts) => scheduleOf((input) => texts[input]));
  const [presentHealth, health] = [before, draft].map((texts) => healthOf((input) => texts[input]));
  const host = {
    ...(JSON.stringify(backup) !== JSON.stringify(present) && { backup }),
    ...(differs("baseline") && { baseline: baselineOf(draft.baseline) ?? null }),
    ...(differs("sleepAfter") && { sleep_after_ms: sleepAfterMs(draft.sleepAfter) }),
  };
  const options = {
    ...(differs("restart") && { restart: draft.restart }),
    ...(JSON.stringify(health) !== JSON.stringify(presentHealth) && { health }),
    ...(Object.keys(host).length > 0 && { host }),
    ...(differs("entrySites") && { network: { entry_sites: wordsOf(draft.entrySites) } }),
    ...(Object.keys(named).length > 0 && { named_volumes: named }),
  };
  return {
    patch: {
      ...(differs("image") && { image: draft.image.trim() }),
      ...(differs("cpu") && { cpu_m: Math.round(Number(draft.cpu) * 1000) }),
      ...(differs("memory") && { memory_bytes: Math.round(Number(draft.memory) * MIB) }),
      ...(differs("command") && { command: linesOf(draft.command) }),
      ...(unnamed.length > 0 && { volumes: [...spec.volumes, ...unnamed] }),
      ...(Object.keys(options).length > 0 && { options }),
    },
    ...(differs("env") && environmentChanges(linesOf(before.env), linesOf(draft.env))),
    ...(differs("ports") && portChanges(spec, parsePorts(before.ports), parsePorts(draft.ports))),
  };
}

/** The message for an update that has succeeded. Throws for one that was rolled back. */
export function outcomeOf(name: string, { outcome, revision, restarts, reason, log }: Schemas["Revised"]): string {
  if (outcome === "unchanged") return `${name} is unchanged`;
  if (outcome === "waiting") return `${name} is updated after its run`;
  if (outcome !== "rolled-back") return `${name} is at revision ${revision}${restarts ? "" : ", without a restart"}`;
  const error = new ApiError(`The update has failed, and ${name} is back at revision ${revision}`, reason);
  error.output = log;
  throw error;
}

/** "memory, env.MODE": the changed fields, without the API's prefixes and units. */
export const changesText = (changes: string[]) =>
  changes
    .map((field) =>
      field.startsWith("env.") ? field : field.replace(/^options\.|_(bytes|ms?|s)$/g, "").replaceAll("_", " "),
    )
    .join(", ");
