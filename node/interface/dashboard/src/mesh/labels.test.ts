import { expect, test } from "vitest";
import { overlap, routeText, spread } from "./labels";

test("handoffs along one route share a label", () => {
  expect([["web"], ["web", "db", "cache"]].map(routeText)).toEqual(["web", "web +2"]);
});

test("no label covers another, and one with room stays in its place", () => {
  const site = { text: "porto", x: 100, y: 84 };
  const wanted = [100, 110, 90, 400].map((x) => ({ text: "shop-database", x, y: 100 }));
  const all = [site, ...spread(wanted, [site])];
  expect(all.filter((one) => all.some((other) => other !== one && overlap(one, other)))).toEqual([]);
  expect(all.at(-1)).toEqual(wanted.at(-1));
});
