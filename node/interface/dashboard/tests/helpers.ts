// The fixture and the steps that the browser tests share.

import { expect, test as base, type Locator, type Page } from "@playwright/test";

export const PASSWORD = "a long password";

/** Fails on a script's error, a dialog, a breach of the content security policy, and a request to another host. */
export const test = base.extend({
  page: async ({ page, baseURL }, use) => {
    const problems: string[] = [];
    page.on("pageerror", (error) => problems.push(error.message));
    page.on("dialog", (dialog) => problems.push(`a dialog: ${dialog.message()}`));
    page.on("console", (line) => line.text().includes("Content Security Policy") && problems.push(line.text()));
    page.on("request", (request) => request.url().includes(baseURL ?? "") || problems.push(request.url()));
    await use(page);
    expect(problems).toEqual([]);
  },
});

export const button = (within: Page | Locator, name: string) => within.getByRole("button", { name, exact: true });
export const confirm = (page: Page, name: string) =>
  page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
export const heading = (page: Page) => page.getByRole("heading", { level: 1 });

export async function picture(page: Page, name: string) {
  await page.evaluate(() => scrollTo(0, 0));
  await page.screenshot({
    path: `${test.info().project.outputDir}/${name}.png`,
    fullPage: true,
    animations: "disabled",
  });
}

/** By keyboard alone. */
export async function signIn(page: Page, name: string) {
  await page.goto("/");
  await expect(page.getByLabel("User name")).toBeFocused();
  await page.keyboard.type(name);
  await page.keyboard.press("Tab");
  await page.keyboard.type(PASSWORD);
  await page.keyboard.press("Enter");
  await expect(heading(page)).toHaveText("Mesh");
}

/** The header that a request of `page.request` needs beside the page's cookie. */
export async function sessionHeaders(page: Page) {
  return { "x-godwit-session": await page.evaluate(() => localStorage.getItem("x-godwit-session") ?? "") };
}

/** The table cells that are hidden or lie beyond the window, and the words in cells that are broken across lines. */
function flawsOfTables(): string[] {
  const flaws: string[] = [];
  for (const cell of document.querySelectorAll(".scroller td:not(:empty)")) {
    if (cell.childElementCount === 0 && cell.textContent.trim() === "") continue;
    const { width, right } = cell.getBoundingClientRect();
    if (width === 0 || right > innerWidth) flaws.push(`hidden: ${cell.textContent}`);
    const texts = document.createTreeWalker(cell, NodeFilter.SHOW_TEXT);
    for (let text = texts.nextNode(); text; text = texts.nextNode()) {
      for (const word of text.textContent?.matchAll(/\b\w{2,20}\b/g) ?? []) {
        const range = new Range();
        range.setStart(text, word.index);
        range.setEnd(text, word.index + word[0].length);
        // A path may be longer than a line.
        if (range.getClientRects().length > 1 && !/\S{30}/.test(cell.textContent)) flaws.push(`broken: ${word[0]}`);
      }
    }
  }
  return flaws;
}

/** Takes the page's picture, and checks it at the width of a phone. */
export async function pictures(page: Page, name: string) {
  await picture(page, name);
  await page.setViewportSize({ width: 390, height: 800 });
  await expect
    .poll(() => page.evaluate(() => document.documentElement.scrollWidth), { message: name })
    .toBeLessThanOrEqual(390);
  await picture(page, `phone-${name}`);
  expect.soft(await page.evaluate(flawsOfTables), name).toEqual([]);
  await page.setViewportSize({ width: 1280, height: 800 });
}
