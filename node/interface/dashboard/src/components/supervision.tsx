// The inputs of a container's restart policy, sleep, baseline and health check.

import { NativeSelect, TextInput, type NativeSelectProps, type TextInputProps } from "@mantine/core";
import { useState, type ChangeEvent } from "react";
import { BASELINES } from "../logic/baseline";
import { healthDraftOf, type HealthDraft } from "../logic/health";

const POLICIES = ["no", "on-failure", "unless-stopped", "always"];

const CHECKS = [
  { value: "image", label: "The image's, if it has one" },
  { value: "command", label: "A command" },
  { value: "none", label: "None" },
];

/** `present` stays a choice, even if it is one such as `on-failure:3`. */
export function RestartInput({ present = "no", ...select }: NativeSelectProps & { present?: string }) {
  return <NativeSelect name="restart" label="Restart policy" data={[...new Set([...POLICIES, present])]} {...select} />;
}

export function SleepInput(input: TextInputProps) {
  return (
    <TextInput
      name="sleepAfter"
      label="Sleep after (idle minutes)"
      type="number"
      min={0}
      step="any"
      placeholder="Never"
      {...input}
    />
  );
}

export function BaselineInput(select: NativeSelectProps) {
  return (
    <NativeSelect
      name="baseline"
      label="Baseline"
      description="A fixed processor and kernel, so that its memory moves between unlike machines."
      data={[{ value: "", label: "The site's default" }, ...BASELINES]}
      {...select}
    />
  );
}

interface HealthProps {
  initial?: HealthDraft;
  onChange?: (change: Partial<HealthDraft>) => void;
}

export function HealthInputs({ initial = healthDraftOf(), onChange }: HealthProps) {
  const [draft, setDraft] = useState(initial);
  const input = (name: keyof HealthDraft) => ({
    name,
    required: true,
    withAsterisk: false,
    value: draft[name],
    onChange: ({ currentTarget: { value } }: ChangeEvent<{ value: string }>) => {
      setDraft({ ...draft, [name]: value });
      onChange?.({ [name]: value });
    },
  });
  const seconds = { type: "number", min: 0.001, step: 0.001 };
  return (
    <>
      <NativeSelect label="Health check" data={CHECKS} {...input("health")} />
      {draft.health === "command" && (
        <>
          <TextInput
            label="Health command"
            description='Exit code 0 means healthy. In an image without a shell, write ["/program", "argument"].'
            autoCapitalize="none"
            spellCheck={false}
            {...input("healthCommand")}
          />
          <div className="fields">
            <TextInput label="Check every (s)" {...seconds} {...input("healthInterval")} />
            <TextInput label="Timeout (s)" {...seconds} {...input("healthTimeout")} />
            <TextInput label="Start period (s)" {...seconds} min={0} {...input("healthStart")} />
            <TextInput label="Retries" type="number" min={1} {...input("healthRetries")} />
          </div>
        </>
      )}
    </>
  );
}
