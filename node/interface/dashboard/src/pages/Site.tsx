// One site: its use over the last hour, its containers and handoffs, and draining.

import { Box } from "lucide-react";
import { api, FOLLOW_LEDGER, http } from "../api/client";
import { useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import type { Site as OverviewSite } from "../api/types";
import { ActionButton, DialogButton } from "../components/actions";
import { DeployButton } from "../components/DeployButton";
import { Devices } from "../components/devices";
import { Empty, Loaded, Notice } from "../components/feedback";
import { Card, Facts, Page } from "../components/layout";
import { ContainersTable } from "../components/ContainersTable";
import { MovesTable } from "../components/MovesTable";
import { Usage, USAGE_REFRESH } from "../components/Usage";
import { Id, Operator, SiteStatus } from "../components/values";
import { compareNames, percent, plural, shortId } from "../format";
import { isOwnHost } from "../logic/rights";

const PARENT = { label: "Sites", href: "/sites" };

export default function Site({ id }: { id: string }) {
  const site = useMesh().sites.get(id);
  if (site) return <Member site={site} />;
  return (
    <Page title="No such site" parent={PARENT}>
      <Empty title="No member has this id">
        It may have left the mesh or changed its key. Look for it under Sites.
      </Empty>
    </Page>
  );
}

function Member({ site }: { site: OverviewSite }) {
  const id = site.site;
  const containers = [...useMesh().containers.values()].filter(({ owner }) => owner === id).sort(compareNames);
  const usage = api.useQuery("get", "/v1/sites/{site}/usage", { params: { path: { site: id } } }, USAGE_REFRESH);
  const moves = api.useQuery("get", "/v1/handoffs", {}, FOLLOW_LEDGER);
  const isAdmin = useHasRole("admin");
  const runsContainers = site.role !== "observer";
  const actions = isOwnHost(site) && site.state !== "away" && (
    <>
      {isAdmin && <Drain site={site} />}
      {!site.draining && <DeployButton site={id} label="Deploy here" />}
    </>
  );
  return (
    <Page
      title={site.name || shortId(id)}
      parent={PARENT}
      badge={<SiteStatus site={site} />}
      lead={site.foreign && "Another operator runs this site."}
      actions={actions}
    >
      {site.draining ? (
        <Notice
          tone="info"
          title={site.containers > 0 ? `Draining: ${plural(site.containers, "container")} left` : "Drained"}
          remedy="It takes no containers until its drain is ended."
        />
      ) : (
        site.reason && (
          <Notice
            tone="warning"
            title={`This site is ${site.state}: ${site.reason}`}
            remedy={site.state === "away" ? "Check its power and network, and run `godwit health` there." : null}
          />
        )
      )}
      {site.draining && <MustStay site={id} />}
      {site.draining && isAdmin && isOwnHost(site) && site.state !== "away" && <DependentConnections site={id} />}
      <Details site={site} />
      <Devices site={id} />
      {runsContainers && (
        <>
          <Loaded query={usage}>{(series) => <Usage series={series} />}</Loaded>
          <Card title="Containers" flush>
            <ContainersTable
              rows={containers}
              withoutSite
              empty={
                <Empty icon={Box} title="No containers at this site">
                  {site.foreign ? "Migrate" : "Deploy one here, or migrate"} one with this site as the preferred target.
                </Empty>
              }
            />
          </Card>
          <Card title="Handoffs from and to this site" flush>
            <Loaded query={moves}>
              {(rows) => <MovesTable rows={rows.filter(({ source, target }) => source === id || target === id)} />}
            </Loaded>
          </Card>
        </>
      )}
    </Page>
  );
}

function Details({ site }: { site: OverviewSite }) {
  const { data } = api.useQuery("get", "/v1/sites", {}, USAGE_REFRESH);
  const view = data?.find((other) => other.site === site.site);
  const { position } = site;
  const placement = view?.placement;
  return (
    <Card>
      <Facts
        facts={{
          Role: site.role,
          Operator: <Operator id={site.operator} />,
          Labels: site.labels?.length ? site.labels.join(", ") : null,
          Class: site.class,
          Network: view?.capacity?.network || null,
          Address: view?.capacity?.address,
          Route: view?.relay ? `relayed by ${view.relay}` : view?.route,
          "Round trip":
            placement?.round_trip_us != null && !view?.local && `${+(placement.round_trip_us / 1000).toFixed(1)} ms`,
          Power: placement?.asleep && "asleep",
          "GPU load": placement?.gpu_load != null && percent(placement.gpu_load / 1000),
          "GPU memory": placement?.gpu_memory != null && percent(placement.gpu_memory / 1000),
          Position: position && `${position.lat.toFixed(4)}, ${position.lon.toFixed(4)}`,
          "Forecast availability":
            placement?.availability_ppm != null && `${+(placement.availability_ppm / 10_000).toFixed(3)} %`,
          Version: view?.announced?.version,
          CRIU: view?.announced?.criu,
          "Ledger height": view?.height,
          Id: <Id id={site.site} />,
        }}
      />
    </Card>
  );
}

function Drain({ site }: { site: OverviewSite }) {
  const drain = (on: boolean) =>
    http.POST("/v1/sites/{site}/drain", { params: { path: { site: site.site } }, body: { on } });
  if (site.draining) return <ActionButton action={() => drain(false)}>End drain</ActionButton>;
  return (
    <DialogButton label="Drain" title={`Drain ${site.name}?`} danger action={() => drain(true)}>
      <p>
        The site offers its {plural(site.containers, "container")} to the others, and takes none until you end the
        drain. A container for which no site bids keeps running here.
      </p>
      <MustStay site={site.site} />
    </DialogButton>
  );
}

function MustStay({ site }: { site: string }) {
  const containers = api.useQuery("get", "/v1/containers", {}, FOLLOW_LEDGER).data ?? [];
  const names = containers.filter((one) => one.owner === site && one.confinement?.must_stay).map((one) => one.name);
  if (names.length === 0) return null;
  return (
    <Notice tone="warning" title={`Must stay: ${names.join(", ")}`} remedy="Their constraints allow no other site." />
  );
}

function DependentConnections({ site }: { site: string }) {
  const report = api.useQuery("get", "/v1/sites/{site}/drain", { params: { path: { site } } }, USAGE_REFRESH);
  const counts = (report.data?.connections ?? []).map(({ name, count }) => `${name} (${count})`);
  if (counts.length === 0) return null;
  return (
    <Notice
      tone="warning"
      title={`Connections that end when this site goes off: ${counts.join(", ")}`}
      remedy="Wait until they have closed. Connections by a container's `--lan-address` depend on no other site."
    />
  );
}
