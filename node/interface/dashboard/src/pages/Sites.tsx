// The list of sites.

import { useState } from "react";
import { sortedSites, useMesh } from "../api/live";
import { SearchInput } from "../components/actions";
import { Clusters } from "../components/Clusters";
import { DataTable } from "../components/DataTable";
import { Empty } from "../components/feedback";
import { Card, Page } from "../components/layout";
import { Machines } from "../components/Machines";
import { Load, Operator, SiteLink, SiteStatus } from "../components/values";
import { count, matches, NONE } from "../format";

export default function Sites() {
  const mesh = useMesh();
  const [search, setSearch] = useState("");
  const all = sortedSites(mesh.sites);
  const sites = all.filter(
    (site) =>
      matches(search, site.name, site.state, site.role, site.class, site.cluster, ...(site.labels ?? [])) ||
      site.site.startsWith(search),
  );
  return (
    <Page
      title="Sites"
      lead="The machines of the mesh, with the load that each last reported."
      actions={<SearchInput label="Search sites" value={search} onChange={setSearch} />}
    >
      <Card flush>
        <DataTable
          rows={sites}
          rowKey={(site) => site.site}
          empty={<Empty title="No site matches">Search by name, state, role, class, label or id.</Empty>}
          columns={[
            {
              title: "Name",
              cell: ({ site }) => (
                <>
                  <SiteLink id={site} /> {site === mesh.site && <span className="muted nowrap">this site</span>}
                </>
              ),
            },
            {
              title: "State",
              cell: (site) => (
                <>
                  <SiteStatus site={site} /> <span className="muted">{site.reason}</span>
                </>
              ),
            },
            { title: "Role", cell: (site) => site.role },
            all.some((site) => site.operator) && {
              title: "Operator",
              cell: (site) => <Operator id={site.operator} />,
            },
            all.some((site) => site.labels?.length) && {
              title: "Labels",
              cell: (site) => site.labels?.join(", "),
            },
            all.some((site) => site.class === "cloud") && {
              title: "Class",
              cell: (site) => site.class ?? NONE,
            },
            { title: "CPU", cell: (site) => <Load label="CPU" share={site.load?.cpu_m} /> },
            {
              title: "Memory",
              cell: (site) => <Load label="Memory" share={site.load?.memory_bytes} />,
            },
            all.some((site) => site.load?.gpu.total) && {
              title: "GPU",
              cell: (site) => <Load label="GPU" share={site.load?.gpu} />,
            },
            { title: "Containers", cell: (site) => count(site.containers), numeric: true },
          ]}
        />
      </Card>
      <Clusters sites={all} />
      {all.length > 1 && <Machines />}
    </Page>
  );
}
