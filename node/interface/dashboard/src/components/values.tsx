// Small displays of one value: a state, a load, a time, a link to a site or container.

import { ArrowRight } from "lucide-react";
import { Link } from "wouter";
import { useMesh } from "../api/live";
import type { Schemas, Site } from "../api/types";
import { fromNow, NONE, percent, shortId, time } from "../format";
import { projectHref } from "../logic/projects";
import { badgeOf, stateText, type Stateful, type Tone } from "../logic/state";

export function Status({ tone, children }: { tone: Tone; children: string }) {
  return <span className={`status ${tone}`}>{children}</span>;
}

export const SITE_TONES: Record<Site["state"], Tone> = { green: "good", red: "bad", away: "idle" };

export const isOpen = (state: Schemas["OfferState"]) => state !== "done" && state !== "ended";

export function SiteStatus({ site }: { site: Site }) {
  return <Status tone={SITE_TONES[site.state]}>{site.state}</Status>;
}

export function ContainerStatus({ of }: { of: Stateful }) {
  return <Status tone={badgeOf(of).tone}>{stateText(of)}</Status>;
}

export function OfferStatus({ state }: { state: Schemas["OfferState"] }) {
  if (state === "ended") return <Status tone="warn">not moved</Status>;
  return <Status tone={state === "done" ? "good" : "busy"}>{state}</Status>;
}

/** The share of a resource that is used or reserved, from 0 to 1. */
export const loadOf = ({ total, used, reserved }: Schemas["ShareView"]) =>
  total > 0 ? Math.min((used + reserved) / total, 1) : 0;

export function Bar({ share, label, tone }: { share: number; label: string; tone?: Tone }) {
  const value = Math.min(Math.round(share * 100), 100);
  return (
    <span className="bar" role="meter" aria-label={label} aria-valuenow={value}>
      <span className={tone ?? (share >= 0.9 ? "bad" : "busy")} style={{ width: `${value}%` }} />
    </span>
  );
}

export function Load({ share, label }: { share: Schemas["ShareView"] | undefined; label: string }) {
  if (!share?.total) return NONE;
  return (
    <span className="load">
      <Bar share={loadOf(share)} label={label} />
      {percent(loadOf(share))}
    </span>
  );
}

/** The strengths at which a signal's bar is empty and full, in dBm. */
const SIGNAL = { none: -120, full: -50 };

export function Signal({ dbm }: { dbm: number | undefined }) {
  if (dbm === undefined) return NONE;
  return (
    <span className="load">
      <Bar share={Math.max(0, (dbm - SIGNAL.none) / (SIGNAL.full - SIGNAL.none))} label="Signal" tone="busy" />
      {Math.round(dbm)} dBm
    </span>
  );
}

export function When({ ms }: { ms: number }) {
  return (
    <time className="nowrap" title={time(ms)}>
      {fromNow(ms)}
    </time>
  );
}

export function Id({ id }: { id: string }) {
  return <code title={id}>{shortId(id)}</code>;
}

/** A link to a member. A site that has left is shown by `name`, or by its id. */
export function SiteLink({ id, name }: { id: string; name?: string | null }) {
  const site = useMesh().sites.get(id);
  if (!site) return <bdi>{name ?? shortId(id)}</bdi>;
  return <Link href={`/sites/${id}`}>{site.name || shortId(id)}</Link>;
}

export function ContainerLink({ id, name }: { id: string; name?: string | null }) {
  const container = useMesh().containers.get(id);
  if (!container) return <bdi>{name ?? shortId(id)}</bdi>;
  return <Link href={`/containers/${id}`}>{container.name || shortId(id)}</Link>;
}

export function ProjectLink({ name, tenant }: { name: string; tenant?: string | null }) {
  return <Link href={projectHref(name, tenant)}>{name}</Link>;
}

export function VehicleLink({ id, name }: { id: string; name?: string }) {
  return <Link href={`/vehicles/${id}`}>{useMesh().vehicles.get(id)?.name ?? name ?? shortId(id)}</Link>;
}

interface RouteProps {
  move: { source: string; source_name?: string; target?: string | null; target_name?: string | null };
}

export function MoveRoute({ move }: RouteProps) {
  return (
    <span className="route">
      <SiteLink id={move.source} name={move.source_name} />
      <ArrowRight size={14} role="img" aria-label="to" />
      {move.target ? <SiteLink id={move.target} name={move.target_name} /> : <span className="muted">{NONE}</span>}
    </span>
  );
}

/** An operator's key, marked if it is that of this site's operator. */
export function Operator({ id }: { id?: string | null }) {
  const mesh = useMesh();
  if (!id) return <span className="muted">unknown</span>;
  return (
    <span className="nowrap">
      <Id id={id} /> {id === mesh.sites.get(mesh.site)?.operator && <span className="muted">own</span>}
    </span>
  );
}
