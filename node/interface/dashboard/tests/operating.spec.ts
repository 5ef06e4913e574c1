// The days after the first deployment, with the mesh and the users that dashboard.spec.ts leaves.

import { expect, type Page } from "@playwright/test";
import { button, confirm, heading, picture, pictures, sessionHeaders, signIn, test } from "./helpers";

/** At its start `web` prints the data in its volume. Once `/go` exists, `report` needs more memory than it may have. */
const COMPOSE = `name: shop
services:
  web:
    container_name: web
    image: tools:1
    command:
      - sh
      - -c
      - |
        test $$MODE != broken || { echo bad mode; exit 3; }
        test -e /data/orders && read orders </data/orders && echo orders: $$orders
        trap exit TERM; sleep 1d & wait
    environment:
      MODE: \${MODE}
    mem_limit: 64m
    ports: ["8088:80"]
    volumes: ["data:/data"]
  report:
    container_name: report
    image: tools:1
    command: [sh, -c, 'echo "<b>report</b>"; trap exit TERM; until test -e /go; do sleep 0.2; done; rows=$$(seq 20000000)']
    mem_limit: 16m
volumes:
  data:
`;

test.describe.configure({ mode: "serial" });

const row = (page: Page, name: RegExp) => page.getByRole("row", { name });
const card = (page: Page, name: string) => page.getByRole("region", { name, exact: true });

async function visit(page: Page, section: string, ...links: string[]) {
  await page.getByLabel("Main", { exact: true }).getByRole("link", { name: section }).click();
  await expect(heading(page)).toHaveText(section);
  for (const name of links) await page.getByRole("main").getByRole("link", { name, exact: true }).click();
}

async function runInTerminal(page: Page, container: string, line: string) {
  await visit(page, "Containers", container, "Terminal");
  await button(page, "Connect").click();
  await expect(page.locator(".xterm-rows")).toContainText("#");
  await page.keyboard.type(`${line}\n`);
}

/** Clicks a button of the page, confirms its dialog, and waits for the message about the outcome. */
async function act(page: Page, verb: string, outcome: string) {
  await button(page.getByRole("main"), verb).click();
  await confirm(page, verb);
  await expect(page.getByText(outcome).last()).toBeVisible();
}

async function update(page: Page, input: string, value: string) {
  await page.getByRole("link", { name: "Edit" }).click();
  await page.locator("form").getByLabel(input).fill(value);
  await button(page, "Update").click();
}

test("a deployer applies a project, works in its terminal, updates it and rolls back", async ({ page }) => {
  await signIn(page, "ana");
  await visit(page, "Projects", "Apply a file");
  await page.getByRole("textbox", { name: "Compose file" }).fill("name: shop\nservices: {web: {build: .}}");
  await page.getByRole("textbox", { name: "Variables" }).fill("MODE=blue");
  await button(page, "Show the plan").click();
  await expect(page.getByRole("alert")).toContainText("build");
  const file = { name: "compose.yaml", mimeType: "", buffer: Buffer.from(COMPOSE) };
  await card(page, "Compose file").locator("input[type=file]").setInputFiles(file);
  await expect(page.getByRole("textbox", { name: "Compose file" })).toHaveValue(COMPOSE);
  await picture(page, "project-file");
  await button(page, "Show the plan").click();
  await expect(row(page, /web create/)).toBeVisible();
  await picture(page, "project-plan");
  await button(page, "Apply").click();
  await expect(row(page, /web created/)).toBeVisible();
  await visit(page, "Projects");
  await expect(row(page, /web running/)).toContainText("8088 → 80/tcp at s1");
  await pictures(page, "projects");
  await page.getByRole("link", { name: "apply shop" }).click();
  await expect(row(page, /web created/)).toBeVisible();
  await picture(page, "project-run");

  await visit(page, "Projects", "shop", "Update");
  await expect(page.getByRole("textbox", { name: "Compose file" })).toHaveValue(COMPOSE);
  await expect(page.getByRole("textbox", { name: "Variables" })).toHaveValue("MODE=");
  await button(page, "Show the plan").click();
  await expect(page.getByRole("alert")).toContainText("No value is given for MODE");
  await pictures(page, "project-update");
  await page.getByRole("textbox", { name: "Variables" }).fill("MODE=blue");
  await button(page, "Show the plan").click();
  await expect(row(page, /web unchanged/)).toBeVisible();

  await runInTerminal(page, "report", ">/go");
  await runInTerminal(page, "web", "echo 1 >/data/orders; echo $MODE-$((6*7))");
  await expect(page.locator(".xterm-rows")).toContainText("blue-42");
  await picture(page, "terminal");
  await page.keyboard.type("exit 7\n");
  await expect(page.getByText("exited with code 7")).toBeVisible();

  await update(page, "Memory (MiB)", "96");
  await expect(page.getByText("web is at revision 2, without a restart")).toBeVisible();
  await expect(row(page, /^2 current/)).toContainText("96 MiB");
  await update(page, "Environment", "MODE=broken");
  await expect(page.getByLabel("Last output")).toContainText("bad mode");
  await picture(page, "edit");
  await page.getByRole("link", { name: "Revisions" }).click();
  await expect(row(page, /^3 rolled back/)).toBeVisible();
  await button(row(page, /^1 earlier/), "Roll back").click();
  await confirm(page, "Roll back");
  await expect(row(page, /^4 current/)).toContainText("64 MiB");
  await expect(row(page, /^1 earlier/).locator("time")).toBeVisible();
  await pictures(page, "revisions");

  await page.getByRole("link", { name: "Configuration" }).click();
  await expect(row(page, /MODE/)).not.toContainText("blue");
  await button(page, "Show values").click();
  await expect(row(page, /MODE/)).toContainText("blue");
  await expect(card(page, "Volumes")).toContainText("shop_data");
  await picture(page, "configuration");
  await button(page, "Restart").click();
  await confirm(page, "Restart");
  await expect(page.getByText("Restarted web")).toBeVisible();
  await button(page, "Sleep").click();
  await expect(page.locator(".page-title")).toContainText("asleep");
  await button(page, "Wake").click();
  await expect(page.locator(".page-title")).toContainText("running");
});

