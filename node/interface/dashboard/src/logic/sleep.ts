// Converts between the time before a sleep and the text of its input, in minutes.

const MINUTE_MS = 60_000;

export const sleepText = (ms?: number | null) => (ms ? String(+(ms / MINUTE_MS).toFixed(5)) : "");

/** An empty text gives 0, which stands for never. */
export const sleepAfterMs = (minutes: string) => Math.round(Number(minutes) * MINUTE_MS);
