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
  backupAt: schedule?.calendar?.at ?? "",
  backupDaily: String(schedule?.calendar?.keep_daily ?? 0),
  backupWeekly: String(schedule?.calendar?.keep_weekly ?? 0),
  backupMonthly: String(schedule?.calendar?.keep_monthly ?? 0),
  backupContent: schedule?.memory ? "memory" : "files",
});

export function scheduleOf(text: (input: keyof ScheduleDraft) => string): Schedule | null {
  if (text("backupStore") === "") return null;
  return {
    store: text("backupStore"),
    every_ms: Math.round(Number(text("backupHours")) * 3600) * 1000,
    keep: Number(text("backupKeep")),
    memory: text("backupContent") === "memory",
    calendar: {
      at: text("backupAt").trim() || null,
      keep_daily: Number(text("backupDaily")),
      keep_weekly: Number(text("backupWeekly")),
      keep_monthly: Number(text("backupMonthly")),
    },
  };
}

/** "7 newest, 4 weekly": the backups that stay. */
export function keptText({ keep, calendar }: Schedule) {
  const older = { daily: calendar?.keep_daily, weekly: calendar?.keep_weekly, monthly: calendar?.keep_monthly };
  return Object.entries({ newest: keep, ...older })
    .flatMap(([kind, count]) => (count ? [`${count} ${kind}`] : []))
    .join(", ");
}
