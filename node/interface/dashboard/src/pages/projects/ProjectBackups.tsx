// A project's backups, with the buttons that back up and restore all its services.

import { Archive } from "lucide-react";
import { createBackup, useBackups, useStores } from "../../api/backups";
import { ApiError } from "../../api/error";
import { useHasRole } from "../../api/session";
import type { Schemas } from "../../api/types";
import { DialogButton, IN_ROW, type Fields } from "../../components/actions";
import { BackupInputs, backupOf, NoStore } from "../../components/backups";
import { BackupsTable } from "../../components/BackupsTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { RestoreProject } from "../../components/restores";
import { SKIPPED, useInTurn } from "../../components/tasks";
import { toast } from "../../components/Toasts";
import { ofProject, volumesOf } from "../../logic/restores";
import { unitsOf, type Unit } from "../../logic/verbs";

interface Props {
  project: Schemas["ProjectView"];
  fleets: Schemas["FleetView"][];
}

export function ProjectBackups({ project, fleets }: Props) {
  const hasNoStore = useStores().data?.length === 0;
  const list = useBackups();
  const backups = ofProject(list.data?.backups, project);
  const buttons = useHasRole("deployer") && !hasNoStore && (
    <>
      <BackUp project={project} fleets={fleets} />
      <RestoreProject project={project} backups={backups.filter(({ containers }) => containers.length > 0)} />
    </>
  );
  const empty = <Empty icon={Archive} title="No backups yet" />;
  return (
    <Card title="Backups" actions={buttons} flush>
      {hasNoStore ? (
        <NoStore />
      ) : (
        <Loaded query={list}>{({ failed }) => <BackupsTable {...{ backups, failed, empty }} inProject />}</Loaded>
      )}
    </Card>
  );
}

/** As `godwit backup create PROJECT`: a replica without lasting volumes stands for all, and an empty slot is a failure. */
function BackUp({ project: { name, containers }, fleets }: Props) {
  const { run, progress } = useInTurn({ label: "Back up", done: "Backed up", noun: "service" });
  const create = async (fields: Fields) => {
    const covered = new Set<string>();
    const notes: string[] = [];
    const send = async (part: Unit | Schemas["SlotView"]) => {
      if (covered.has(part.name)) return SKIPPED;
      if (!("leader" in part)) throw new ApiError("the member does not exist", "the page Fleets says why");
      const created = await createBackup(part.leader.container, backupOf(fields));
      notes.push(...created.notes.map((note) => `${part.name}: ${note}`));
      const replicas = fleets.find((one) => one.name === part.leader.fleet && one.options.replicas != null);
      if (replicas && volumesOf(created.backup).length === 0) for (const slot of replicas.slots) covered.add(slot.name);
      return created;
    };
    const empty = fleets.flatMap(({ slots }) => slots.filter((slot) => !slot.container));
    toast(await run([...unitsOf(containers), ...empty], send), notes);
  };
  return (
    <DialogButton
      label="Back up now"
      title={`Back up ${name}`}
      submit="Back up"
      button={{ ...IN_ROW, disabled: containers.length === 0 }}
      action={create}
      progress={progress}
    >
      <p>The services keep running. They are saved one after another, while this tab is open.</p>
      <BackupInputs store={containers.find(({ backup }) => backup?.schedule)?.backup?.schedule?.store} />
    </DialogButton>
  );
}
