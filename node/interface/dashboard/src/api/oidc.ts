// A sign-in at the identity provider. This tab keeps its secrets until the provider returns.

import { bodyOf, http } from "./client";
import { ApiError } from "./error";
import type { Identity, Schemas } from "./types";

export const RETURN_PATH = "/sign-in/oidc";
const KEY = "oidc";

type Begun = Schemas["OidcBegun"] & { page: string };

/** Whether a user is the provider's, who has no password and no tokens at a site. */
export const isProvided = (user: { name: string }): boolean => user.name.startsWith("oidc:");

export async function leaveForProvider(): Promise<void> {
  const body = { redirect_uri: location.origin + RETURN_PATH };
  const begun = await bodyOf(http.POST("/v1/auth/oidc/begin", { body }));
  sessionStorage.setItem(KEY, JSON.stringify({ ...begun, page: location.pathname + location.search } satisfies Begun));
  location.assign(begun.url);
}

/** Returns the user, and the page at which the sign-in began. */
export async function returnFromProvider(): Promise<[Identity, string]> {
  const answer = new URLSearchParams(location.search);
  const begun = JSON.parse(sessionStorage.getItem(KEY) ?? "null") as Begun | null;
  sessionStorage.removeItem(KEY);
  if (!begun || begun.state !== answer.get("state")) {
    throw new ApiError("This sign-in did not begin in this tab", "Sign in again");
  }
  const code = answer.get("code");
  if (code === null) {
    const why = answer.get("error_description") ?? answer.get("error") ?? "it gave no code";
    throw new ApiError(`The identity provider has refused: ${why}`, "Sign in again, or ask the provider's admin");
  }
  const body = { code, redirect_uri: location.origin + RETURN_PATH, nonce: begun.nonce, verifier: begun.verifier };
  return [await bodyOf(http.POST("/v1/auth/oidc/finish", { body })), begun.page];
}
