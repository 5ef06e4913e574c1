// The picture of the mesh: a map if sites have positions, else a graph.

import { ActionIcon, SegmentedControl } from "@mantine/core";
import { Maximize, Minus, Plus } from "lucide-react";
import { useLayoutEffect, useMemo, useRef, useState, type KeyboardEvent, type PointerEvent } from "react";
import { sortedSites, useMesh } from "../api/live";
import { Card } from "../components/layout";
import { Basemap } from "./Basemap";
import {
  around,
  graphLayout,
  mapLayout,
  project,
  viewed,
  type Layout,
  type Point,
  type Size,
  type View,
} from "./layout";
import { Arrowheads, DETAIL, HandoffLabels, HandoffMark, SiteMark, VehicleMark } from "./marks";

const WHOLE: View = { zoom: 1, x: 0, y: 0 };
const ZOOM_MAX = 4096;

/** Up to this many marks of one kind are labelled and reached by the keyboard. */
const FEW = 16;

/** More marks would cover the sites and slow the page. */
const VEHICLES_MAX = 500;

/** A pointer that moves less is a click. */
const DRAG_MIN = 5;

const ARROW_KEYS: Record<string, Point> = {
  ArrowLeft: { x: 60, y: 0 },
  ArrowRight: { x: -60, y: 0 },
  ArrowUp: { x: 0, y: 60 },
  ArrowDown: { x: 0, y: -60 },
};

export function Topology() {
  const { sites: table } = useMesh();
  const sites = useMemo(() => sortedSites(table), [table]);
  const [chosen, choose] = useState("Map");
  const [view, setView] = useState(WHOLE);
  const [frame, size] = useSize();
  const hasPositions = sites.some((site) => site.position);
  const isMap = hasPositions && chosen === "Map";
  const fitted = useMemo(() => size && (isMap ? mapLayout : graphLayout)(sites, size), [isMap, sites, size]);
  const zoomBy = (factor: number) => {
    if (!size || view.zoom * factor > ZOOM_MAX) return;
    const about = (offset: number, length: number) => length / 2 + (offset - length / 2) * factor;
    const zoom = view.zoom * factor;
    setView(zoom <= 1 ? WHOLE : { zoom, x: about(view.x, size.width), y: about(view.y, size.height) });
  };
  const panning = usePanning(view, setView);
  const onChoice = (choice: string) => {
    choose(choice);
    setView(WHOLE);
  };
  const choice = hasPositions && (
    <SegmentedControl size="xs" aria-label="Layout" data={["Map", "Graph"]} value={chosen} onChange={onChoice} />
  );
  return (
    <Card title="Topology" actions={choice} flush>
      <div ref={frame} className="topology" data-zoomed={view.zoom > 1 || undefined} {...panning}>
        {fitted && size && <Picture layout={viewed(fitted, view)} size={size} />}
        <ActionIcon.Group orientation="vertical" className="zoom">
          <ActionIcon variant="default" aria-label="Zoom in" onClick={() => zoomBy(2)}>
            <Plus size={15} />
          </ActionIcon>
          <ActionIcon variant="default" aria-label="Zoom out" onClick={() => zoomBy(0.5)}>
            <Minus size={15} />
          </ActionIcon>
          <ActionIcon variant="default" aria-label="Show all sites" onClick={() => setView(WHOLE)}>
            <Maximize size={13} />
          </ActionIcon>
        </ActionIcon.Group>
      </div>
      <ul className="legend card-footer">
        <li className="good">green: has room</li>
        <li className="bad">red: takes no containers</li>
        <li className="idle">away: not heard</li>
        <li className="key-square">container</li>
        <li className="key-vehicle">vehicle</li>
        <li className="key-line">handoff</li>
      </ul>
    </Card>
  );
}

