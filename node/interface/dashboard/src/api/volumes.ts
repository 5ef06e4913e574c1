import { siteOfVolumes } from "../logic/volumes";
import { bodyOf, http } from "./client";

/** Asks the mesh for its volumes, and returns `siteOfVolumes`. */
export async function followVolumes(named: Record<string, string>, tenant?: string | null, chosen?: string | null) {
  const [names, site] = [Object.keys(named), chosen ?? undefined];
  if (names.length === 0) return site;
  const list = await bodyOf(http.GET("/v1/volumes", { params: { query: { tenant: tenant ?? undefined } } }));
  return siteOfVolumes(names, list, site);
}
