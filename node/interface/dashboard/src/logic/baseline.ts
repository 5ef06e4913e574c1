// The choices of a container's baseline.

import type { Schemas } from "../api/types";

export const BASELINES: Schemas["BaselineChoice"][] = ["x86-64-v2", "x86-64-v3", "mesh", "host"];

/** The baseline of an input's text; undefined for the site's default. */
export const baselineOf = (text: string) => BASELINES.find((name) => name === text);
