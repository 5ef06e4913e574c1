import { expect, test } from "vitest";
import type { Schemas } from "../api/types";
import { portUrl } from "./ports";

test.each<[Partial<Schemas["PortView"]>, string | undefined, string | undefined]>([
  [{}, "192.0.2.1", "http://192.0.2.1:8080/"],
  [{ container: 443 }, "192.0.2.1", "https://192.0.2.1:8080/"],
  [{ addresses: ["2001:db8::1"] }, "192.0.2.1", "http://[2001:db8::1]:8080/"],
  [{ addresses: ["127.0.0.1"] }, "192.0.2.1", undefined],
  [{ protocol: "udp" }, "192.0.2.1", undefined],
  [{ container: 5432 }, "192.0.2.1", undefined],
  [{}, undefined, undefined],
  [{}, "example.org/#", undefined],
  [{}, "999.0.0.1", undefined],
])("the port %j at %s links to %s", (fields, address, url) => {
  expect(portUrl({ host: 8080, container: 80, protocol: "tcp", answers_at: [], ...fields }, address)?.href).toBe(url);
});
