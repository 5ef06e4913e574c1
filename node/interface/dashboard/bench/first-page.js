// Loads the first page in Chromium with an empty cache, and prints for each visit when it was usable.
// tests/bench.sh dashboard runs it: node bench/first-page.js URL USER RUNS, with GODWIT_BENCH_PASSWORD set.
import process from "node:process";

import { chromium } from "@playwright/test";

// The Mesh page sets this mark after it has painted the overview.
const USABLE = 'performance.getEntriesByName("godwit:usable")[0]?.startTime';

const [baseURL, name, runs] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath: process.env.GODWIT_CHROMIUM ?? "/usr/bin/chromium" });
try {
  const signIn = await browser.newContext({ baseURL });
  const answer = await signIn.request.post("/v1/auth/login", {
    headers: { "x-godwit-csrf": "1" },
    data: { name, password: process.env.GODWIT_BENCH_PASSWORD },
  });
  if (!answer.ok()) throw new Error(`cannot sign in: ${await answer.text()}`);
  const localStorage = [{ name: "x-godwit-session", value: answer.headers()["x-godwit-session"] }];
  const storageState = { ...(await signIn.storageState()), origins: [{ origin: baseURL, localStorage }] };
  await signIn.close();
  for (let run = 0; run < Number(runs); run++) {
    const context = await browser.newContext({ baseURL, storageState, viewport: { width: 1440, height: 900 } });
    const page = await context.newPage();
    await page.goto("/", { waitUntil: "commit" });
    let usable;
    for (const deadline = Date.now() + 60_000; !usable; usable = await page.evaluate(USABLE)) {
      if (Date.now() > deadline) throw new Error(`the page is not usable: ${await page.innerText("body")}`);
      await page.waitForTimeout(250);
    }
    process.stdout.write(`${JSON.stringify({ usable_ms: usable })}\n`);
    await context.close();
  }
} finally {
  await browser.close();
}
