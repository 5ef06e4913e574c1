// The state of the mesh, kept current by one stream of server-sent events that all pages share.

import { createContext, use, useEffect, useState } from "react";
import { compareNames } from "../format";
import { queries } from "./client";
import { readEvents } from "./streams";
import type { Container, Handoff, Schemas, Site, Vehicle } from "./types";

const RETRY_MS = { first: 500, longest: 8000 };

/** Pages that show the ledger are fetched again at most this often. */
const REFRESH_MS = 500;

export interface Mesh {
  /** Id of the site that serves the dashboard. */
  site: string;
  name: string;
  height: number;
  sites: Map<string, Site>;
  containers: Map<string, Container>;
  vehicles: Map<string, Vehicle>;
  handoffs: Map<string, Handoff>;
}

export const MeshContext = createContext<Mesh | null>(null);

export function useMesh(): Mesh {
  const mesh = use(MeshContext);
  if (!mesh) throw new Error("useMesh is called before the mesh has loaded");
  return mesh;
}

export const sortedSites = (sites: Mesh["sites"]) => [...sites.values()].sort(compareNames);

/** A container's details with its present state. The stream of changes is ahead of a query, except just after a deployment. */
export function withLive(view: Schemas["ContainerView"], live?: Container): Schemas["ContainerView"] {
  if (!live) return view;
  // The stream omits a field that has become empty.
  const { ending, pending_since_ms, waits_for, updating, health, asleep, paused } = live;
  return { ...view, ...live, ending, pending_since_ms, waits_for, updating, health, asleep, paused };
}

/** Applies changes to a table. An unchanged table keeps its identity, so that what is derived from it stays memoized. */
function patch<K extends string, T extends Record<K, string>>(
  table: Map<string, T>,
  key: K,
  changed: T[],
  removed: string[] = [],
): Map<string, T> {
  if (changed.length + removed.length === 0) return table;
  const next = new Map(table);
  for (const id of removed) next.delete(id);
  for (const row of changed) next.set(row[key], row);
  return next;
}

function fromOverview(overview: Schemas["Overview"]): Mesh {
  return {
    site: overview.site,
    name: overview.mesh_name,
    height: overview.height,
    sites: patch(new Map<string, Site>(), "site", overview.sites),
    containers: patch(new Map<string, Container>(), "container", overview.containers),
    vehicles: patch(new Map<string, Vehicle>(), "client", overview.vehicles),
    handoffs: patch(new Map<string, Handoff>(), "offer", overview.handoffs),
  };
}

function withChanges(mesh: Mesh, changes: Schemas["OverviewChanges"]): Mesh {
  const { removed } = changes;
  return {
    ...mesh,
    height: changes.height,
    sites: patch(mesh.sites, "site", changes.sites, removed.sites),
    containers: patch(mesh.containers, "container", changes.containers, removed.containers),
    vehicles: patch(mesh.vehicles, "client", changes.vehicles, removed.vehicles),
    handoffs: patch(mesh.handoffs, "offer", changes.handoffs, removed.handoffs),
  };
}

let refresh: ReturnType<typeof setTimeout> | undefined;

function refreshLedgerQueries() {
  refresh ??= setTimeout(() => {
    refresh = undefined;
    const predicate = ({ meta }: { meta?: Record<string, unknown> }) => meta?.followsLedger === true;
    // A fetch under way may predate the change, and cancelling it would starve a slow connection.
    if (queries.isFetching({ predicate }) > 0) refreshLedgerQueries();
    else void queries.invalidateQueries({ predicate });
  }, REFRESH_MS);
}

export interface Connection {
  /** Null until the first event. While the connection is lost it is the last known state. */
  mesh: Mesh | null;
  /** Why the connection is lost; null while it is up. */
  lost: unknown;
  reconnect: () => void;
}

/** Follows the mesh while the tab is visible: a browser allows only six connections to one site. */
export function useConnection(isVisible: boolean): Connection {
  const [mesh, setMesh] = useState<Mesh | null>(null);
  const [lost, setLost] = useState<unknown>(null);
  const [attempt, setAttempt] = useState(0);
  useEffect(() => {
    if (!isVisible) return;
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let wait = RETRY_MS.first;
    let hasFailed = attempt > 0;
    let height = -1;
    const onEvent = (name: string, data: unknown) => {
      if (name === "overview") {
        setMesh(fromOverview(data as Schemas["Overview"]));
        setLost(null);
        if (hasFailed) void queries.invalidateQueries();
        wait = RETRY_MS.first;
      } else if (name === "changes") {
        const changes = data as Schemas["OverviewChanges"];
        setMesh((before) => before && withChanges(before, changes));
        if (changes.height !== height) refreshLedgerQueries();
        height = changes.height;
      }
    };
    const retry = (reason: unknown) => {
      if (stop.signal.aborted) return;
      hasFailed = true;
      setLost(reason ?? new Error("The site closed the connection"));
      timer = setTimeout(connect, wait);
      wait = Math.min(wait * 2, RETRY_MS.longest);
    };
    const connect = () => void readEvents("/v1/overview/events", stop.signal, onEvent).then(retry, retry);
    connect();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [isVisible, attempt]);
  return { mesh, lost, reconnect: () => setAttempt(attempt + 1) };
}
