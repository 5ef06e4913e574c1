import { expect, test } from "vitest";
import type { Schemas } from "../api/types";
import { MIB } from "../format";
import { changesText, draftOf, outcomeOf, updateOf, type Draft } from "./revision";

const VIEW = { image: "web:1", cpu_m: 500, memory_bytes: 100_000_000 };
const SPEC: Schemas["SpecView"] = {
  hostname: "web",
  command: ["sh", "-c", "a\nb", ""],
  env: ["MODE=a", "OLD=1", "KEY=line\nline"],
  ports: [
    { host: 53, container: 53, protocol: "udp" },
    { host: 80, container: 8080 },
  ],
  volumes: ["/cache"],
  options: { network: { entry_sites: ["all"] } },
};

const edit = (typed: Partial<Draft>) => updateOf(VIEW, SPEC, { ...draftOf(VIEW, SPEC), ...typed });

test("an untouched form changes nothing, although it rounds limits and cannot show every text", () => {
  expect(edit({})).toEqual({ patch: {} });
});

test("a limit is changed alone, and lifted by an empty input", () => {
  expect(edit({ memory: "96" })).toEqual({ patch: { memory_bytes: 96 * MIB } });
  expect(edit({ cpu: "" })).toEqual({ patch: { cpu_m: 0 } });
});

test("variables are set and unset, and one with line breaks stays", () => {
  expect(edit({ env: "MODE=b=c\r\n\nNEW=" })).toEqual({ patch: {}, set_env: ["MODE=b=c", "NEW="], unset_env: ["OLD"] });
});

test("a line that is no variable is refused by its number, since it may be a secret", () => {
  expect(() => edit({ env: "MODE=a\nhunter2" })).toThrow(/^Variable 2 of the environment is not KEY=VALUE$/);
});

test("only the ports that differ are sent", () => {
  expect(edit({ ports: "80:8080/tcp, 53:53" })).toEqual({
    patch: {},
    add_ports: [{ host: 53, container: 53, protocol: "tcp" }],
    remove_ports: ["53/udp"],
  });
  expect(edit({ entrySites: "" }).patch).toEqual({ options: { network: { entry_sites: [] } } });
});

test("a port that is limited to an address is neither withdrawn nor opened", () => {
  const spec = { ...SPEC, options: { network: { port_addresses: { "80/tcp": ["127.0.0.1"] } } } };
  const draft = draftOf(VIEW, spec);
  expect(draft.ports).toBe("53:53/udp");
  expect(updateOf(VIEW, spec, { ...draft, ports: "" }).remove_ports).toEqual(["53/udp"]);
  expect(() => updateOf(VIEW, spec, { ...draft, ports: "80:81" })).toThrow("limited to an address");
});

test.each(["80", "0:80", "65536:80", "80:80/sctp"])("the port %s is refused", (ports) => {
  expect(() => edit({ ports })).toThrow("is not a published port");
});

test("new volumes join the present ones", () => {
  expect(edit({ newVolumes: "/logs\ndata:/data" }).patch).toEqual({
    volumes: ["/cache", "/logs"],
    options: { named_volumes: { data: "/data" } },
  });
});

test("an update that was rolled back is an error with its reason and output", () => {
  const revised = {
    container: "c",
    revision: 2,
    changes: [],
    notes: [],
    restarts: false,
    reason: "it crashed",
    log: ["boom"],
  };
  expect(outcomeOf("web", { ...revised, outcome: "updated" })).toBe("web is at revision 2, without a restart");
  expect(() => outcomeOf("web", { ...revised, outcome: "rolled-back" })).toThrow(
    expect.objectContaining({ remedy: "it crashed", output: ["boom"] }),
  );
});

test("changed fields lose their units, and variables keep their names", () => {
  expect(changesText(["memory_bytes", "cpu_m", "options.stop_timeout_s", "env.max_bytes"])).toBe(
    "memory, cpu, stop timeout, env.max_bytes",
  );
});

test("the restart policy and the health check are changed alone", () => {
  expect(edit({ restart: "always" }).patch).toEqual({ options: { restart: "always" } });
  expect(edit({ health: "none" }).patch).toEqual({ options: { health: { command: [] } } });
});
