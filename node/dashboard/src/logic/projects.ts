// The words for the steps of a project's plan, before and after it is applied.

import type { Schemas } from "../api/types";
import type { Tone } from "./state";

const PLANNED: Record<string, { label: string; tone: Tone }> = {
  created: { label: "create", tone: "good" },
  revised: { label: "update in place", tone: "busy" },
  recreated: { label: "remove and create again", tone: "warn" },
  started: { label: "start", tone: "busy" },
  restarted: { label: "restart", tone: "busy" },
  constrained: { label: "change constraints", tone: "busy" },
  updated: { label: "copy files", tone: "busy" },
  removed: { label: "remove", tone: "bad" },
};

export function stepOf({ action, outcome }: Pick<Schemas["ProjectChange"], "action" | "outcome">): {
  label: string;
  tone: Tone;
} {
  if (action === "skipped") return { label: action, tone: "warn" };
  if (!outcome || action === "unchanged") return PLANNED[action] ?? { label: action, tone: "idle" };
  if (outcome === "done") return { label: action, tone: "good" };
  return { label: outcome.replace("-", " "), tone: outcome === "not-done" ? "idle" : "bad" };
}
