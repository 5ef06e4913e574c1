// The dialogs that restore one backup or a whole project. Each says first what it replaces, and afterwards what it has done.

import { Checkbox, NativeSelect, TextInput } from "@mantine/core";
import { useState } from "react";
import { bodyOf, http } from "../api/client";
import { ApiError } from "../api/error";
import { useMesh } from "../api/live";
import type { Backup, Schemas } from "../api/types";
import { nameList, qualified, time } from "../format";
import { loneVolume, replacedBy, selection, subjectOf, volumesOf } from "../logic/restores";
import { DialogButton, IN_ROW, useIsShown, type Fields } from "./actions";
import { Notice, Prose } from "./feedback";
import { StepProgress } from "./StepProgress";

const DIALOG = {
  label: "Restore",
  danger: true,
  progress: <StepProgress step={{ task: "The site restores, also if you leave this page" }} />,
};

const BUTTON = { ...IN_ROW, className: undefined };

const MODES = [
  { value: "replace", label: "In place" },
  { value: "copy", label: "As a copy beside the original" },
];

export function RestoreBackup({ backup }: { backup: Backup }) {
  const restore = async (fields: Fields) => {
    const { backup: id, store, tenant } = backup;
    const name = fields.optional("name");
    const body = { backup: id, store, tenant, name, replace: !name, volume: loneVolume(backup), ...optionsOf(fields) };
    const restored = await bodyOf(http.POST("/v1/restores", { body }));
    return <Report restored={[restored]} fleets={[]} failed={[]} notes={[]} />;
  };
  return (
    <DialogButton {...DIALOG} title={`Restore ${subjectOf(backup)}?`} button={BUTTON} action={restore}>
      <SingleInputs backup={backup} />
    </DialogButton>
  );
}

function SingleInputs({ backup }: { backup: Backup }) {
  const [mode, setMode] = useState("replace");
  return (
    <>
      <NativeSelect
        label="Restore it"
        data={MODES}
        value={mode}
        onChange={(event) => setMode(event.currentTarget.value)}
      />
      <Sources backups={[backup]} />
      {mode === "replace" ? (
        <Replaced backups={[backup]} />
      ) : (
        <TextInput
          name="name"
          label="Name of the copy"
          description="It replaces nothing. It gets volumes of its own, and no ports or schedule."
          pattern=" *\S+ *"
          autoCapitalize="none"
          required
        />
      )}
      <Options backups={[backup]} />
    </>
  );
}

/** `backups` are the project's, the oldest first. */
export function RestoreProject({ project, backups }: { project: Schemas["ProjectView"]; backups: Backup[] }) {
  const { name, tenant } = project;
  const isShown = useIsShown();
  const restore = async (fields: Fields) => {
    const body = { name, tenant, until: fields.optional("until"), replace: true, ...optionsOf(fields) };
    const report = await bodyOf(http.POST("/v1/project-restores", { body }));
    if (isShown.current || report.failed.length === 0) return <Report {...report} />;
    throw new ApiError(`The restore of ${name} is incomplete`, report.failed.join("; "));
  };
  return (
    <DialogButton
      {...DIALOG}
      label="Restore the project"
      submit="Restore"
      title={`Restore ${qualified(tenant, name)}?`}
      button={{ ...BUTTON, disabled: backups.length === 0 }}
      action={restore}
    >
      <ProjectInputs backups={backups} />
    </DialogButton>
  );
}

function ProjectInputs({ backups }: { backups: Backup[] }) {
  const [until, setUntil] = useState("");
  const chosen = selection(backups, until);
  const points = backups.map((one) => ({
    value: one.backup,
    label: `${time(one.taken_ms)}: ${subjectOf(one)} (${one.backup})`,
  }));
  return (
    <>
      <NativeSelect
        name="until"
        label="Use the backups up to"
        data={[{ value: "", label: "The newest" }, ...points.reverse()]}
        value={until}
        onChange={(event) => setUntil(event.currentTarget.value)}
      />
      <Sources backups={chosen} />
      <Replaced backups={chosen} />
      <Options backups={chosen} />
    </>
  );
}

function Sources({ backups }: { backups: Backup[] }) {
  return (
    <ul>
      {backups.map((one) => (
        <li key={one.backup}>
          <code>{subjectOf(one)}</code> as of {time(one.taken_ms)}
        </li>
      ))}
    </ul>
  );
}

function Replaced({ backups }: { backups: Backup[] }) {
  const containers = replacedBy(backups, [...useMesh().containers.values()]);
  const volumes = [...new Set(backups.flatMap(volumesOf))];
  const phrase = (noun: string, names: string[]) =>
    names.length > 0 ? `the ${noun}${names.length > 1 ? "s" : ""} ${nameList(names, Infinity)}` : [];
  const parts = [phrase("container", containers), phrase("volume", volumes)].flat();
  if (parts.length === 0) return <p>It replaces no container and no volume.</p>;
  const effects = [
    "Their data returns to the time of the backup. The site keeps the present data aside.",
    containers.length > 0 ? "Images and environments go back too." : "Containers on these volumes are restarted.",
  ];
  return <Notice tone="warning" title={`This replaces ${parts.join(", and ")}`} remedy={effects.join(" ")} />;
}

function Options({ backups }: { backups: Backup[] }) {
  return (
    <>
      {backups.some(({ memory }) => memory) && (
        <Checkbox name="files_only" label="Start from the files, without the saved memory" />
      )}
      {backups.some(({ other_mesh }) => other_mesh) && (
        <Checkbox name="default_constraints" label="Use this site's default constraints, not the other mesh's" />
      )}
    </>
  );
}

const optionsOf = (fields: Fields) => ({
  files_only: fields.raw("files_only") !== "",
  default_constraints: fields.raw("default_constraints") !== "",
});

function Report({ restored, fleets, failed, notes }: Schemas["RestoredProject"]) {
  return (
    <>
      {failed.length > 0 && <Notice tone="error" title="The restore is incomplete" remedy={failed.join("\n")} />}
      {restored.map((one) => (
        <Restored key={one.backup.backup} restored={one} />
      ))}
      {fleets.length > 0 && <p>Created again: {nameList(fleets, Infinity)}.</p>}
      {restored.length + fleets.length === 0 && <p>No service was restored.</p>}
      <Notes notes={notes} />
    </>
  );
}

function Restored({
  restored: { backup, containers, site_name, resumed, notes },
}: {
  restored: Schemas["RestoredBackup"];
}) {
  return (
    <div>
      <p>
        Restored <code>{containers.map(({ name }) => name).join(", ") || subjectOf(backup)}</code> as of{" "}
        {time(backup.taken_ms)} at <bdi>{site_name}</bdi>, {resumed ? "with its memory" : "from its files"}.
      </p>
      <Notes notes={notes} />
    </div>
  );
}

function Notes({ notes }: { notes: string[] }) {
  if (notes.length === 0) return null;
  return (
    <ul className="detail notes">
      {notes.map((note, index) => (
        <li key={index}>
          <Prose text={note} />
        </li>
      ))}
    </ul>
  );
}
