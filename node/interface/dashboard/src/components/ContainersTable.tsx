// The table of containers, with the choice of several for one action.

import { Checkbox } from "@mantine/core";
import { useState, type ReactNode } from "react";
import { useMesh } from "../api/live";
import { useIdentity } from "../api/session";
import { useUsage } from "../api/stats";
import type { Container } from "../api/types";
import { bytes, cores, count, NONE } from "../format";
import { portText } from "../logic/ports";
import { containerRights } from "../logic/rights";
import { BulkActions } from "./BulkActions";
import { DataTable } from "./DataTable";
import { ContainerLink, ContainerStatus, SiteLink, Status } from "./values";

const HEALTH_TONES = { starting: "busy", healthy: "good", unhealthy: "bad" } as const;

interface Props {
  rows: Container[];
  empty: ReactNode;
  withoutSite?: boolean;
}

export function ContainersTable({ rows, empty, withoutSite }: Props) {
  const { role } = useIdentity();
  const { sites } = useMesh();
  const [ids, setIds] = useState(new Set<string>());
  const mayOperate = (row: Container) => containerRights(role, row, sites.get(row.owner)).operate;
  const operable = rows.filter(mayOperate);
  const chosen = operable.filter((row) => ids.has(row.container));
  const choose = (some: Container[]) => setIds(new Set(some.map((row) => row.container)));
  const link = (row: Container) => <ContainerLink id={row.container} />;
  const choice = (row: Container) => (
    <span className="choice">
      <Checkbox
        aria-label={`Select ${row.name}`}
        disabled={!mayOperate(row)}
        checked={ids.has(row.container)}
        onChange={(event) =>
          choose(event.currentTarget.checked ? [...chosen, row] : chosen.filter((one) => one !== row))
        }
      />
      {link(row)}
    </span>
  );
  return (
    <>
      {operable.length > 0 && (
        <div className="card-footer selection">
          <Checkbox
            aria-label="Select all"
            label={chosen.length > 0 ? `${count(chosen.length)} selected` : "Select all"}
            checked={chosen.length === operable.length}
            indeterminate={chosen.length > 0 && chosen.length < operable.length}
            onChange={() => choose(chosen.length > 0 ? [] : operable)}
          />
          <BulkActions chosen={chosen} onFailures={choose} />
        </div>
      )}
      <DataTable
        rows={rows}
        rowKey={(row) => row.container}
        empty={empty}
        columns={[
          { title: "Name", cell: operable.length > 0 ? choice : link },
          { title: "State", cell: (row) => <ContainerStatus of={row} /> },
          rows.some((row) => row.health) && { title: "Health", cell: (row) => <Health of={row} /> },
          rows.some((row) => row.waits_for) && { title: "Waits for", cell: (row) => row.waits_for ?? NONE },
          !withoutSite && { title: "Site", cell: (row) => <SiteLink id={row.owner} /> },
          { title: "Image", cell: (row) => row.image },
          rows.some((row) => row.ports) && {
            title: "Ports",
            cell: (row) => row.ports?.map(portText).join(", ") ?? NONE,
          },
          rows.some((row) => row.tenant) && { title: "Tenant", cell: (row) => row.tenant ?? NONE },
          { title: "Use", cell: (row) => <Use row={row} />, numeric: true },
        ]}
      />
    </>
  );
}

export function Health({ of: { health } }: { of: Container }) {
  return health ? <Status tone={HEALTH_TONES[health]}>{health}</Status> : NONE;
}

export function Use({ row }: { row: Container }) {
  const usage = useUsage(row);
  return usage ? `${cores(usage.cpu_m)}, ${bytes(usage.memory_bytes)}` : NONE;
}
