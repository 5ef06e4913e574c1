// The list of the mesh's containers.

import { NativeSelect } from "@mantine/core";
import { Box } from "lucide-react";
import { useMemo, useState } from "react";
import { useSearchParams } from "wouter";
import { useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import { DownloadButton, SearchInput } from "../components/actions";
import { DeployButton } from "../components/DeployButton";
import { Empty } from "../components/feedback";
import { Card, Page } from "../components/layout";
import { ContainersTable } from "../components/ContainersTable";
import { compareNames, matches } from "../format";
import { badgeOf } from "../logic/state";

export default function Containers() {
  const { containers, sites } = useMesh();
  const mayDeploy = useHasRole("deployer");
  const [search, setSearch] = useState("");
  const [address, setAddress] = useSearchParams();
  const state = address.get("state") ?? "";
  const sorted = useMemo(() => [...containers.values()].sort(compareNames), [containers]);
  const states = [...new Set([state, ...sorted.map((row) => badgeOf(row).label)])].filter(Boolean).sort();
  const rows = sorted.filter(
    (row) =>
      (!state || badgeOf(row).label === state) &&
      (matches(search, row.name, row.image, row.tenant, sites.get(row.owner)?.name) ||
        row.container.startsWith(search)),
  );
  const empty =
    containers.size > 0 ? (
      <Empty title="No container matches">Search by name, image, site, tenant or id, or choose another state.</Empty>
    ) : (
      <Empty icon={Box} title="No containers yet" action={<DeployButton label="Deploy a container" />}>
        {mayDeploy
          ? "Name an image or upload an archive to run the first one."
          : "A deployer or an admin can deploy one."}
      </Empty>
    );
  return (
    <Page title="Containers" actions={<DeployButton />}>
      <div className="toolbar">
        <SearchInput label="Search containers" value={search} onChange={setSearch} />
        <NativeSelect
          aria-label="State"
          data={[{ value: "", label: "Any state" }, ...states]}
          value={state}
          onChange={({ currentTarget: { value } }) => setAddress(value ? { state: value } : {}, { replace: true })}
        />
        <DownloadButton url="/v1/export/containers.csv" file="containers.csv">
          All as CSV
        </DownloadButton>
      </div>
      <Card flush>
        <ContainersTable key={`${state} ${search}`} rows={rows} empty={empty} />
      </Card>
    </Page>
  );
}
