// A terminal session: one streamed response for the output, and one request for each batch of input.

import { fromBase64, InputQueue } from "../logic/terminal";
import { http, send } from "./client";
import { ApiError } from "./error";
import { readObjects } from "./streams";
import type { Schemas } from "./types";

interface Session {
  container: string;
  command: string[];
  size: Schemas["TerminalSize"];
  /** Aborting it kills the command. */
  signal: AbortSignal;
  onOpen: (input: InputQueue) => void;
  onOutput: (bytes: Uint8Array) => Promise<void>;
}

/** Runs a command in a container until it ends, and returns its exit code. */
export async function runTerminal({ container, command, size, signal, onOpen, onOutput }: Session): Promise<number> {
  const exec: Schemas["Exec"] = { command, env: ["TERM=xterm-256color"], stdin: true, terminal: size };
  const broken = new AbortController();
  const response = await send(
    new Request(`/v1/containers/${encodeURIComponent(container)}/terminal`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(exec),
      signal: AbortSignal.any([signal, broken.signal]),
    }),
  );
  const params = { path: { terminal: response.headers.get("x-godwit-terminal") ?? "" } };
  const onError = (error: unknown) => {
    // After a 404 the output still brings the exit code.
    if (!(error instanceof ApiError && error.status === 404)) broken.abort(error);
  };
  onOpen(new InputQueue((body) => http.POST("/v1/terminals/{terminal}", { params, body, signal }), onError));
  try {
    for await (const batch of readObjects<Schemas["ExecOutput"]>(response)) {
      for (const output of batch) {
        if (output.kind === "exit") return output.code;
        if (output.kind === "error") throw new ApiError(output.problem.error, output.problem.remedy);
        if ("data" in output) await onOutput(fromBase64(output.data));
      }
    }
  } finally {
    broken.signal.throwIfAborted();
  }
  throw new ApiError("The site closed the terminal", "Connect again.");
}
