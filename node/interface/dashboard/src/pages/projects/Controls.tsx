// The buttons in the header of a project's page.

import { Button } from "@mantine/core";
import { Link, useLocation } from "wouter";
import { bodyOf, http } from "../../api/client";
import type { Schemas } from "../../api/types";
import { DialogButton } from "../../components/actions";
import { sendVerb, VERBS } from "../../components/BulkActions";
import { EachButton } from "../../components/tasks";
import { plural } from "../../format";
import { projectQuery } from "../../logic/projects";
import { partsFor, type Verb } from "../../logic/verbs";
import { Migrate } from "./Migrate";

type Fleet = Schemas["FleetView"];

const changeFleet = (verb: Verb, { fleet }: Fleet) =>
  http.POST("/v1/fleets/{fleet}", {
    params: { path: { fleet } },
    body: { stopped: verb === "stop", restart: verb === "restart" },
  });

export function Controls({ project, fleets }: { project: Schemas["ProjectView"]; fleets: Fleet[] }) {
  const { name, tenant, containers } = project;
  const [, navigate] = useLocation();
  const remove = async () => {
    const request = { params: { path: { project: name } }, body: { tenant } };
    const { run } = await bodyOf(http.POST("/v1/projects/{project}/down", request));
    navigate(`/projects/runs/${run}`);
  };
  return (
    <>
      <Migrate project={project} />
      <Button variant="default" component={Link} href={`/projects/apply?${projectQuery(name, tenant)}`}>
        Update
      </Button>
      {VERBS.map(({ verb, label, done, effect }) => (
        <EachButton
          key={verb}
          wording={{ label, done, noun: "service" }}
          items={partsFor(verb, containers, fleets)}
          send={(part) => ("slots" in part ? changeFleet(verb, part) : sendVerb(verb, part))}
        >
          <p>{effect}</p>
          {verb === "restart" && fleets.length > 0 && (
            <p>A fleet restarts by a rollout. One that starts first discards the files outside its volumes.</p>
          )}
          {verb === "stop" && containers.some(({ schedule }) => schedule) && (
            <p>A job's schedule is suspended until the next start.</p>
          )}
        </EachButton>
      ))}
      <DialogButton label="Remove" title={`Remove ${name}?`} danger action={remove}>
        <p>
          This stops and deletes {plural(containers.length, "container")}. Their volumes stay until you delete them
          under Volumes.
        </p>
      </DialogButton>
    </>
  );
}
