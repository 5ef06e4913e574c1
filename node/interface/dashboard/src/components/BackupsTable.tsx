// The table of backups, the newest first, with the stores that could not be read.

import type { ReactNode } from "react";
import { http } from "../api/client";
import { useHasRole } from "../api/session";
import type { Backup } from "../api/types";
import { bytes, NONE, qualified, time } from "../format";
import { subjectOf } from "../logic/restores";
import { DialogButton, IN_ROW } from "./actions";
import { DataTable } from "./DataTable";
import { Notice } from "./feedback";
import { RestoreBackup } from "./restores";
import { toast } from "./Toasts";
import { ProjectLink, When } from "./values";

interface Props {
  /** The oldest first, as the site lists them. */
  backups: Backup[];
  failed: string[];
  empty: ReactNode;
  inProject?: boolean;
}

export function BackupsTable({ backups, failed, empty, inProject }: Props) {
  const isAdmin = useHasRole("admin");
  const subject = (row: Backup) => (
    <>
      <bdi>{qualified(inProject ? null : row.tenant, subjectOf(row))}</bdi>
      <small className="detail">{row.backup}</small>
    </>
  );
  const buttons = (row: Backup) => (
    <span className="actions">
      <RestoreBackup backup={row} />
      {isAdmin && <Delete backup={row} />}
    </span>
  );
  return (
    <>
      {failed.map((error) => (
        <Notice key={error} tone="warning" title="A store cannot be read, so backups may be missing" remedy={error} />
      ))}
      <DataTable
        rows={[...backups].reverse()}
        rowKey={(row) => [row.store, row.backup].join()}
        pageSize={inProject ? 10 : undefined}
        empty={empty}
        columns={[
          { title: "Backup", cell: subject },
          !inProject && {
            title: "Project",
            cell: ({ project, tenant }) => (project ? <ProjectLink name={project} tenant={tenant} /> : NONE),
          },
          { title: "Taken", cell: (row) => <When ms={row.taken_ms} /> },
          { title: "By", cell: (row) => (row.scheduled ? "schedule" : "command") },
          { title: "Site", cell: (row) => row.site_name + (row.other_mesh ? " (other mesh)" : "") },
          { title: "Store", cell: (row) => row.store },
          { title: "Holds", cell: (row) => (row.memory ? "files and memory" : "files") },
          { title: "Size", cell: (row) => bytes(row.size_bytes), numeric: true },
          useHasRole("deployer") && { title: "", cell: buttons },
        ]}
      />
    </>
  );
}

function Delete({ backup }: { backup: Backup }) {
  const { backup: id, store, taken_ms } = backup;
  const remove = async () => {
    await http.DELETE("/v1/backups/{backup}", { params: { path: { backup: id }, query: { store } } });
    toast(`Deleted the backup ${id}`);
  };
  return (
    <DialogButton label="Delete" title={`Delete the backup ${id}?`} danger button={IN_ROW} action={remove}>
      <p>
        It holds <code>{subjectOf(backup)}</code> as of {time(taken_ms)}. This cannot be undone.
      </p>
    </DialogButton>
  );
}
