// The page Tables of Tower Control's console, in Chromium. `tests/control/tables.rs` sets up two clusters: one has lost
// one of its three voters, and the other two.

import path from "node:path";
import { check, readArguments, run } from "../../support/clients.mjs";
import { examine, launch, openConsole, visit } from "../../support/console.mjs";

const { alone: [working, stuck, shots], named } = readArguments("pages/console/tables.mjs CONTROL CONTROL_WITHOUT_MAJORITY SCREENSHOT_DIR [--chromium /usr/bin/chromium]", 3);
const viewport = { width: 1440, height: 900 };

/** @typedef {import("playwright-core").Page} Page */

await run(300_000, async () => {
  const browser = await launch(named.chromium);
  /** @type {string[]} */
  const complaints = [];
  try {
    await dismisses(await openConsole(browser, working, complaints, { viewport }), complaints);
    await recovers(await openConsole(browser, stuck, complaints, { viewport }), complaints);
    check(complaints.length === 0, complaints.join("; "));
    return {};
  } finally {
    await browser.close();
  }
});

/**
 * @param {Page} page
 * @param {string[]} complaints
 */
async function dismisses(page, complaints) {
  await visit(page, "#/tables", ".figure:has-text('2 of 3')");
  await page.waitForSelector("td:text-is('leader')");
  check(await page.getByRole("button", { name: "Recover" }).count() === 0, "a majority is offered a recovery");
  await examine(page, "tables", complaints);
  await page.screenshot({ path: path.join(shots, "tables.png") });
  await page.click("tr:has-text('absent') button:text-is('Dismiss')");
  await page.getByRole("button", { name: "Dismiss this voter" }).click();
  await page.waitForSelector(".figure:has-text('2 of 2')");
}

/**
 * @param {Page} page
 * @param {string[]} complaints
 */
async function recovers(page, complaints) {
  await visit(page, "#/tables", ".notice:has-text('reaches 1 of 3 voters')");
  await page.click("button:text-is('Recover')");
  await page.waitForSelector("dialog:has-text('must stay off'):has-text('Answered writes may be lost') li + li");
  await examine(page, "recovery", complaints);
  await page.screenshot({ path: path.join(shots, "recovery.png") });
  await page.getByRole("button", { name: "Recover the tables" }).click();
  await page.waitForSelector(".figure:has-text('after 1 recovery')");
  await page.waitForSelector("button:text-is('Recover')", { state: "detached" });
}
