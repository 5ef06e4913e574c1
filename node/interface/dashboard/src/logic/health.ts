// Converts between a health check and the texts of its inputs.

import type { Schemas } from "../api/types";

type Check = Schemas["HealthCheck"];

export type HealthDraft = ReturnType<typeof healthDraftOf>;

/** A line for the shell, or as in a Dockerfile a JSON array that needs none. */
function commandOf(text: string): string[] {
  try {
    const words: unknown = JSON.parse(text);
    if (Array.isArray(words) && words.every((word) => typeof word === "string")) return words;
  } catch {
    // A shell's test begins with a bracket too.
  }
  return ["/bin/sh", "-c", text];
}

function commandText(command: string[]): string {
  const [json, script = ""] = [JSON.stringify(command), command[2]];
  return JSON.stringify(commandOf(script)) === json && !/[\r\n]/.test(script) ? script : json;
}

/** The defaults are those of `godwit deploy`. */
export const healthDraftOf = (check?: Check | null) => ({
  health: check?.command ? (check.command.length > 0 ? "command" : "none") : "image",
  healthCommand: check?.command?.length ? commandText(check.command) : "",
  healthInterval: String((check?.interval_ms ?? 30_000) / 1000),
  healthTimeout: String((check?.timeout_ms ?? 30_000) / 1000),
  healthStart: String((check?.start_period_ms ?? 0) / 1000),
  healthRetries: String(check?.retries ?? 3),
});

/** Null stands for the image's check. */
export function healthOf(text: (input: keyof HealthDraft) => string): Check | null {
  if (text("health") !== "command") return text("health") === "none" ? { command: [] } : null;
  const ms = (input: keyof HealthDraft) => Math.round(Number(text(input)) * 1000);
  return {
    command: commandOf(text("healthCommand")),
    interval_ms: ms("healthInterval"),
    timeout_ms: ms("healthTimeout"),
    start_period_ms: ms("healthStart"),
    retries: Number(text("healthRetries")),
  };
}

export function healthText(check?: Check | null): string {
  const { health, healthCommand, healthInterval } = healthDraftOf(check);
  if (health === "command") return `${healthCommand}, every ${healthInterval} s`;
  return health === "none" ? "None" : "The image's, if it has one";
}
