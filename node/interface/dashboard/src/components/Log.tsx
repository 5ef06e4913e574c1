// A container's output as it is written. Lines are text nodes, whatever they hold.

import { Button } from "@mantine/core";
import { useDocumentVisibility } from "@mantine/hooks";
import { useEffect, useLayoutEffect, useRef, useState, type CSSProperties, type ReactNode } from "react";
import { readLog } from "../api/streams";
import type { Schemas } from "../api/types";
import { matches } from "../format";
import { SearchInput } from "./actions";
import { Problem } from "./feedback";
import { Card } from "./layout";

export const LINES_MAX = 1000;
const LINE_LENGTH_MAX = 4000;

/** New lines are rendered this often, however fast the container writes. */
const RENDER_MS = 200;

// eslint-disable-next-line no-control-regex -- a terminal's colours and cursor movements
const ESCAPES = /\x1b\[[0-9;?]*[A-Za-z]/g;

/** Successive sources get hues that lie far apart, and none the red of standard error. */
const hueOf = (index: number) => 80 + ((150 + index * 95) % 250);

export interface Line {
  number: number;
  /** A remark is the dashboard's own text. */
  stream: Schemas["Stream"] | "remark";
  line: string;
  /** The container that wrote it, in a log of several. */
  source?: { name: string; index: number };
}

/** The last lines of `kept` and `batch`. */
export function appended(kept: Line[], batch: Pick<Line, "stream" | "line">[], source?: Line["source"]): Line[] {
  const first = (kept.at(-1)?.number ?? 0) + 1;
  const clean = (line: string) => line.slice(0, LINE_LENGTH_MAX).replace(ESCAPES, "");
  const added = batch.map(({ stream, line }, at) => ({ stream, line: clean(line), source, number: first + at }));
  return [...kept, ...added].slice(-LINES_MAX);
}

/** Reads the log again whenever `run` changes, since a stream ends with the container. */
function useLog(container: string, run: string) {
  const [lines, setLines] = useState<Line[]>([]);
  const [end, setEnd] = useState<{ error?: unknown; remark?: string } | null>(null);
  const [attempt, setAttempt] = useState(0);
  const isVisible = useDocumentVisibility() === "visible";
  useEffect(() => {
    if (!isVisible) return;
    const stop = new AbortController();
    let kept: Line[] | undefined;
    const timer = setInterval(() => kept && setLines(kept), RENDER_MS);
    const onLines = (batch: Schemas["LogLine"][]) => {
      kept = appended(kept ?? [], batch);
    };
    const onEnd = (error?: unknown) => !stop.signal.aborted && setEnd({ error });
    setEnd(null);
    void readLog(container, { tail: LINES_MAX, follow: true }, stop.signal, onLines).then(onEnd, onEnd);
    return () => {
      stop.abort();
      clearInterval(timer);
    };
  }, [container, run, attempt, isVisible]);
  return { lines, end, retry: () => setAttempt(attempt + 1) };
}

export function Log({ view, choice }: { view: Schemas["ContainerView"]; choice?: ReactNode }) {
  const isLive = ["running", "moving", "frozen"].includes(view.state);
  const run = [isLive || view.state, view.revision, view.updating, view.restarts].join();
  return <LogCard {...useLog(view.container, run)} choice={choice} />;
}

interface CardProps extends ReturnType<typeof useLog> {
  /** An input that chooses whose lines are shown. */
  choice?: ReactNode;
}

export function LogCard({ lines, end, retry, choice }: CardProps) {
  const [search, setSearch] = useState("");
  const [isFollowing, setFollowing] = useState(true);
  const view = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (isFollowing) view.current?.scrollTo(0, view.current.scrollHeight);
  }, [lines, search, isFollowing]);
  const shown = lines.filter(({ line, source }) => matches(search, line, source?.name));
  const actions = (
    <>
      {!isFollowing && (
        <Button variant="light" onClick={() => setFollowing(true)}>
          Jump to the end
        </Button>
      )}
      {end && !end.error && (
        <Button variant="default" onClick={retry}>
          Read again
        </Button>
      )}
      {choice}
      <SearchInput label="Filter lines" value={search} onChange={setSearch} />
    </>
  );
  return (
    <Card title="Log" actions={actions} flush>
      <Problem error={end?.error} retry={retry} />
      <div
        ref={view}
        className="log"
        role="log"
        aria-label="Output"
        aria-live="off"
        tabIndex={0}
        onScroll={({ currentTarget: box }) => setFollowing(box.scrollHeight - box.scrollTop - box.clientHeight < 30)}
      >
        {shown.map(({ number, stream, line, source }) => (
          <div key={number} className={stream}>
            {source && (
              <bdi className="source-name" style={{ "--hue": hueOf(source.index) } as CSSProperties}>
                {source.name} |{" "}
              </bdi>
            )}
            {line}
          </div>
        ))}
        {lines.length > 0 && shown.length === 0 && <div className="remark">No line matches the filter.</div>}
        {lines.length === 0 && !end && <div className="remark">Waiting for output…</div>}
        {end && !end.error && <div className="remark">{end.remark ?? "End of the log."}</div>}
      </div>
    </Card>
  );
}
