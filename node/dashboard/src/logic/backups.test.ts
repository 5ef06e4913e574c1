import { expect, test } from "vitest";
import { scheduleDraftOf, scheduleOf } from "./backups";

test.each([null, { store: "vault", every_ms: 10_000, keep: 3, memory: true }])("the form keeps %j", (schedule) => {
  expect(scheduleOf((input) => scheduleDraftOf(schedule)[input])).toEqual(schedule);
});
