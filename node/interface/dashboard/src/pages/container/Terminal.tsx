// A terminal in a container. It opens only on a click, so that following a link runs nothing.

import "@xterm/xterm/css/xterm.css";

import { Button, TextInput } from "@mantine/core";
import { FitAddon } from "@xterm/addon-fit";
import { Terminal as Xterm } from "@xterm/xterm";
import { SquareTerminal } from "lucide-react";
import { useEffect, useRef, useState, type SyntheticEvent } from "react";
import { runTerminal } from "../../api/terminal";
import { Fields } from "../../components/actions";
import { Empty, Notice, Problem } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Status } from "../../components/values";
import { commandOf } from "../../logic/terminal";
import type { View } from "./shared";

/** The exit codes for a program that cannot be run, or is not found. */
const NOT_RUN = [126, 127];

interface Progress {
  phase: "connecting" | "connected" | "ended";
  code?: number;
  error?: unknown;
}

/** Draws a terminal that follows the size of its frame. */
function draw(frame: HTMLElement) {
  const { fontFamily, color, backgroundColor } = getComputedStyle(frame);
  const xterm = new Xterm({
    fontFamily,
    fontSize: 13,
    scrollback: 5000,
    theme: { background: backgroundColor, foreground: color },
    // A container's output does not get to open pages.
    linkHandler: { activate: () => undefined },
  });
  // Shift+Tab is the keyboard's way out.
  xterm.attachCustomKeyEventHandler(({ key, shiftKey }) => !(key === "Tab" && shiftKey));
  const fit = new FitAddon();
  xterm.loadAddon(fit);
  xterm.open(frame);
  fit.fit();
  const observer = new ResizeObserver(() => fit.fit());
  observer.observe(frame);
  return { xterm, observer };
}

/** Runs a session for each new `command`. */
function useSession(container: string, command: string[] | undefined) {
  const frame = useRef<HTMLDivElement>(null);
  const [progress, setProgress] = useState<Progress>();
  useEffect(() => {
    if (!command || !frame.current) return;
    const { xterm, observer } = draw(frame.current);
    const stop = new AbortController();
    const size = () => ({ rows: xterm.rows, columns: xterm.cols });
    const end = (how: Omit<Progress, "phase">) => {
      if (stop.signal.aborted) return;
      xterm.options.disableStdin = true;
      setProgress({ phase: "ended", ...how });
    };
    setProgress({ phase: "connecting" });
    runTerminal({
      container,
      command,
      size: size(),
      signal: stop.signal,
      onOutput: (bytes) => new Promise((resolve) => xterm.write(bytes, resolve)),
      onOpen: (input) => {
        xterm.onData((text) => input.type(text));
        xterm.onResize(() => input.resize(size()));
        xterm.focus();
        setProgress({ phase: "connected" });
      },
    }).then(
      (code) => end({ code }),
      (error: unknown) => end({ error }),
    );
    return () => {
      stop.abort();
      observer.disconnect();
      xterm.dispose();
    };
  }, [container, command]);
  return { frame, progress: command && progress };
}

export default function Terminal({ view }: { view: View }) {
  const [command, setCommand] = useState<string[]>();
  const { frame, progress } = useSession(view.container, command);
  const isOpen = progress !== undefined && progress.phase !== "ended";
  const isRunning = view.state === "running" || view.state === "moving";
  const toggle = (event: SyntheticEvent<HTMLFormElement>) => {
    event.preventDefault();
    setCommand(isOpen ? undefined : commandOf(new Fields(new FormData(event.currentTarget)).text("command")));
  };
  return (
    <>
      <form className="toolbar" onSubmit={toggle}>
        <TextInput
          className="search"
          name="command"
          aria-label="Command"
          placeholder="bash, or else sh"
          disabled={isOpen}
          autoCapitalize="none"
        />
        <Button type="submit" variant={isOpen ? "default" : "filled"} disabled={!isOpen && !isRunning}>
          {isOpen ? "Disconnect" : "Connect"}
        </Button>
        <span role="status">
          {progress && (
            <Status tone={progress.phase === "connected" ? "good" : "idle"}>
              {progress.code === undefined ? progress.phase : `exited with code ${progress.code}`}
            </Status>
          )}
        </span>
      </form>
      <Problem error={progress?.error} />
      {NOT_RUN.includes(progress?.code ?? 0) && (
        <Notice
          tone="info"
          title="A program was not found, or cannot be run"
          remedy="If the image has no shell, name one of its programs."
        />
      )}
      <Card flush>
        {command ? (
          <div ref={frame} className="terminal-frame" />
        ) : (
          <Empty
            icon={SquareTerminal}
            title={isRunning ? "Run a shell in this container" : "The container does not run"}
          >
            A session ends when you leave this page or the container moves. Shift+Tab takes the focus out of it.
          </Empty>
        )}
      </Card>
    </>
  );
}