test("a deployer sets a health check, watches an update, and acts on several containers", async ({ page }) => {
  await signIn(page, "ana");
  await page.goto("/deploy");
  await page.locator("input[name=image]").fill("tools:1");
  await page.getByLabel("Name", { exact: true }).fill("probe");
  await page.locator("select[name=site]").selectOption({ index: 1 });
  await page.getByLabel("Restart policy").selectOption("always");
  await page.getByLabel("Health check").selectOption("command");
  await page.getByLabel("Health command").fill("[ -e /bin/sh ]");
  await page.getByLabel("Check every").fill("1");
  await page.getByText("Ports, volumes, environment").click();
  await page.getByLabel("Published ports").fill("8089:80");
  await page.getByLabel("Arguments").fill("sh\n-c\ntrap exit TERM; sleep 1d & wait");
  await pictures(page, "deploy-health");
  await button(page.getByRole("main"), "Deploy").click();
  await page.getByRole("link", { name: "Configuration" }).click();
  await expect(card(page, "Process")).toContainText(/unless-stopped.*\[ -e \/bin\/sh \], every 1 s/);
  await visit(page, "Containers");
  await expect(row(page, /probe running healthy s2/)).toContainText(/8089:80.*cores, .*iB/);
  await pictures(page, "containers-health");

  await visit(page, "Containers", "probe", "Edit");
  await page.getByLabel("Restart policy").selectOption("no");
  await button(page, "Update").click();
  await expect(row(page, /^2 current/)).toContainText("restart");
  // This trial stays open for longer than the test may take.
  await page.route("**/v1/containers/*/revisions", (route, request) =>
    route.continue({ postData: request.postData()?.replace("{", '{"timeout_ms":600000,') }),
  );
  await page.getByRole("link", { name: "Edit" }).click();
  await page.getByLabel("Health command").fill("exit 1");
  await page.getByLabel("Start period").fill("600");
  await button(page, "Update").click();
  await page.getByRole("link", { name: "Revisions" }).click();
  await expect(page.locator(".page-title")).toContainText("updating");
  await expect(button(row(page, /^1 earlier/), "Roll back")).toBeDisabled();
  await expect(button(page, "Restart")).toHaveCount(0);
  await picture(page, "updating");

  await visit(page, "Containers");
  await expect(row(page, /probe updating/)).toBeVisible();
  await page.getByLabel("Select probe").check();
  await page.getByLabel("Select web").check();
  await act(page, "Restart", "Restarted 1 of 2 containers");
  await expect(page.getByRole("dialog")).toContainText("is being updated");
  await picture(page, "several");
  await confirm(page, "Cancel");
  await expect(page.getByLabel("Select web")).not.toBeChecked();
  await page.getByLabel("Select web").check();
  await act(page, "Stop", "Stopped 2 containers");
  await expect(row(page, /(probe|web) stopped/)).toHaveCount(2);
  await page.getByLabel("Select web").uncheck();
  await act(page, "Remove", "Removed 1 container");
  await expect(row(page, /probe/)).toHaveCount(0);
});

