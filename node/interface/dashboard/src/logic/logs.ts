// Finds the new lines between two reads of a log's end. The API gives a line neither a time nor a number.

import type { Schemas } from "../api/types";

type Line = Schemas["LogLine"];

/** The lines of `after` that follow its longest overlap with the end of `before`. */
export function newLines(before: Line[], after: Line[]): Line[] {
  const isOverlap = (length: number) =>
    before.slice(-length).every(({ line, stream }, at) => line === after[at]?.line && stream === after[at].stream);
  let length = Math.min(before.length, after.length);
  while (length > 0 && !isOverlap(length)) length--;
  return after.slice(length);
}
