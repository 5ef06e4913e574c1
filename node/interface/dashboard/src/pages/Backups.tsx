// The backups in all stores, and the stores.

import { Archive } from "lucide-react";
import { useState } from "react";
import { useBackups, useStores } from "../api/backups";
import { SearchInput } from "../components/actions";
import { NoStore } from "../components/backups";
import { BackupsTable } from "../components/BackupsTable";
import { Empty, Loaded } from "../components/feedback";
import { Card, Facts, Page } from "../components/layout";
import { matches } from "../format";
import { volumesOf } from "../logic/restores";

export default function Backups() {
  const stores = useStores();
  const locations = stores.data?.flatMap(({ name, location }) => (location ? [[name, location] as const] : [])) ?? [];
  return (
    <Page
      title="Backups"
      lead="Earlier states of containers and volumes. A project's page restores all its services at once."
    >
      <Loaded query={stores}>
        {({ length }) =>
          length > 0 ? (
            <List />
          ) : (
            <Card>
              <NoStore />
            </Card>
          )
        }
      </Loaded>
      {locations.length > 0 && (
        <Card title="Stores">
          <Facts facts={Object.fromEntries(locations)} />
        </Card>
      )}
    </Page>
  );
}

function List() {
  const [search, setSearch] = useState("");
  const empty = (
    <Empty icon={Archive} title={search ? "No backup matches" : "No backups yet"}>
      {search
        ? "Search by container, project, volume, tenant, store or id."
        : "The page of a project or a container takes one, and a container's settings have its schedule."}
    </Empty>
  );
  return (
    <>
      <div className="toolbar">
        <SearchInput label="Search backups" value={search} onChange={setSearch} />
      </div>
      <Card flush>
        <Loaded query={useBackups()}>
          {({ backups, failed }) => (
            <BackupsTable
              backups={backups.filter((one) =>
                matches(search, ...one.containers, ...volumesOf(one), one.project, one.tenant, one.store, one.backup),
              )}
              failed={failed}
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
