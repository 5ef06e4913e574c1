// Streamed requests and responses: server-sent events, logs, uploads and downloads.

import { createParser } from "eventsource-parser";
import { bytes } from "../format";
import { bodyOf, credentials, http, send } from "./client";
import { ApiError, refusal, unreachable } from "./error";
import type { Schemas } from "./types";

/** The site sends a comment every 15 s, so a stream that is silent for this long is broken. */
const SILENCE_MS = 40_000;

/** The progress of a long task. */
export interface Step {
  task: string;
  done?: number;
  /** In bytes; 0 or absent while unknown. */
  total?: number;
  cancel?: () => void;
}

const follow = (url: string, signal: AbortSignal) => send(new Request(url, { signal, cache: "no-store" }));

async function* readText(response: Response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  for (;;) {
    const chunk = await reader?.read().catch(() => Promise.reject(unreachable()));
    if (!chunk || chunk.done) return;
    yield chunk.value;
  }
}

/** Reads a response with one JSON object on each line, in the batches in which they arrive. */
export async function* readObjects<T>(response: Response): AsyncGenerator<T[]> {
  let rest = "";
  for await (const text of readText(response)) {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    yield lines.map((line) => JSON.parse(line) as T);
  }
}

/** Reads server-sent events until the stream ends. `EventSource` would hide both a refusal and a silent connection. */
export async function readEvents(url: string, signal: AbortSignal, onEvent: (name: string, data: unknown) => void) {
  const parser = createParser({ onEvent: ({ event = "", data }) => onEvent(event, JSON.parse(data)) });
  const connection = new AbortController();
  const close = () => connection.abort();
  let watchdog = setTimeout(close, SILENCE_MS);
  try {
    for await (const text of readText(await follow(url, AbortSignal.any([signal, connection.signal])))) {
      clearTimeout(watchdog);
      watchdog = setTimeout(close, SILENCE_MS);
      parser.feed(text);
    }
  } finally {
    clearTimeout(watchdog);
    close();
  }
}

/** Reads a container's last `tail` lines, and with `follow` the later ones until its output ends. */
export async function readLog(
  id: string,
  query: { tail: number; follow: boolean },
  signal: AbortSignal,
  onLines: (lines: Schemas["LogLine"][]) => void,
) {
  const response = await follow(
    `/v1/containers/${encodeURIComponent(id)}/logs?follow=${query.follow}&tail=${query.tail}`,
    signal,
  );
  for await (const items of readObjects<Schemas["LogItem"]>(response)) {
    onLines(items.filter((item) => "line" in item));
    const cut = items.find((item) => "error" in item);
    if (cut) throw new ApiError(cut.error, cut.remedy);
  }
}

/** Uploads an image archive, and returns the name by which it can be deployed. */
export async function uploadImage(file: File, name: string, onStep: (step: Step) => void) {
  const { upload_limit_bytes: limit } = await bodyOf(http.GET("/v1/images"));
  if (file.size > limit) {
    const remedy = "Deploy the image by name from a registry, or ask an admin to raise the setting `upload_limit_mb`.";
    throw new ApiError(`The archive has ${bytes(file.size)}, and this site accepts ${bytes(limit)}`, remedy);
  }
  const stop = new AbortController();
  const report = (done: number) =>
    onStep(
      done < file.size
        ? { task: "Upload the archive", done, total: file.size, cancel: () => stop.abort() }
        : { task: "Load the image" },
    );
  report(0);
  const { names, image: id } = await sendArchive(file, name, stop.signal, report);
  return names[0] ?? id;
}

/** Only `XMLHttpRequest` reports an upload's progress over HTTP/1.1. */
function sendArchive(file: File, name: string, signal: AbortSignal, onProgress: (bytes: number) => void) {
  return new Promise<Schemas["ImageView"]>((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("POST", `/v1/images/upload${name ? `?name=${encodeURIComponent(name)}` : ""}`);
    for (const [header, value] of credentials()) request.setRequestHeader(header, value);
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
