// The typed client of the site's API. Every failure becomes an `ApiError`.

import { QueryClient } from "@tanstack/react-query";
import createClient from "openapi-fetch";
import createHooks from "openapi-react-query";
import { ApiError, isHealthReport, refusal, unreachable } from "./error";
import type { paths } from "./schema";
import type { Schemas } from "./types";

/**
 * The header, and the key in `localStorage`, of the half of the session's secret that is not in the cookie. A browser
 * sends the cookie to every port of the site's host, but keeps a `localStorage` for each port.
 */
const SESSION = "x-godwit-session";

/** The headers of every request. The site refuses a sign-in without the first, and a session without the second. */
export function credentials(): [name: string, value: string][] {
  return [
    ["x-godwit-csrf", "1"],
    [SESSION, localStorage.getItem(SESSION) ?? ""],
  ];
}

export const IDENTITY_KEY = ["identity"];

/** Marks a query that is fetched again when the ledger grows. */
export const FOLLOW_LEDGER = { meta: { followsLedger: true } };

export const queries = new QueryClient({
  defaultOptions: {
    // The site may be on a network without the internet, which the browser reports as being offline.
    queries: { networkMode: "always", retry: (count, error) => count < 1 && isTransient(error) },
    mutations: { networkMode: "always" },
  },
});

function isTransient(error: Error): boolean {
  return error instanceof ApiError && (error.status === 0 || error.status > 501);
}

/** Replaces the signed-in user, and drops everything that was fetched for the one before. */
export function setIdentity(identity: Schemas["IdentityView"] | null) {
  if (identity === null && !queries.getQueryData(IDENTITY_KEY)) return;
  queries.removeQueries({ predicate: ({ queryKey }) => queryKey[0] !== IDENTITY_KEY[0] });
  queries.setQueryData(IDENTITY_KEY, identity);
}

/** `fetch` that throws an `ApiError` unless the request succeeds. */
export async function send(request: Request): Promise<Response> {
  for (const [name, value] of credentials()) request.headers.set(name, value);
  const response = await fetch(request).catch((error: unknown) => {
    throw request.signal.aborted ? error : unreachable();
  });
  const half = response.headers.get(SESSION);
  if (half !== null) localStorage.setItem(SESSION, half);
  if (response.ok) return response;
  const body = await response.text();
  if (request.url.endsWith("/v1/health") && isHealthReport(body)) return new Response(body);
  if (response.status === 401) setIdentity(null);
  throw refusal(response.status, body);
}

export const http = createClient<paths>({ fetch: send });
export const api = createHooks(http);

/** The body of a call of `http`, which has thrown if it failed. */
export async function bodyOf<T>(call: Promise<{ data?: T }>): Promise<T> {
  const { data } = await call;
  if (data === undefined) throw new ApiError("The site's answer is empty", "Reload the page");
  return data;
}
