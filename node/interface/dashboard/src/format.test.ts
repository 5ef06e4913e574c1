import { expect, test } from "vitest";
import { bytes, compareNames, duration, limits, MIB, remedyText } from "./format";

test("quantities get the unit that suits them", () => {
  expect([0, 1023, 1536, 64 * MIB].map(bytes)).toEqual(["0 B", "1023 B", "1.5 KiB", "64 MiB"]);
  expect([null, 80, 1219, 180_000].map(duration)).toEqual(["–", "80 ms", "1.22 s", "3 min"]);
});

test("a limit of 0 is left out", () => {
  expect(limits({ cpu_m: 0, memory_bytes: MIB })).toBe("1 MiB");
  expect(limits({ cpu_m: 0, memory_bytes: 0 })).toBe("None");
});

test("names are sorted by the numbers in them", () => {
  expect(compareNames({ name: "s2" }, { name: "s10" })).toBeLessThan(0);
});

test("a command in a remedy keeps its case", () => {
  expect(["godwit upgrade", "see the log"].map(remedyText)).toEqual(["Run `godwit upgrade`", "See the log"]);
});
