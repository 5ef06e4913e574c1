// Short messages about an action's outcome, which screen readers announce.

import { Notification } from "@mantine/core";
import { useSyncExternalStore } from "react";
import { describe, Prose } from "./feedback";

const SHOWN_MS = 5000;
const TOASTS_MAX = 3;

interface Toast {
  id: number;
  title: string;
  remedy?: string | null;
  isError: boolean;
}

let toasts: Toast[] = [];
let lastId = 0;
const listeners = new Set<() => void>();

function publish(next: Toast[]) {
  toasts = next.slice(-TOASTS_MAX);
  for (const listener of listeners) listener();
}

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

const dismiss = (id: number) => publish(toasts.filter((toast) => toast.id !== id));

/** A message with notes stays until it is dismissed. */
export function toast(title: string, notes: string[] = []) {
  const id = ++lastId;
  publish([...toasts, { id, title, remedy: notes.join("; "), isError: false }]);
  if (notes.length === 0) setTimeout(() => dismiss(id), SHOWN_MS);
}

/** An error stays until it is dismissed. */
export function toastError(error: unknown) {
  publish([...toasts, { id: ++lastId, ...describe(error), isError: true }]);
}

export function Toasts() {
  return (
    <div className="toasts" aria-live="polite">
      {useSyncExternalStore(subscribe, () => toasts).map(({ id, title, remedy, isError }) => (
        <Notification
          key={id}
          withBorder
          role={isError ? "alert" : "status"}
          color={isError ? "red" : "green"}
          title={title}
          closeButtonProps={{ "aria-label": "Dismiss" }}
          onClose={() => dismiss(id)}
        >
          {remedy && <Prose text={remedy} />}
        </Notification>
      ))}
    </div>
  );
}
