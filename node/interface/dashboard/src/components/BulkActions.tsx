// Starts, restarts, stops or removes several containers.

import { http } from "../api/client";
import type { Container } from "../api/types";
import { FITS, type Verb } from "../logic/verbs";
import { IN_ROW } from "./actions";
import { EachButton } from "./tasks";

export const VERBS: { verb: Verb; label: string; done: string; effect: string }[] = [
  { verb: "start", label: "Start", done: "Started", effect: "Each starts from its files." },
  {
    verb: "restart",
    label: "Restart",
    done: "Restarted",
    effect: "Memory and connections are lost. Addresses, files and logs stay.",
  },
  { verb: "stop", label: "Stop", done: "Stopped", effect: "Memory and connections are lost. Files stay." },
];

export const sendVerb = (verb: Verb, { container }: Container) =>
  http.POST(`/v1/containers/{container}/${verb}`, { params: { path: { container } } });

const remove = ({ container }: Container) =>
  http.DELETE("/v1/containers/{container}", { params: { path: { container }, query: { force: true } } });

interface Props {
  chosen: Container[];
  /** Gets the containers for which an action has failed, so that a second try leaves the others alone. */
  onFailures: (failed: Container[]) => void;
}

export function BulkActions({ chosen, onFailures }: Props) {
  const common = { button: IN_ROW, onFailures };
  return (
    <span className="actions">
      {VERBS.map(({ verb, label, done, effect }) => (
        <EachButton
          key={verb}
          {...common}
          wording={{ label, done, noun: "container" }}
          items={chosen.filter(FITS[verb])}
          send={(row) => sendVerb(verb, row)}
        >
          <p>{effect}</p>
        </EachButton>
      ))}
      <EachButton
        {...common}
        wording={{ label: "Remove", done: "Removed", noun: "container" }}
        items={chosen}
        send={remove}
        danger
      >
        <p>Each is stopped and deleted with its files. Only its volumes stay. This cannot be undone.</p>
      </EachButton>
    </span>
  );
}
