// The outlines of the countries, from Natural Earth at 1:110 million, as one SVG path in degrees.

import { feature } from "topojson-client";
import type { GeometryCollection, Topology } from "topojson-specification";
import source from "world-atlas/countries-110m.json?raw";

const world = JSON.parse(source) as Topology<{ countries: GeometryCollection }>;

/** A ring that crosses the antimeridian goes on beyond it, instead of across the whole map. */
function ringPath(ring: number[][]): string {
  let previous = ring[0]?.[0] ?? 0;
  const points = ring.map(([lon = 0, lat = 0]) => {
    previous = lon + 360 * Math.round((previous - lon) / 360);
    return `${previous.toFixed(2)} ${lat.toFixed(2)}`;
  });
  return `M${points.join("L")}Z`;
}

export const outlines = feature(world, world.objects.countries)
  .features.flatMap(({ geometry }) => {
    if (geometry.type === "Polygon") return geometry.coordinates;
    return geometry.type === "MultiPolygon" ? geometry.coordinates.flat() : [];
  })
  .map(ringPath)
  .join("");
