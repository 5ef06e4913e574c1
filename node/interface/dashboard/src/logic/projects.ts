// A project's address, the words for the steps of its plan, and the variables of its kept file.

import { ApiError } from "../api/error";
import type { Schemas } from "../api/types";
import { linesOf } from "../format";
import type { Tone } from "./state";

/** The query by which a page's address names a project. */
export const projectQuery = (name: string, tenant?: string | null) =>
  new URLSearchParams({ name, ...(tenant && { tenant }) }).toString();

export const projectHref = (name: string, tenant?: string | null) => `/projects/view?${projectQuery(name, tenant)}`;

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

/** An `.env` file whose values the user fills in. */
export const blankVariables = (names: string[]) => names.map((name) => `${name}=`).join("\n");

/** Throws if a blank is left, because the update would empty a value such as a password. */
export function checkVariables(names: string[], env: string) {
  const lines = linesOf(env).map((line) => line.trim());
  const blank = names.filter((name) => lines.findLast((line) => line.startsWith(`${name}=`)) === `${name}=`);
  if (blank.length === 0) return;
  throw new ApiError(
    `No value is given for ${blank.join(", ")}`,
    'The site keeps none. Enter it under Variables, write `""` for an empty one, or delete the line.',
  );
}
