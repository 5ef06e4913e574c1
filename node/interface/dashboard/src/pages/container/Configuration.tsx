// A container's ports, constraints, command, environment and volumes.

import { Button } from "@mantine/core";
import { useState } from "react";
import type { Schemas } from "../../api/types";
import { IN_ROW } from "../../components/actions";
import { Constraints } from "../../components/constraints";
import { DataTable } from "../../components/DataTable";
import { Loaded } from "../../components/feedback";
import { Card, Facts } from "../../components/layout";
import { Ports } from "../../components/ports";
import { limits, NONE } from "../../format";
import { healthText } from "../../logic/health";
import { splitVariable } from "../../logic/revision";
import { mountsOf } from "../../logic/volumes";
import { useRights, useSpec, type View } from "./shared";

export function Configuration({ view }: { view: View }) {
  const may = useRights(view);
  return (
    <>
      <div className="charts">
        <Card title="Ports">
          {view.ports?.length ? (
            <Ports view={view} />
          ) : (
            <p className="muted">None is published. The mesh reaches it at {view.address}.</p>
          )}
        </Card>
        <Constraints view={view} mayChange={may.revise} />
      </div>
      {may.operate ? (
        <Specification view={view} />
      ) : (
        <p className="muted">Only its deployers see its command, environment and volumes.</p>
      )}
    </>
  );
}

function Specification({ view }: { view: View }) {
  return (
    <Loaded query={useSpec(view.container, view.revision, view.updating)}>
      {(spec) => (
        <>
          <Process view={view} spec={spec} />
          <Environment variables={spec.env} />
          <Card title="Volumes" flush>
            <DataTable
              rows={mountsOf(spec)}
              rowKey={({ path, kind }) => `${kind} ${path}`}
              empty={<p className="card-body muted">None besides those of its image.</p>}
              columns={[
                { title: "Path", cell: ({ path }) => <code>{path}</code> },
                { title: "Kind", cell: ({ kind, isReadOnly }) => (isReadOnly ? `${kind}, read-only` : kind) },
                { title: "Source", cell: ({ source }) => source ?? NONE },
              ]}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}

function Process({ view, spec: { command, hostname, options } }: { view: View; spec: Schemas["SpecView"] }) {
  const words = (list?: string[] | null) =>
    list?.length ? (
      <span className="actions">
        {list.map((word, index) => (
          <code key={index}>{word}</code>
        ))}
      </span>
    ) : null;
  return (
    <Card title="Process">
      <Facts
        facts={{
          Limits: limits(view),
          "Restart policy": options.restart ?? "no",
          "Health check": healthText(options.health),
          "Host name": hostname,
          User: options.user,
          Directory: options.workdir,
          "Entry point": words(options.entrypoint),
          Arguments: words(command),
          "Added capabilities": words(options.cap_add),
        }}
      />
    </Card>
  );
}

/** Values are often passwords, so they are hidden at first. */
function Environment({ variables }: { variables: string[] }) {
  const [isShown, setShown] = useState(false);
  const toggle = variables.length > 0 && (
    <Button {...IN_ROW} onClick={() => setShown(!isShown)}>
      {isShown ? "Hide values" : "Show values"}
    </Button>
  );
  return (
    <Card title="Environment" actions={toggle} flush>
      <DataTable
        rows={variables.map((variable, index) => ({ index, ...splitVariable(variable) }))}
        rowKey={({ index }) => index}
        empty={<p className="card-body muted">No variables besides those of its image.</p>}
        columns={[
          { title: "Name", cell: ({ name }) => <code>{name}</code> },
          { title: "Value", cell: ({ value }) => (isShown ? <span className="lines">{value}</span> : "••••••••") },
        ]}
      />
    </Card>
  );
}
