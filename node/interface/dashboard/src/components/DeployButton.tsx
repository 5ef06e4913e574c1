import { Button } from "@mantine/core";
import { Plus } from "lucide-react";
import { Link } from "wouter";
import { useHasRole } from "../api/session";

/** Leads to the deploy form, for the users who may deploy. */
export function DeployButton({ site, label = "Deploy" }: { site?: string; label?: string }) {
  if (!useHasRole("deployer")) return null;
  return (
    <Button component={Link} href={site ? `/deploy?site=${site}` : "/deploy"} leftSection={<Plus size={16} />}>
      {label}
    </Button>
  );
}