test("a deployer sees why a fleet's rollout has stopped, and scales and removes the fleet", async ({ page }) => {
  await signIn(page, "ana");
  const headers = await sessionHeaders(page);
  const command = ["sh", "-c", "trap exit TERM; sleep 1d & wait"];
  const deploy = { name: "till", image: "tools:1", command, cpu_m: 100, memory_bytes: 2 ** 25, max_delay_ms: 100 };
  const options = { replicas: 2 };
  await expect(await page.request.post("/v1/fleets", { headers, data: { revise: { deploy }, options } })).toBeOK();
  await visit(page, "Fleets");
  await expect(row(page, /till(-\d)? s\d 1 ready/)).toHaveCount(2);

  const revise = { patch: { command: ["sh", "-c", "echo no price list; exit 3"] } };
  await expect(await page.request.post("/v1/fleets/till", { headers, data: { revise } })).toBeOK();
  await expect(card(page, "till").getByRole("alert")).toContainText("revision 2");
  await expect(card(page, "till").getByRole("log")).toContainText("no price list");
  await pictures(page, "fleets");

  await button(page, "Scale").click();
  await page.getByRole("dialog").getByLabel("Replicas").fill("3");
  await confirm(page, "Scale");
  await expect(row(page, /till(-\d)? s\d \d ready/)).toHaveCount(3);
  await button(page, "Remove").click();
  await confirm(page, "Remove");
  await expect(page.getByText("No fleets yet")).toBeVisible();
});

test("an admin sees a kill for memory and a vehicle, and removes an image", async ({ page }) => {
  await signIn(page, "root");
  const problem = card(page, "Needs attention").getByRole("alert").filter({ hasText: "lack of memory" });
  await expect(problem).toContainText(/report at s1.*godwit update report --memory/);
  await pictures(page, "problems");
  await page.getByRole("link", { name: "1 out of memory" }).click();
  await expect(page.locator("tbody tr")).toHaveText([/^report/]);
  await page.goBack();
  await problem.getByRole("link").click();
  await expect(heading(page)).toHaveText("report");
  await expect(page.getByRole("alert")).toContainText(/limit of 16 MiB.*--memory/);
  await picture(page, "out-of-memory");
  await page.getByRole("button", { name: "Start with" }).click();
  await expect(page.getByRole("alert")).toContainText("limit of 32 MiB");

  await visit(page, "Vehicles");
  await expect(row(page, /^car s2/)).toContainText("tracker");
  await picture(page, "vehicles");
  await page.getByRole("link", { name: "car" }).click();
  await expect(row(page, /s2 serving/)).toContainText("dBm");
  await expect(row(page, /tracker s1 to s2 done/)).toBeVisible();
  await picture(page, "vehicle");

  await visit(page, "Images");
  await expect(row(page, /tools:1/)).toContainText("web");
  await pictures(page, "images");
  await expect(button(row(page, /tools:1/), "Remove")).toHaveCount(0);
  await button(row(page, /tools:0/), "Remove").click();
  await confirm(page, "Remove");
  await expect(page.getByText("Removed tools:0")).toBeVisible();
});

