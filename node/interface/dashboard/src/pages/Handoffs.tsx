// The list of recent handoffs.

import { useState } from "react";
import { api, FOLLOW_LEDGER } from "../api/client";
import { DownloadButton, SearchInput } from "../components/actions";
import { Empty, Loaded } from "../components/feedback";
import { Card, Page } from "../components/layout";
import { MovesTable } from "../components/MovesTable";
import { matches } from "../format";

export default function Handoffs() {
  const moves = api.useQuery("get", "/v1/handoffs", {}, FOLLOW_LEDGER);
  const [search, setSearch] = useState("");
  return (
    <Page title="Handoffs" lead="The recent moves of containers between sites, newest first.">
      <div className="toolbar">
        <SearchInput label="Search handoffs" value={search} onChange={setSearch} />
        <DownloadButton url="/v1/export/handoffs.csv" file="handoffs.csv">
          All as CSV
        </DownloadButton>
      </div>
      <Card flush>
        <Loaded query={moves}>
          {(all) => {
            const rows = all.filter((move) =>
              matches(search, move.container_name, move.source_name, move.target_name, move.why),
            );
            if (search && rows.length === 0)
              return <Empty title="No handoff matches">Search by container, site or reason.</Empty>;
            return <MovesTable key={search} rows={rows} />;
          }}
        </Loaded>
      </Card>
    </Page>
  );
}
