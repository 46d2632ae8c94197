// No view of the console reads a field that the API does not send. The script opens each view and uses its forms,
// while proxies watch all answers. `tests/control/console.rs` sets the cluster up.

import assert from "node:assert/strict";
import { readArguments, run } from "../../support/clients.mjs";
import { ask, first, launch, openConsole, visit } from "../../support/console.mjs";
import { watchFields } from "../../support/field-watch.mjs";

const { alone: [control, topic, user, stream], named } = readArguments("pages/console/known-fields.mjs CONTROL TOPIC USER STREAM [--chromium /usr/bin/chromium]", 4);

/** @typedef {import("playwright-core").Page} Page */

await run(300_000, async () => {
  const browser = await launch(named.chromium);
  const complaints = [];
  try {
    const api = await ask(control, "openapi.json");
    const page = await openConsole(browser, control, complaints, {});
    await page.addInitScript(watchFields, api);
    // A bridge needs a broker. This one has just the fields of the description.
    const bridge = Object.fromEntries(Object.keys(api.components.schemas.BridgeReport.properties).map((name) => [name, 0]));
    await page.route("**/api/v1/bridges", (route) => route.fulfill({ json: { items: [bridge], unanswered: [] } }));
    await page.reload();
    await page.waitForSelector("#pulse[data-state=live]");

    const places = await page.$$eval("a[data-page]", (links) => links.map((link) => link.getAttribute("href")));
    const session = await first(control, `sessions?topic=${encodeURIComponent(topic)}`);
    places.push(...await details(session.id));
    await useForms(page, session.id);
    for (const place of places) await open(page, place);
    await search(page);

    const { unknown, read } = await page.evaluate(() => ({ unknown: [...window.watched.unknown], read: [...window.watched.read] }));
    assert(unknown.length === 0, `the API does not send:\n${unknown.sort().join("\n")}`);
    assert.deepEqual(complaints, []);
    for (const list of ["cluster .nodes", "bridges .items", "audit .items", "explain .steps", "licensing .recent_refusals"]) {
      assert(read.includes(`GET /api/v1/${list}[]`), `no item of ${list} was watched`);
    }
    assert(read.includes("event .type"), "no event was watched");
    return { places: places.length, fields: read.length };
  } finally {
    await browser.close();
  }
});

/**
 * Returns the addresses of the views that show one thing.
 * @param {string} session
 */
async function details(session) {
  const { nodes } = await ask(control, "cluster");
  const message = await first(control, `topics/${encodeURIComponent(topic)}/messages`);
  return [
    ...nodes.flatMap(({ id }) => [`#/nodes/${id}`, `#/configuration?node=${id}`]),
    `#/topics/${encodeURIComponent(topic)}`,
    `#/sessions/${session}`,
    `#/messages/${message.id}?session=${session}`,
    `#/users/${encodeURIComponent(user)}?message=${message.id}`,
    `#/streams/${encodeURIComponent(stream)}`,
  ];
}

/**
 * Opens a view, and waits until it has drawn the answers to all its requests.
 * @param {Page} page
 * @param {string} place
 */
async function open(page, place) {
  await visit(page, place, "h1");
  await page.waitForFunction(() => window.watched.pending === 0);
}

/**
 * Uses the forms and buttons that show something of their answers.
 * @param {Page} page
 * @param {string} session
 */
async function useForms(page, session) {
  const submit = async (label, name, text) => {
    const form = page.locator(`form[aria-label="${label}"]:has(output)`);
    await form.locator(`[name=${name}]`).fill(text);
    await form.locator("button[type=submit]").click();
    await form.locator(".outcome.good").waitFor();
  };
  await open(page, `#/topics/${encodeURIComponent(topic)}`);
  await submit("Publish", "message", "hello");
  await submit("Explain", "person", session);
  await open(page, `#/sessions/${session}`);
  await submit("Send", "message", "hello");
  await page.click("button:text-is('Track')");
  await page.waitForSelector("button[aria-pressed=true]:text-is('Track')");
  await open(page, "#/configuration");
  await submit("Heartbeat", "ms", await page.inputValue("[name=ms]"));
}

/**
 * Searches for something of each kind.
 * @param {Page} page
 */
async function search(page) {
  const session = await first(control, "sessions");
  await page.click("#search-button");
  for (const text of [topic, user, stream, session.id, session.node]) {
    await page.fill("dialog.palette input", text);
    await page.getByRole("option").filter({ hasText: text }).first().waitFor();
    await page.waitForFunction(() => window.watched.pending === 0);
  }
}
