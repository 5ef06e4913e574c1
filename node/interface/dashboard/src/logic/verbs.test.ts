import { expect, test } from "vitest";
import type { Schemas } from "../api/types";
import { container, ending } from "./fixtures";
import { partsFor, reasonToStay, unitsOf, type Verb } from "./verbs";

const STOPPED = { state: "stopped", ending: ending("stopped") } as const;
const GROUP = { name: "pair", leader: "vpn" };
const fleet = (name: string, state: Schemas["FleetState"]) => ({ name, state }) as Schemas["FleetView"];

const CONTAINERS = [
  container("app", { group: { ...GROUP, network: "vpn" } }),
  container("db", STOPPED),
  container("idle", { ...STOPPED, fleet: "idle" }),
  container("nightly", { state: "stopped", schedule: "0 2 * * *", ending: ending("completed") }),
  container("suspended", { ...STOPPED, schedule: "0 2 * * *" }),
  container("vpn", { group: GROUP }),
  container("web", { fleet: "web" }),
  container("web-2", { ...STOPPED, fleet: "web" }),
];

test.each<[Verb, string]>([
  ["start", "db suspended web-2 idle"],
  ["restart", "vpn app web"],
  ["stop", "web app vpn nightly"],
])("%s of a project concerns %s", (verb, names) => {
  const parts = partsFor(verb, CONTAINERS, [fleet("idle", "stopped"), fleet("web", "ready")]);
  expect(parts.map(({ name }) => name).join(" ")).toBe(names);
});

test("a group is one unit, which its leader stands for", () => {
  expect(unitsOf(CONTAINERS)[0]).toMatchObject({ name: "app, vpn", leader: { name: "vpn" } });
});

test("a pinned group stays, as does a stopped container that cannot move as files", () => {
  const units = unitsOf([
    container("vpn", { group: { ...GROUP, must_stay: "--sites porto" } }),
    container("old", STOPPED),
    container("db", { ...STOPPED, moves_as_files: true }),
  ]);
  expect(units.map(reasonToStay)).toEqual(["no other site is allowed (--sites porto)", "it is stopped", undefined]);
});
