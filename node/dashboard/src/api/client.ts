// The typed client of the site's API. Every failure becomes an `ApiError`.

import { QueryClient } from "@tanstack/react-query";
import createClient from "openapi-fetch";
import createHooks from "openapi-react-query";
import type { paths } from "./schema";
import type { Schemas } from "./types";

/** The header without which the site refuses a request that changes something. */
export const CSRF_HEADER = "x-godwit-csrf";

export const IDENTITY_KEY = ["identity"];

/** Marks a query that is fetched again when the ledger grows. */
export const FOLLOW_LEDGER = { meta: { followsLedger: true } };

/** A refusal or failure, with what the user can do about it. */
export class ApiError extends Error {
  constructor(
    message: string,
    readonly remedy?: string | null,
    /** The HTTP status; 0 if there was no response. */
    readonly status = 0,
  ) {
    super(message);
  }
}

export const unreachable = () =>
  new ApiError("The site does not answer", "Check your network, and that godwit runs: `systemctl status godwit`");

/** The error that a response's status and body stand for. A proxy's error is no JSON. */
export function refusal(status: number, body: string): ApiError {
  try {
    const fault = JSON.parse(body) as Partial<Schemas["Fault"]>;
    if (fault.error) return new ApiError(fault.error, fault.remedy, status);
  } catch {
    // Reported by its status below.
  }
  return new ApiError(`The site answered with status ${status}`, "Try again in a moment", status);
}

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
  request.headers.set(CSRF_HEADER, "1");
  const response = await fetch(request).catch((error: unknown) => {
    throw request.signal.aborted ? error : unreachable();
  });
  if (response.ok) return response;
  const body = await response.text();
  // A site with problems lists them with this status.
  if (request.url.endsWith("/v1/health") && body.startsWith('{"healthy"')) return new Response(body);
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
