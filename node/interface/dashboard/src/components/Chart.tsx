// Line charts by uPlot, which follow their frame's width and the theme.

import "uplot/dist/uPlot.min.css";

import { useComputedColorScheme } from "@mantine/core";
import { useElementSize } from "@mantine/hooks";
import { useEffect, useRef } from "react";
import uPlot from "uplot";

const HEIGHT = 170;

/** The colours of the theme; a canvas cannot read CSS variables. */
export interface Palette {
  line: string;
  fill: string;
  second: string;
  axis: uPlot.Axis;
}

function palette(isDark: boolean): Palette {
  const [text, grid] = isDark ? ["#9aa6b8", "#263041"] : ["#5b6678", "#e8ebf0"];
  return {
    line: isDark ? "#60a5fa" : "#2563eb",
    fill: isDark ? "#60a5fa26" : "#2563eb1a",
    second: isDark ? "#fbbf24" : "#b45309",
    axis: {
      stroke: text,
      font: "11px system-ui, sans-serif",
      grid: { stroke: grid, width: 1 },
      ticks: { show: false },
    },
  };
}

export type ChartOptions = (palette: Palette) => Omit<uPlot.Options, "width" | "height">;

/** `options` must keep its identity between renders, or the chart is rebuilt. */
export function Chart({ label, options, data }: { label: string; options: ChartOptions; data: uPlot.AlignedData }) {
  const { ref: frame, width } = useElementSize<HTMLDivElement>();
  const target = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const isDark = useComputedColorScheme() === "dark";
  useEffect(() => {
    if (!target.current || width === 0) return;
    const chart = new uPlot({ ...options(palette(isDark)), width, height: HEIGHT }, [], target.current);
    plot.current = chart;
    return () => chart.destroy();
  }, [options, width, isDark]);
  useEffect(() => plot.current?.setData(data), [data, options, width, isDark]);
  return (
    <div ref={frame} className="chart" role="img" aria-label={label}>
      <div ref={target} />
    </div>
  );
}
