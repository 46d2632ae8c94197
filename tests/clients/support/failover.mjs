// The README's demo: an example's page outlives its nodes, with no proxy and no setting.

import assert from "node:assert/strict";

const LIMIT_MS = 3000;

/**
 * Opens a page at one node. Then twice: starts another node, kills the page's node, and lets a page of the new node and
 * the moving page write. Returns the page, and how long each move took.
 * @param {string} host
 * @param {{ start: () => Promise<any>, open: (url: string) => Promise<any>, write: (page: any, text: string) => Promise<unknown> }} example
 */
export async function outliveNodes(host, { start, open, write }) {
  let node = await start();
  const page = await open(`http://${host}:${node.port}`);
  await nodeOf(page, "1 node");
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
    const shown = await page.innerText("body");
    assert.deepEqual(texts.map((text) => shown.split(text).length - 1), [1, 1, 1]);
    await other.close();
    node = next;
  }
  assert.ok(Math.max(...movedMs) <= LIMIT_MS, `the moves took ${movedMs} ms`);
  return { page, node, movedMs };
}

/** Waits until a page shows this count of nodes. Returns the node that it shows. */
async function nodeOf(page, count) {
  return /node (\w{8})/.exec(await page.locator("output", { hasText: `(${count})` }).textContent())[1];
}

function shows(page, text) {
  return page.waitForFunction((wanted) => document.body.innerText.includes(wanted), text, { polling: 20 });
}
