// The list of vehicles.

import { keepPreviousData } from "@tanstack/react-query";
import { Pagination } from "@mantine/core";
import { Car } from "lucide-react";
import { useState } from "react";
import { api } from "../api/client";
import { DataTable } from "../components/DataTable";
import { Empty, Loaded } from "../components/feedback";
import { Card, Page } from "../components/layout";
import { ContainerLink, Signal, SiteLink, VehicleLink, When } from "../components/values";
import { NONE } from "../format";

const PAGE_SIZE = 25;

export default function Vehicles() {
  const [page, setPage] = useState(1);
  const params = { query: { offset: (page - 1) * PAGE_SIZE, most: PAGE_SIZE } };
  const query = api.useQuery(
    "get",
    "/v1/vehicles",
    { params },
    { refetchInterval: 2000, placeholderData: keepPreviousData },
  );
  const pages = Math.max(page, Math.ceil((query.data?.total ?? 0) / PAGE_SIZE));
  return (
    <Page title="Vehicles" lead="The clients that containers follow from site to site.">
      <Card flush>
        <Loaded query={query}>
          {({ vehicles }) => (
            <DataTable
              rows={vehicles}
              rowKey={(row) => row.client}
              pageSize={PAGE_SIZE}
              empty={
                <Empty icon={Car} title="No vehicles">
                  <code>godwit-client init</code> in a vehicle prints its id. An admin enrols that with{" "}
                  <code>godwit client enroll</code>.
                </Empty>
              }
              columns={[
                { title: "Name", cell: (row) => <VehicleLink id={row.client} name={row.name} /> },
                {
                  title: "Serving site",
                  cell: (row) =>
                    row.serving ? (
                      <SiteLink id={row.serving} name={row.serving_name} />
                    ) : (
                      <span className="muted">not heard</span>
                    ),
                },
                {
                  title: "Signal",
                  cell: (row) => <Signal dbm={row.signals.find(({ site }) => site === row.serving)?.dbm} />,
                },
                {
                  title: "Containers",
                  cell: ({ containers }) => (
                    <span className="actions">
                      {containers.length === 0
                        ? NONE
                        : containers.map(({ container, name }) => (
                            <ContainerLink key={container} id={container} name={name} />
                          ))}
                    </span>
                  ),
                },
                {
                  title: "Last handover",
                  cell: ({ handovers: [last] }) => (last ? <When ms={last.opened_ms} /> : NONE),
                },
                { title: "Address", cell: (row) => row.address ?? NONE },
              ]}
            />
          )}
        </Loaded>
      </Card>
      {pages > 1 && <Pagination size="sm" withControls={false} total={pages} value={page} onChange={setPage} />}
    </Page>
  );
}
