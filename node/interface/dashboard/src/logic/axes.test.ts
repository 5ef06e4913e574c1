import { expect, test } from "vitest";
import { bytes, cores } from "../format";
import { BINARY_STEPS, WHOLE_STEPS } from "./axes";

test.each([
  ["CPU", WHOLE_STEPS, cores],
  ["memory", BINARY_STEPS, bytes],
] as const)("no two ticks of a %s axis read the same", (_, steps, format) => {
  for (const step of steps) {
    const labels = [0, 1, 2, 3, 4, 5].map((tick) => format(tick * step));
    expect([...new Set(labels)]).toEqual(labels);
  }
});
