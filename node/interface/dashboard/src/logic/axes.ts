// The distances between a chart's ticks. None is finer than its labels, or two ticks would read the same.

import { MIB } from "../format";

/** For thousandths of a core, milliseconds and counts. */
export const WHOLE_STEPS = Array.from({ length: 9 }, (_, power) => [1, 2, 5].map((n) => n * 10 ** power)).flat();

/** Ticks at powers of two are round in MiB and GiB. */
export const BINARY_STEPS = Array.from({ length: 28 }, (_, power) => (MIB / 16) * 2 ** power);
