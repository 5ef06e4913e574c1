// The first page: the mesh in figures, its picture, and what needs attention.

import { ArrowRightLeft, Box } from "lucide-react";
import { useEffect, useMemo } from "react";
import { Link } from "wouter";
import { api, FOLLOW_LEDGER } from "../api/client";
import { useMesh } from "../api/live";
import { useHasRole, useIdentity } from "../api/session";
import { DeployButton } from "../components/DeployButton";
import { Empty, Loaded, Notice } from "../components/feedback";
import { Card, Figure, Page } from "../components/layout";
import { isOpen, MoveRoute, OfferStatus, SiteLink, When } from "../components/values";
import { count, duration, plural, shortId } from "../format";
import { Topology } from "../mesh/Topology";

const RECENT_MAX = 7;
const PROBLEMS_MAX = 3;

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
  const isConfined = Boolean(useIdentity().tenant);
  const { data: health } = api.useQuery("get", "/v1/health", {}, { refetchInterval: 5000, enabled: !isConfined });
  const problems = health?.problems ?? [];
  const members = <Link href="/members">Go to Members</Link>;
  return (
    <>
      {problems.slice(0, PROBLEMS_MAX).map(({ problem, remedy }) => (
        <Notice key={problem} tone="warning" title={problem} remedy={remedy} />
      ))}
      {problems.length > PROBLEMS_MAX && (
        <Notice tone="warning" title={`\`godwit health\` lists all ${problems.length} problems`} />
      )}
      {isAdmin && sites.size === 1 && (
        <Notice
          tone="info"
          title="This site is alone"
          remedy="Invite a second site, so that containers can move."
          action={members}
        />
      )}
      {isAdmin && health?.validators?.should_promote && (
        <Notice
          tone="info"
          title="The mesh should have more validators"
          remedy="With four, the ledger goes on when one of them fails."
          action={members}
        />
      )}
    </>
  );
}

/** "3 green, 1 red": how many rows are in each state, the most frequent first. */
function tally(rows: Iterable<{ state: string }>): string {
  const counts = new Map<string, number>();
  for (const { state } of rows) counts.set(state, (counts.get(state) ?? 0) + 1);
  const sorted = [...counts].sort((a, b) => b[1] - a[1]);
  return sorted.map(([state, n]) => `${count(n)} ${state}`).join(", ");
}

function Figures() {
  const { sites, containers, handoffs, vehicles, height } = useMesh();
  const states = useMemo(() => tally(containers.values()), [containers]);
  const validators = [...sites.values()].filter((site) => site.role === "validator");
  const heard = validators.filter((site) => site.state !== "away").length;
  return (
    <div className="figures">
      <Figure label="Sites" value={count(sites.size)}>
        {tally(sites.values())}
      </Figure>
      <Figure label="Containers" value={count(containers.size)}>
        {states || "none deployed"}
      </Figure>
      {vehicles.size > 0 && (
        <Figure label="Vehicles" value={count(vehicles.size)}>
          {count([...vehicles.values()].filter((vehicle) => vehicle.serving).length)} heard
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
