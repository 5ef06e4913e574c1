// The table of handoffs, which several pages show.

import { ArrowRightLeft } from "lucide-react";
import { Link } from "wouter";
import type { Move } from "../api/types";
import { bytes, duration, NONE } from "../format";
import { Actor } from "./Actor";
import { DataTable } from "./DataTable";
import { Empty } from "./feedback";
import { ContainerLink, MoveRoute, OfferStatus, When } from "./values";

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
        {
          title: "Reason",
          cell: (row) => (
            <span>
              {row.why}
              {row.actor && (
                <div>
                  <Actor actor={row.actor} />
                </div>
              )}
            </span>
          ),
        },
        { title: "Predicted", cell: (row) => duration(row.predicted_downtime_ms), numeric: true },
        { title: "Downtime", cell: (row) => duration(row.downtime_ms), numeric: true },
        { title: "Sent", cell: (row) => (row.bytes == null ? NONE : bytes(row.bytes)), numeric: true },
      ]}
    />
  );
}
