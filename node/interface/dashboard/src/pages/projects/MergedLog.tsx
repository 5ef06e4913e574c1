// The logs of a project's containers as one. A browser opens only six connections to a site, and a stream for each
// container would take them all. So the logs are read in turn over one connection, and only a chosen one is streamed.

import { NativeSelect } from "@mantine/core";
import { useDocumentVisibility } from "@mantine/hooks";
import { useEffect, useState } from "react";
import { readLog } from "../../api/streams";
import type { Schemas } from "../../api/types";
import { describe } from "../../components/feedback";
import { appended, LINES_MAX, Log, LogCard, type Line } from "../../components/Log";
import { newLines } from "../../logic/logs";

type View = Schemas["ContainerView"];

/** The lines of one read. A container that writes more between two reads has a gap, which is marked. */
const TAIL = 200;

const PAUSE_MS = 2000;

/** Each read sends its lines over the sites' links again, so a forgotten page stops reading after this long. */
const FOLLOW_MS = 300_000;

/** The longest that a slow site holds up the other logs. */
const READ_MS = 10_000;

const GAP = { stream: "remark", line: "Lines may be missing here. Choose this service to see them." } as const;

async function readTail(container: string, stop: AbortSignal) {
  const lines: Schemas["LogLine"][] = [];
  const signal = AbortSignal.any([stop, AbortSignal.timeout(READ_MS)]);
  await readLog(container, { tail: TAIL, follow: false }, signal, (batch) => lines.push(...batch));
  return lines;
}

/** Returns a function that reads what a container has written since the last call. The first call gives `backlog` lines. */
function readerOf(container: string, backlog: number, stop: AbortSignal) {
  let before: Schemas["LogLine"][] | undefined;
  let hasFailed = false;
  return async (): Promise<Pick<Line, "stream" | "line">[]> => {
    try {
      const after = await readTail(container, stop);
      const added = before ? newLines(before, after) : after.slice(-backlog);
      const hasGap = before && added.length >= TAIL;
      [before, hasFailed] = [after, false];
      return hasGap ? [GAP, ...added] : added;
    } catch (error) {
      if (hasFailed) return [];
      hasFailed = true;
      return [{ stream: "remark", line: `The log cannot be read now. ${describe(error).title}` }];
    }
  };
}

function useMergedLog(containers: View[]) {
  const [lines, setLines] = useState<Line[]>([]);
  const [isPaused, setPaused] = useState(false);
  const isVisible = useDocumentVisibility() === "visible";
  // As a text, so that the effect starts again only if the set of containers changes.
  const sources = JSON.stringify(
    containers.filter(({ state }) => state !== "unknown").map((one) => [one.container, one.name]),
  );
  useEffect(() => {
    if (!isVisible || isPaused) return;
    const stop = new AbortController();
    const readers = (JSON.parse(sources) as [string, string][]).map(([container, name], index, all) => ({
      source: { name, index },
      read: readerOf(container, Math.ceil(LINES_MAX / all.length), stop.signal),
    }));
    let kept: Line[] = [];
    let timer: ReturnType<typeof setTimeout> | undefined;
    const readAll = async () => {
      for (const { source, read } of readers) {
        const added = await read();
        if (stop.signal.aborted) return;
        if (added.length > 0) kept = appended(kept, added, source);
        setLines(kept);
      }
      timer = setTimeout(() => void readAll(), PAUSE_MS);
    };
    const limit = setTimeout(() => setPaused(readers.length > 0), FOLLOW_MS);
    void readAll();
    return () => {
      stop.abort();
      clearTimeout(timer);
      clearTimeout(limit);
    };
  }, [sources, isVisible, isPaused]);
  return { lines, end: isPaused ? { remark: "The log is paused." } : null, retry: () => setPaused(false) };
}

export function MergedLog({ containers }: { containers: View[] }) {
  const [name, choose] = useState("");
  const chosen = containers.length === 1 ? containers[0] : containers.find((one) => one.name === name);
  const merged = useMergedLog(chosen ? [] : containers);
  const choice = containers.length > 1 && (
    <NativeSelect
      aria-label="Service"
      data={[{ value: "", label: "All services" }, ...containers.map((one) => one.name)]}
      value={chosen?.name ?? ""}
      onChange={(event) => choose(event.currentTarget.value)}
    />
  );
  return chosen ? (
    <Log key={chosen.container} view={chosen} choice={choice} />
  ) : (
    <LogCard {...merged} choice={choice} />
  );
}
