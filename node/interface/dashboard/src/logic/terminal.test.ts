import { setImmediate as settle } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import type { Schemas } from "../api/types";
import { commandOf, fromBase64, InputQueue } from "./terminal";

type Send = (batch: Schemas["ExecInput"][]) => Promise<unknown>;

test("input waits for the request before it, and a long paste arrives whole", async () => {
  const send = vi.fn<Send>().mockResolvedValue(null);
  const queue = new InputQueue(send, vi.fn());
  const paste = "€".repeat(50_000);
  queue.type("a");
  queue.resize({ rows: 1, columns: 1 });
  queue.resize({ rows: 2, columns: 2 });
  queue.type(paste);
  expect(send).toHaveBeenCalledOnce();
  await settle();
  const sent = send.mock.calls.flat(2);
  const chunks = sent.filter((input) => "data" in input).map(({ data }) => fromBase64(data));
  expect(Buffer.concat(chunks).toString()).toBe(`a${paste}`);
  expect(Math.max(...chunks.map((chunk) => chunk.length))).toBeLessThanOrEqual(32 * 1024);
  expect(sent.filter((input) => "size" in input)).toMatchObject([{ size: { rows: 2 } }]);
});

test("nothing is sent after lost input, which would garble a command", async () => {
  const [send, onError] = [vi.fn<Send>().mockRejectedValue(new Error("lost")), vi.fn()];
  const queue = new InputQueue(send, onError);
  queue.type("echo ");
  await settle();
  queue.type("reboot\r");
  await settle();
  expect(send).toHaveBeenCalledOnce();
  expect(onError).toHaveBeenCalledOnce();
});

test("quotes keep a command's words together", () => {
  expect(commandOf(`psql -c "select 'a'" --set=x='1 2' ''`)).toEqual(["psql", "-c", "select 'a'", "--set=x=1 2", ""]);
  expect(commandOf(" ")[0]).toBe("/bin/sh");
});
