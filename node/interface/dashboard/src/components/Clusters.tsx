// The Kubernetes clusters of the mesh, each with the summed load of its nodes.

import type { Schemas, Site } from "../api/types";
import { count } from "../format";
import { DataTable } from "./DataTable";
import { Card } from "./layout";
import { Load, SiteLink } from "./values";

function sum(nodes: Site[], resource: keyof Schemas["OverviewLoad"]): Schemas["ShareView"] {
  const of = (part: keyof Schemas["ShareView"]) =>
    nodes.reduce((all, node) => all + (node.load?.[resource][part] ?? 0), 0);
  return { total: of("total"), used: of("used"), reserved: of("reserved") };
}

export function Clusters({ sites }: { sites: Site[] }) {
  const names = [...new Set(sites.flatMap((site) => site.cluster ?? []))].sort();
  if (names.length === 0) return null;
  const rows = names.map((name) => ({ name, nodes: sites.filter((site) => site.cluster === name) }));
  return (
    <Card title="Kubernetes clusters" flush>
      <DataTable
        rows={rows}
        rowKey={({ name }) => name}
        empty={null}
        columns={[
          { title: "Name", cell: ({ name }) => <bdi>{name}</bdi> },
          {
            title: "Nodes",
            cell: ({ nodes }) => (
              <span className="actions">
                {nodes.map(({ site }) => (
                  <SiteLink key={site} id={site} />
                ))}
              </span>
            ),
          },
          { title: "CPU", cell: ({ nodes }) => <Load label="CPU" share={sum(nodes, "cpu_m")} /> },
          {
            title: "Memory",
            cell: ({ nodes }) => <Load label="Memory" share={sum(nodes, "memory_bytes")} />,
          },
          rows.some(({ nodes }) => sum(nodes, "gpu").total > 0) && {
            title: "GPU",
            cell: ({ nodes }) => <Load label="GPU" share={sum(nodes, "gpu")} />,
          },
          {
            title: "Containers",
            cell: ({ nodes }) => count(nodes.reduce((all, node) => all + node.containers, 0)),
            numeric: true,
          },
        ]}
      />
    </Card>
  );
}
