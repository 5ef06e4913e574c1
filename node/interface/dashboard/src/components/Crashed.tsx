import { Button } from "@mantine/core";
import { Component, type ReactNode } from "react";
import { describe, Notice } from "./feedback";

/** Catches a page that fails to load or render, as after an upgrade of the site that replaced its scripts. */
export class Crashed extends Component<{ children: ReactNode }, { error: unknown }> {
  override state: { error: unknown } = { error: null };

  static getDerivedStateFromError(error: unknown) {
    return { error };
  }

  override render() {
    if (!this.state.error) return this.props.children;
    return (
      <Notice
        tone="error"
        title={`This page cannot be shown. ${describe(this.state.error).title}`}
        remedy="Reload it: the site may have been upgraded or restarted."
        action={
          <Button size="xs" variant="default" onClick={() => location.reload()}>
            Reload
          </Button>
        }
      />
    );
  }
}
