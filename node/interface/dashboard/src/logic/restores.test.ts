import { expect, test } from "vitest";
import type { Backup } from "../api/types";
import { container } from "./fixtures";
import { replacedBy, selection } from "./restores";

const backup = (id: string, name: string, fields: Partial<Backup> = {}) =>
  ({ backup: id, containers: [name], ...fields }) as Backup;

test.each([
  [undefined, "5 4 3"],
  ["2", "2 1 4"],
])("up to %s, a project gets the backups %s", (until, ids) => {
  const all = [backup("1", "db"), backup("2", "web"), backup("3", "db"), backup("4", "new"), backup("5", "web")];
  expect(selection(all, until).map((one) => one.backup)).toEqual(ids.split(" "));
});

test("a restore replaces neither a fleet's member nor the namesake of another tenant or operator", () => {
  const backups = [backup("1", "db"), backup("2", "till", { fleet: "till" }), backup("3", "web", { tenant: "acme" })];
  const present = [container("db"), container("db", { foreign: true }), container("till"), container("web")];
  expect(replacedBy(backups, present)).toEqual(["db"]);
});
