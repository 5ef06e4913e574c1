// The tables of containers and of handoffs, which several pages show.

import { ArrowRightLeft } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import type { Container, Move } from "../api/types";
import { bytes, duration, NONE } from "../format";
import { DataTable } from "./DataTable";
import { Empty } from "./feedback";
import { ContainerLink, ContainerStatus, Id, MoveRoute, OfferStatus, SiteLink, When } from "./values";

interface ContainersProps {
  rows: Container[];
  empty: ReactNode;
  withoutSite?: boolean;
}

export function ContainersTable({ rows, empty, withoutSite }: ContainersProps) {
  return (
    <DataTable
      rows={rows}
      rowKey={(row) => row.container}
      empty={empty}
      columns={[
        { title: "Name", cell: (row) => <ContainerLink id={row.container} /> },
        { title: "State", cell: (row) => <ContainerStatus of={row} /> },
        rows.some((row) => row.waits_for) && { title: "Waits for", cell: (row) => row.waits_for ?? NONE },
        !withoutSite && { title: "Site", cell: (row) => <SiteLink id={row.owner} /> },
        { title: "Image", cell: (row) => row.image, optional: true },
        rows.some((row) => row.tenant) && { title: "Tenant", cell: (row) => row.tenant ?? NONE, optional: true },
        { title: "Id", cell: (row) => <Id id={row.container} />, optional: true },
      ]}
    />
  );
}

export function MovesTable({ rows, withoutContainer }: { rows: Move[]; withoutContainer?: boolean }) {
  return (
    <DataTable
      rows={rows}
      rowKey={(row) => row.offer}
      pageSize={withoutContainer ? 10 : 25}
      empty={
        <Empty icon={ArrowRightLeft} title="No handoffs yet">
          A container moves when its site is overloaded or drained, when its vehicle drives on, or when you choose
          Migrate on its page.
        </Empty>
      }
      columns={[
        {
          title: "Handoff",
          cell: (row) => (
            <Link href={`/handoffs/${row.offer}`}>
              <When ms={row.opened_ms} />
            </Link>
          ),
        },
        !withoutContainer && {
          title: "Container",
          cell: (row) => <ContainerLink id={row.container} name={row.container_name} />,
        },
        { title: "Route", cell: (row) => <MoveRoute move={row} /> },
        { title: "State", cell: (row) => <OfferStatus state={row.state} /> },
        { title: "Reason", cell: (row) => row.why, optional: true },
        { title: "Predicted", cell: (row) => duration(row.predicted_downtime_ms), numeric: true, optional: true },
        { title: "Downtime", cell: (row) => duration(row.downtime_ms), numeric: true, optional: true },
        { title: "Sent", cell: (row) => (row.bytes == null ? NONE : bytes(row.bytes)), numeric: true, optional: true },
      ]}
    />
  );
}
