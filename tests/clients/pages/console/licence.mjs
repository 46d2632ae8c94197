// The console shows a licence in each state, and an admin installs another one. `tests/control/console.rs` sets the
// clusters up. Saves screenshots.

import assert from "node:assert/strict";
import path from "node:path";
import { readArguments, run } from "../../support/clients.mjs";
import { examine, launch, openConsole, visit } from "../../support/console.mjs";

const { alone: [full, grace, expired, renewal, licence, shots], named } = readArguments("pages/console/licence.mjs FULL GRACE EXPIRED RENEWAL LICENCE SCREENSHOT_DIR [--chromium /usr/bin/chromium]", 6);
/** @type {{ colorScheme: "light" | "dark", width: number }[]} */
const LOOKS = [
  { colorScheme: "dark", width: 1440 },
  { colorScheme: "light", width: 390 },
];

/** @typedef {import("playwright-core").Page} Page */

await run(300_000, async () => {
  const browser = await launch(named.chromium);
  const complaints = [];
  const open = async (control, state) => {
    const page = await openConsole(browser, control, complaints, {});
    await visit(page, "#/licence", `.verdict-word:text-is('${state}')`);
    return page;
  };
  try {
    await showsSeatsAndTakesARenewal(await open(full, "Valid"), complaints);
    const reader = await open(grace, "In its grace period");
    assert.equal(await reader.locator("form[aria-label='Install a licence']").count(), 0);
    await look(reader, "grace", complaints);
    await reader.close();
    await replacesAnExpiredLicence(await open(expired, "Expired"), complaints);
    // Chromium itself reports the refusal of the wrong licence.
    assert.deepEqual(complaints.filter((text) => !text.includes("status of 400")), []);
    return {};
  } finally {
    await browser.close();
  }
});

/**
 * @param {Page} page
 * @param {string[]} complaints
 */
async function showsSeatsAndTakesARenewal(page, complaints) {
  assert.deepEqual(await page.locator(".figure-value").allTextContents(), ["2 of 2", "0", "2", "1", "1"]);
  await page.waitForSelector(".licence-warning");
  await page.waitForSelector("section:has(h2:text-is('Standbys')) tbody a");
  await page.waitForSelector("section:has(h2:text-is('Refused nodes')) tbody tr");
  await page.fill("textarea[name=token]", renewal);
  await page.click("button:text-is('Install')");
  await page.waitForSelector(".outcome.good:has-text('begins on')");
  await page.waitForSelector("h2:text-is('Next licence')");
  await look(page, "valid", complaints);
  await visit(page, "#/nodes", ".badge[data-state=standby]");
  await page.close();
}

/**
 * @param {Page} page
 * @param {string[]} complaints
 */
async function replacesAnExpiredLicence(page, complaints) {
  await page.fill("textarea[name=token]", licence.slice(0, 40));
  await page.click("button:text-is('Install')");
  await page.waitForSelector(".outcome.bad:has-text('a part is missing')");
  await look(page, "expired", complaints);
  // As Windows saves it.
  const buffer = Buffer.from(`\ufeff${licence}\r\n`, "utf16le");
  await page.setInputFiles("input[type=file]", { name: "licence.txt", mimeType: "text/plain", buffer });
  await page.click("button:text-is('Install')");
  await page.waitForSelector(".outcome.good:has-text('is in force')");
  await page.waitForSelector(".verdict-word:text-is('Valid')");
  await visit(page, "#/audit", "td:text-is('Install a licence')");
}

/**
 * Checks the page's width and accessibility, and saves it dark and wide, and light and narrow.
 * @param {Page} page
 * @param {string} name
 * @param {string[]} complaints
 */
async function look(page, name, complaints) {
  for (const { colorScheme, width } of LOOKS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    await examine(page, `${name}, ${colorScheme}, ${width} px`, complaints);
    assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than ${width} px`);
    await page.screenshot({ path: path.join(shots, `licence-${name}-${colorScheme}-${width}.png`), fullPage: true });
  }
}
