// The order, size and encoding of a terminal's input.

import type { Schemas } from "../api/types";

type Input = Schemas["ExecInput"];

/** Half of what the site accepts in one request. */
const BATCH_BYTES = 16 * 1024;

export const fromBase64 = (text: string) => Uint8Array.from(atob(text), (character) => character.charCodeAt(0));

/** The command for what the user has typed. Without any it is the image's best shell. */
export function commandOf(text: string): string[] {
  const words = [...text.matchAll(/(?:[^\s"']|"[^"]*"|'[^']*'|["'])+/g)];
  if (words.length === 0) return ["/bin/sh", "-c", "command -v bash >/dev/null && exec bash || exec /bin/sh"];
  return words.map(([word]) => word.replace(/"([^"]*)"|'([^']*)'/g, "$1$2"));
}

/** Sends one request at a time, since two could overtake each other. Nothing follows a request that has failed. */
export class InputQueue {
  private bytes: number[] = [];
  private size: Schemas["TerminalSize"] | undefined;
  private isBusy = false;

  constructor(
    private readonly send: (batch: Input[]) => Promise<unknown>,
    private readonly onError: (error: unknown) => void,
  ) {}

  type(text: string) {
    for (const byte of new TextEncoder().encode(text)) this.bytes.push(byte);
    this.flush().catch(this.onError);
  }

  resize(size: Schemas["TerminalSize"]) {
    this.size = size;
    this.flush().catch(this.onError);
  }

  private async flush() {
    if (this.isBusy) return;
    this.isBusy = true;
    while (this.size || this.bytes.length > 0) {
      const batch: Input[] = this.size ? [{ kind: "resize", size: this.size }] : [];
      const data = btoa(String.fromCharCode(...this.bytes.splice(0, BATCH_BYTES)));
      if (data) batch.push({ kind: "stdin", data });
      this.size = undefined;
      await this.send(batch);
    }
    this.isBusy = false;
  }
}
