// One handoff: its progress, predicted beside measured downtime, a waterfall of its phases, the auction and the steps.

import { Check } from "lucide-react";
import { Link } from "wouter";
import { api, FOLLOW_LEDGER } from "../api/client";
import { ApiError } from "../api/error";
import type { Move, Schemas } from "../api/types";
import { Actor } from "../components/Actor";
import { Auction } from "../components/Auction";
import { DataTable } from "../components/DataTable";
import { Loaded, Notice } from "../components/feedback";
import { Card, Figure, Page } from "../components/layout";
import { ContainerLink, isOpen, MoveRoute, OfferStatus } from "../components/values";
import { bytes, cores, duration, NONE, shortId, time } from "../format";

const PARENT = { label: "Handoffs", href: "/handoffs" };

const STAGES: [Schemas["OfferState"], string][] = [
  ["bidding", "Sites bid"],
  ["awarded", "Target prepares"],
  ["ready", "Source freezes and yields"],
  ["received", "Target resumes"],
];

/** A new offer is unknown until its block is committed. */
const AWAIT_COMMIT = {
  retry: (failures: number, error: unknown) => failures < 8 && error instanceof ApiError && error.status === 404,
  retryDelay: 300,
};

const TRANSFER_POLL_MS = 1000;

export default function Handoff({ id }: { id: string }) {
  const path = { params: { path: { offer: id } } };
  const handoff = api.useQuery("get", "/v1/handoffs/{offer}", path, { ...FOLLOW_LEDGER, ...AWAIT_COMMIT });
  const move = handoff.data?.summary;
  const lead = move && (
    <>
      <ContainerLink id={move.container} name={move.container_name} /> · <MoveRoute move={move} /> · {move.why} ·{" "}
      {time(move.opened_ms)}
      {move.actor && (
        <>
          {" "}
          · by <Actor actor={move.actor} />
        </>
      )}
    </>
  );
  return (
    <Page
      title={move ? `Handoff of ${move.container_name || shortId(move.container)}` : "Handoff"}
      parent={PARENT}
      badge={move && <OfferStatus state={move.state} />}
      lead={lead}
    >
      <Loaded query={handoff}>
        {(view) => (
          <>
            {view.summary.ended && (
              <Notice
                tone="warning"
                title={`The container did not move: ${view.summary.ended}`}
                remedy="It is still at its source. The auction below gives each site's reason."
              />
            )}
            {isOpen(view.summary.state) && <Stages state={view.summary.state} />}
            {isOpen(view.summary.state) && view.summary.state !== "bidding" && <Transfer move={view.summary} />}
            {view.summary.state !== "ended" && <Figures move={view.summary} />}
            {view.waterfall.length > 0 && <Waterfall bars={view.waterfall} />}
            <Auction handoff={view} />
            <Steps view={view} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Stages({ state }: { state: Schemas["OfferState"] }) {
  const current = STAGES.findIndex(([stage]) => stage === state);
  return (
    <ol className="card stages" aria-label="Progress">
      {STAGES.map(([stage, label], index) => (
        <li key={stage} aria-current={index === current && "step"} data-done={index < current || undefined}>
          <span>{index < current ? <Check size={14} /> : index + 1}</span>
          {label}
        </li>
      ))}
    </ol>
  );
}

/** The progress of a running move, from its container's owner. */
function Transfer({ move }: { move: Move }) {
  const path = { params: { path: { container: move.container } } };
  const options = { refetchInterval: TRANSFER_POLL_MS };
  const { data: now, isError } = api.useQuery("get", "/v1/containers/{container}/transfer", path, options);
  if (isError || now?.offer !== move.offer) return null;
  return (
    <>
      {now.throttled_cpu_m != null && (
        <Notice
          tone="warning"
          title={`The container is slowed down to ${cores(now.throttled_cpu_m)} until its freeze`}
          remedy="It writes memory faster than the link carries it."
        />
      )}
      <div className="figures">
        <Figure label="Sent" value={bytes(now.done_bytes)}>
          of {bytes(now.total_bytes)}
        </Figure>
        <Figure label="Rate" value={now.bytes_per_s == null ? NONE : `${bytes(now.bytes_per_s)}/s`}>
          in the last seconds
        </Figure>
        <Figure label="Time left" value={duration(now.left_ms == null ? null : Math.ceil(now.left_ms / 1000) * 1000)}>
          at this rate
        </Figure>
      </div>
    </>
  );
}

function Figures({ move }: { move: Move }) {
  const { downtime_ms: measured, predicted_downtime_ms: predicted } = move;
  const excess = measured != null && predicted != null ? measured - predicted : null;
  return (
    <div className="figures">
      <Figure label="Predicted downtime" value={duration(predicted)}>
        in the winner&apos;s bid
      </Figure>
      <Figure label="Measured downtime" value={duration(measured)}>
        {excess === null
          ? "known when it is done"
          : `${duration(Math.abs(excess))} ${excess > 0 ? "more" : "less"} than predicted`}
      </Figure>
      <Figure label="Total time" value={duration(move.total_ms)}>
        from the award to the last byte
      </Figure>
      <Figure label="Transferred" value={move.bytes == null ? NONE : bytes(move.bytes)} />
    </div>
  );
}

function Waterfall({ bars }: { bars: Schemas["WaterfallBar"][] }) {
  const end = Math.max(1, ...bars.map((bar) => bar.start_ms + bar.duration_ms));
  const share = (ms: number) => `${(100 * ms) / end}%`;
  const legend = (
    <ul className="legend">
      <li className="busy">running</li>
      <li className="warn">frozen</li>
    </ul>
  );
  return (
    <Card title="Waterfall" actions={legend}>
      <ol className="waterfall">
        {bars.map((bar, index) => (
          <li key={index}>
            <span>{bar.name}</span>
            <span className="track" title={`${bar.name} began at ${duration(bar.start_ms)}`}>
              <span
                className={bar.downtime ? "warn" : "busy"}
                style={{ left: share(bar.start_ms), width: share(bar.duration_ms) }}
              />
            </span>
            <span className="numeric">
              {duration(bar.duration_ms)}
              {bar.downtime && <span className="visually-hidden">, frozen</span>}
            </span>
          </li>
        ))}
        <li className="muted" aria-hidden>
          <span />
          <span className="axis">
            {[0, end / 2, end].map((ms) => (
              <span key={ms}>{duration(ms)}</span>
            ))}
          </span>
        </li>
      </ol>
    </Card>
  );
}

function Steps({ view: { summary, timeline } }: { view: Schemas["HandoffView"] }) {
  const records = <Link href={`/ledger?text=${summary.offer}`}>Records and proofs</Link>;
  return (
    <Card title="Steps" actions={records} flush>
      <DataTable
        rows={timeline.steps.map((step, index) => ({ ...step, index }))}
        rowKey={(step) => step.index}
        empty={null}
        columns={[
          { title: "At", cell: (step) => duration(Math.max(step.at_ms - summary.opened_ms, 0)), numeric: true },
          { title: "Step", cell: (step) => <span className="nowrap">{step.name}</span> },
          { title: "Site", cell: (step) => step.site },
          { title: "Details", cell: (step) => step.detail },
        ]}
      />
    </Card>
  );
}
