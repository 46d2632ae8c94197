// The README's program with its page: two nodes, and a kill of the node that has served the page.
//
//   node pages/examples/readme.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { once } from "node:events";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { eventually, reservedPort, start } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM", 1);

await run(120_000, async () => {
  const browser = await launch(named);
  const first = await openAtNewNode(browser);
  const second = await openAtNewNode(browser);
  await eventually("the first page knows the second node", () => first.frames.some((frame) => frame.includes(second.address)));
  await say(first.page, " ");
  await first.page.getByText("Say something.").waitFor();
  await say(first.page, "before");
  await second.page.getByText("ana: before").waitFor();

  first.node.kill("SIGKILL");
  await once(first.node, "exit");
  await say(second.page, "to the page");
  await say(first.page, "from the page");
  const texts = ["ana: before", "ana: from the page", "ana: to the page"];
  for (const { page } of [first, second]) {
    for (const text of texts) await page.getByText(text).waitFor();
    const lines = (await page.innerText("pre")).split("\n");
    assert.deepEqual(lines.filter((line) => line.startsWith("ana")).sort(), texts);
  }
  await browser.close();
  return {};
});

/** Starts a node, and opens its page. Returns when the page has subscribed. */
async function openAtNewNode(browser) {
  const address = `127.0.0.1:${await reservedPort()}`;
  const node = start(process.argv[2], [], { variables: { EXOSPHERE_HTTP: address } });
  await eventually("the node is ready", () => fetch(`http://${address}/healthz`).then(({ ok }) => ok, () => false));
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT);
  const frames = [];
  page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => frames.push(String(payload))));
  await page.goto(`http://${address}`);
  await eventually("the page has subscribed", () => frames.some((frame) => frame.startsWith('{"answer"')));
  return { address, node, page, frames };
}

async function say(page, text) {
  await page.fill("input", text);
  await page.keyboard.press("Enter");
}
