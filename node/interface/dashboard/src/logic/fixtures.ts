// Values of the API for the unit tests, with only the fields that a test is about.

import type { Schemas } from "../api/types";

export const container = (name: string, fields: Partial<Schemas["ContainerView"]> = {}) =>
  ({ name, container: name, owner: "s1", state: "running", ...fields }) as Schemas["ContainerView"];

export const ending = (cause: Schemas["EndCause"], fields: Partial<Schemas["EndingView"]> = {}) =>
  ({ cause, ...fields }) as Schemas["EndingView"];