test("a deployer backs up, restores and migrates a project on its page", async ({ page }) => {
  await signIn(page, "ana");
  await visit(page, "Projects", "shop");
  const [services, dialog] = [card(page, "Services"), page.getByRole("dialog")];
  await expect(card(page, "Needs attention")).toContainText("report at s1 was killed");
  // Stopped containers are restored as stopped, which saves the five seconds for which a restore watches the others.
  await button(page, "Back up now").click();
  await confirm(page, "Back up");
  await expect(page.getByText("Backed up 2 services")).toBeVisible();

  await act(page, "Start", "Started 2 services");
  await expect(page.getByLabel("Output")).toContainText("web | orders: 1");
  await expect(page.getByLabel("Output")).toContainText("report | <b>report</b>");
  await expect(services.getByRole("link", { name: "s1:8088" })).toHaveAttribute("href", /^http:\/\/[\d.]+:8088\/$/);
  await expect(services.getByRole("row", { name: /^web/ })).toContainText(/running.*(just now|ago)/);
  await pictures(page, "project");
  await runInTerminal(page, "web", "echo 2 >/data/orders; exit");
  await expect(page.getByText("exited with code 0")).toBeVisible();

  await visit(page, "Backups");
  await button(row(page, /^web/).first(), "Restore").click();
  await expect(dialog).toContainText("This replaces the container web, and the volume shop_data");
  await confirm(page, "Cancel");
  await pictures(page, "backups");
  await page.getByRole("link", { name: "shop" }).first().click();
  await button(page, "Restore the project").click();
  await expect(dialog).toContainText(
    /replaces the containers (report and web|web and report), and the volume shop_data/,
  );
  await picture(page, "project-restore");
  await confirm(page, "Restore");
  await expect(dialog.getByText(/^Restored/)).toHaveCount(2);
  await expect(dialog.getByRole("alert")).toHaveCount(0);
  await picture(page, "project-restored");
  await confirm(page, "Done");
  await expect(services.getByRole("row", { name: /stopped/ })).toHaveCount(2);
  await act(page, "Start", "Started 2 services");
  await page.getByLabel("Service", { exact: true }).selectOption("web");
  await expect(page.getByLabel("Output")).toHaveText("orders: 1");

  // The schedule comes after the restore, which would otherwise race with its first backup.
  await services.getByRole("link", { name: "web" }).click();
  await page.getByRole("link", { name: "Edit" }).click();
  await page.getByLabel("Back up to").selectOption("disk");
  await page.getByLabel("Sleep after").fill("90");
  await button(page, "Update").click();
  await expect(row(page, /current/)).toContainText(/backup.*sleep after/);
  await page.getByRole("link", { name: "Overview" }).click();
  await expect(card(page, "Backups")).toContainText("Every 24 h");
  await page.getByRole("link", { name: "shop" }).click();

  await expect(services).toContainText(/out of memory.*every 24 h/);
  await button(page, "Migrate").click();
  await dialog.getByLabel("Target").selectOption({ label: "s2" });
  await confirm(page, "Migrate");
  await expect(page.getByText("Migrated 2 services")).toBeVisible();
  await expect(services.getByRole("link", { name: "s2", exact: true })).toHaveCount(2);
});

test("an admin changes roles", async ({ page }) => {
  await signIn(page, "root");
  await visit(page, "Members");
  for (const [step, role] of [
    ["Demote", "member"],
    ["Demote", "observer"],
    ["Promote", "member"],
  ] as const) {
    const member = card(page, "Members").getByRole("row", { name: /^s3/ });
    await button(member, step).click();
    await confirm(page, step);
    await expect(member).toContainText(role);
  }
  const headers = await sessionHeaders(page);
  await expect(await page.request.post("/v1/users/ana", { headers, data: { role: "viewer" } })).toBeOK();
});

test("a viewer gets no controls", async ({ page }) => {
  await signIn(page, "ana");
  await visit(page, "Containers");
  await expect(row(page, /camera/)).toContainText("iB");
  await expect(page.getByRole("checkbox")).toHaveCount(0);
  await visit(page, "Containers", "camera", "Configuration");
  await expect(page.getByText("Only its deployers")).toBeVisible();
  await expect(page.getByRole("link", { name: /Edit|Terminal/ })).toHaveCount(0);
  await expect(page.getByRole("main").getByRole("button")).toHaveCount(0);
  for (const [section, links, shown] of [
    ["Images", [], /tools:1/],
    ["Backups", [], /^report.*disk/],
    ["Projects", ["shop"], /^report.*disk/],
  ] as const) {
    await visit(page, section, ...links);
    await expect(row(page, shown).first()).toBeVisible();
    await expect(page.getByRole("main").getByRole("button")).toHaveCount(0);
  }
});

test("an admin removes a project and its volume", async ({ page }) => {
  await signIn(page, "root");
  await visit(page, "Projects", "shop");
  await button(page, "Remove").click();
  await confirm(page, "Remove");
  await expect(row(page, /web removed/)).toBeVisible();
  await visit(page, "Volumes");
  await expect(row(page, /camera-data in use s2 camera/)).toBeVisible();
  await pictures(page, "volumes");
  await button(row(page, /^shop_data kept/), "Delete").click();
  await confirm(page, "Delete");
  await expect(row(page, /^shop_data /)).toHaveCount(0);
});
