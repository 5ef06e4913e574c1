// The inputs of a backup and of a schedule, and the state of a container's backups.

import { NativeSelect, TextInput } from "@mantine/core";
import { Archive } from "lucide-react";
import { useState, type ChangeEvent } from "react";
import { createBackup, useStores } from "../api/backups";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { bytes, duration } from "../format";
import { keptText, scheduleDraftOf, type ScheduleDraft } from "../logic/backups";
import { DialogButton, IN_ROW, type Fields } from "./actions";
import { Empty, Notice } from "./feedback";
import { Card, Facts } from "./layout";
import { toast } from "./Toasts";
import { When } from "./values";

const CONTENTS = [
  { value: "files", label: "Files" },
  { value: "memory", label: "Files and memory" },
];

const useStoreNames = () => useStores().data?.map(({ name }) => name) ?? [];

interface InputProps {
  initial?: ScheduleDraft;
  onChange?: (change: Partial<ScheduleDraft>) => void;
}

export function ScheduleInputs({ initial = scheduleDraftOf(), onChange }: InputProps) {
  const [draft, setDraft] = useState(initial);
  const stores = [...new Set([...useStoreNames(), draft.backupStore])].filter(Boolean);
  const input = (name: keyof ScheduleDraft) => ({
    name,
    value: draft[name],
    onChange: ({ currentTarget: { value } }: ChangeEvent<{ value: string }>) => {
      setDraft({ ...draft, [name]: value });
      onChange?.({ [name]: value });
    },
  });
  return (
    <div className="fields">
      <NativeSelect
        label="Back up to"
        description={stores.length === 0 && "An admin adds a store with godwit backup store add."}
        data={[{ value: "", label: "No schedule" }, ...stores]}
        {...input("backupStore")}
      />
      {draft.backupStore !== "" && (
        <>
          <TextInput label="Back up every (h)" type="number" min={0} step="any" required {...input("backupHours")} />
          <TextInput
            label="Time of day"
            placeholder="02:30 Europe/Berlin"
            title="A time of day such as 02:30, and then a time zone unless that is UTC"
            pattern=" *([01]?\d|2[0-3]):[0-5]\d( \S+)? *"
            {...input("backupAt")}
          />
          <TextInput label="Backups to keep" type="number" min={1} max={65_535} required {...input("backupKeep")} />
          <TextInput label="Also keep daily" type="number" min={0} max={65_535} {...input("backupDaily")} />
          <TextInput label="Also keep weekly" type="number" min={0} max={65_535} {...input("backupWeekly")} />
          <TextInput label="Also keep monthly" type="number" min={0} max={65_535} {...input("backupMonthly")} />
          <NativeSelect label="A backup holds" data={CONTENTS} {...input("backupContent")} />
        </>
      )}
    </div>
  );
}

export function BackupInputs({ store }: { store?: string }) {
  return (
    <>
      <NativeSelect name="store" label="Store" data={useStoreNames()} defaultValue={store} />
      <NativeSelect name="content" label="It holds" data={CONTENTS} />
    </>
  );
}

/** The values of `BackupInputs`. */
export const backupOf = (fields: Fields) => ({
  store: fields.text("store"),
  memory: fields.text("content") === "memory",
});

export function NoStore() {
  return (
    <Empty icon={Archive} title="No store for backups yet">
      An admin adds a directory, an SFTP host or an S3 bucket with <code>godwit backup store add</code>.
    </Empty>
  );
}

export function Backups({ view, mayCreate }: { view: Schemas["ContainerView"]; mayCreate: boolean }) {
  const stores = useStoreNames();
  const params = { path: { container: view.container } };
  // A backup changes neither the ledger nor the overview, so nothing else would fetch its outcome.
  const polling = { enabled: stores.length > 0, refetchInterval: 5000 };
  const { backup } = api.useQuery("get", "/v1/containers/{container}", { params }, polling).data ?? view;
  if (view.foreign || (stores.length === 0 && !backup)) return null;
  const schedule = backup?.schedule;
  const create = async (fields: Fields) => {
    const created = await createBackup(view.container, backupOf(fields));
    toast(`Took the backup ${created.backup.backup}, with ${bytes(created.added_bytes)} of new data`, created.notes);
  };
  const button = mayCreate && (
    <DialogButton
      label="Back up now"
      title={`Back up ${view.name}`}
      submit="Back up"
      button={{ ...IN_ROW, disabled: view.updating }}
      action={create}
    >
      <BackupInputs store={schedule?.store} />
    </DialogButton>
  );
  return (
    <>
      {backup?.problem && <Notice tone="warning" title={`Backup: ${backup.problem}`} remedy={backup.remedy} />}
      <Card title="Backups" actions={button}>
        <Facts
          facts={{
            "Last backup": backup?.last_ms ? <When ms={backup.last_ms} /> : "None",
            Schedule: schedule
              ? `Every ${duration(schedule.every_ms)}${schedule.memory ? ", with memory" : ""}`
              : "None",
            "Time of day": schedule?.calendar?.at?.replace(/^\S+$/, "$& UTC"),
            Store: schedule?.store,
            Kept: schedule && keptText(schedule),
          }}
        />
      </Card>
    </>
  );
}
