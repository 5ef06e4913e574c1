import { expect, test } from "vitest";
import { mountsOf, parseVolumes, siteOfVolumes } from "./volumes";

const kept = (name: string, site: string) => ({ name, site, site_name: site });
const LIST = {
  volumes: [kept("db", "theirs"), kept("db", "porto"), kept("logs", "faro"), kept("claimed", "theirs")],
  unreachable: [kept("old", "lagos")],
  silent: ["lagos"],
  foreign: ["theirs"],
};

test("a volume has a name or none", () => {
  expect(parseVolumes(" data:/var/lib \n\n/cache")).toEqual({ named: { data: "/var/lib" }, unnamed: ["/cache"] });
});

test.each(["/srv:/srv", "./a:/a", "data", "data:/a:ro", "a:/a\na:/b"])("the volumes %j are refused", (text) => {
  expect(() => parseVolumes(text)).toThrow(/is not a volume|given twice/);
});

test("a deployment goes to the own site that keeps its data", () => {
  expect(siteOfVolumes(["db", "new"], LIST)).toBe("porto");
  expect(siteOfVolumes(["new"], LIST)).toBeUndefined();
});

test("a deployment never begins with an empty volume whose data is elsewhere", () => {
  expect(() => siteOfVolumes(["db", "logs"], LIST)).toThrow("kept at faro");
  expect(() => siteOfVolumes(["old"], LIST, "porto")).toThrow("kept at lagos");
});

test("another operator's claim does not attract a deployment", () => {
  expect(() => siteOfVolumes(["claimed"], LIST)).toThrow("kept at theirs");
});

test("a volume with listed mounts is mounted only as listed", () => {
  const options = { named_volumes: { db: "/db" }, volume_mounts: [{ volume: "db", path: "/a", read_only: true }] };
  expect(mountsOf({ volumes: ["/b"], options })).toMatchObject([{ path: "/a", isReadOnly: true }, { path: "/b" }]);
});

test("of two own volumes of one name neither is taken", () => {
  const list = { ...LIST, volumes: [kept("db", "faro"), kept("db", "porto")] };
  expect(() => siteOfVolumes(["db"], list)).toThrow("Several sites");
});
