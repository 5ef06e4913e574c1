import { expect, test } from "vitest";
import { badgeOf, stateText, tallyStates, waitingText } from "./state";

const CRASH = {
  cause: "crashed",
  label: "crash loop",
  is_problem: true,
  crash_loop: true,
  failures: 5,
  summary: "",
} as const;

test("a crash is red and named, and a stop is grey", () => {
  expect(badgeOf({ state: "stopped", ending: CRASH })).toEqual({ label: "crash loop", tone: "bad" });
  expect(badgeOf({ state: "stopped" })).toEqual({ label: "stopped", tone: "idle" });
});

test("a container that has recovered is green", () => {
  expect(badgeOf({ state: "running", ending: { ...CRASH, is_problem: false } }).tone).toBe("good");
});

test("crashes are counted apart from stops", () => {
  const stopped = { state: "stopped" } as const;
  expect(tallyStates([{ ...stopped, ending: CRASH }, stopped, stopped])).toBe("2 stopped, 1 crash loop");
});

test("a pending change shows with the state", () => {
  expect(stateText({ state: "running", pending_since_ms: 1 })).toBe("running (pending)");
  expect(stateText({ state: "running" })).toBe("running");
});

test("a container that waits says for what", () => {
  const ending = { ...CRASH, summary: "was ended by a reboot of its site" };
  const waiting = { state: "stopped", ending, waits_for: "the ledger" } as const;
  expect(badgeOf(waiting)).toEqual({ label: "waiting", tone: "warn" });
  expect(waitingText(waiting)).toBe("was ended by a reboot of its site, and waits for the ledger");
});

test.each(["unknown", "stopped", "running"] as const)("an update hides the passing state %s", (state) => {
  expect(badgeOf({ state, updating: true, ending: CRASH })).toEqual({ label: "updating", tone: "busy" });
});
