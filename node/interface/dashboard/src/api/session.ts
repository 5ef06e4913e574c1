// The signed-in user and what the role permits. The site checks every request; this only decides what is shown.

import { useQuery } from "@tanstack/react-query";
import { createContext, use } from "react";
import { bodyOf, http, IDENTITY_KEY } from "./client";
import { ApiError } from "./error";
import type { Identity, UserRole } from "./types";

/** Each role includes those before it. */
export const ROLES: UserRole[] = ["viewer", "deployer", "admin"];

export const IdentityContext = createContext<Identity | null>(null);

/** Its data is null while nobody is signed in. */
export function useIdentityQuery() {
  return useQuery({
    queryKey: IDENTITY_KEY,
    queryFn: () =>
      bodyOf(http.GET("/v1/auth/me")).catch((error: unknown) => {
        if (error instanceof ApiError && error.status === 401) return null;
        throw error;
      }),
  });
}

export function useIdentity(): Identity {
  const identity = use(IdentityContext);
  if (!identity) throw new Error("useIdentity is called outside a session");
  return identity;
}

export function useHasRole(role: UserRole): boolean {
  return ROLES.indexOf(useIdentity().role) >= ROLES.indexOf(role);
}
