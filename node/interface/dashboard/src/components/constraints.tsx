// The sites that may have a container: the inputs that set its constraints, and their effect.

import { Checkbox, TextInput } from "@mantine/core";
import { http } from "../api/client";
import { useMesh } from "../api/live";
import type { Schemas } from "../api/types";
import { DialogButton, IN_ROW, type Fields } from "./actions";
import { Card, Facts } from "./layout";
import { Operator, SiteLink } from "./values";

type View = Schemas["ConstraintsView"];

/** With `present` an empty input lifts that constraint. Without, it leaves the site's default in force. */
export function ConstraintInputs({ present }: { present?: View }) {
  const { sites } = useMesh();
  const uniqueName = (id: string) => {
    const name = sites.get(id)?.name ?? "";
    const isUnique = [...sites.values()].filter((site) => site.name === name).length === 1;
    return isUnique && /^[\w.-]{1,63}$/.test(name) && name !== "any" ? name : id;
  };
  const list = (name: string, label: string, description: string, values?: string[]) => (
    <TextInput
      {...{ name, label, description }}
      placeholder={present ? "Any" : "The site's default"}
      defaultValue={values?.join(", ")}
      autoCapitalize="none"
      spellCheck={false}
    />
  );
  return (
    <>
      {list("operators", "Allowed operators", "Their keys, or own, with commas between.", present?.operators)}
      {list("sites", "Allowed sites", "Their names or ids.", present?.sites?.map(uniqueName))}
      {list("require", "Required labels", "Such as region=north or zone!=b.", present?.require)}
      <Checkbox name="pin" label="Pin it to its site" defaultChecked={present?.pin ?? false} />
    </>
  );
}

/** The values of `ConstraintInputs`. An empty input gives `empty`. */
export function constraintsOf(fields: Fields, empty: string[] = []): View {
  const list = (name: string) => fields.optional(name)?.split(/\s*,\s*/) ?? empty;
  return {
    pin: fields.text("pin") !== "",
    sites: list("sites"),
    operators: list("operators"),
    require: list("require"),
  };
}

export function Constraints({ view, mayChange }: { view: Schemas["ContainerView"]; mayChange: boolean }) {
  const { container, name, confinement } = view;
  const present = confinement?.constraints ?? {};
  const update = (fields: Fields) =>
    http.POST("/v1/containers/{container}/update", {
      params: { path: { container } },
      body: { constraints: constraintsOf(fields, ["any"]) },
    });
  const change = mayChange && (
    <DialogButton label="Change" title={`Constrain ${name}`} submit="Save" button={IN_ROW} action={update}>
      <p>Only a site that meets all of these can win the container or be its standby.</p>
      <ConstraintInputs present={present} />
    </DialogButton>
  );
  const operators = present.operators?.map((key) => <Operator key={key} id={key} />);
  const sites = present.sites?.map((id) => <SiteLink key={id} id={id} />);
  return (
    <Card title="Constraints" actions={change}>
      <Facts
        facts={{
          Operators: <span className="actions">{operators ?? "any"}</span>,
          Sites: <span className="actions">{sites ?? "any"}</span>,
          Labels: present.require?.join(", "),
          "Must stay": present.pin ? "it is pinned" : confinement?.must_stay && "no other site is allowed",
        }}
      />
    </Card>
  );
}
