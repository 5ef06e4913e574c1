// The ledger's blocks, newest first, and one block with its records.

import { Button, TextInput } from "@mantine/core";
import { keepPreviousData } from "@tanstack/react-query";
import { Link, useSearchParams } from "wouter";
import { api, FOLLOW_LEDGER } from "../../api/client";
import type { Schemas } from "../../api/types";
import { Actor } from "../../components/Actor";
import { Fields } from "../../components/actions";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card, Facts } from "../../components/layout";
import { Older, useCursor } from "../../components/Older";
import { Id, SiteLink, When } from "../../components/values";
import { count, NONE, time } from "../../format";
import { RecordButtons } from "./RecordButtons";

const PAGE_SIZE = 20;

export function Blocks() {
  const [address, setAddress] = useSearchParams();
  const height = Number(address.get("height"));
  return (
    <>
      <form
        className="toolbar"
        onSubmit={(event) => {
          event.preventDefault();
          setAddress({ height: new Fields(new FormData(event.currentTarget)).text("height") });
        }}
      >
        <TextInput name="height" type="number" min={1} aria-label="Height" placeholder="Height" required />
        <Button type="submit" variant="default">
          Show block
        </Button>
      </form>
      {Number.isSafeInteger(height) && height > 0 ? <Block height={height} /> : <List />}
    </>
  );
}

/** "2 bid, 1 ready": a block's records by kind. */
function kinds({ records }: Schemas["BlockView"]): string {
  const counts = new Map<string, number>();
  for (const { kind } of records) counts.set(kind, (counts.get(kind) ?? 0) + 1);
  return [...counts].map(([kind, n]) => (n > 1 ? `${kind} × ${n}` : kind)).join(", ") || NONE;
}

function List() {
  // A cursor is the height above a page's blocks.
  const cursor = useCursor<number>();
  const above = cursor.current;
  const most = Math.min(PAGE_SIZE, (above ?? Infinity) - 1);
  const params = { query: { most, from: above && above - most } };
  const blocks = api.useQuery("get", "/v1/blocks", { params }, { ...FOLLOW_LEDGER, placeholderData: keepPreviousData });
  const base = api.useQuery("get", "/v1/status").data?.base ?? 1;
  return (
    <Card flush>
      <Loaded query={blocks}>
        {(rows) => (
          <>
            <DataTable
              rows={rows.toReversed()}
              rowKey={(block) => block.height}
              empty={<Empty title="No blocks">The ledger grows only when something happens. Deploy a container.</Empty>}
              columns={[
                {
                  title: "Height",
                  cell: ({ height }) => <Link href={`/ledger/blocks?height=${height}`}>{count(height)}</Link>,
                },
                { title: "When", cell: (block) => <When ms={block.time} /> },
                { title: "Records", cell: kinds },
                {
                  title: "Proposer",
                  cell: (block) => <SiteLink id={block.proposer} name={block.proposer_name} />,
                },
                { title: "Signers", cell: (block) => block.signers, numeric: true },
                { title: "Hash", cell: (block) => <Id id={block.hash} /> },
              ]}
            />
            <Older cursor={cursor} next={rows[0] && rows[0].height > base ? rows[0].height : null} />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Block({ height }: { height: number }) {
  const blocks = api.useQuery("get", "/v1/blocks", { params: { query: { from: height, most: 1 } } });
  return (
    <Loaded query={blocks}>
      {([block]) =>
        block?.height === height ? (
          <>
            <Card title={`Block ${count(height)}`} actions={<Link href="/ledger/blocks">All blocks</Link>}>
              <Facts
                facts={{
                  Time: time(block.time),
                  Proposer: <SiteLink id={block.proposer} name={block.proposer_name} />,
                  Round: block.round,
                  Signers: block.signers,
                  Hash: <Id id={block.hash} />,
                  Parent: <Id id={block.parent} />,
                  "State root": <Id id={block.state_root} />,
                }}
              />
            </Card>
            <Card title="Its records" flush>
              <DataTable
                rows={block.records}
                rowKey={(record) => record.record}
                empty={<Empty title="It holds no record that you may see" />}
                columns={[
                  { title: "Kind", cell: (record) => <span className="nowrap">{record.kind}</span> },
                  {
                    title: "Signed by",
                    cell: (record) => <SiteLink id={record.author} name={record.author_name} />,
                  },
                  { title: "User", cell: (record) => <Actor actor={record.actor} /> },
                  { title: "Summary", cell: (record) => record.summary },
                  { title: "", cell: (record) => <RecordButtons record={record} /> },
                ]}
              />
            </Card>
          </>
        ) : (
          <Empty
            title={`This site has no block ${count(height)}`}
            action={<Link href="/ledger/blocks">All blocks</Link>}
          />
        )
      }
    </Loaded>
  );
}
