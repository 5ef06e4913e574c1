// Streamed requests and responses: server-sent events, logs, uploads and downloads.

import { createParser } from "eventsource-parser";
import { ApiError, CSRF_HEADER, refusal, send, unreachable } from "./client";
import type { Schemas } from "./types";

/** The site sends a comment every 15 s, so a stream that is silent for this long is broken. */
const SILENCE_MS = 40_000;

async function readText(url: string, signal: AbortSignal, onText: (text: string) => void) {
  const response = await send(new Request(url, { signal, cache: "no-store" }));
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  for (;;) {
    const chunk = await reader?.read().catch(() => Promise.reject(unreachable()));
    if (!chunk || chunk.done) return;
    onText(chunk.value);
  }
}

/** Reads server-sent events until the stream ends. `EventSource` would hide both a refusal and a silent connection. */
export async function readEvents(url: string, signal: AbortSignal, onEvent: (name: string, data: unknown) => void) {
  const parser = createParser({ onEvent: ({ event = "", data }) => onEvent(event, JSON.parse(data)) });
  const connection = new AbortController();
  const close = () => connection.abort();
  let watchdog = setTimeout(close, SILENCE_MS);
  try {
    await readText(url, AbortSignal.any([signal, connection.signal]), (text) => {
      clearTimeout(watchdog);
      watchdog = setTimeout(close, SILENCE_MS);
      parser.feed(text);
    });
  } finally {
    clearTimeout(watchdog);
    close();
  }
}

/** Follows a container's log from its last `tail` lines, until its output ends. */
export function readLog(id: string, tail: number, signal: AbortSignal, onLines: (lines: Schemas["LogLine"][]) => void) {
  let rest = "";
  return readText(`/v1/containers/${encodeURIComponent(id)}/logs?follow=true&tail=${tail}`, signal, (text) => {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    const items = lines.map((line) => JSON.parse(line) as Schemas["LogItem"]);
    onLines(items.filter((item) => "line" in item));
    const cut = items.find((item) => "error" in item);
    if (cut) throw new ApiError(cut.error, cut.remedy);
  });
}

/** Uploads an image archive. Only `XMLHttpRequest` reports an upload's progress over HTTP/1.1. */
export function uploadImage(file: File, name: string, signal: AbortSignal, onProgress: (bytes: number) => void) {
  return new Promise<Schemas["ImageView"]>((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("POST", `/v1/images/upload${name ? `?name=${encodeURIComponent(name)}` : ""}`);
    request.setRequestHeader(CSRF_HEADER, "1");
    request.setRequestHeader("content-type", "application/octet-stream");
    request.upload.onprogress = ({ loaded }) => onProgress(loaded);
    request.onerror = () =>
      reject(new ApiError("The upload broke off", "Check your network and the site's free disk space, and try again"));
    request.onabort = () => reject(new ApiError("The upload was cancelled"));
    request.onload = () => {
      if (request.status === 201) resolve(JSON.parse(request.responseText) as Schemas["ImageView"]);
      else reject(refusal(request.status, request.responseText));
    };
    signal.addEventListener("abort", () => request.abort());
    request.send(file);
  });
}

/** Saves a response as a file. A plain link would lose the reason of a refusal. */
export async function download(url: string, fileName: string) {
  const response = await send(new Request(url));
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await response.blob());
  link.download = fileName;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
