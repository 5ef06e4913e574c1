// The background of the map: lines of latitude and longitude, a scale, and the countries when the map is wide.

import { useQuery } from "@tanstack/react-query";
import { count } from "../format";
import type { Projection, Size } from "./layout";

const METRES_PER_DEGREE = 111_320;

/** Below this many degrees of latitude the countries' outlines are too coarse. */
const COUNTRIES_SPAN_MIN = 3;

/** The largest of 1, 2, 5, 10, 20... times a power of ten that does not exceed `most`. */
function round(most: number): number {
  const power = 10 ** Math.floor(Math.log10(most));
  return power * ([5, 2].find((factor) => factor * power <= most) ?? 1);
}

/** The round values in degrees that lie within `length` pixels, with their offsets. */
function gridLines(origin: number, scale: number, length: number, limit: number) {
  const step = round(220 / Math.abs(scale));
  const first = Math.ceil(Math.min(-origin / scale, (length - origin) / scale) / step);
  const values = Array.from(
    { length: Math.ceil(length / Math.abs(scale) / step) },
    (_, index) => (first + index) * step,
  );
  return values
    .filter((degrees) => Math.abs(degrees) <= limit)
    .map((degrees) => ({ degrees: +degrees.toFixed(6), at: origin + degrees * scale }));
}

export function Basemap({ projection: { origin, scale }, size }: { projection: Projection; size: Size }) {
  const isWide = size.height / -scale.y >= COUNTRIES_SPAN_MIN;
  const { data: outlines } = useQuery({
    queryKey: ["countries"],
    queryFn: async () => (await import("./countries")).outlines,
    enabled: isWide,
    staleTime: Infinity,
  });
  const metresPerPixel = METRES_PER_DEGREE / -scale.y;
  const metres = round(120 * metresPerPixel);
  return (
    <g className="basemap" aria-hidden>
      {isWide && outlines && (
        <path className="land" d={outlines} transform={`matrix(${scale.x} 0 0 ${scale.y} ${origin.x} ${origin.y})`} />
      )}
      {gridLines(origin.x, scale.x, size.width, 180).map(({ degrees, at }) => (
        <g key={degrees}>
          <line x1={at} x2={at} y2={size.height} />
          <text x={at + 4} y={13}>{`${Math.abs(degrees)}° ${degrees < 0 ? "W" : "E"}`}</text>
        </g>
      ))}
      {gridLines(origin.y, scale.y, size.height, 90).map(({ degrees, at }) => (
        <g key={degrees}>
          <line y1={at} y2={at} x2={size.width} />
          {at > 30 && at < size.height - 40 && (
            <text x={4} y={at - 4}>{`${Math.abs(degrees)}° ${degrees < 0 ? "S" : "N"}`}</text>
          )}
        </g>
      ))}
      <path className="scale" d={`M12 ${size.height - 16}v5h${metres / metresPerPixel}v-5`} />
      <text x={17} y={size.height - 16}>
        {metres < 1000 ? `${metres} m` : `${count(metres / 1000)} km`}
      </text>
    </g>
  );
}
