import { expect, test } from "vitest";
import { merged, problemsOf } from "./attention";
import { container, ending } from "./fixtures";

const SITES = new Map([["s1", { name: "porto" }]]);
const UNHEALTHY = ending("unhealthy", { is_problem: true, summary: "fails its health check", remedy: "see its log" });

test("an unhealthy container is named once, with its remedy, before the site's own problems", () => {
  const live = problemsOf([container("web"), container("db", { ending: UNHEALTHY })], SITES);
  const all = merged(live, [
    { severity: "warning", problem: "a note" },
    { severity: "error", problem: "the disk is full" },
    { severity: "warning", problem: "db at porto crashed, and runs again", container: "db" },
  ]);
  expect(all.map(({ problem }) => problem)).toEqual([
    "db at porto fails its health check",
    "the disk is full",
    "a note",
  ]);
  expect(all[0]?.remedy).toBe("see its log");
});

test("the containers of a silent site are one problem", () => {
  const lost = ["a", "b", "c"].map((name) => container(name, { state: "unknown" }));
  expect(problemsOf(lost, SITES).map(({ problem }) => problem)).toEqual([expect.stringMatching(/^porto.*a, b and c/)]);
});
