// The present use of the containers that a list shows. Only a container's site knows it.

import { useQuery } from "@tanstack/react-query";
import { containerRights } from "../logic/rights";
import { bodyOf, http } from "./client";
import { useMesh } from "./live";
import type { Container } from "./types";

const REFRESH_MS = 10_000;

/** One request at a time, or a slow site would hold all six connections that a browser opens. */
let last: Promise<unknown> = Promise.resolve();

function fetchInTurn(container: string, signal: AbortSignal) {
  const request = { params: { path: { container } }, signal };
  const answer = last.then(() => bodyOf(http.GET("/v1/containers/{container}/stats", request)));
  last = answer.catch(() => undefined);
  return answer;
}

/** Absent unless the container runs, and its site takes this site's commands for it. */
export function useUsage(row: Container) {
  const { operate } = containerRights("admin", row, useMesh().sites.get(row.owner));
  const enabled = operate && (row.state === "running" || row.state === "moving");
  const { data, isError } = useQuery({
    queryKey: ["stats", row.container],
    queryFn: ({ signal }) => fetchInTurn(row.container, signal),
    enabled,
    retry: false,
    staleTime: REFRESH_MS,
    refetchInterval: REFRESH_MS,
  });
  return enabled && !isError ? data?.usage : undefined;
}
