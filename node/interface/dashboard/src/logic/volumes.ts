// Volumes as users write them, the site that keeps their data, and a container's mounts.

import { ApiError } from "../api/error";
import type { Schemas } from "../api/types";
import { linesOf } from "../format";

/** Reads lines of the form `PATH` and `NAME:PATH`. */
export function parseVolumes(text: string) {
  const unnamed: string[] = [];
  const named = new Map<string, string>();
  for (const line of linesOf(text).map((line) => line.trim())) {
    const [, name, path] = /^(?:([a-zA-Z0-9][\w.-]*):)?(\/[^:]*)$/.exec(line) ?? [];
    if (!path) {
      const remedy = "Write `NAME:/path` or `/path`. A host's directory and mount options need `godwit deploy -v`.";
      throw new ApiError(`\`${line}\` is not a volume`, remedy);
    }
    if (!name) unnamed.push(path);
    else if (named.has(name)) throw new ApiError(`The volume \`${name}\` is given twice`, "Remove one of its lines.");
    else named.set(name, path);
  }
  return { unnamed, named: Object.fromEntries(named) };
}

/**
 * The site at which a container finds the data of these volumes, so that it does not begin with empty ones.
 * Any member can claim to keep a volume, so another operator's site gets a deployment only if it is `chosen`.
 */
export function siteOfVolumes(names: string[], list: Schemas["VolumeList"], chosen?: string): string | undefined {
  const known = [...list.volumes, ...(list.unreachable ?? [])];
  const kept = known.filter(({ name, container }) => names.includes(name) && !container);
  const own = kept.filter((volume) => !list.foreign?.includes(volume.site));
  const twin = own.find((one) => own.some((other) => other.name === one.name && other.site !== one.site));
  if (twin && !chosen) {
    throw new ApiError(`Several sites keep a volume \`${twin.name}\``, "Give up all but one on the page Volumes.");
  }
  const site = chosen ?? own[0]?.site;
  const elsewhere = kept.find(({ name }) => !kept.some((copy) => copy.name === name && copy.site === site));
  if (!elsewhere) return site;
  throw new ApiError(
    `The volume \`${elsewhere.name}\` is kept at ${elsewhere.site_name}, and the container would get an empty one`,
    "Choose that site if it is yours, move the volume on the page Volumes, or use another name.",
  );
}

interface Mount {
  path: string;
  kind: string;
  source?: string;
  isReadOnly?: boolean;
}

export function mountsOf({ volumes, options }: Pick<Schemas["SpecView"], "volumes" | "options">): Mount[] {
  const listed = options.volume_mounts ?? [];
  const plain = Object.entries(options.named_volumes ?? {}).filter(
    ([name]) => !listed.some(({ volume }) => volume === name),
  );
  return [
    ...plain.map(([source, path]) => ({ path, kind: "named volume", source })),
    ...listed.map(({ path, volume, read_only }) => ({
      path,
      kind: "named volume",
      source: volume,
      isReadOnly: read_only,
    })),
    ...volumes.map((path) => ({ path, kind: "volume" })),
    ...(options.host?.binds ?? []).map(({ target: path, source, read_only }) => ({
      path,
      kind: "host path",
      source,
      isReadOnly: read_only,
    })),
    ...(options.files ?? []).map(({ path }) => ({ path, kind: "file", isReadOnly: true })),
    ...(options.host?.directories ?? []).map(({ path }) => ({ path, kind: "directory", isReadOnly: true })),
    ...Object.keys(options.tmpfs ?? {}).map((path) => ({ path, kind: "tmpfs" })),
  ].sort((a, b) => a.path.localeCompare(b.path));
}
