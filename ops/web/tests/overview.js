// Waits until the overview matches the regular expression in the first argument. Tests of other fleets use this.

import assert from "node:assert/strict";
import { browser, complaints, origin, page, see, tokenFragment } from "./browser.js";

try {
  await page.goto(`${origin}/${tokenFragment}`);
  await see(page.locator("body"), new RegExp(process.argv[2]));
  assert.deepEqual(complaints, []);
} finally {
  await browser.close();
}
