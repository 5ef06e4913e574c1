// The inputs for a container's limits and kind, which the forms of a deployment and of a profile share.

import { NativeSelect, TextInput } from "@mantine/core";
import { api } from "../api/client";
import { useIdentity } from "../api/session";
import type { Schemas } from "../api/types";
import { MIB } from "../format";
import type { Fields } from "./actions";

/** The defaults of `godwit deploy`. */
const DEFAULTS = { cpu_m: 1000, memory_bytes: 256 * MIB, gpu: 0, kind: "stateful", deadline_ms: 100 };

const KINDS = [
  { value: "stateful", label: "Stateful: moves with its memory" },
  { value: "stateless", label: "Stateless: restarts at the target" },
];

interface Props {
  profile?: Schemas["ProfileView"];
  delayLabel: string;
  /** Whether the limits start empty, which means none. */
  isUnlimited?: boolean;
}

/** The inputs of a deployment, whose limits are optional if the mesh's rules allow that. */
export function DeploymentResources({ profile }: Pick<Props, "profile">) {
  const { data, isPending } = api.useQuery("get", "/v1/status");
  if (isPending) return null;
  const isUnlimited = !profile && data?.default_limits?.none;
  return <ResourceInputs key={profile?.id} profile={profile} delayLabel="Tolerated delay" isUnlimited={isUnlimited} />;
}

/** With a profile the inputs start at its values. */
export function ResourceInputs({ profile, delayLabel, isUnlimited }: Props) {
  const start = profile ?? DEFAULTS;
  const share = profile?.gpu_share;
  const number = { type: "number", required: true, withAsterisk: false };
  const limit = (defaultValue: number) =>
    isUnlimited ? { required: false, placeholder: "No limit" } : { defaultValue };
  return (
    <>
      <div className="fields">
        <TextInput name="cpu" label="CPU (cores)" {...number} min={0.001} step={0.001} {...limit(start.cpu_m / 1000)} />
        <TextInput
          name="memory"
          label="Memory (MiB)"
          {...number}
          min={1}
          step="any"
          {...limit(start.memory_bytes / MIB)}
        />
        <TextInput name="gpu" label="GPUs" {...number} min={0} max={65_535} defaultValue={start.gpu} />
        <TextInput
          name="gpu_share"
          label="Share of each GPU"
          type="number"
          min={0}
          max={1}
          step={0.001}
          placeholder="Whole GPU"
          defaultValue={share ? (share.share_m ?? 0) / 1000 : undefined}
        />
        <TextInput
          name="gpu_memory"
          label="Reserved on each GPU (MiB)"
          type="number"
          min={0}
          step="any"
          defaultValue={share ? (share.memory_bytes ?? 0) / MIB : undefined}
        />
        <TextInput name="delay" label={`${delayLabel} (ms)`} {...number} min={0} defaultValue={start.deadline_ms} />
      </div>
      <NativeSelect name="kind" label="Kind" data={KINDS} defaultValue={start.kind} />
    </>
  );
}

/** The part of each GPU; undefined for whole ones. */
export function gpuShareOf(fields: Fields) {
  const [share, memory] = [fields.number("gpu_share", 1000), fields.number("gpu_memory", MIB)];
  return share == null && memory == null ? undefined : { share_m: share ?? 1000, memory_bytes: memory ?? 0 };
}

export function resourcesOf(fields: Fields) {
  return {
    cpu_m: fields.number("cpu", 1000) ?? 0,
    memory_bytes: fields.number("memory", MIB) ?? 0,
    gpu: fields.number("gpu") ?? 0,
    kind: fields.text("kind"),
  };
}

/** The choice of a tenant, for a user who has none at a site that has some. With `onFilter` it fits a toolbar. */
export function TenantInput({ initial, onFilter }: { initial?: string | null; onFilter?: (tenant?: string) => void }) {
  const isConfined = Boolean(useIdentity().tenant);
  const { data = [] } = api.useQuery("get", "/v1/tenants");
  if (isConfined || data.length === 0) return null;
  const tenants = [{ value: "", label: "No tenant" }, ...data.map(({ name }) => name)];
  if (onFilter) {
    return (
      <NativeSelect
        aria-label="Tenant"
        data={tenants}
        onChange={(event) => onFilter(event.currentTarget.value || undefined)}
      />
    );
  }
  return <NativeSelect name="tenant" label="Tenant" data={tenants} defaultValue={initial ?? ""} />;
}
