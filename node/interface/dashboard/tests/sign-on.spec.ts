// A user of the identity provider works in the dashboard, and an auditor opens the report.

import { expect, test, type Page } from "@playwright/test";
import { button, confirm, heading, picture } from "./helpers";

async function signOn(page: Page, name: string) {
  await page.goto("/deploy");
  await expect(button(page, "Use single sign-on")).toBeVisible();
  await picture(page, "sign-in");
  const leaving = page.waitForRequest(/code_challenge_method=S256/);
  await button(page, "Use single sign-on").click();
  await leaving;
  await page.getByLabel("Account").fill(name);
  await button(page, "Continue").click();
}

test("a user without a role, and a return that another page has begun, are refused @user", async ({ page }) => {
  await signOn(page, "eve");
  await expect(page.getByText(/give no role/)).toBeVisible();
  await page.goto("/sign-in/oidc?code=stolen&state=other");
  await expect(page.getByText("This sign-in did not begin in this tab")).toBeVisible();
});

test("a user of the provider deploys, updates, moves and opens a terminal @user", async ({ page }) => {
  await signOn(page, "ana");
  await page.locator("input[name=image]").fill("tools:1");
  await page.getByLabel("Name", { exact: true }).fill("till");
  await page.getByLabel("Memory (MiB)").fill("64");
  await page.getByText("Ports, volumes, environment").click();
  await page.getByLabel("Arguments").fill("sleep\n1d");
  await button(page.getByRole("main"), "Deploy").click();
  await expect(heading(page)).toHaveText("till");
  const container = page.url();

  await page.getByRole("link", { name: "Edit" }).click();
  await page.locator("form").getByLabel("Memory (MiB)").fill("96");
  await button(page, "Update").click();
  await expect(page.getByRole("row", { name: /^2 current/ })).toContainText("ana (oidc at s1)");
  await expect(page.getByRole("row", { name: /^1 earlier/ })).toContainText("ana (oidc at s1)");
  await picture(page, "revisions");

  await button(page, "Migrate").click();
  await confirm(page, "Migrate");
  await expect(heading(page)).toHaveText("Handoff of till");
  await expect(page.getByRole("main")).toContainText("by ana (oidc at s1)");
  await expect(page.locator(".page-title")).toContainText("done");

  await page.goto(`${container}/terminal`);
  await button(page, "Connect").click();
  await expect(page.locator(".xterm-rows")).toContainText("#");
  await page.keyboard.type("exit 7\n");
  await expect(page.getByText("exited with code 7")).toBeVisible();

  await page.goto("/users/actions");
  await expect(page.getByRole("row", { name: /terminal/ })).toContainText("oidc:ana");
  await picture(page, "actions");
  await page
    .getByRole("row", { name: /oidc:ana.*migrate/ })
    .getByRole("link")
    .click();
  await expect(page.getByRole("row", { name: /manual/ })).toContainText("ana (oidc at s1)");
  await picture(page, "records");
});

test("the report needs no other file, keeps text as text, and prints @report", async ({ page }) => {
  const requests: string[] = [];
  page.on("request", (request) => requests.push(request.url()));
  await page.goto(process.env.GODWIT_SIGN_ON ?? "");
  await expect(page.getByRole("row", { name: /till s1 s2 manual ana \(oidc at s1\) moved/ })).toBeVisible();
  await expect(page.getByRole("row", { name: /changed while cut off.*ben \(oidc at s2\)/ })).toBeVisible();
  await expect(page.getByRole("cell", { name: "<img src=x>", exact: true })).toBeVisible();
  expect([requests.length, await page.locator("script, img").count()]).toEqual([1, 0]);
  await picture(page, "report");
  await page.pdf({ path: `${test.info().project.outputDir}/report.pdf`, preferCSSPageSize: true });
});
