// The site's log of who did what.

import { keepPreviousData } from "@tanstack/react-query";
import { api } from "../../api/client";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Older, useCursor } from "../../components/Older";
import { Status, When } from "../../components/values";
import { NONE } from "../../format";

const PAGE_SIZE = 25;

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
                { title: "User", cell: (row) => row.user ?? NONE },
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
