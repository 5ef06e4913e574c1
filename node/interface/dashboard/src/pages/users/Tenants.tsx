// Tenants, their quotas and their use.

import { TextInput } from "@mantine/core";
import { Building2 } from "lucide-react";
import { api, FOLLOW_LEDGER, http } from "../../api/client";
import type { Schemas, Tenant } from "../../api/types";
import { DialogButton, IN_ROW, type Fields } from "../../components/actions";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { QuotaUse, RESOURCES } from "../../components/quotas";
import { MIB } from "../../format";

const INPUTS = [
  { key: "cpu_m", label: "CPU (cores)", unit: 1000, step: "any" },
  { key: "memory_bytes", label: "Memory (MiB)", unit: MIB, step: "any" },
  { key: "gpu", label: "GPUs", unit: 1, step: 1 },
  { key: "containers", label: "Containers", unit: 1, step: 1 },
] as const;

const quotaOf = (fields: Fields): Schemas["Quota"] =>
  Object.fromEntries(INPUTS.map(({ key, unit }) => [key, fields.number(key, unit)]));

function QuotaInputs({ quota = {} }: { quota?: Schemas["Quota"] }) {
  return (
    <div className="fields">
      {INPUTS.map(({ key, label, unit, step }) => (
        <TextInput
          key={key}
          name={key}
          label={label}
          type="number"
          min={0}
          step={step}
          placeholder="No limit"
          defaultValue={quota[key] == null ? "" : quota[key] / unit}
        />
      ))}
    </div>
  );
}

export function Tenants() {
  const tenants = api.useQuery("get", "/v1/tenants", {}, FOLLOW_LEDGER);
  const add = (
    <DialogButton
      label="Add a tenant"
      title="Add a tenant"
      submit="Add"
      button={{ variant: "filled" }}
      action={(fields) => http.POST("/v1/tenants", { body: { name: fields.text("name"), quota: quotaOf(fields) } })}
    >
      <TextInput
        name="name"
        label="Name"
        description="Lower-case letters, digits and hyphens."
        required
        data-autofocus
      />
      <QuotaInputs />
    </DialogButton>
  );
  return (
    <Card title="Tenants" actions={add} flush>
      <Loaded query={tenants}>
        {(rows) => (
          <DataTable
            rows={rows}
            rowKey={(tenant) => tenant.name}
            empty={
              <Empty icon={Building2} title="No tenants">
                Add one for each team or customer that is to see and reach only its own containers, within a quota.
              </Empty>
            }
            columns={[
              { title: "Name", cell: (tenant) => tenant.name },
              ...RESOURCES.map((resource) => ({
                title: resource.label,
                cell: (tenant: Tenant) => <QuotaUse tenant={tenant} resource={resource} />,
              })),
              { title: "Users", cell: (tenant) => tenant.users, numeric: true },
              { title: "", cell: (tenant) => <TenantButtons tenant={tenant} /> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function TenantButtons({ tenant }: { tenant: Tenant }) {
  const params = { path: { tenant: tenant.name } };
  return (
    <span className="actions">
      <DialogButton
        label="Edit quota"
        title={`Quota of ${tenant.name}`}
        submit="Save"
        button={IN_ROW}
        action={(fields) => http.POST("/v1/tenants/{tenant}", { params, body: quotaOf(fields) })}
      >
        <p>The quota limits the sum of the tenant&apos;s containers. Those that exist keep running if you lower it.</p>
        <QuotaInputs quota={tenant.quota} />
      </DialogButton>
      <DialogButton
        label="Remove"
        title={`Remove ${tenant.name}?`}
        danger
        button={IN_ROW}
        action={() => http.DELETE("/v1/tenants/{tenant}", { params })}
      >
        <p>Remove its users and containers first.</p>
      </DialogButton>
    </span>
  );
}
