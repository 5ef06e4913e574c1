// The named volumes: those in use, and those that removed containers have left.

import { NativeSelect } from "@mantine/core";
import { HardDrive } from "lucide-react";
import { useState } from "react";
import { api, http } from "../api/client";
import { useMesh } from "../api/live";
import { useHasRole, useIdentity } from "../api/session";
import type { Schemas } from "../api/types";
import { DialogButton, type Fields, IN_ROW, SearchInput } from "../components/actions";
import { DataTable } from "../components/DataTable";
import { Empty, Loaded, Notice } from "../components/feedback";
import { Card, Page } from "../components/layout";
import { TenantInput } from "../components/resources";
import { toast } from "../components/Toasts";
import { ContainerLink, SiteLink, Status } from "../components/values";
import { matches, NONE } from "../format";

type Volume = Schemas["VolumeView"];

export default function Volumes() {
  const [search, setSearch] = useState("");
  const [tenant, setTenant] = useState(useIdentity().tenant ?? undefined);
  // Until all sites have declared their volumes, each answer costs a request to those.
  const volumes = api.useQuery("get", "/v1/volumes", { params: { query: { tenant } } }, { refetchInterval: 15_000 });
  return (
    <Page title="Volumes" lead="A volume moves with its container, and stays when that is removed.">
      <div className="toolbar">
        <SearchInput label="Search volumes" value={search} onChange={setSearch} />
        <TenantInput onFilter={setTenant} />
      </div>
      <Loaded query={volumes}>{(list) => <List list={list} search={search} tenant={tenant} />}</Loaded>
      <p className="muted">
        <code>godwit volume export</code> and <code>godwit volume import</code> copy a volume to and from a tar file.
      </p>
    </Page>
  );
}

function List({ list, search, tenant }: { list: Schemas["VolumeList"]; search: string; tenant?: string }) {
  const { volumes, silent, unreachable = [] } = list;
  const containers = [...useMesh().containers.values()].filter((one) => (one.tenant ?? undefined) === tenant);
  const user = ({ container, site }: Volume) => {
    const found = containers.find(({ name, owner }) => name === container && owner === site);
    return found ? <ContainerLink id={found.container} /> : (container ?? NONE);
  };
  const state = (volume: Volume) => {
    if (volume.state === "lost") return <Status tone="bad">lost</Status>;
    if (unreachable.includes(volume)) return <Status tone="warn">unreachable</Status>;
    if (volume.state && volume.state !== "kept") return <Status tone="warn">{volume.state}</Status>;
    return volume.container ? <Status tone="good">in use</Status> : <Status tone="idle">kept</Status>;
  };
  return (
    <>
      {silent.length > 0 && !list.complete && (
        <Notice
          tone="warning"
          title={`No answer from ${silent.join(", ")}`}
          remedy="Further volumes may be kept there."
        />
      )}
      <Card flush>
        <DataTable
          rows={[...volumes, ...unreachable].filter((row) => matches(search, row.name, row.site_name, row.container))}
          rowKey={(row) => [row.site, row.name, row.container].join()}
          empty={
            <Empty icon={HardDrive} title={search ? "No volume matches" : "No named volumes"}>
              A Compose file or a deployment makes one, such as <code>data:/var/lib/redis</code>.
            </Empty>
          }
          columns={[
            { title: "Name", cell: (row) => row.name },
            { title: "State", cell: state },
            { title: "Site", cell: (row) => <SiteLink id={row.site} name={row.site_name} /> },
            { title: "Container", cell: user },
            useHasRole("deployer") && {
              title: "",
              cell: (row) =>
                row.state && (row.state === "duplicate" || unreachable.includes(row)) ? (
                  <GiveUp volume={row} tenant={tenant} />
                ) : (
                  <>
                    {row.state === "kept" && <Move volume={row} tenant={tenant} />}{" "}
                    <Delete name={row.name} copies={volumes.filter(({ name }) => name === row.name)} tenant={tenant} />
                  </>
                ),
            },
          ]}
        />
      </Card>
    </>
  );
}

function Move({ volume: { name, site }, tenant }: { volume: Volume; tenant?: string }) {
  const others = [...useMesh().sites.values()].filter((one) => one.site !== site && !one.foreign);
  if (others.length === 0) return null;
  const move = async (fields: Fields) => {
    const body = { to: fields.text("to"), tenant };
    await http.POST("/v1/volumes/{volume}/move", { params: { path: { volume: name } }, body });
    toast(`Moved ${name}`);
  };
  return (
    <DialogButton label="Move" title={`Move ${name}`} button={IN_ROW} action={move}>
      <NativeSelect name="to" label="To" data={others.map((one) => ({ value: one.site, label: one.name }))} />
    </DialogButton>
  );
}

function GiveUp({ volume: { name, site, site_name }, tenant }: { volume: Volume; tenant?: string }) {
  const giveUp = async () => {
    await http.POST("/v1/volumes/{volume}/give-up", { params: { path: { volume: name }, query: { tenant, site } } });
    toast(`Gave up ${name} at ${site_name}`);
  };
  return (
    <DialogButton label="Give up" title={`Give up ${name} at ${site_name}?`} danger button={IN_ROW} action={giveUp}>
      <p>No container gets this data any more. The site keeps the files under another name.</p>
    </DialogButton>
  );
}

/** The API deletes all volumes of one name, and only if none of them is in use. */
function Delete({ name, copies, tenant }: { name: string; copies: Volume[]; tenant?: string }) {
  if (copies.length === 0 || copies.some((copy) => copy.container)) return null;
  const remove = async () => {
    await http.DELETE("/v1/volumes/{volume}", { params: { path: { volume: name }, query: { tenant } } });
    toast(`Deleted ${name}`);
  };
  return (
    <DialogButton label="Delete" title={`Delete ${name}?`} danger button={IN_ROW} action={remove}>
      <p>Its data at {copies.map((copy) => copy.site_name).join(" and ")} is deleted. This cannot be undone.</p>
    </DialogButton>
  );
}
