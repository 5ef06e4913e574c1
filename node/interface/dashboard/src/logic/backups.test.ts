import { expect, test } from "vitest";
import { keptText, scheduleDraftOf, scheduleOf } from "./backups";

const calendar = { at: "02:30 Europe/Berlin", keep_daily: 0, keep_weekly: 4, keep_monthly: 12 };
const nightly = { store: "vault", every_ms: 86_400_000, keep: 3, memory: true, calendar };
const frequent = { ...nightly, every_ms: 10_000, calendar: { ...calendar, at: null } };

test.each([null, nightly, frequent])("the form keeps %j", (schedule) => {
  expect(scheduleOf((input) => scheduleDraftOf(schedule)[input])).toEqual(schedule);
});

test("the kept backups are listed without the rules that keep none", () => {
  expect(keptText(nightly)).toBe("3 newest, 4 weekly, 12 monthly");
});
