import { expect, test } from "vitest";
import { adjacentRoles, containerRights, isOwnHost, spareValidators } from "./rights";

const [OWN, FOREIGN] = [{ foreign: false }, { foreign: true }];

test.each([
  ["viewer", OWN, OWN, false, false],
  ["deployer", OWN, FOREIGN, true, true],
  ["admin", FOREIGN, OWN, true, false],
  ["admin", { fleet: "web" }, OWN, true, false],
  ["admin", FOREIGN, FOREIGN, false, false],
] as const)("the rights of a %s to the container %j at the site %j", (role, container, owner, operate, revise) => {
  expect(containerRights(role, container, owner)).toEqual({ operate, revise });
});

test("a role changes by one step, and the last validator stays", () => {
  expect(adjacentRoles("member", 1)).toEqual({ higher: "validator", lower: "observer" });
  expect(adjacentRoles("observer", 1)).toEqual({ higher: "member" });
  expect(adjacentRoles("validator", 2)).toEqual({ lower: "member" });
  expect(adjacentRoles("validator", 1)).toEqual({});
});

test("another operator's site and an observer offer no deployment and no drain", () => {
  const sites = [
    { ...OWN, role: "member" },
    { ...FOREIGN, role: "member" },
    { ...OWN, role: "observer" },
  ];
  expect(sites.map(isOwnHost)).toEqual([true, false, false]);
});

test("one of three validators may fail only if all have one operator, and the mesh allows it", () => {
  const [ours, theirs] = [{ operator: "a" }, { operator: "b" }];
  expect(spareValidators([ours, ours, ours], true)).toBe(1);
  expect(spareValidators([ours, ours, ours], false)).toBe(0);
  expect(spareValidators([ours, ours, theirs], true)).toBe(0);
  expect(spareValidators([ours, ours, ours, theirs], true)).toBe(1);
});
