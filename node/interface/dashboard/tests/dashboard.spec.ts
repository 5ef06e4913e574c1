// One operator's way through the dashboard, against a mesh of three real sites. Each test builds on the one before.

import { readFile } from "node:fs/promises";
import { expect, type Page } from "@playwright/test";
import { button, confirm, heading, PASSWORD, picture, pictures, signIn, test } from "./helpers";

const SCRIPT = "<script>alert(1)</script>";

test.describe.configure({ mode: "serial" });

async function chooseAccount(page: Page, name: string, submit: string) {
  await page.getByLabel("User name").fill(name);
  await page.locator("input[name=new]").fill(PASSWORD);
  await page.locator("input[name=repeated]").fill(PASSWORD);
  await button(page, submit).click();
}

async function deploy(page: Page, name: string, args: string) {
  await page.getByLabel("Name", { exact: true }).fill(name);
  await page.getByLabel("CPU (cores)").fill("0.1");
  await page.getByLabel("Memory (MiB)").fill("64");
  await page.getByText("Ports, volumes, environment").click();
  await page.getByLabel("Volumes").fill(`${name}-data:/kept`);
  await page.getByLabel("Arguments").fill(args);
  await page.getByText("Constraints and network").click();
  await page.getByLabel("Allowed operators").fill("own");
  await picture(page, "deploy");
  await page.getByRole("main").getByRole("button", { name: "Deploy", exact: true }).click();
  await expect(heading(page)).toHaveText(name);
}

test(
  "the first admin follows the link, and approves a user who registers",
  { tag: "@empty" },
  async ({ page, context }) => {
    await page.goto(process.env.GODWIT_INVITATION ?? "");
    await chooseAccount(page, "root", "Create account");
    await expect(page.getByText("No containers yet")).toBeVisible();
    await picture(page, "empty");
    // This request has only the cookie, which a server at another port of the host would get too.
    expect((await page.request.get("/v1/auth/me")).status()).toBe(401);

    await context.clearCookies();
    await page.goto("/");
    await expect(heading(page)).toHaveText("Sign in");
    await picture(page, "sign-in");
    await page.getByRole("link", { name: "Register" }).click();
    await expect(heading(page)).toHaveText("Register");
    await chooseAccount(page, "ana", "Register");
    await expect(page.getByText("Your account waits for approval")).toBeVisible();

    await signIn(page, "root");
    await page.getByRole("link", { name: "Users" }).click();
    await button(page, "Approve").click();
    await page.getByRole("dialog").getByLabel("Role").selectOption("deployer");
    await confirm(page, "Approve");
    await expect(page.getByRole("row", { name: /ana/ })).toContainText("deployer");
  },
);

test("a deployer uploads an image, migrates its container, and checks a proof of the move", async ({ page }) => {
  await signIn(page, "ana");
  await page.goto("/deploy");
  await page.getByText("Upload an archive").click();
  await page.getByLabel("Image archive").setInputFiles(process.env.GODWIT_IMAGE ?? "");
  await deploy(page, "camera", "--memory-mb\n16");
  const container = page.url();

  await button(page, "Migrate").click();
  await page.getByLabel("Preferred target").selectOption({ label: "s2" });
  await confirm(page, "Migrate");
  await expect(heading(page)).toHaveText("Handoff of camera");
  await expect(
    page
      .getByText("post-copy", { exact: true })
      .or(page.getByText("switch", { exact: true }))
      .first(),
  ).toBeVisible();
  await expect(page.getByRole("row", { name: /s2.*won/ })).toBeVisible();
  await expect(page.getByRole("row", { name: /s3.*the operator prefers another site/ })).toBeVisible();
  await pictures(page, "handoff");

  await page.getByRole("link", { name: "Records and proofs" }).click();
  const download = page.waitForEvent("download");
  await page
    .getByRole("row", { name: /receipt s\d camera/ })
    .getByRole("button", { name: "Proof" })
    .click();
  const proof = await readFile(await (await download).path());
  await page.getByText("Check a proof").click();
  const check = (buffer: Buffer) =>
    page.getByLabel("Proof file").setInputFiles({ name: "a.proof", mimeType: "", buffer });
  await check(proof);
  await expect(page.getByLabel("What it proves").getByRole("link", { name: "camera" })).toBeVisible();
  await picture(page, "proof");
  await check(Buffer.concat([proof.subarray(0, -40), Buffer.alloc(40)]));
  await expect(page.getByText("The proof is not valid")).toBeVisible();

  await page.goto(container);
  await expect(page.getByRole("main").getByRole("link", { name: "s2" }).first()).toBeVisible();
  await expect(page.getByLabel("Output")).not.toBeEmpty();
  await picture(page, "container");
  await page.getByRole("link", { name: "Configuration" }).click();
  await expect(page.getByText("own", { exact: true })).toBeVisible();
  await button(page, "Change").click();
  await page.getByLabel("Allowed sites").fill("s2");
  await confirm(page, "Save");
  await expect(page.getByText("no other site is allowed")).toBeVisible();
});

test("a container's name and log stay text", async ({ page }) => {
  await signIn(page, "ana");
  await page.goto("/deploy");
  await page.locator("input[name=image]").fill("godwit-workload:latest");
  // The workload prints the argument that it does not know.
  await deploy(page, "noisy", SCRIPT);
  await expect(page.getByLabel("Output")).toContainText(SCRIPT);
  await button(page, "Remove").click();
  await confirm(page, "Remove");
  await expect(heading(page)).toHaveText("Containers");
  await expect(page.getByRole("link", { name: "noisy" })).toHaveCount(0);

  // Another member has registered this name.
  await page.context().clearCookies();
  await signIn(page, "root");
  for (const path of ["/ledger", "/containers"]) {
    await page.goto(path);
    await expect(page.getByRole("main")).toContainText(SCRIPT);
  }
  await page.getByRole("link", { name: SCRIPT }).click();
  await expect(heading(page)).toHaveText(SCRIPT);
});

test("an admin invites a site, and every page loads, in the dark and on a phone too", async ({ page }) => {
  await signIn(page, "root");
  await page.goto("/members");
  await button(page, "Invite a site").click();
  await confirm(page, "Create invitation");
  await expect(page.getByRole("dialog")).toContainText("godwit join godwit1");

  await page.goto("/sites");
  await expect(page.getByRole("row", { name: /s1, s2, s3.*Linux/ })).toContainText("live and back");
  const site = await page.getByRole("link", { name: "s2" }).getAttribute("href");
  await page.goto(site ?? "");
  await expect(page.getByRole("row", { name: /nvidia.com\/gpu=0/ })).toContainText(/Jetson.*unknown/);
  const lists = ["sites", "containers", "handoffs", "profiles", "ledger", "ledger/blocks", "members", "account"];
  for (const path of ["", site?.slice(1) ?? "", ...lists, "users", "users/tenants", "users/actions"]) {
    await page.goto(`/${path}`);
    await expect(heading(page)).toBeVisible();
    await expect(page.locator(".loading, [role=alert]")).toHaveCount(0);
    await pictures(page, path.replace(/\/[0-9a-f]{64}/, "-one").replace("/", "-") || "mesh");
  }
  await page.setViewportSize({ width: 390, height: 800 });
  await page.emulateMedia({ colorScheme: "dark" });
  await page.goto("/");
  await expect(page.locator("html")).toHaveAttribute("data-mantine-color-scheme", "dark");
  await expect(page.getByText("Recent handoffs")).toBeVisible();
  await picture(page, "phone-dark");
});
