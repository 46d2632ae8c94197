// Users and streams in Tower Control's console, in Chromium. `tests/control/users.rs` sets the cluster up.

import path from "node:path";
import { check, readArguments, run } from "../../support/clients.mjs";
import { examine, launch, openConsole, visit } from "../../support/console.mjs";

const { alone: [control, offline, shots], named } = readArguments("pages/console/users-and-streams.mjs CONTROL OFFLINE_USER SCREENSHOT_DIR [--chromium /usr/bin/chromium]", 3);
const DESKTOP = { width: 1440, height: 900 };
const PHONE = { width: 375, height: 812 };

/** @typedef {import("playwright-core").Page} Page */

await run(600_000, async () => {
  const browser = await launch(named.chromium);
  const complaints = [];
  try {
    const page = await openConsole(browser, control, complaints, { viewport: PHONE });
    await explainsMissedNotifications(page, complaints);
    await showsTopicsAndLists(page);
    await showsAMap(page, complaints);
    await stopsAStream(page, complaints);
    await showsDifferences(page, complaints);
    await saysThatMoreMatch(page);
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
async function explainsMissedNotifications(page, complaints) {
  await askAbout(page, "bob");
  await page.waitForSelector(".verdict:has-text('Never joined'):has-text('has not subscribed to @me')");
  await page.waitForSelector(".verdict[data-state=good]");
  await page.waitForSelector("section:has(h2:text-is('Refusals')) td:has-text('members only')");
  await page.waitForSelector("section:has(h2:text-is('Channels')) a:text-is('/board/1')");
  await examine(page, "user", complaints);
  await look(page, "user");
  await page.click(".verdict:has-text('Never joined') a");
  await page.waitForSelector(".timeline");

  await askAbout(page, offline);
  await page.waitForSelector(".verdict:has-text('No device of this user has a session')");
  check((await page.textContent("main h1")) === offline, "the name has changed");
  await page.waitForSelector("section:has(h2:text-is('Removals')) td:has-text('spam')");
  await look(page, "user-offline");
}

/**
 * Searches for the beginning of a user's name, and asks who got a message of the inbox.
 * @param {Page} page
 * @param {string} name
 */
async function askAbout(page, name) {
  await page.click("#search-button");
  await page.fill("dialog.palette input", name.slice(0, -1));
  await page.getByRole("option").filter({ hasText: name }).click();
  await page.getByRole("heading", { level: 1, name }).waitFor();
  await page.click("tr:has-text('Your export is ready') a:text-is('Who got it?')");
}

/** @param {Page} page */
async function showsTopicsAndLists(page) {
  await visit(page, "#/sessions", "tbody tr");
  await page.waitForSelector("td a:text-is('bob')");
  await look(page, "sessions");
  await visit(page, "#/users", "a:text-is('bob')");
  await look(page, "users");
  await visit(page, "#/topics/%2Fboard%2F1", "th:text-is('exclaim')");
  await page.waitForSelector("th:text-is('digest')");
  await page.waitForSelector(".figure:has-text('Pending') .figure-value:text-is('0')");
  await look(page, "topic");
  await visit(page, "#/overview", ".figure:has-text('Pending') .figure-value:text-is('0')");
}

/**
 * @param {Page} page
 * @param {string[]} complaints
 */
async function showsAMap(page, complaints) {
  await visit(page, "#/maps", "tr:has-text('/alarms/7'):has-text('1 of 10,000')");
  await look(page, "maps");
  await page.click("a:text-is('/alarms/7')");
  await page.waitForSelector("tr:has-text('press-7'):has-text('<b>Too hot</b>')");
  await examine(page, "map", complaints);
  await look(page, "map");
}

/**
 * @param {Page} page
 * @param {string[]} complaints
 */
async function stopsAStream(page, complaints) {
  await visit(page, "#/streams", "tr:has-text('answer/41'):has-text('Failed')");
  await look(page, "streams");
  await page.click("a:text-is('answer/42')");
  await page.waitForSelector(".stream-text:has-text('<b>outermost</b>')");
  await examine(page, "stream", complaints);
  await look(page, "stream");
  await visit(page, `#/topics/${encodeURIComponent("@stream/answer/42")}`, ".stream-text");
  check((await page.locator("#main form").count()) === 0, "a stream has a form");
  await page.click(".page-tools button:text-is('Stop')");
  await page.click("dialog.confirm button.danger");
  await page.waitForSelector(".figure-value:text-is('Stopped')");
}

/**
 * Checks that the page fits a desktop and a phone, and that no text has become markup. Saves screenshots if `SCREENSHOTS` is set.
 * @param {Page} page
 * @param {string} name
 */
async function look(page, name) {
  check((await page.locator("#main :is(h1, th, td, .stream-text) b").count()) === 0, `${name} shows a text as markup`);
  for (const [size, viewport] of Object.entries({ desktop: DESKTOP, phone: PHONE })) {
    await page.setViewportSize(viewport);
    if (process.env.SCREENSHOTS) await page.screenshot({ path: path.join(shots, `${name}-${size}.png`), fullPage: true });
    await page.waitForFunction((width) => innerWidth === width && document.documentElement.scrollWidth <= width, viewport.width);
  }
}

/**
 * @param {Page} page
 * @param {string[]} complaints
 */
async function showsDifferences(page, complaints) {
  await visit(page, "#/configuration", ".facts");
  await page.waitForSelector("tr:has-text('Filters'):has(:text-is('exclaim (/board/*)')):has-text('ask (/other/*)')");
  await page.waitForSelector(".chips li:has-text('/board/{id}'):has-text('iB, for 1 d')");
  await examine(page, "differences", complaints);
  await look(page, "differences");
}

/** @param {Page} page */
async function saysThatMoreMatch(page) {
  await page.click("#search-button");
  await page.fill("dialog.palette input", "visitor");
  await page.waitForSelector(".palette-foot:has-text('There are more')");
  await page.fill("dialog.palette input", "visitor1");
  await page.waitForSelector(".palette-foot:text-is('1 match')");
}
