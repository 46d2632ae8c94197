// The page of the example `hello`, on a phone, and through kills, a hang and a restart of its nodes.
//
//   node pages/examples/hello.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { outliveHang, outliveNodes, outliveRestart } from "../../support/failover.mjs";
import { gateway, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM", 1);

await run(300_000, async () => {
  const node = await startNode(process.argv[2]);
  let port = node.port;
  const front = await gateway(() => port);
  const browser = await launch(named);
  const page = await browser.newPage({ viewport: { width: 375, height: 667 }, isMobile: true });
  page.setDefaultTimeout(TIMEOUT);
  await page.goto(front.url);
  const connected = page.getByText(/^connected to node [0-9a-f]{8}$/);
  await connected.waitFor();
  const word = "long".repeat(40);
  await page.fill("input:focus", word);
  await page.keyboard.press("Enter");
  await page.getByText(word).waitFor();
  assert.equal(await page.evaluate("document.documentElement.scrollWidth"), 375);

  port = null;
  front.cut();
  await page.getByText("reconnecting").waitFor();
  const said = await fetch(`${node.url}/chat/lobby`, { method: "POST", body: JSON.stringify(["say", "meanwhile"]) });
  assert.deepEqual([said.status, await said.json()], [200, null]);
  port = node.port;
  await connected.waitFor();
  await page.getByText("meanwhile").waitFor();
  await page.close();
  await node.kill();

  const movedMs = [...await survives(browser, "127.0.0.1"), ...await survives(browser, "localhost")];
  const pastHangMs = await outliveHang(exampleIn(browser));
  const restarted = await outliveRestart(exampleIn(browser));
  await restarted.page.getByText("Messages may be missing here.").waitFor();
  await browser.close();
  return { movedMs, pastHangMs };
});

async function survives(browser, host) {
  const { page, node, movedMs } = await outliveNodes(host, exampleIn(browser));
  assert.equal(await page.getByText("Messages may be missing").count(), 0);
  await page.close();
  await node.kill();
  return movedMs;
}

/** @returns {import("../../support/failover.mjs").Example} */
function exampleIn(browser) {
  return {
    start: (port) => startNode(process.argv[2], port === undefined ? undefined : [`127.0.0.1:${port}`]),
    async open(url) {
      const opened = await browser.newPage();
      opened.setDefaultTimeout(TIMEOUT);
      await opened.goto(url);
      return opened;
    },
    write: (writer, text) => writer.fill("input", text).then(() => writer.keyboard.press("Enter")),
  };
}
