// Formats quantities, times and ids as the command line does.

const collator = new Intl.Collator(undefined, { numeric: true });
const dateAndTime = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const relative = new Intl.RelativeTimeFormat("en", { style: "long" });
const integers = new Intl.NumberFormat("en");

export const MIB = 1024 * 1024;
export const HOUR_MS = 3_600_000;
export const DAY_MS = 24 * HOUR_MS;

/** Stands for a value that is absent. */
export const NONE = "–";

export const compareNames = (a: { name: string }, b: { name: string }) => collator.compare(a.name, b.name);
export const shortId = (id: string) => id.replace(/^sha256:/, "").slice(0, 12);
export const count = (n: number) => integers.format(n);
export const plural = (n: number, noun: string) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;
export const percent = (share: number) => `${Math.round(share * 100)} %`;
export const cores = (cpuM: number) =>
  `${+(cpuM / 1000).toFixed(cpuM < 100 ? 3 : 2)} ${cpuM === 1000 ? "core" : "cores"}`;
export const time = (ms: number) => dateAndTime.format(ms);
export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

export function bytes(n: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const unit = Math.min(Math.floor(Math.log2(Math.max(n, 1)) / 10), units.length - 1);
  const value = n / 1024 ** unit;
  return `${+value.toFixed(value < 10 ? 1 : 0)} ${units[unit] ?? ""}`;
}

export function duration(ms: number | null | undefined): string {
  if (ms == null) return NONE;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 120_000) return `${+(ms / 1000).toFixed(ms < 10_000 ? 2 : 1)} s`;
  return ms < 2 * HOUR_MS ? `${Math.round(ms / 60_000)} min` : `${Math.round(ms / HOUR_MS)} h`;
}

/** "5 minutes ago", or "in 2 hours". */
export function fromNow(ms: number): string {
  const distance = ms - Date.now();
  if (Math.abs(distance) < 45_000) return distance > 5000 ? "in under a minute" : "just now";
  const minutes = Math.round(distance / 60_000);
  if (Math.abs(minutes) < 60) return relative.format(minutes, "minute");
  const hours = Math.round(distance / HOUR_MS);
  return Math.abs(hours) < 48 ? relative.format(hours, "hour") : relative.format(Math.round(distance / DAY_MS), "day");
}

/** Whether any of the texts contains what was typed into a search field. */
export function matches(search: string, ...texts: (string | null | undefined)[]): boolean {
  const wanted = search.trim().toLowerCase();
  return texts.some((text) => text?.toLowerCase().includes(wanted));
}

/** The non-empty lines of a text area. */
export const linesOf = (text: string) => text.split(/\r?\n/).filter((line) => line.trim() !== "");

/** The items of a list with commas or spaces between them. */
export const wordsOf = (text: string): string[] => text.match(/[^\s,]+/g) ?? [];

/** "a, b and c". Beyond `most` names, the rest is counted. */
export function nameList(names: string[], most = 8): string {
  const all = names.length > most ? [...names.slice(0, most), `${count(names.length - most)} more`] : names;
  return [all.slice(0, -1).join(", "), ...all.slice(-1)].filter(Boolean).join(" and ");
}

export const qualified = (tenant: string | null | undefined, name: string) => (tenant ? `${tenant}/${name}` : name);

/** "0.5 cores, 64 MiB". A limit of 0 is none. */
export const limits = ({ cpu_m, memory_bytes }: { cpu_m: number; memory_bytes: number }) =>
  [cpu_m && cores(cpu_m), memory_bytes && bytes(memory_bytes)].filter(Boolean).join(", ") || "None";

/** A remedy is a sentence, or a bare command that must keep its case. */
export const remedyText = (remedy: string) =>
  /^godwit [^`,;]+$/.test(remedy) ? `Run \`${remedy}\`` : capitalize(remedy);