/** An element's size, which is known before its first paint. */
function useSize() {
  const ref = useRef<HTMLDivElement>(null);
  const [size, setSize] = useState<Size>();
  useLayoutEffect(() => {
    const element = ref.current;
    if (!element) return;
    const measure = () => {
      const { clientWidth: width, clientHeight: height } = element;
      if (width > 0) setSize((old) => (old?.width === width && old.height === height ? old : { width, height }));
    };
    measure();
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  return [ref, size] as const;
}

/** Handlers that move a zoomed picture by dragging and by the arrow keys. */
function usePanning(view: View, setView: (view: View) => void) {
  const start = useRef<{ pointer: Point; view: View }>(null);
  if (view.zoom === 1) return {};
  return {
    onPointerDown: ({ clientX: x, clientY: y }: PointerEvent) => {
      start.current = { pointer: { x, y }, view };
    },
    onPointerMove: (event: PointerEvent) => {
      if (!start.current || event.buttons === 0) return;
      const { pointer, view: from } = start.current;
      const [x, y] = [event.clientX - pointer.x, event.clientY - pointer.y];
      if (Math.hypot(x, y) < DRAG_MIN) return;
      // The capture also keeps the drag from ending as a click on a site.
      event.currentTarget.setPointerCapture(event.pointerId);
      setView({ ...from, x: from.x + x, y: from.y + y });
    },
    onPointerUp: () => {
      start.current = null;
    },
    onKeyDown: (event: KeyboardEvent) => {
      const step = ARROW_KEYS[event.key];
      if (!step) return;
      event.preventDefault();
      setView({ ...view, x: view.x + step.x, y: view.y + step.y });
    },
  };
}

function Picture({ layout, size }: { layout: Layout; size: Size }) {
  const mesh = useMesh();
  const { points, projection } = layout;
  const radius = Math.max(5, Math.min(layout.spacing * (layout.spacing < 50 ? 0.36 : 0.28), projection ? 21 : 28));
  const hasOrbits = radius >= DETAIL.containers;
  const orbits = useMemo(
    () => Map.groupBy(hasOrbits ? mesh.containers.values() : [], ({ owner }) => owner),
    [hasOrbits, mesh.containers],
  );
  const here = points.get(mesh.site);
  const sites = [...points].flatMap(([id, at]) => {
    const site = mesh.sites.get(id);
    return site ? { site, at } : [];
  });
  return (
    <svg
      width={size.width}
      height={size.height}
      role="group"
      aria-label={projection ? "Map of the mesh" : "Graph of the mesh"}
    >
      <Arrowheads />
      {projection && <Basemap projection={projection} size={size} />}
      {here &&
        sites.length <= FEW &&
        sites
          .filter(({ site }) => site.state !== "away")
          .map(({ site, at }) => <line key={site.site} className="link" x1={here.x} y1={here.y} x2={at.x} y2={at.y} />)}
      <Vehicles layout={layout} radius={radius} />
      {sites.map(({ site, at }) => (
        <SiteMark
          key={site.site}
          site={site}
          at={at}
          radius={radius}
          containers={orbits.get(site.site) ?? []}
          isFocusable={sites.length <= FEW}
        />
      ))}
      {[...mesh.handoffs.values()].map((handoff) => {
        const [from, to] = [points.get(handoff.source), points.get(handoff.target ?? "")];
        return from && <HandoffMark key={handoff.offer} {...{ handoff, from, to, radius }} />;
      })}
      {mesh.handoffs.size <= FEW && <HandoffLabels handoffs={[...mesh.handoffs.values()]} {...{ sites, radius }} />}
    </svg>
  );
}

/** Vehicles at their positions on a map, else beside the site that serves them. */
function Vehicles({ layout: { points, projection }, radius }: { layout: Layout; radius: number }) {
  const { vehicles } = useMesh();
  const beside = new Map<Point, number>();
  const placed = [...vehicles.values()].flatMap((vehicle) => {
    const serving = points.get(vehicle.serving ?? "");
    if (projection && vehicle.position) return { vehicle, serving, at: project(projection, vehicle.position) };
    if (!serving) return [];
    const index = beside.get(serving) ?? 0;
    beside.set(serving, index + 1);
    return { vehicle, serving, at: around(serving, radius * 2.2, 0.3 - index * 0.4) };
  });
  return placed
    .slice(0, VEHICLES_MAX)
    .map((mark) => <VehicleMark key={mark.vehicle.client} {...mark} isLabelled={placed.length <= FEW} />);
}
