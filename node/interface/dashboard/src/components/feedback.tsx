// What a page shows in place of data: progress, an error with its remedy, or the next step.

import { Alert, Button, Loader, Text } from "@mantine/core";
import { CircleAlert, Info, Inbox, TriangleAlert, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { ApiError } from "../api/error";
import { capitalize, remedyText } from "../format";

/** A message of the site, with its `commands` set as code. */
export function Prose({ text }: { text: string }) {
  const parts = text.split("`");
  if (parts.length % 2 === 0) return text;
  return parts.map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));
}

const TONES = {
  error: { color: "red", Icon: CircleAlert },
  warning: { color: "yellow", Icon: TriangleAlert },
  info: { color: "blue", Icon: Info },
};

interface NoticeProps {
  tone: keyof typeof TONES;
  title: string;
  remedy?: string | null;
  action?: ReactNode;
}

export function Notice({ tone, title, remedy, action }: NoticeProps) {
  const { color, Icon } = TONES[tone];
  return (
    <Alert className="notice" color={color} icon={<Icon size={18} />} role={tone === "error" ? "alert" : "status"}>
      <div>
        <Text size="sm" fw={600}>
          <Prose text={title} />
        </Text>
        {remedy && <Prose text={remedyText(remedy)} />}
      </div>
      {action}
    </Alert>
  );
}

export function describe(error: unknown): { title: string; remedy?: string | null } {
  const title = capitalize(error instanceof Error ? error.message : "Something went wrong");
  return { title, remedy: error instanceof ApiError ? error.remedy : null };
}

export function Problem({ error, retry }: { error: unknown; retry?: () => unknown }) {
  if (!error) return null;
  const action = retry && (
    <Button size="xs" variant="default" onClick={() => void retry()}>
      Try again
    </Button>
  );
  const output = error instanceof ApiError ? error.output : [];
  return (
    <>
      <Notice tone="error" {...describe(error)} action={action} />
      {output.length > 0 && (
        <pre className="log card" role="log" aria-label="Last output" tabIndex={0}>
          {output.join("\n")}
        </pre>
      )}
    </>
  );
}

export function Loading() {
  return (
    <div className="loading" role="status" aria-label="Loading">
      <Loader size="sm" />
    </div>
  );
}

interface EmptyProps {
  icon?: LucideIcon;
  title: string;
  children?: ReactNode;
  action?: ReactNode;
}

export function Empty({ icon: Icon = Inbox, title, children, action }: EmptyProps) {
  return (
    <div className="empty">
      <Icon size={28} strokeWidth={1.5} />
      <strong>{title}</strong>
      {children && <p>{children}</p>}
      {action}
    </div>
  );
}

interface LoadedProps<T> {
  query: { data: T | undefined; error: unknown; refetch: () => unknown };
  children: (data: T) => ReactNode;
}

/** Renders a query's data. Data that could not be refreshed stays, below the error. */
export function Loaded<T>({ query, children }: LoadedProps<T>) {
  return (
    <>
      <Problem error={query.error} retry={query.refetch} />
      {query.data === undefined ? !query.error && <Loading /> : children(query.data)}
    </>
  );
}
