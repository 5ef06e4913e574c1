import { expect, test } from "vitest";
import { blankVariables, checkVariables, stepOf } from "./projects";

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

test("a kept variable must be filled in, emptied on purpose, or deleted", () => {
  const names = ["KEY", "MODE"];
  expect(() => checkVariables(names, blankVariables(names))).toThrow("KEY, MODE");
  expect(() => checkVariables(names, "KEY= \r\nMODE=a")).toThrow(/for KEY$/);
  for (const env of ['KEY=""', "KEY=\nKEY=pasted\nNEW="]) expect(() => checkVariables(names, env)).not.toThrow();
});
