// The frame around every page of a signed-in user: navigation, the connection's state, theme and sign-out.

import { ActionIcon, Button, useComputedColorScheme, useMantineColorScheme } from "@mantine/core";
import { useDocumentVisibility } from "@mantine/hooks";
import {
  Archive,
  ArrowRightLeft,
  Blocks,
  Box,
  Boxes,
  Car,
  CircleUser,
  HardDrive,
  Layers,
  LogOut,
  Menu,
  Moon,
  Package,
} from "lucide-react";
import { Server, ShieldCheck, SlidersHorizontal, Sun, Users, Waypoints, X, type LucideIcon } from "lucide-react";
import { useEffect, useRef, useState, type ReactNode } from "react";
import { Link, useLocation } from "wouter";
import { http, setIdentity } from "../api/client";
import { MeshContext, useConnection } from "../api/live";
import { useIdentity } from "../api/session";
import type { Identity } from "../api/types";
import { describe, Loading, Notice, Problem } from "./feedback";
import { toastError } from "./Toasts";
import { Status } from "./values";

const PAGES: { href: string; label: string; icon: LucideIcon; isFor?: (identity: Identity) => boolean }[] = [
  { href: "/", label: "Mesh", icon: Waypoints },
  { href: "/sites", label: "Sites", icon: Server },
  { href: "/containers", label: "Containers", icon: Box },
  { href: "/fleets", label: "Fleets", icon: Boxes },
  { href: "/projects", label: "Projects", icon: Layers },
  { href: "/images", label: "Images", icon: Package },
  { href: "/volumes", label: "Volumes", icon: HardDrive },
  { href: "/backups", label: "Backups", icon: Archive },
  { href: "/vehicles", label: "Vehicles", icon: Car },
  { href: "/handoffs", label: "Handoffs", icon: ArrowRightLeft },
  { href: "/profiles", label: "Profiles", icon: SlidersHorizontal },
  { href: "/ledger", label: "Ledger", icon: Blocks },
  { href: "/members", label: "Members", icon: ShieldCheck, isFor: ({ tenant }) => !tenant },
  { href: "/users", label: "Users", icon: Users, isFor: ({ role }) => role === "admin" },
];

export function Brand() {
  return (
    <span className="brand">
      <img src="/godwit.svg" alt="" width={28} height={28} />
      Godwit
    </span>
  );
}

export function Shell({ children }: { children: ReactNode }) {
  const { mesh, lost, reconnect } = useConnection(useDocumentVisibility() === "visible");
  const [path] = useLocation();
  const [isMenuOpen, setMenuOpen] = useState(false);
  const main = useFocusOnNavigation(path);
  return (
    <div className="shell">
      <a className="skip" href="#content">
        Skip to the content
      </a>
      <header className="sidebar" data-open={isMenuOpen || undefined}>
        <div className="sidebar-top">
          <Brand />
          {lost ? <Status tone="warn">Reconnecting</Status> : mesh && <Status tone="good">Live</Status>}
          <ActionIcon
            className="menu-button"
            variant="default"
            size="lg"
            aria-label="Menu"
            aria-expanded={isMenuOpen}
            onClick={() => setMenuOpen(!isMenuOpen)}
          >
            {isMenuOpen ? <X size={18} /> : <Menu size={18} />}
          </ActionIcon>
        </div>
        <Navigation path={path} onNavigate={() => setMenuOpen(false)} />
      </header>
      <main id="content" ref={main} tabIndex={-1}>
        {mesh ? (
          <MeshContext value={mesh}>
            {lost != null && (
              <Notice
                tone="warning"
                title="The connection to the site is lost: this page may be out of date"
                remedy={`${describe(lost).title}. The dashboard keeps trying.`}
                action={
                  <Button size="xs" variant="default" onClick={reconnect}>
                    Reconnect now
                  </Button>
                }
              />
            )}
            {children}
          </MeshContext>
        ) : lost ? (
          <Problem error={lost} retry={reconnect} />
        ) : (
          <Loading />
        )}
      </main>
    </div>
  );
}

/** Moves the keyboard's focus to the content when the page changes, as loading a document would. */
function useFocusOnNavigation(path: string) {
  const main = useRef<HTMLElement>(null);
  const shown = useRef(path);
  useEffect(() => {
    if (shown.current === path) return;
    shown.current = path;
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [path]);
  return main;
}

function Navigation({ path, onNavigate }: { path: string; onNavigate: () => void }) {
  const identity = useIdentity();
  const { setColorScheme } = useMantineColorScheme({ keepTransitions: true });
  const isDark = useComputedColorScheme() === "dark";
  const section = path === "/deploy" ? "/containers" : `/${path.split("/")[1] ?? ""}`;
  const link = (href: string) => ({ href, onClick: onNavigate, "aria-current": href === section && ("page" as const) });
  const signOut = () => void http.POST("/v1/auth/logout").then(() => setIdentity(null), toastError);
  return (
    <nav aria-label="Main">
      {PAGES.filter(({ isFor }) => isFor?.(identity) ?? true).map(({ href, label, icon: Icon }) => (
        <Link key={href} {...link(href)}>
          <Icon size={18} />
          {label}
        </Link>
      ))}
      <div className="sidebar-bottom">
        <Link {...link("/account")} aria-label={`Account of ${identity.name}`}>
          <CircleUser size={18} />
          <span className="identity">
            {identity.name}
            <small>{[identity.role, identity.tenant].filter(Boolean).join(" · ")}</small>
          </span>
        </Link>
        <button type="button" onClick={() => setColorScheme(isDark ? "light" : "dark")}>
          {isDark ? <Sun size={18} /> : <Moon size={18} />}
          {isDark ? "Light theme" : "Dark theme"}
        </button>
        <button type="button" onClick={signOut}>
          <LogOut size={18} />
          Sign out
        </button>
      </div>
    </nav>
  );
}
