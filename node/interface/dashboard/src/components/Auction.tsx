// The auction of a handoff: the bids, why the winner won, and why the other sites did not.

import { api, FOLLOW_LEDGER } from "../api/client";
import type { Schemas } from "../api/types";
import { count, duration, NONE, percent, plural } from "../format";
import { DataTable } from "./DataTable";
import { Empty, Loaded, Prose } from "./feedback";
import { Card } from "./layout";
import { SiteLink, Status } from "./values";
import type { Tone } from "../logic/state";

type Explanation = Schemas["Explanation"];
type Explained = Explanation["sites"][number];

/** The scores of so many bidders are shown side by side. */
const COMPARED_MAX = 5;

/** These parts rank before all others. Their points are huge and mean nothing to a reader. */
const PRECEDENCE = new Set(["predicted", "preferred", "cloud", "signal", "asleep"]);

const TONES: Record<Explained["verdict"], Tone> = {
  won: "good",
  bid: "busy",
  outscored: "idle",
  failed: "bad",
  declined: "warn",
  "no-answer": "warn",
  asleep: "idle",
  "not-asked": "idle",
};

export function Auction({ handoff }: { handoff: Schemas["HandoffView"] }) {
  const { offer, bids } = handoff.offer;
  const query = api.useQuery("get", "/v1/offers/{offer}/explain", { params: { path: { offer } } }, FOLLOW_LEDGER);
  const ofBid = (show: (bid: Schemas["BidView"]) => string) => (row: Explained) => {
    const bid = bids.find(({ site }) => site === row.site);
    return bid ? show(bid) : NONE;
  };
  return (
    <Loaded query={query}>
      {(explanation) => (
        <>
          <Card title="Auction" actions={<span className="muted">policy: {explanation.policy}</span>} flush>
            <p className="verdict">{explanation.summary}</p>
            <DataTable
              rows={explanation.sites}
              rowKey={(row) => row.site}
              pageSize={10}
              empty={<Empty title="No other site could be asked">An admin can invite one under Members.</Empty>}
              columns={[
                { title: "Site", cell: (row) => <SiteLink id={row.site} name={row.name} /> },
                {
                  title: "Result",
                  cell: (row) => <Status tone={TONES[row.verdict]}>{row.verdict.replace("-", " ")}</Status>,
                },
                { title: "Why", cell: (row) => <Prose text={row.reason} /> },
                {
                  title: "Load after",
                  cell: ofBid((bid) => percent(bid.load_per_mille / 1000)),
                  numeric: true,
                },
                {
                  title: "Downtime bid",
                  cell: ofBid((bid) => duration(bid.predicted_downtime_ms)),
                  numeric: true,
                },
                {
                  title: "Time bid",
                  cell: ofBid((bid) => duration(bid.predicted_total_ms)),
                  numeric: true,
                },
              ]}
            />
            {explanation.omitted > 0 && (
              <footer className="card-footer muted">Not listed: {plural(explanation.omitted, "further site")}.</footer>
            )}
          </Card>
          <Scores bidders={explanation.sites.filter(({ terms }) => terms.length > 0).slice(0, COMPARED_MAX)} />
        </>
      )}
    </Loaded>
  );
}

/** The parts of the best bids' scores, one column for each bidder. */
function Scores({ bidders }: { bidders: Explained[] }) {
  const parts = [...new Set(bidders.flatMap(({ terms }) => terms.map(({ part }) => part)))];
  if (parts.length === 0) return null;
  const columns = bidders.map((bidder, index) => ({
    title: `${bidder.rank ?? index + 1}. ${bidder.name}`,
    cell: (part: string) => <Term term={bidder.terms.find((term) => term.part === part)} />,
  }));
  return (
    <Card title="Parts of the score" actions={<span className="muted">more points win</span>} flush>
      <DataTable
        rows={parts}
        rowKey={(part) => part}
        empty={null}
        columns={[{ title: "Part", cell: (part) => part }, ...columns]}
      />
    </Card>
  );
}

function Term({ term }: { term: Explained["terms"][number] | undefined }) {
  if (!term) return NONE;
  if (PRECEDENCE.has(term.part)) return term.text;
  return (
    <>
      {term.text} <span className="muted nowrap">{count(term.points)} points</span>{" "}
      {term.behind > 0 && <Status tone="warn">{`${count(term.behind)} behind`}</Status>}
    </>
  );
}
