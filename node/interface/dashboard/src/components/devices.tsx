// A site's GPUs and other devices, and the words for a part of one.

import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { bytes, NONE, percent } from "../format";
import { DataTable } from "./DataTable";
import { Card } from "./layout";
import { USAGE_REFRESH } from "./Usage";

const UNKNOWN = "unknown";

export function DeviceShare({ share }: { share: Schemas["DeviceShare"] }) {
  return percent((share.share_m ?? 0) / 1000) + (share.memory_bytes ? `, ${bytes(share.memory_bytes)}` : "");
}

export function DeviceNeeds({ needs }: { needs: Schemas["DeviceNeedsView"] }) {
  const kinds = Object.entries(needs.kinds).map(([kind, count]) => `${count || "all"} × ${kind}`);
  return (
    <>
      {kinds.join(", ")}; reserves <DeviceShare share={needs.each} />
    </>
  );
}

export function Devices({ site }: { site: string }) {
  const { data } = api.useQuery("get", "/v1/sites", {}, USAGE_REFRESH);
  const devices = data?.find((view) => view.site === site)?.devices;
  if (!devices) return null;
  const size = (amount?: number | null) => (amount == null ? UNKNOWN : bytes(amount));
  return (
    <Card title="Devices" flush>
      <DataTable
        empty={null}
        rows={devices}
        rowKey={(device) => `${device.kind}=${device.name}`}
        columns={[
          { title: "Device", cell: (device) => `${device.kind}=${device.name}` },
          { title: "Model", cell: (device) => device.model ?? NONE },
          { title: "Load", cell: ({ load_m }) => (load_m == null ? UNKNOWN : percent(load_m / 1000)), numeric: true },
          { title: "Memory", cell: (device) => size(device.memory_bytes), numeric: true },
          { title: "Used", cell: (device) => size(device.used_memory_bytes), numeric: true },
          { title: "Reserved", cell: (device) => <DeviceShare share={device.reserved} />, numeric: true },
          {
            title: "Driver",
            cell: (device) => device.driver.slice(0, 8) + (device.checkpoints ? ", with checkpoints" : ""),
          },
        ]}
      />
    </Card>
  );
}
