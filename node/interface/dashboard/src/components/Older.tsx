// Paging for lists that the site hands out from the newest entry backwards.

import { Button } from "@mantine/core";
import { useState, type ReactNode } from "react";

/** The cursors of the pages that led to the current one. The first page has none. */
export function useCursor<T>() {
  const [trail, setTrail] = useState<T[]>([]);
  return {
    current: trail.at(-1),
    toOlder: (cursor: T) => setTrail([...trail, cursor]),
    toNewer: () => setTrail(trail.slice(0, -1)),
  };
}

interface Props<T> {
  cursor: ReturnType<typeof useCursor<T>>;
  /** The cursor of the next older page, if there is one. */
  next: T | null | undefined;
  children?: ReactNode;
}

export function Older<T>({ cursor, next, children }: Props<T>) {
  if (cursor.current === undefined && next == null) return null;
  return (
    <footer className="card-footer">
      <span className="muted">{children}</span>
      <span className="actions">
        <Button size="xs" variant="default" disabled={cursor.current === undefined} onClick={cursor.toNewer}>
          Newer
        </Button>
        <Button
          size="xs"
          variant="default"
          disabled={next == null}
          onClick={() => next != null && cursor.toOlder(next)}
        >
          Older
        </Button>
      </span>
    </footer>
  );
}
