// The site's log of who did what.

import { keepPreviousData } from "@tanstack/react-query";
import { Link } from "wouter";
import { api } from "../../api/client";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Older, useCursor } from "../../components/Older";
import { Status, When } from "../../components/values";
import { NONE, shortId } from "../../format";

const PAGE_SIZE = 25;
const RECORDS_SHOWN = 3;

export function Actions() {
  const cursor = useCursor<number>();
  const params = { query: { most: PAGE_SIZE, before: cursor.current } };
  const actions = api.useQuery(
    "get",
    "/v1/actions",
    { params },
    { refetchInterval: 5000, placeholderData: keepPreviousData },
  );
  return (
    <Card flush>
      <Loaded query={actions}>
        {(rows) => (
          <>
            <DataTable
              rows={rows}
              rowKey={(row) => row.sequence}
              empty={
                <Empty title="No actions">Every request that changes something at this site is listed here.</Empty>
              }
              columns={[
                { title: "When", cell: (row) => <When ms={row.time_ms} /> },
                {
                  title: "User",
                  cell: (row) => (
                    <span>
                      {row.user ?? NONE}
                      <div className="muted">{row.uid == null ? row.via : `uid ${row.uid}`}</div>
                    </span>
                  ),
                },
                {
                  title: "Request",
                  cell: (row) => (
                    <>
                      <code>{`${row.method} ${row.path.replace(/([0-9a-f]{12})[0-9a-f]{20,}/g, "$1")}`}</code>
                      {row.times > 1 && ` × ${row.times}`}
                      <div className="muted">{row.detail}</div>
                    </>
                  ),
                },
                {
                  title: "Records",
                  cell: ({ records = [] }) =>
                    records.length === 0 ? (
                      NONE
                    ) : (
                      <span>
                        {records.slice(0, RECORDS_SHOWN).map((id) => (
                          <div key={id}>
                            <Link href={`/ledger?text=${id}`} className="nowrap">
                              {shortId(id)}
                            </Link>
                          </div>
                        ))}
                        {records.length > RECORDS_SHOWN && `and ${records.length - RECORDS_SHOWN} more`}
                      </span>
                    ),
                },
                { title: "From", cell: (row) => row.from },
                {
                  title: "Status",
                  cell: ({ status }) =>
                    status ? <Status tone={status < 400 ? "good" : "bad"}>{String(status)}</Status> : NONE,
                },
              ]}
            />
            <Older cursor={cursor} next={rows.at(PAGE_SIZE - 1)?.sequence} />
          </>
        )}
      </Loaded>
    </Card>
  );
}
