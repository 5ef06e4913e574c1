// What needs attention, by name and with its remedy, the gravest first.

import { Button } from "@mantine/core";
import { useMemo, useState } from "react";
import { Link } from "wouter";
import { api } from "../api/client";
import { useMesh } from "../api/live";
import type { Schemas } from "../api/types";
import { capitalize, compareNames, count, nameList } from "../format";
import { merged, problemsOf } from "../logic/attention";
import { Notice, Problem } from "./feedback";

const SHOWN_AT_FIRST = 3;

/** The problems of this site, and of the containers that are its operator's or run here. */
export function MeshProblems() {
  const { data = [], error } = api.useQuery("get", "/v1/problems", {}, { refetchInterval: 5000 });
  const { containers, sites, site } = useMesh();
  const live = useMemo(() => {
    const ours = [...containers.values()].filter(({ foreign, owner }) => !foreign || owner === site);
    return problemsOf(ours.sort(compareNames), sites);
  }, [containers, sites, site]);
  return (
    <>
      <Problems problems={merged(live, data)} />
      <Problem error={data.length === 0 && error} />
    </>
  );
}

export function Problems({ problems }: { problems: Schemas["ProblemView"][] }) {
  const { containers } = useMesh();
  const [isExpanded, setExpanded] = useState(false);
  if (problems.length === 0) return null;
  const shown = isExpanded ? problems : problems.slice(0, SHOWN_AT_FIRST);
  const hidden = problems.slice(shown.length).flatMap(({ container }) => containers.get(container ?? "")?.name ?? []);
  return (
    <section className="problems" aria-label="Needs attention">
      <h2>Needs attention</h2>
      {shown.map(({ problem, remedy, severity, container }) => (
        <Notice
          key={[container, problem].join()}
          tone={severity}
          title={container ? problem : problem.replace(/^th(e|is) /, capitalize)}
          remedy={remedy}
          action={container && <Link href={`/containers/${container}`}>Open it</Link>}
        />
      ))}
      {problems.length > SHOWN_AT_FIRST && (
        <div className="actions">
          <Button variant="light" size="compact-sm" onClick={() => setExpanded(!isExpanded)}>
            {isExpanded ? "Show fewer" : `Show all ${count(problems.length)} problems`}
          </Button>
          {hidden.length > 0 && <p className="muted">Also affected: {nameList([...new Set(hidden)])}</p>}
        </div>
      )}
    </section>
  );
}
