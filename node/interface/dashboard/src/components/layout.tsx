// The frames of a page: its header, cards, figures and lists of facts.

import { ChevronLeft } from "lucide-react";
import { useEffect, useId, type ReactNode } from "react";
import { Link } from "wouter";

interface PageProps {
  title: string;
  /** The list that the page's subject belongs to. */
  parent?: { label: string; href: string };
  badge?: ReactNode;
  lead?: ReactNode;
  actions?: ReactNode;
  children: ReactNode;
}

export function useTitle(title: string) {
  useEffect(() => {
    document.title = `${title} · Godwit`;
  }, [title]);
}

export function Page({ title, parent, badge, lead, actions, children }: PageProps) {
  useTitle(title);
  return (
    <div className="page">
      <header className="page-header">
        <div>
          {parent && (
            <Link className="parent" href={parent.href}>
              <ChevronLeft size={14} />
              {parent.label}
            </Link>
          )}
          <div className="page-title">
            <h1>{title}</h1>
            {badge}
          </div>
          {lead && <p className="muted">{lead}</p>}
        </div>
        {actions && <div className="actions">{actions}</div>}
      </header>
      {children}
    </div>
  );
}

interface CardProps {
  title?: ReactNode;
  actions?: ReactNode;
  /** The content reaches the card's edges, as a table does. */
  flush?: boolean;
  children: ReactNode;
}

export function Card({ title, actions, flush, children }: CardProps) {
  const id = useId();
  return (
    <section className="card" aria-labelledby={title ? id : undefined}>
      {(title ?? actions) && (
        <header>
          {title && <h2 id={id}>{title}</h2>}
          {actions && <div className="actions">{actions}</div>}
        </header>
      )}
      <div className={flush ? "card-flush" : "card-body"}>{children}</div>
    </section>
  );
}

export function Figure({ label, value, children }: { label: string; value: ReactNode; children?: ReactNode }) {
  return (
    <div className="card figure" role="group" aria-label={label}>
      <span className="muted">{label}</span>
      <strong>{value}</strong>
      <span className="muted">{children}</span>
    </div>
  );
}

/** Labelled values. One that is null, undefined or false is left out. */
export function Facts({ facts }: { facts: Record<string, ReactNode> }) {
  return (
    <dl className="facts">
      {Object.entries(facts)
        .filter(([, value]) => value != null && value !== false)
        .map(([label, value]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** Links to the parts of a page, each of which has its own address. */
export function Subpages({ current, pages }: { current: string; pages: { href: string; label: string }[] }) {
  return (
    <nav className="subpages" aria-label="Sections">
      {pages.map(({ href, label }) => (
        <Link key={href} href={href} aria-current={href === current ? "page" : undefined}>
          {label}
        </Link>
      ))}
    </nav>
  );
}
