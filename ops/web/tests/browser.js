// One Chromium for all tests, and what they need to look at its page.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import axe from "axe-core";
import { chromium } from "playwright-core";

/** Only ends a test that hangs. */
const DEADLINE_MS = 60_000;

const { CHROMIUM, CAUSEWAY, CONSOLE_URL } = process.env;
assert(CONSOLE_URL, "these tests need a fleet: run `make test ONLY=console::`");
export const { origin, hash: tokenFragment } = new URL(CONSOLE_URL);

export const browser = await chromium.launch({
  executablePath: CHROMIUM,
  args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
});
export const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, colorScheme: "light" });
context.setDefaultTimeout(DEADLINE_MS);
export const page = await context.newPage();

/** Whatever the pages should not have done. A test removes what it provokes. */
export const complaints = [];
context.on("console", (message) => ["error", "warning"].includes(message.type()) && complaints.push(message.text()));
context.on("weberror", (error) => complaints.push(error.error().stack));
context.on("dialog", (dialog) => complaints.push(`a dialog: ${dialog.message()}`));
context.on("request", (request) => {
  const url = new URL(request.url());
  if (url.origin !== origin || `${url.search} ${request.headers().referer}`.includes(tokenFragment.split("=")[1])) {
    complaints.push(`a request to another origin, or with the token in a URL: ${url}`);
  }
});

/** Runs the command line, and returns what it prints. */
export async function causeway(...args) {
  return (await promisify(execFile)(CAUSEWAY, args)).stdout;
}

/** Follows a deep link, and waits until its view has its data. */
export async function open(route, title) {
  await page.goto(`${origin}/#/${route}`);
  await see(page.locator("h1"), title);
  await page.getByText("Loading…").first().waitFor({ state: "detached" });
}

export function card(name) {
  return page.getByRole("region", { name, exact: true });
}

export function tile(name) {
  return page.getByRole("group", { name, exact: true });
}

export function row(cardName, name) {
  return card(cardName).locator("tbody tr", { has: page.locator("td:first-child", { hasText: name }) });
}

/** Repeats `check` until it does not throw. */
export async function eventually(check) {
  for (const deadline = Date.now() + DEADLINE_MS; ; await setTimeout(100)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) {
        throw error;
      }
    }
  }
}

/** Waits until the visible text of `locator` matches. */
export function see(locator, pattern) {
  return eventually(async () => assert.match((await locator.allInnerTexts()).join(" ").replace(/\s+/g, " "), pattern));
}

/** Checks the current page against WCAG 2.1 AA, which includes contrast, names of controls and access by keyboard. */
export async function assertAccessible() {
  if (!(await page.evaluate("'axe' in window"))) {
    await page.evaluate(axe.source);
  }
  const options = { runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa"], resultTypes: ["violations"], preload: false };
  const { violations } = await page.evaluate((options) => window.axe.run(options), options);
  const found = violations.flatMap(({ id, nodes }) =>
    nodes.map(({ html, failureSummary }) => `${id}: ${html}: ${failureSummary}`),
  );
  assert.deepEqual(found, [], page.url());
}
