// One vehicle: its serving site, its signals, its containers, and their handovers.

import { api } from "../api/client";
import { useMesh } from "../api/live";
import type { Schemas } from "../api/types";
import { DataTable } from "../components/DataTable";
import { Empty, Loaded, Prose } from "../components/feedback";
import { Card, Facts, Page } from "../components/layout";
import { MovesTable } from "../components/MovesTable";
import { ContainerLink, ContainerStatus, Id, Signal, SiteLink, Status } from "../components/values";
import { capitalize } from "../format";

export default function Vehicle({ id }: { id: string }) {
  const query = api.useQuery(
    "get",
    "/v1/vehicles/{client}",
    { params: { path: { client: id } } },
    { refetchInterval: 2000 },
  );
  const badge =
    query.data && (query.data.serving ? <Status tone="good">attached</Status> : <Status tone="idle">not heard</Status>);
  return (
    <Page title={query.data?.name ?? "Vehicle"} parent={{ label: "Vehicles", href: "/vehicles" }} badge={badge}>
      <Loaded query={query}>{(vehicle) => <Details vehicle={vehicle} />}</Loaded>
    </Page>
  );
}

function Details({ vehicle }: { vehicle: Schemas["VehicleView"] }) {
  const { serving, position, note } = vehicle;
  const live = useMesh().containers;
  return (
    <>
      <Card>
        <Facts
          facts={{
            "Serving site": serving && <SiteLink id={serving} name={vehicle.serving_name} />,
            Address: vehicle.address,
            Position: position && `${position.lat.toFixed(4)}, ${position.lon.toFixed(4)}`,
            Id: <Id id={vehicle.client} />,
          }}
        />
      </Card>
      <div className="charts">
        <Card title="Signals" flush>
          <DataTable
            rows={vehicle.signals}
            rowKey={(row) => row.site}
            empty={<Empty title="No recent report">{note && <Prose text={capitalize(note)} />}</Empty>}
            columns={[
              {
                title: "Site",
                cell: ({ site, name }) => (
                  <>
                    <SiteLink id={site} name={name} /> {site === serving && <span className="muted">serving</span>}
                  </>
                ),
              },
              { title: "Strength", cell: (row) => <Signal dbm={row.dbm} /> },
            ]}
          />
        </Card>
        <Card title="Containers" flush>
          <DataTable
            rows={vehicle.containers}
            rowKey={(row) => row.container}
            empty={
              <Empty title="No container follows it">
                Bind one with <code>godwit update NAME --client {vehicle.name}</code>.
              </Empty>
            }
            columns={[
              { title: "Name", cell: (row) => <ContainerLink id={row.container} name={row.name} /> },
              { title: "State", cell: (row) => <ContainerStatus of={live.get(row.container) ?? row} /> },
              { title: "Site", cell: (row) => <SiteLink id={row.owner} name={row.owner_name} /> },
            ]}
          />
        </Card>
      </div>
      <Card title="Handovers" flush>
        <MovesTable rows={vehicle.handovers} />
      </Card>
    </>
  );
}
