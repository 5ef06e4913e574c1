// The first page: what needs attention, the mesh in figures, and its picture.

import { ArrowRightLeft, Box } from "lucide-react";
import { Fragment, useEffect, useMemo } from "react";
import { Link } from "wouter";
import { api, FOLLOW_LEDGER } from "../api/client";
import { useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import { DeployButton } from "../components/DeployButton";
import { Empty, Loaded, Notice } from "../components/feedback";
import { Card, Figure, Page } from "../components/layout";
import { MeshProblems } from "../components/Problems";
import { isOpen, MoveRoute, OfferStatus, SiteLink, When } from "../components/values";
import { count, duration, plural, shortId } from "../format";
import { badgeOf, counted, tally } from "../logic/state";
import { Topology } from "../mesh/Topology";

const RECENT_MAX = 7;

/** The benchmark of the first page waits for this mark. */
const USABLE = "godwit:usable";

export default function Mesh() {
  const mesh = useMesh();
  useEffect(() => {
    if (performance.getEntriesByName(USABLE).length > 0) return;
    requestAnimationFrame(() => setTimeout(() => performance.mark(USABLE)));
  }, []);
  const lead = (
    <>
      <bdi>{mesh.name}</bdi>, as seen from <SiteLink id={mesh.site} />
    </>
  );
  return (
    <Page title="Mesh" lead={lead} actions={<DeployButton />}>
      <Attention />
      <Figures />
      <div className="columns">
        <Topology />
        <Card title="Recent handoffs" actions={<Link href="/handoffs">All handoffs</Link>} flush>
          {mesh.containers.size === 0 ? <NoContainers /> : <RecentHandoffs />}
        </Card>
      </div>
    </Page>
  );
}

function Attention() {
  const { sites } = useMesh();
  const isAdmin = useHasRole("admin");
  const members = <Link href="/members">Go to Members</Link>;
  return (
    <>
      <MeshProblems />
      {isAdmin && sites.size === 1 && (
        <Notice
          tone="info"
          title="This site is alone"
          remedy="Invite a second site, so that containers can move."
          action={members}
        />
      )}
    </>
  );
}

function Figures() {
  const { sites, containers, handoffs, vehicles, height } = useMesh();
  const states = useMemo(() => counted([...containers.values()].map((one) => badgeOf(one).label)), [containers]);
  const validators = [...sites.values()].filter((site) => site.role === "validator");
  const heard = validators.filter((site) => site.state !== "away").length;
  return (
    <div className="figures">
      <Figure label="Sites" value={count(sites.size)}>
        {tally([...sites.values()].map((site) => site.state))}
      </Figure>
      <Figure label="Containers" value={count(containers.size)}>
        {states.length === 0 && "none deployed"}
        {states.map(([state, n], index) => (
          <Fragment key={state}>
            {index > 0 && ", "}
            <Link
              className="nowrap"
              href={`/containers?state=${encodeURIComponent(state)}`}
            >{`${count(n)} ${state}`}</Link>
          </Fragment>
        ))}
      </Figure>
      {vehicles.size > 0 && (
        <Figure label="Vehicles" value={count(vehicles.size)}>
          {count([...vehicles.values()].filter((vehicle) => vehicle.serving).length)} heard by this site
        </Figure>
      )}
      <Figure label="Handoffs" value={count([...handoffs.values()].filter(({ state }) => isOpen(state)).length)}>
        under way
      </Figure>
      <Figure label="Ledger height" value={count(height)}>
        {heard} of {plural(validators.length, "validator")} heard
      </Figure>
    </div>
  );
}

function NoContainers() {
  return (
    <Empty icon={Box} title="No containers yet" action={<DeployButton label="Deploy a container" />}>
      {useHasRole("deployer")
        ? "Deploy one, then watch it move between the sites."
        : "A deployer or an admin can deploy one."}
    </Empty>
  );
}

function RecentHandoffs() {
  const moves = api.useQuery("get", "/v1/handoffs", {}, FOLLOW_LEDGER);
  return (
    <Loaded query={moves}>
      {(rows) =>
        rows.length === 0 ? (
          <Empty icon={ArrowRightLeft} title="Nothing has moved yet">
            Open a <Link href="/containers">container</Link> and choose Migrate, or wait for a site to fill up.
          </Empty>
        ) : (
          <ul className="feed">
            {rows.slice(0, RECENT_MAX).map((move) => (
              <li key={move.offer}>
                <Link href={`/handoffs/${move.offer}`}>{move.container_name || shortId(move.container)}</Link>
                <OfferStatus state={move.state} />
                <MoveRoute move={move} />
                <span className="muted">
                  {move.downtime_ms != null && `${duration(move.downtime_ms)} · `}
                  <When ms={move.opened_ms} />
                </span>
              </li>
            ))}
          </ul>
        )
      }
    </Loaded>
  );
}
