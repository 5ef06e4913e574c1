// Converts between a schedule of backups and the texts of its inputs.

import type { Schemas } from "../api/types";
import { HOUR_MS } from "../format";

type Schedule = Schemas["BackupSchedule"];

export type ScheduleDraft = ReturnType<typeof scheduleDraftOf>;

/** An empty store stands for no schedule. */
export const scheduleDraftOf = (schedule?: Schedule | null) => ({
  backupStore: schedule?.store ?? "",
  backupHours: String(+((schedule?.every_ms ?? 24 * HOUR_MS) / HOUR_MS).toFixed(4)),
  backupKeep: String(schedule?.keep ?? 7),
  backupContent: schedule?.memory ? "memory" : "files",
});

export function scheduleOf(text: (input: keyof ScheduleDraft) => string): Schedule | null {
  if (text("backupStore") === "") return null;
  return {
    store: text("backupStore"),
    every_ms: Math.round(Number(text("backupHours")) * 3600) * 1000,
    keep: Number(text("backupKeep")),
    memory: text("backupContent") === "memory",
  };
}
