// The form that updates a container in place.

import { Checkbox, Textarea, TextInput } from "@mantine/core";
import { useState, type ChangeEvent } from "react";
import { Redirect } from "wouter";
import type { Schemas } from "../../api/types";
import { followVolumes } from "../../api/volumes";
import { Form, type Fields } from "../../components/actions";
import { ScheduleInputs } from "../../components/backups";
import { Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { PortInputs } from "../../components/ports";
import { StepProgress } from "../../components/StepProgress";
import { BaselineInput, HealthInputs, RestartInput, SleepInput } from "../../components/supervision";
import { draftOf, hasPrivatePorts, isOneLine, updateOf, type Draft } from "../../logic/revision";
import { parseVolumes } from "../../logic/volumes";
import { revise, useSpec, type View } from "./shared";

const TEXT = { resize: "vertical", spellCheck: false, className: "source" } as const;

export function Edit({ view }: { view: View }) {
  return <Loaded query={useSpec(view.container)}>{(spec) => <EditForm view={view} spec={spec} />}</Loaded>;
}

function EditForm(props: { view: View; spec: Schemas["SpecView"] }) {
  // Changes are relative to what the form began with, so that it does not undo another user's update.
  const [{ view, spec }] = useState(props);
  const [draft, setDraft] = useState(draftOf(view, spec));
  const [next, leaveFor] = useState<string>();
  if (next) return <Redirect to={`/containers/${view.container}/${next}`} />;
  const input = (name: keyof Draft) => ({
    value: draft[name],
    onChange: (event: ChangeEvent<{ value: string }>) => setDraft({ ...draft, [name]: event.currentTarget.value }),
  });
  const save = async (fields: Fields) => {
    const update = updateOf(view, spec, draft);
    await followVolumes(parseVolumes(draft.newVolumes).named, view.tenant, props.view.owner);
    await revise(view, { ...update, pull: fields.text("pull") !== "" });
    leaveFor("revisions");
  };
  const task = props.view.updating ? "Try the new revision" : "Get the image and check the update";
  const isCommandPlain = spec.command.every(isOneLine);
  return (
    <div className="narrow">
      <Form
        submit="Update"
        action={save}
        onCancel={() => leaveFor("configuration")}
        progress={<StepProgress step={{ task }} />}
      >
        <Card title="Limits and restarts" actions={<span className="muted">change without a restart</span>}>
          <div className="fields">
            <TextInput
              label="CPU (cores)"
              type="number"
              min={0.001}
              step={0.001}
              placeholder="No limit"
              {...input("cpu")}
            />
            <TextInput
              label="Memory (MiB)"
              type="number"
              min={1}
              step="any"
              placeholder="No limit"
              {...input("memory")}
            />
            <RestartInput present={spec.options.restart} {...input("restart")} />
            <SleepInput {...input("sleepAfter")} />
          </div>
        </Card>
        <Card title="Backups" actions={<span className="muted">change without a restart</span>}>
          <ScheduleInputs initial={draft} onChange={(change) => setDraft({ ...draft, ...change })} />
        </Card>
        <Card title="Version" actions={<span className="muted">a change recreates it</span>}>
          <div className="form">
            <p className="muted">
              Its address, volumes and log stay; its memory and its other files do not. If the new revision fails, the
              present one runs again, unless a new image has started on its volumes.
            </p>
            <TextInput
              label="Image"
              required
              withAsterisk={false}
              maxLength={255}
              autoCapitalize="none"
              {...input("image")}
            />
            <Checkbox name="pull" label="Ask the registry for a newer image of this name" />
            <BaselineInput {...input("baseline")} />
            <PortInputs ports={input("ports")} entrySites={input("entrySites")} />
            {hasPrivatePorts(spec) && (
              <p className="muted">Ports that are limited to an address are not shown, and stay.</p>
            )}
            <Textarea
              label="Environment"
              description={`One variable on each line.${spec.env.every(isOneLine) ? "" : " Those with line breaks are not shown, and stay."}`}
              placeholder="KEY=VALUE"
              rows={4}
              {...TEXT}
              {...input("env")}
            />
            <Textarea
              label="Arguments"
              description={
                isCommandPlain
                  ? "One on each line, without quotes."
                  : "One is empty or has line breaks: change them with godwit update."
              }
              disabled={!isCommandPlain}
              rows={3}
              {...TEXT}
              {...input("command")}
            />
            <Textarea
              label="Add volumes"
              description="NAME:PATH or PATH, one on each line."
              {...TEXT}
              {...input("newVolumes")}
            />
            <HealthInputs initial={draft} onChange={(change) => setDraft({ ...draft, ...change })} />
          </div>
        </Card>
        {view.project && (
          <p className="muted">The next apply of the project {view.project} undoes changes that its file lacks.</p>
        )}
      </Form>
    </div>
  );
}
