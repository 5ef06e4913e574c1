// Generates the API's TypeScript types from the OpenAPI document, which a test of the node crate keeps current.

import { readFileSync, writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";

// Operation ids are the names of Rust functions, which repeat across modules.
const withoutIds = (key, value) => (key === "operationId" ? undefined : value);
const document = JSON.parse(readFileSync("../../../docs/reference/openapi.json", "utf8"), withoutIds);
writeFileSync(
  "src/api/schema.d.ts",
  astToString(await openapiTS(document, { defaultNonNullable: false, emptyObjectsUnknown: true })),
);
