// CPU, memory and GPU over the last hour, of a site or a container.

import { useCallback, useMemo } from "react";
import type { Schemas } from "../api/types";
import { bytes, cores, HOUR_MS, NONE, plural } from "../format";
import { BINARY_STEPS, WHOLE_STEPS } from "../logic/axes";
import { Chart, type ChartOptions } from "./Chart";
import { Empty, Notice } from "./feedback";
import { Card } from "./layout";

export const USAGE_REFRESH = { refetchInterval: 10_000 };

type Series = Schemas["UsageSeries"];

const clock = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
const gpus = (n: number) => plural(n, "GPU");

export function Usage({ series }: { series: Series }) {
  const hasGpu = Boolean(series.gpu_limit) || series.points.some((point) => point.gpu > 0);
  return (
    <>
      {series.note && <Notice tone="info" title={series.note} />}
      <div className="charts">
        <Resource title="CPU" series={series} field="cpu_m" limit={series.cpu_limit_m} format={cores} />
        <Resource
          title="Memory"
          series={series}
          field="memory_bytes"
          limit={series.memory_limit_bytes}
          format={bytes}
          steps={BINARY_STEPS}
        />
        {hasGpu && <Resource title="GPU" series={series} field="gpu" limit={series.gpu_limit} format={gpus} />}
      </div>
    </>
  );
}

interface ResourceProps {
  title: string;
  series: Series;
  field: "cpu_m" | "memory_bytes" | "gpu";
  limit: number | null | undefined;
  format: (value: number) => string;
  steps?: number[];
}

function Resource({ title, series, field, limit, format, steps = WHOLE_STEPS }: ResourceProps) {
  const data = useMemo(() => withGaps(series, field), [series, field]);
  const options = useCallback<ChartOptions>(
    ({ line, fill, axis }) => ({
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { range: (_, __, last) => [last - HOUR_MS / 1000, last] },
        y: { range: (_, __, most) => [0, Math.max(limit ?? 0, most * 1.05, steps[0] ?? 1)] },
      },
      axes: [
        { ...axis, size: 26, space: 70, values: (_, ticks) => ticks.map((tick) => clock.format(tick * 1000)) },
        { ...axis, size: 80, space: 28, incrs: steps, values: (_, ticks) => ticks.map(format) },
      ],
      series: [
        { label: "Time", value: (_, at: number | null) => (at === null ? NONE : clock.format(at * 1000)) },
        {
          label: title,
          stroke: line,
          fill,
          width: 2,
          points: { show: (plot) => plot.data[0].length < 3 },
          value: (_, value: number | null) => (value === null ? NONE : format(value)),
        },
      ],
    }),
    [title, limit, format, steps],
  );
  const last = series.points.at(-1);
  const latest = last && `${format(last[field])}${limit ? ` of ${format(limit)}` : ""}`;
  return (
    <Card title={`${title}, last hour`} actions={<span className="muted">{latest}</span>}>
      {latest ? (
        <Chart label={`${title} over the last hour, latest ${latest}`} options={options} data={data} />
      ) : (
        <Empty title="No measurements yet">One is taken every {series.step_ms / 1000} s while it runs.</Empty>
      )}
    </Card>
  );
}

/** Times in seconds and their values, with a null wherever a step is missing, which breaks the line. */
function withGaps({ points, step_ms }: Series, field: ResourceProps["field"]): [number[], (number | null)[]] {
  const rows = points.flatMap((point, index): [number, number | null][] => {
    const row: [number, number] = [point.at_ms, point[field]];
    const previous = points[index - 1]?.at_ms ?? point.at_ms;
    return point.at_ms - previous > 1.5 * step_ms ? [[previous + step_ms, null], row] : [row];
  });
  return [rows.map(([at]) => at / 1000), rows.map(([, value]) => value)];
}
