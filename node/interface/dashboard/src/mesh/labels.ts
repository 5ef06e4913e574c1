// The labels of handoffs: one for each route, placed so that none covers another.

import { shortId } from "../format";
import type { Point } from "./layout";

const LENGTH_MAX = 18;

/** An estimate of a character's box in pixels, which saves measuring the text. */
const CHARACTER = { width: 7.5, height: 16 };

/** A text that is centred on a point. */
export interface Label extends Point {
  text: string;
}

export const clip = (name: string) => (name.length > LENGTH_MAX ? `${name.slice(0, LENGTH_MAX - 1)}…` : name);

export const siteName = ({ name, site }: { name: string; site: string }) => name || shortId(site);

/** "web", or "web +2" for three handoffs along one route. */
export const routeText = ([first = "", ...others]: string[]) =>
  clip(first) + (others.length > 0 ? ` +${others.length}` : "");

export const overlap = (a: Label, b: Label) =>
  Math.abs(a.y - b.y) < CHARACTER.height &&
  Math.abs(a.x - b.x) < ((a.text.length + b.text.length) * CHARACTER.width) / 2;

/** Moves each label up by whole lines, until it covers neither an earlier label nor one of `fixed`. */
export function spread<T extends Label>(labels: T[], fixed: Label[]): T[] {
  const taken = [...fixed];
  return labels.map((wanted) => {
    const label = { ...wanted };
    while (taken.some((other) => overlap(label, other))) label.y -= CHARACTER.height;
    taken.push(label);
    return label;
  });
}
