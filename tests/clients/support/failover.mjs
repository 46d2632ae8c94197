// The README's demo: an example's page outlives its nodes, with no proxy and no setting.

import assert from "node:assert/strict";
import { reservedPort } from "./processes.mjs";

const LIMIT_MS = 3000;
/** A page that pushes notices a dead line within 10 s, and is back within 5 s. */
const HANG_LIMIT_MS = 15_000;

/**
 * @typedef {object} Example
 * @property {(port?: number) => Promise<any>} start
 * @property {(url: string) => Promise<any>} open
 * @property {(page: any, text: string) => Promise<unknown>} write
 */

/**
 * Opens a page at one node. Then twice: starts another node, kills the page's node, and lets a page of the new node and
 * the moving page write. Returns the page, and how long each move took.
 * @param {string} host
 * @param {Example} example
 */
export async function outliveNodes(host, { start, open, write }) {
  let node = await start();
  const page = await open(`http://${host}:${node.port}`);
  await nodeOf(page, "1 node");
  assert.equal(await page.getByText("This page has moved").isVisible(), false);
  const movedMs = [];
  for (const round of [1, 2]) {
    const next = await start();
    const other = await open(`http://${host}:${next.port}`);
    const id = await nodeOf(other, "2 nodes");
    assert.notEqual(await nodeOf(page, "2 nodes"), id);
    const texts = ["before", "to the page", "from the page"].map((text) => `${text} ${round}`);
    await write(other, texts[0]);
    await page.getByText(texts[0]).waitFor();

    const killedAt = performance.now();
    await node.kill();
    await Promise.all([write(other, texts[1]), write(page, texts[2])]);
    await Promise.all([shows(page, id), shows(page, texts[1]), shows(other, texts[2])]);
    movedMs.push(Math.round(performance.now() - killedAt));

    assert.equal(await nodeOf(page, "1 node"), id);
    await showsOnce(page, texts);
    await linkTo(page, next).waitFor();
    await other.close();
    node = next;
  }
  assert.ok(Math.max(...movedMs) <= LIMIT_MS, `the moves took ${movedMs} ms`);
  return { page, node, movedMs };
}

/**
 * Freezes the node of a page, and lets that page and one of another node write. Then thaws the node, kills it, and follows
 * the page's link. Returns how long the move took.
 * @param {Example} example
 */
export async function outliveHang({ start, open, write }) {
  const [first, second] = [await start(), await start()];
  const [page, other] = [await open(first.url), await open(second.url)];
  const id = await nodeOf(other, "2 nodes");
  await nodeOf(page, "2 nodes");
  const texts = ["before the hang", "to the page", "from the page", "after the hang"];
  await write(page, texts[0]);
  await shows(other, texts[0]);

  const frozenAt = performance.now();
  first.signal("SIGSTOP");
  await Promise.all([write(other, texts[1]), write(page, texts[2])]);
  await shows(page, id);
  const movedMs = Math.round(performance.now() - frozenAt);
  await Promise.all([shows(page, texts[1]), shows(other, texts[2]), nodeOf(page, "1 node")]);

  // The first node still has the page's push in its socket.
  first.signal("SIGCONT");
  await nodeOf(page, "2 nodes");
  await write(page, texts[3]);
  for (const reader of [page, other]) await showsOnce(reader, texts);

  await first.kill();
  await linkTo(page, second).click();
  await page.waitForURL((url) => url.port === String(second.port));
  await page.locator("h1").waitFor();
  await Promise.all([page.close(), other.close(), second.kill()]);
  assert.ok(movedMs <= HANG_LIMIT_MS, `the move took ${movedMs} ms`);
  return movedMs;
}

/**
 * Kills the only node, lets a page write, and starts the node again. Returns the page and the new node.
 * @param {Example} example
 */
export async function outliveRestart({ start, open, write }) {
  const port = await reservedPort();
  const first = await start(port);
  const [page, other] = [await open(first.url), await open(first.url)];
  const texts = ["before the restart", "without a node", "after the restart"];
  await nodeOf(other, "1 node");
  await write(page, texts[0]);
  await shows(other, texts[0]);
  await write(other, "an answer");
  await shows(page, "an answer");
  await other.close();

  await first.kill();
  await page.getByText("reconnecting").waitFor();
  await write(page, texts[1]);
  const node = await start(port);
  await nodeOf(page, "1 node");
  const later = await open(node.url);
  await nodeOf(later, "1 node");
  await write(page, texts[2]);
  await shows(later, texts[2]);
  await showsOnce(page, texts);
  assert.equal(await page.getByText("This page has moved").isVisible(), false);
  await later.close();
  return { page, node };
}

function linkTo(page, node) {
  return page.locator(`[role="status"] a[href$=":${node.port}"]`);
}

async function showsOnce(page, texts) {
  for (const text of texts) await shows(page, text);
  const shown = await page.innerText("body");
  assert.deepEqual(texts.filter((text) => shown.split(text).length > 2), []);
}

/** Waits until a page shows this count of nodes. Returns the node that it shows. */
async function nodeOf(page, count) {
  return /node (\w{8})/.exec(await page.locator("output", { hasText: `(${count})` }).textContent())[1];
}

function shows(page, text) {
  return page.waitForFunction((wanted) => document.body.innerText.includes(wanted), text, { polling: 20 });
}
