// A container's facts, its use over the last hour, its log and its moves.

import { Link } from "wouter";
import { api, FOLLOW_LEDGER } from "../../api/client";
import { DeviceNeeds } from "../../components/devices";
import { Backups } from "../../components/backups";
import { Loaded } from "../../components/feedback";
import { Card, Facts } from "../../components/layout";
import { Log } from "../../components/Log";
import { Ports } from "../../components/ports";
import { Protection } from "../../components/protection";
import { MovesTable } from "../../components/MovesTable";
import { Usage, USAGE_REFRESH } from "../../components/Usage";
import { Id, ProjectLink, SiteLink, VehicleLink } from "../../components/values";
import { duration, limits } from "../../format";
import { pathOf, useRights, type View } from "./shared";

export function Overview({ container }: { container: View }) {
  const id = container.container;
  const usage = api.useQuery("get", "/v1/containers/{container}/usage", pathOf(id), USAGE_REFRESH);
  const moves = api.useQuery("get", "/v1/containers/{container}/moves", pathOf(id), FOLLOW_LEDGER);
  const { operate } = useRights(container);
  return (
    <>
      <Details view={container} />
      <Protection view={container} mayChange={operate} />
      <Backups view={container} mayCreate={operate} />
      <Loaded query={usage}>{(series) => <Usage series={series} />}</Loaded>
      <Log view={container} />
      <Card title="Moves" actions={<Link href={`/ledger?container=${id}`}>Its records in the ledger</Link>} flush>
        <Loaded query={moves}>{(rows) => <MovesTable rows={rows} withoutContainer />}</Loaded>
      </Card>
    </>
  );
}

function Details({ view }: { view: View }) {
  return (
    <Card>
      <Facts
        facts={{
          Address: view.address,
          "LAN address": view.lan_address,
          Ports: view.ports?.length ? <Ports view={view} /> : null,
          Limits: limits(view),
          Health: view.health,
          Restarts: Boolean(view.restarts) && view.restarts,
          Revision: view.revision,
          Project:
            view.project && (view.foreign ? view.project : <ProjectLink name={view.project} tenant={view.tenant} />),
          Fleet: view.fleet && <Link href="/fleets">{view.fleet}</Link>,
          Schedule: view.schedule,
          "Sleeps after": view.sleep_after_ms ? duration(view.sleep_after_ms) : null,
          "Awake because": view.awake_because ?? null,
          Group: view.group?.name,
          Devices: view.devices && <DeviceNeeds needs={view.devices} />,
          Migration: `${view.kind}, ${view.mode}`,
          "Tolerated delay": duration(view.max_delay_ms),
          "Downtime limit": view.max_downtime_ms > 0 && duration(view.max_downtime_ms),
          Profile: view.profile,
          Tenant: view.tenant,
          Home: view.home && <SiteLink id={view.home} />,
          Vehicles: view.clients.length > 0 && (
            <span className="actions">
              {view.clients.map((id) => (
                <VehicleLink key={id} id={id} />
              ))}
            </span>
          ),
          Id: <Id id={view.container} />,
        }}
      />
    </Card>
  );
}
