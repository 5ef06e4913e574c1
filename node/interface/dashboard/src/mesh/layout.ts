// Where the sites are drawn: on a ring or a grid, or at their positions on an equirectangular map.

import type { Schemas, Site } from "../api/types";

export interface Point {
  x: number;
  y: number;
}

export interface Size {
  width: number;
  height: number;
}

/** Pixels are `origin + degrees * scale`. */
export interface Projection {
  origin: Point;
  scale: Point;
}

/** A zoom about the top left corner, followed by a shift in pixels. */
export interface View extends Point {
  zoom: number;
}

export interface Layout {
  points: Map<string, Point>;
  /** The usual distance between neighbours, which bounds the size of a site's mark. */
  spacing: number;
  projection?: Projection;
}

const RING_MAX = 10;

/** A map of one place shows about a kilometre around it. */
const SPAN_MIN_DEGREES = 0.02;

const UNPLACED_STEP = 90;

export function graphLayout(sites: Site[], { width, height }: Size): Layout {
  const place = (at: (index: number) => Point) => new Map(sites.map(({ site }, index) => [site, at(index)]));
  const n = sites.length;
  if (n <= RING_MAX) {
    const radius = n === 1 ? { x: 0, y: 0 } : { x: Math.min(width / 2 - 58, height * 0.7), y: height / 2 - 72 };
    // Starts at the upper left, so that an even number of sites lies level.
    const angle = (index: number) => (2 * Math.PI * (index - 0.5)) / n - Math.PI / 2;
    const at = (index: number) => ({
      x: width / 2 + radius.x * Math.cos(angle(index)),
      y: height / 2 - 8 + radius.y * Math.sin(angle(index)),
    });
    return { points: place(at), spacing: n < 3 ? width / 2 : 2 * Math.min(radius.x, radius.y) * Math.sin(Math.PI / n) };
  }
  const inner = { width: width - 72, height: height - 32 };
  const columns = Math.ceil(Math.sqrt((n * inner.width) / inner.height));
  const step = { x: inner.width / (columns + 0.5), y: inner.height / Math.ceil(n / columns) };
  const at = (index: number) => {
    const row = Math.floor(index / columns);
    return { x: 16 + step.x * ((index % columns) + 0.5 + (row % 2) / 2), y: 12 + step.y * (row + 0.5) };
  };
  return { points: place(at), spacing: Math.min(step.x, step.y) };
}

export const project = ({ origin, scale }: Projection, { lat, lon }: Schemas["LatLon"]): Point => ({
  x: origin.x + lon * scale.x,
  y: origin.y + lat * scale.y,
});

/** Fits the sites' positions into the frame. Sites without one stand in a row at its bottom. */
export function mapLayout(sites: Site[], { width, height }: Size): Layout {
  const positions = sites.flatMap(({ position }) => position ?? []);
  const unplaced = sites.filter(({ position }) => !position);
  const extent = (values: number[]) => {
    const [least, most] = [Math.min(...values), Math.max(...values)];
    return { middle: (least + most) / 2, span: Math.max(most - least, SPAN_MIN_DEGREES) };
  };
  const [lat, lon] = [extent(positions.map((at) => at.lat)), extent(positions.map((at) => at.lon))];
  const narrowing = Math.max(Math.cos((lat.middle * Math.PI) / 180), 0.1);
  const margin = sites.length > RING_MAX ? 60 : 140;
  const bottom = height - (unplaced.length > 0 ? UNPLACED_STEP : 0);
  const perDegree = Math.min((width - margin) / (lon.span * narrowing), (bottom - margin) / lat.span);
  const scale = { x: perDegree * narrowing, y: -perDegree };
  const origin = { x: width / 2 - lon.middle * scale.x, y: bottom / 2 - lat.middle * scale.y };
  const projection = { origin, scale };
  const step = Math.min(UNPLACED_STEP, (width - 40) / Math.max(unplaced.length, 1));
  const inRow = (site: Site) => ({
    x: width / 2 + step * (unplaced.indexOf(site) - (unplaced.length - 1) / 2),
    y: height - UNPLACED_STEP + 16,
  });
  const points = new Map(
    sites.map((site) => [site.site, site.position ? project(projection, site.position) : inRow(site)]),
  );
  return { points, projection, spacing: medianSpacing([...points.values()]) };
}

function medianSpacing(points: Point[]): number {
  const nearest = (from: Point) =>
    points.reduce(
      (least, to) => (to === from ? least : Math.min(least, Math.hypot(to.x - from.x, to.y - from.y))),
      1000,
    );
  return points.map(nearest).sort((a, b) => a - b)[points.length >> 1] ?? 1000;
}

/** The layout as the user has zoomed and moved it. Only distances grow; marks keep their size. */
export function viewed({ points, spacing, projection }: Layout, { zoom, x, y }: View): Layout {
  const move = (point: Point) => ({ x: point.x * zoom + x, y: point.y * zoom + y });
  return {
    points: new Map([...points].map(([site, point]) => [site, move(point)])),
    spacing: spacing * zoom,
    projection: projection && {
      origin: move(projection.origin),
      scale: { x: projection.scale.x * zoom, y: projection.scale.y * zoom },
    },
  };
}

export const around = (centre: Point, distance: number, angle: number): Point => ({
  x: centre.x + distance * Math.cos(angle),
  y: centre.y + distance * Math.sin(angle),
});

/** An SVG path that bends from one site to another and keeps `gap` from both, and the point at its middle. */
export function arc(from: Point, to: Point, gap: number): { path: string; middle: Point } {
  const bend = { x: (from.x + to.x) / 2 + (to.y - from.y) / 6, y: (from.y + to.y) / 2 - (to.x - from.x) / 6 };
  const towardsBend = (end: Point) => around(end, gap, Math.atan2(bend.y - end.y, bend.x - end.x));
  const [start, end] = [towardsBend(from), towardsBend(to)];
  return {
    path: `M${start.x} ${start.y}Q${bend.x} ${bend.y} ${end.x} ${end.y}`,
    middle: { x: (start.x + 2 * bend.x + end.x) / 4, y: (start.y + 2 * bend.y + end.y) / 4 },
  };
}
