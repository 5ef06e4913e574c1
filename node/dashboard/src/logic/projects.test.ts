import { expect, test } from "vitest";
import { stepOf } from "./projects";

test("a step reads as done only if it was done", () => {
  const outcomes = [undefined, "done", "rolled-back", "not-done"] as const;
  expect(outcomes.map((outcome) => stepOf({ action: "revised", outcome }).label)).toEqual([
    "update in place",
    "revised",
    "rolled back",
    "not done",
  ]);
});

test("a skipped step reads the same in the plan and after the run", () => {
  expect(stepOf({ action: "skipped", outcome: "not-done" })).toEqual(stepOf({ action: "skipped" }));
});
