// Short names for the generated types. `npm run types` writes schema.d.ts.

import type { components } from "./schema";

export type Schemas = components["schemas"];
export type Identity = Schemas["IdentityView"];
export type UserRole = Schemas["UserRole"];
export type Site = Schemas["OverviewSite"];
export type Container = Schemas["OverviewContainer"];
export type Vehicle = Schemas["OverviewVehicle"];
export type Handoff = Schemas["OverviewHandoff"];
export type Move = Schemas["Move"];
export type Backup = Schemas["BackupView"];
export type Tenant = Schemas["TenantView"];
