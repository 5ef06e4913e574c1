import { expect, test } from "vitest";
import { healthDraftOf, healthOf } from "./health";

test.each([
  [["/bin/sh", "-c", "[ -e /ready ]"]],
  [["/bin/sh", "-c", "a\nb"]],
  [["/bin/sh", "-c", "[]"]],
  [["/check", "a b"]],
])("the command %j survives an input of one line", (command) => {
  const check = { command, interval_ms: 1500, timeout_ms: 1, start_period_ms: 0, retries: 2 };
  expect(healthOf((input) => healthDraftOf(check)[input].replace("\n", ""))).toEqual(check);
});
