// Requests that are sent one after another. A failure does not hold up the others.

import type { ButtonProps } from "@mantine/core";
import { useState, type ReactNode } from "react";
import { ApiError } from "../api/error";
import { count, plural } from "../format";
import { DialogButton } from "./actions";
import { describe } from "./feedback";
import { StepProgress } from "./StepProgress";
import { toast } from "./Toasts";

const NAMES_MAX = 20;

/** The words for an action, such as "Stop", "Stopped" and "container". */
export interface Wording {
  label: string;
  done: string;
  noun: string;
}

/** What `send` returns for an item that needs no request, and so is not counted. */
export const SKIPPED = Symbol("skipped");

/** `run` returns the summary if all items succeed, and otherwise throws an error that lists the failures. */
export function useInTurn({ label, done, noun }: Wording) {
  const [task, setTask] = useState("");
  async function run<T extends { name: string }>(
    items: T[],
    send: (item: T) => Promise<unknown>,
    onFailures?: (failed: T[]) => void,
  ) {
    const failures = new Map<T, string>();
    let succeeded = 0;
    for (const [index, item] of items.entries()) {
      setTask(`${label} ${item.name} (${index + 1} of ${items.length})`);
      try {
        if ((await send(item)) !== SKIPPED) succeeded++;
      } catch (error) {
        const { title, remedy } = describe(error);
        failures.set(item, `\`${item.name}\`: ${title}${remedy ? `; ${remedy}` : ""}`);
      }
    }
    const all = plural(succeeded + failures.size, noun);
    if (failures.size === 0) return `${done} ${all}`;
    onFailures?.([...failures.keys()]);
    throw new ApiError(`${done} ${succeeded} of ${all}`, [...failures.values()].join("\n"));
  }
  return { run, progress: <StepProgress step={{ task }} /> };
}

export function Names({ names }: { names: string[] }) {
  return (
    <p className="actions">
      {names.slice(0, NAMES_MAX).map((name, index) => (
        <code key={index}>{name}</code>
      ))}
      {names.length > NAMES_MAX && `and ${count(names.length - NAMES_MAX)} more`}
    </p>
  );
}

interface Props<T> {
  wording: Wording;
  items: T[];
  send: (item: T) => Promise<unknown>;
  onFailures?: (failed: T[]) => void;
  danger?: boolean;
  button?: ButtonProps;
  children: ReactNode;
}

/** A button that names the items in a dialog, and then sends a request for each. */
export function EachButton<T extends { name: string }>(props: Props<T>) {
  const { wording, items, send, onFailures, danger, button, children } = props;
  const { run, progress } = useInTurn(wording);
  return (
    <DialogButton
      label={wording.label}
      title={`${wording.label} ${plural(items.length, wording.noun)}?`}
      danger={danger}
      button={{ ...button, disabled: items.length === 0 }}
      action={async () => toast(await run(items, send, onFailures))}
      progress={progress}
    >
      <Names names={items.map(({ name }) => name)} />
      {children}
    </DialogButton>
  );
}
