// tests/lab/dashboard.rs starts the sites, and runs these tests with the variables that they read.

import { defineConfig } from "@playwright/test";

export default defineConfig({
  testDir: "tests",
  // tests/lab/sign_on.rs runs that one, with its provider.
  testIgnore: process.env.GODWIT_SIGN_ON ? [] : "sign-on.spec.ts",
  outputDir: process.env.GODWIT_RESULTS ?? "test-results",
  workers: 1,
  reporter: "list",
  timeout: 240_000,
  expect: { timeout: 60_000 },
  use: {
    baseURL: process.env.GODWIT_SIGN_ON ?? process.env.GODWIT_INVITATION?.split("/#")[0],
    // The site's certificate is self-signed.
    ignoreHTTPSErrors: true,
    actionTimeout: 60_000,
    // On a busy machine a dialog can slide on between the press and the release of a click.
    contextOptions: { reducedMotion: "reduce" },
    viewport: { width: 1280, height: 800 },
    screenshot: "only-on-failure",
    launchOptions: { executablePath: process.env.GODWIT_CHROMIUM ?? "/usr/bin/chromium", args: ["--no-proxy-server"] },
  },
});
