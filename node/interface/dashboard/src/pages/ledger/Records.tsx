// The search of the ledger's records. The filter is in the page's address, so that other pages can link to it.

import { Button, NativeSelect } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { keepPreviousData } from "@tanstack/react-query";
import { X } from "lucide-react";
import { Link, useSearchParams } from "wouter";
import { api, FOLLOW_LEDGER } from "../../api/client";
import { sortedSites, useMesh } from "../../api/live";
import { Actor } from "../../components/Actor";
import { DownloadButton, SearchInput } from "../../components/actions";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Older, useCursor } from "../../components/Older";
import { ContainerLink, SiteLink, When } from "../../components/values";
import { count, NONE, shortId } from "../../format";
import { RecordButtons } from "./RecordButtons";

const PAGE_SIZE = 25;
const FILTERS = ["text", "kind", "site", "container"] as const;
const KINDS = [
  "register",
  "revise",
  "keep-revision",
  "roll-back",
  "retire",
  "offer",
  "bid",
  "decline",
  "ready",
  "receipt",
  "done",
  "abort",
  "reclaim",
  "define-fleet",
  "remove-fleet",
  "membership",
  "attribution",
  "provider",
  "log-head",
];

export function Records() {
  const mesh = useMesh();
  const [address, setAddress] = useSearchParams();
  const filter = new URLSearchParams(
    [...address].filter(([name, value]) => value && FILTERS.some((known) => known === name)),
  );
  const [settled] = useDebouncedValue(filter.toString(), 250);
  const set = (name: (typeof FILTERS)[number], value: string) => {
    if (value) filter.set(name, value);
    else filter.delete(name);
    setAddress(filter, { replace: true });
  };
  const container = filter.get("container");
  const sites = sortedSites(mesh.sites).map((site) => ({ value: site.site, label: site.name }));
  return (
    <>
      <div className="toolbar">
        <SearchInput
          label="Search by text or id"
          value={filter.get("text") ?? ""}
          onChange={(text) => set("text", text)}
        />
        <NativeSelect
          aria-label="Kind"
          data={[{ value: "", label: "Any kind" }, ...KINDS]}
          value={filter.get("kind") ?? ""}
          onChange={(event) => set("kind", event.currentTarget.value)}
        />
        <NativeSelect
          aria-label="Signed by"
          data={[{ value: "", label: "Any site" }, ...sites]}
          value={filter.get("site") ?? ""}
          onChange={(event) => set("site", event.currentTarget.value)}
        />
        {container && (
          <Button
            variant="light"
            rightSection={<X size={14} />}
            title="Remove this filter"
            onClick={() => set("container", "")}
          >
            {mesh.containers.get(container)?.name ?? shortId(container)}
          </Button>
        )}
        <DownloadButton url={`/v1/export/records.csv?${settled}`} file="records.csv">
          CSV
        </DownloadButton>
      </div>
      <Results key={settled} filter={settled} />
    </>
  );
}

function Results({ filter }: { filter: string }) {
  const cursor = useCursor<string>();
  const query = { ...Object.fromEntries(new URLSearchParams(filter)), most: PAGE_SIZE, cursor: cursor.current };
  const page = api.useQuery(
    "get",
    "/v1/records",
    { params: { query } },
    { ...FOLLOW_LEDGER, placeholderData: keepPreviousData },
  );
  return (
    <Card flush>
      <Loaded query={page}>
        {({ records, next, searched_to }) => (
          <>
            <DataTable
              rows={records}
              rowKey={(row) => `${row.height} ${row.index}`}
              empty={
                <Empty title={filter ? "No record matches" : "No records"}>
                  {next
                    ? "Choose Older to search further back."
                    : filter
                      ? "Try a shorter text, or remove a filter."
                      : "Deploying a container writes one."}
                </Empty>
              }
              columns={[
                {
                  title: "Block",
                  cell: ({ height }) => <Link href={`/ledger/blocks?height=${height}`}>{count(height)}</Link>,
                  numeric: true,
                },
                { title: "When", cell: (row) => <When ms={row.time_ms} /> },
                { title: "Kind", cell: ({ record }) => <span className="nowrap">{record.kind}</span> },
                {
                  title: "Signed by",
                  cell: ({ record }) => <SiteLink id={record.author} name={record.author_name} />,
                },
                {
                  title: "Container",
                  cell: (row) =>
                    row.container ? <ContainerLink id={row.container} name={row.container_name} /> : NONE,
                },
                { title: "User", cell: ({ record }) => <Actor actor={record.actor} /> },
                { title: "Summary", cell: ({ record }) => record.summary },
                { title: "", cell: ({ record }) => <RecordButtons record={record} /> },
              ]}
            />
            <Older cursor={cursor} next={next}>
              Searched back to block {count(searched_to)}
            </Older>
          </>
        )}
      </Loaded>
    </Card>
  );
}
