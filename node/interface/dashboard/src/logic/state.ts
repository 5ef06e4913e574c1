// The word and the colour that stand for a container's state.

import type { Container, Schemas } from "../api/types";
import { count } from "../format";

export type Tone = "good" | "bad" | "busy" | "warn" | "idle";

export type Stateful = Pick<
  Container,
  "state" | "ending" | "pending_since_ms" | "waits_for" | "updating" | "asleep" | "paused"
>;

const TONES: Record<Schemas["ContainerState"], Tone> = {
  running: "good",
  moving: "busy",
  frozen: "busy",
  stopped: "idle",
  failed: "bad",
  unknown: "warn",
};

export function badgeOf(of: Stateful): { label: string; tone: Tone } {
  const { state, ending, waits_for, updating, asleep, paused } = of;
  if (paused) return { label: "paused", tone: "bad" };
  if (updating) return { label: "updating", tone: "busy" };
  if (asleep && state === "running") return { label: "asleep", tone: "idle" };
  if (waits_for) return { label: "waiting", tone: "warn" };
  if (ending?.is_problem) return { label: ending.label, tone: "bad" };
  const hasCompleted = state === "stopped" && ending?.cause === "completed";
  return { label: hasCompleted ? ending.label : state, tone: TONES[state] };
}

/** The badge's word, with the mark of a change that the ledger does not have yet. */
export const stateText = (of: Stateful) => badgeOf(of).label + (of.pending_since_ms == null ? "" : " (pending)");

/** Why a container that a reboot has stopped is not started, in words that follow its name. */
export function waitingText({ ending, waits_for }: Stateful): string {
  return `${ending ? `${ending.summary}, and ` : ""}waits for ${waits_for}`;
}

/** How often each label occurs, the most frequent first. */
export function counted(labels: string[]): [string, number][] {
  const counts = new Map<string, number>();
  for (const label of labels) counts.set(label, (counts.get(label) ?? 0) + 1);
  return [...counts].sort((a, b) => b[1] - a[1]);
}

/** "3 green, 1 red". */
export const tally = (labels: string[]) =>
  counted(labels)
    .map(([label, n]) => `${count(n)} ${label}`)
    .join(", ");

export const tallyStates = (containers: Iterable<Stateful>) => tally([...containers].map((one) => badgeOf(one).label));
