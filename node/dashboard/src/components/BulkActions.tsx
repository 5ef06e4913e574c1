// Starts, restarts, stops or removes several containers. A failure does not hold up the others.

import { useState } from "react";
import { http } from "../api/client";
import { ApiError } from "../api/error";
import type { Container } from "../api/types";
import { count, plural } from "../format";
import { DialogButton, IN_ROW } from "./actions";
import { describe } from "./feedback";
import { StepProgress } from "./StepProgress";
import { toast } from "./Toasts";

const NAMES_MAX = 20;

const post = (verb: "start" | "restart" | "stop") => (container: string) =>
  http.POST(`/v1/containers/{container}/${verb}`, { params: { path: { container } } });

const remove = (container: string) =>
  http.DELETE("/v1/containers/{container}", { params: { path: { container }, query: { force: true } } });

const isDown = ({ state }: Container) => state === "stopped" || state === "failed";

interface Action {
  label: string;
  done: string;
  effect: string;
  danger?: boolean;
  fits: (row: Container) => boolean;
  send: (container: string) => Promise<unknown>;
}

const ACTIONS: Action[] = [
  { label: "Start", done: "Started", effect: "Each starts from its files.", fits: isDown, send: post("start") },
  {
    label: "Restart",
    done: "Restarted",
    effect: "Memory and connections are lost. Addresses, files and logs stay.",
    fits: (row) => !isDown(row),
    send: post("restart"),
  },
  // A container that has exited may be waiting for its restart policy.
  {
    label: "Stop",
    done: "Stopped",
    effect: "Memory and connections are lost. Files stay.",
    fits: (row) => !isDown(row) || row.ending?.cause !== "stopped",
    send: post("stop"),
  },
  {
    label: "Remove",
    done: "Removed",
    effect: "Each is stopped and deleted with its files. Only named volumes stay. This cannot be undone.",
    danger: true,
    fits: () => true,
    send: remove,
  },
];

interface Props {
  chosen: Container[];
  /** Gets the containers for which an action has failed, so that a second try leaves the others alone. */
  onFailures: (failed: Container[]) => void;
}

export function BulkActions(props: Props) {
  return (
    <span className="actions">
      {ACTIONS.map((action) => (
        <BulkButton key={action.label} action={action} {...props} />
      ))}
    </span>
  );
}

function BulkButton({
  action: { label, done, effect, danger, fits, send },
  chosen,
  onFailures,
}: Props & { action: Action }) {
  const [task, setTask] = useState("");
  const rows = chosen.filter(fits);
  const run = async () => {
    const failures = new Map<Container, string>();
    for (const [index, row] of rows.entries()) {
      setTask(`${label} ${row.name} (${index + 1} of ${rows.length})`);
      await send(row.container).catch((error: unknown) => {
        const { title, remedy } = describe(error);
        failures.set(row, `\`${row.name}\`: ${title}${remedy ? `; ${remedy}` : ""}`);
      });
    }
    if (failures.size === 0) {
      toast(`${done} ${plural(rows.length, "container")}`);
      return;
    }
    onFailures([...failures.keys()]);
    throw new ApiError(
      `${done} ${rows.length - failures.size} of ${plural(rows.length, "container")}`,
      [...failures.values()].join("\n"),
    );
  };
  return (
    <DialogButton
      label={label}
      title={`${label} ${plural(rows.length, "container")}?`}
      danger={danger}
      button={{ ...IN_ROW, disabled: rows.length === 0 }}
      action={run}
      progress={<StepProgress step={{ task }} />}
    >
      <p className="actions">
        {rows.slice(0, NAMES_MAX).map((row) => (
          <code key={row.container}>{row.name}</code>
        ))}
        {rows.length > NAMES_MAX && `and ${count(rows.length - NAMES_MAX)} more`}
      </p>
      <p>{effect}</p>
    </DialogButton>
  );
}
