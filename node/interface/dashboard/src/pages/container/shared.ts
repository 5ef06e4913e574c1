// The requests and rights that the parts of a container's page share.

import { useQuery } from "@tanstack/react-query";
import { bodyOf, http } from "../../api/client";
import { useMesh } from "../../api/live";
import { useIdentity } from "../../api/session";
import type { Schemas } from "../../api/types";
import { toast } from "../../components/Toasts";
import { outcomeOf } from "../../logic/revision";
import { containerRights } from "../../logic/rights";

export type View = Schemas["ContainerView"];

export const pathOf = (container: string) => ({ params: { path: { container } } });

export function useRights(view: View) {
  return containerRights(useIdentity().role, view, useMesh().sites.get(view.owner));
}

/** The site logs each read of a specification, so it is fetched only when `version` changes. */
export function useSpec(container: string, ...version: unknown[]) {
  return useQuery({
    queryKey: ["spec", container, ...version],
    queryFn: () => bodyOf(http.GET("/v1/containers/{container}/spec", pathOf(container))),
    staleTime: Infinity,
    gcTime: 0,
  });
}

async function report(name: string, call: Promise<{ data?: Schemas["Revised"] }>) {
  const revised = await bodyOf(call);
  toast(outcomeOf(name, revised), revised.notes);
}

export const revise = ({ container, name }: View, body: Schemas["Revise"]) =>
  report(name, http.POST("/v1/containers/{container}/revisions", { ...pathOf(container), body }));

export const rollBack = ({ container, name }: View, to: number) =>
  report(name, http.POST("/v1/containers/{container}/rollback", { ...pathOf(container), body: { to } }));

/** The page may be out of date, and without an open update the same request would leave a good revision. */
export async function cancelUpdate({ container }: View) {
  const { updating } = await bodyOf(http.GET("/v1/containers/{container}", pathOf(container)));
  if (updating) await http.POST("/v1/containers/{container}/rollback", { ...pathOf(container), body: {} });
  else toast("The update has ended already");
}
