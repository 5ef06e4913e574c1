// The marks of the mesh's picture: sites with their containers, vehicles, and handoffs under way.

import { useReducedMotion } from "@mantine/hooks";
import { Link } from "wouter";
import type { Container, Handoff, Site, Vehicle } from "../api/types";
import { isOpen, loadOf, SITE_TONES } from "../components/values";
import { badgeOf } from "../logic/state";
import { percent, plural } from "../format";
import { clip, routeText, siteName, spread } from "./labels";
import { arc, around, type Point } from "./layout";

/** The radius from which a site's mark has room for a number, for its name, and for its containers. */
export const DETAIL = { count: 10, name: 15, containers: 20 };

/** So many containers fit around the top of a site's mark. */
const ORBIT_MAX = 11;

/** The distance of a site's name below the edge of its mark. */
const NAME_BELOW = 18;

/** The distance between a site's mark and a handoff's arrow. */
const ARC_GAP = 8;

interface SiteProps {
  site: Site;
  at: Point;
  radius: number;
  containers: Container[];
  /** Among many sites the keyboard uses the list of sites instead. */
  isFocusable: boolean;
}

export function SiteMark({ site, at, radius, containers, isFocusable }: SiteProps) {
  const name = siteName(site);
  const load = site.load ? Math.max(loadOf(site.load.cpu_m), loadOf(site.load.memory_bytes)) : 0;
  const facts = [site.reason ?? site.state, plural(site.containers, "container"), site.load && `load ${percent(load)}`];
  const label = `${name}: ${facts.filter(Boolean).join(", ")}`;
  const orbit = containers.slice(0, ORBIT_MAX);
  return (
    <g transform={`translate(${at.x} ${at.y})`}>
      <Link asChild href={`/sites/${site.site}`}>
        <a className={`site-mark ${SITE_TONES[site.state]}`} aria-label={label} tabIndex={isFocusable ? 0 : -1}>
          <title>{label}</title>
          <circle className="disc" r={radius} strokeWidth={radius / 7} />
          <circle
            className="gauge"
            r={radius}
            strokeWidth={radius / 7}
            pathLength={1}
            strokeDasharray={`${load} 1`}
            transform="rotate(-90)"
          />
          {radius >= DETAIL.count ? (
            <text className="count" dy="0.35em" fontSize={Math.max(radius * 0.66, 9)}>
              {site.containers}
            </text>
          ) : (
            <circle className="core" r={radius * 0.6} />
          )}
          {radius >= DETAIL.name && (
            <text className="label" y={radius + NAME_BELOW}>
              {clip(name)}
            </text>
          )}
        </a>
      </Link>
      {orbit.map((container, index) => {
        const { x, y } = around(
          { x: 0, y: 0 },
          radius + 13,
          ((index - (orbit.length - 1) / 2) * 13) / (radius + 13) - Math.PI / 2,
        );
        return (
          <Link key={container.container} asChild href={`/containers/${container.container}`}>
            <a className={`container-mark ${badgeOf(container).tone}`} tabIndex={-1}>
              <title>{`${container.name}: ${badgeOf(container).label}`}</title>
              <rect x={x - 4.5} y={y - 4.5} width={9} height={9} rx={2.5} />
            </a>
          </Link>
        );
      })}
    </g>
  );
}

interface VehicleProps {
  vehicle: Vehicle;
  at: Point;
  serving: Point | undefined;
  isLabelled: boolean;
}

export function VehicleMark({ vehicle, at, serving, isLabelled }: VehicleProps) {
  return (
    <g className="vehicle-mark">
      <title>{`Vehicle ${vehicle.name}`}</title>
      {serving && <line x1={at.x} y1={at.y} x2={serving.x} y2={serving.y} />}
      <path d={`M${at.x} ${at.y - 7}l6 13l-6 -3l-6 3z`} />
      {isLabelled && (
        <text className="label" x={at.x + 9} y={at.y + 4}>
          {clip(vehicle.name)}
        </text>
      )}
    </g>
  );
}

interface HandoffProps {
  handoff: Handoff;
  from: Point;
  to: Point | undefined;
  radius: number;
}

const toneOf = ({ state }: Handoff) => (isOpen(state) ? "busy" : state === "done" ? "good" : "warn");

/** A ring around the source while sites bid, then an arrow along which the container travels. */
export function HandoffMark({ handoff, from, to, radius }: HandoffProps) {
  const isStill = useReducedMotion();
  const isMoving = isOpen(handoff.state);
  if (!to) return isMoving && <circle className="bidding" cx={from.x} cy={from.y} r={radius + 6} />;
  const { path } = arc(from, to, radius + ARC_GAP);
  const tone = toneOf(handoff);
  return (
    <Link asChild href={`/handoffs/${handoff.offer}`}>
      <a className={`handoff-mark ${tone}`} tabIndex={-1}>
        <title>{`Handoff of ${handoff.container_name}: ${handoff.state}`}</title>
        <path d={path} markerEnd={`url(#arrow-${tone})`} />
        {isMoving && !isStill && (
          <rect x={-6} y={-6} width={12} height={12} rx={3}>
            <animateMotion path={path} dur="1.4s" repeatCount="indefinite" />
          </rect>
        )}
      </a>
    </Link>
  );
}

interface LabelsProps {
  handoffs: Handoff[];
  sites: { site: Site; at: Point }[];
  radius: number;
}

/** One label for each route. It names a handoff that is under way, if there is one. */
export function HandoffLabels({ handoffs, sites, radius }: LabelsProps) {
  const pointOf = (id?: string | null) => sites.find(({ site }) => site.site === id)?.at;
  const openFirst = [...handoffs].sort((a, b) => Number(isOpen(b.state)) - Number(isOpen(a.state)));
  const labels = [...Map.groupBy(openFirst, ({ source, target }) => [source, target].join()).values()].flatMap(
    (route) => {
      const [first] = route;
      if (!first) return [];
      const [from, to] = [pointOf(first.source), pointOf(first.target)];
      if (!from || !to) return [];
      const { x, y } = arc(from, to, radius + ARC_GAP).middle;
      return { first, text: routeText([...new Set(route.map((one) => one.container_name))]), x, y: y - 12 };
    },
  );
  const names = sites.map(({ site, at }) => ({ text: clip(siteName(site)), x: at.x, y: at.y + radius + NAME_BELOW }));
  return spread(labels, radius >= DETAIL.name ? names : []).map(({ first, text, x, y }) => (
    <Link key={first.offer} asChild href={`/handoffs/${first.offer}`}>
      <a className={`handoff-mark ${toneOf(first)}`} tabIndex={-1}>
        <text className="label" x={x} y={y}>
          {text}
        </text>
      </a>
    </Link>
  ));
}

export function Arrowheads() {
  return (
    <defs>
      {["busy", "good", "warn"].map((tone) => (
        <marker
          key={tone}
          id={`arrow-${tone}`}
          className={tone}
          refX={4}
          refY={2.5}
          markerWidth={5}
          markerHeight={5}
          orient="auto"
        >
          <path d="M0 0l5 2.5l-5 2.5z" fill="currentColor" />
        </marker>
      ))}
    </defs>
  );
}
