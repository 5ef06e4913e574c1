// The stores and their backups.

import { api, bodyOf, http } from "./client";
import type { Schemas } from "./types";

/** The site runs restic against each store for a list, so the list is not polled. */
const LIST_FRESH_MS = 30_000;

export const useStores = () => api.useQuery("get", "/v1/backup-stores");

export const useBackups = () => api.useQuery("get", "/v1/backups", {}, { staleTime: LIST_FRESH_MS });

export const createBackup = (container: string, body: Schemas["CreateBackup"]) =>
  bodyOf(http.POST("/v1/containers/{container}/backups", { params: { path: { container } }, body }));
