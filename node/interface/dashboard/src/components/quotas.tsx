// A tenant's use of its quota.

import type { Schemas, Tenant } from "../api/types";
import { bytes, cores, count } from "../format";
import { Bar } from "./values";

interface Resource {
  key: keyof Schemas["QuotaUse"];
  label: string;
  format: (amount: number) => string;
}

export const RESOURCES: Resource[] = [
  { key: "cpu_m", label: "CPU", format: cores },
  { key: "memory_bytes", label: "Memory", format: bytes },
  { key: "gpu", label: "GPUs", format: count },
  { key: "containers", label: "Containers", format: count },
];

export function QuotaUse({ tenant, resource: { key, label, format } }: { tenant: Tenant; resource: Resource }) {
  const [used, limit] = [tenant.used[key], tenant.quota[key]];
  return (
    <span className="quota">
      <span>
        {format(used)} <span className="muted">{limit == null ? "(no limit)" : `of ${format(limit)}`}</span>
      </span>
      {limit != null && <Bar label={label} share={limit > 0 ? used / limit : 0} />}
    </span>
  );
}
