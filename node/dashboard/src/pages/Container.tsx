// One container: its use over the last hour, its log, the history of its moves, and its controls.

import { NativeSelect } from "@mantine/core";
import { ArrowRightLeft } from "lucide-react";
import { Link, useLocation } from "wouter";
import { api, bodyOf, FOLLOW_LEDGER, http } from "../api/client";
import { sortedSites, useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import type { Container as OverviewContainer, Schemas } from "../api/types";
import { ActionButton, DialogButton, type Fields } from "../components/actions";
import { Constraints } from "../components/constraints";
import { Loaded, Notice } from "../components/feedback";
import { Card, Facts, Page } from "../components/layout";
import { Log } from "../components/Log";
import { Protection } from "../components/protection";
import { MovesTable } from "../components/tables";
import { toast } from "../components/Toasts";
import { Usage, USAGE_REFRESH } from "../components/Usage";
import { ContainerStatus, Id, isOpen, SiteLink } from "../components/values";
import { bytes, cores, duration, shortId } from "../format";

const PARENT = { label: "Containers", href: "/containers" };

const pathOf = (container: string) => ({ params: { path: { container } } });

export default function Container({ id }: { id: string }) {
  const { containers } = useMesh();
  const details = api.useQuery("get", "/v1/containers/{container}", pathOf(id), {
    ...FOLLOW_LEDGER,
    refetchInterval: 5000,
  });
  // The stream of changes is ahead of the query, except just after the deployment.
  const container = containers.get(id) ?? (details.error ? undefined : details.data);
  if (!container) {
    return (
      <Page title="Container" parent={PARENT}>
        <Loaded query={details}>{() => null}</Loaded>
      </Page>
    );
  }
  const lead = (
    <>
      <bdi>{container.image}</bdi> at <SiteLink id={container.owner} />
    </>
  );
  return (
    <Page
      title={container.name || shortId(id)}
      parent={PARENT}
      badge={<ContainerStatus state={container.state} />}
      lead={lead}
      actions={<Controls container={container} />}
    >
      <Condition container={container} view={details.data} />
      <Loaded query={details}>{(view) => <Details view={view} />}</Loaded>
      {details.data && <Protection view={details.data} />}
      {details.data && <Constraints view={details.data} />}
      <History container={container} />
    </Page>
  );
}

function Condition({ container, view }: { container: OverviewContainer; view?: Schemas["ContainerView"] }) {
  const handoffs = [...useMesh().handoffs.values()];
  const handoff = handoffs.find((open) => open.container === container.container && isOpen(open.state));
  if (handoff) {
    const watch = <Link href={`/handoffs/${handoff.offer}`}>Watch it</Link>;
    return <Notice tone="info" title="A handoff is under way" action={watch} />;
  }
  switch (container.state) {
    case "failed":
      return <Notice tone="error" title="Its site cannot run it" remedy="`godwit health` at that site says why." />;
    case "unknown":
      return (
        <Notice
          tone="warning"
          title="Its site or that site's engine does not answer"
          remedy="It may still be running."
        />
      );
    case "stopped":
      if (view?.stop_reason) return <Notice tone="warning" title="Its site has stopped it" remedy={view.stop_reason} />;
      return view?.exit_code ? (
        <Notice tone="warning" title={`It exited with code ${view.exit_code}`} remedy="Its log may say why." />
      ) : null;
    default:
      return null;
  }
}

function Details({ view }: { view: Schemas["ContainerView"] }) {
  return (
    <Card>
      <Facts
        facts={{
          Address: view.address,
          Limits:
            [view.cpu_m && cores(view.cpu_m), view.memory_bytes && bytes(view.memory_bytes)]
              .filter(Boolean)
              .join(", ") || "None",
          GPUs: view.gpu > 0 && view.gpu,
          Migration: `${view.kind}, ${view.mode}`,
          "Tolerated delay": duration(view.max_delay_ms),
          "Downtime limit": view.max_downtime_ms > 0 && duration(view.max_downtime_ms),
          Profile: view.profile,
          Tenant: view.tenant,
          Home: view.home && <SiteLink id={view.home} />,
          Vehicles: view.clients.length > 0 && view.clients.length,
          Id: <Id id={view.container} />,
        }}
      />
    </Card>
  );
}

function History({ container }: { container: OverviewContainer }) {
  const id = container.container;
  const usage = api.useQuery("get", "/v1/containers/{container}/usage", pathOf(id), USAGE_REFRESH);
  const moves = api.useQuery("get", "/v1/containers/{container}/moves", pathOf(id), FOLLOW_LEDGER);
  const isLive = ["running", "moving", "frozen"].includes(container.state);
  return (
    <>
      <Loaded query={usage}>{(series) => <Usage series={series} />}</Loaded>
      <Log container={id} run={isLive ? "live" : container.state} />
      <Card title="Moves" actions={<Link href={`/ledger?container=${id}`}>Its records in the ledger</Link>} flush>
        <Loaded query={moves}>{(rows) => <MovesTable rows={rows} withoutContainer />}</Loaded>
      </Card>
    </>
  );
}

function Controls({ container }: { container: OverviewContainer }) {
  const [, navigate] = useLocation();
  if (!useHasRole("deployer")) return null;
  const { name, state } = container;
  const path = pathOf(container.container);
  const remove = async () => {
    await http.DELETE("/v1/containers/{container}", { params: { ...path.params, query: { force: true } } });
    toast(`Removed ${name}`);
    navigate("/containers");
  };
  return (
    <>
      {state === "running" && <Migrate container={container} />}
      {state === "stopped" || state === "failed" ? (
        <ActionButton variant="filled" action={() => http.POST("/v1/containers/{container}/start", path)}>
          Start
        </ActionButton>
      ) : (
        <DialogButton
          label="Stop"
          title={`Stop ${name}?`}
          danger
          button={{ className: undefined }}
          action={() => http.POST("/v1/containers/{container}/stop", path)}
        >
          <p>Its processes end, so its memory and connections are lost. Its files stay, and it can be started again.</p>
        </DialogButton>
      )}
      <DialogButton label="Remove" title={`Remove ${name}?`} danger action={remove}>
        <p>The container is stopped and deleted with its files and volumes. This cannot be undone.</p>
      </DialogButton>
    </>
  );
}

function Migrate({ container }: { container: OverviewContainer }) {
  const [, navigate] = useLocation();
  const targets = sortedSites(useMesh().sites)
    .filter((site) => site.site !== container.owner && site.role !== "observer" && site.state !== "away")
    .map((site) => ({ value: site.site, label: site.state === "red" ? `${site.name} (red)` : site.name }));
  const migrate = async (fields: Fields) => {
    const request = { ...pathOf(container.container), body: { prefer: fields.optional("prefer") } };
    const { offer } = await bodyOf(http.POST("/v1/containers/{container}/migrate", request));
    navigate(`/handoffs/${offer}`);
  };
  return (
    <DialogButton
      label="Migrate"
      title={`Migrate ${container.name}`}
      button={{ variant: "filled", leftSection: <ArrowRightLeft size={16} /> }}
      action={migrate}
    >
      <p>The other sites bid for the container, and it moves to the best bidder. If none bids, it stays where it is.</p>
      {targets.length === 0 && (
        <Notice tone="warning" title="No other site is heard" remedy="An admin can invite one under Members." />
      )}
      <NativeSelect
        name="prefer"
        label="Preferred target"
        data={[{ value: "", label: "The best bidder" }, ...targets]}
        data-autofocus
      />
    </DialogButton>
  );
}
