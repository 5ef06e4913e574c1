import { expect, test } from "vitest";
import { newLines } from "./logs";

const log = (letters: string) => letters.split("").map((line) => ({ line, stream: "stdout" as const }));

test.each([
  ["", "ab", "ab"],
  ["ab", "ab", ""],
  ["ab", "abc", "c"],
  ["abc", "cde", "de"],
  ["aa", "aaa", "a"],
  ["abab", "abac", "ac"],
  ["abc", "xy", "xy"],
])("after %j, the read %j adds %j", (before, after, added) => {
  expect(newLines(log(before), log(after))).toEqual(log(added));
});
