// A page in Chromium calls while the user leaves it, or right before it closes its client. The calls arrive.
//
//   node pages/script/last-calls.mjs HELLO [--script FILE]

import assert from "node:assert/strict";
import fs from "node:fs";
import { chromium } from "playwright-core";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { startNode } from "../../support/processes.mjs";
import { CHROMIUM_ARGS } from "../../support/proxied-site.mjs";

const { alone, named } = readArguments("pages/script/last-calls.mjs HELLO [--script FILE]", 1);
const CALLS = ["early pagehide", "early visibilitychange", "late pagehide", "late visibilitychange"];

/** @type {Record<string, (page: import("playwright-core").Page) => Promise<unknown>>} */
const EXITS = {
  navigation: (page) => page.goto(`${page.url()}next`),
  reload: (page) => page.reload(),
  tab: (page) => page.close({ runBeforeUnload: true }),
  close: (page) => page.evaluate(`${JSON.stringify(CALLS)}.forEach(say); client.close()`),
};

await run(300_000, async () => {
  const node = await startNode(alone[0]);
  const content = named.script === undefined ? await node.get("/exosphere.js") : fs.readFileSync(named.script, "utf8");
  const browser = await chromium.launch({
    executablePath: named.chromium ?? "/usr/bin/chromium",
    args: CHROMIUM_ARGS,
    ignoreDefaultArgs: ["--disable-back-forward-cache"],
  });
  const context = await browser.newContext();
  const open = async () => {
    const page = await context.newPage();
    // Any document of the node's origin will do.
    await page.goto(`${node.url}/exosphere.mjs?`);
    await page.addScriptTag({ content });
    return page;
  };
  try {
    const reader = await open();
    await reader.evaluate(`{
      window.heard = [];
      const room = exosphere.connect("/live").subscribe("/chat/last");
      room.on("said", (text) => void heard.push(text));
      room.ready;
    }`);
    const expected = [];
    for (const transport of ["websocket", "sse", "long-polling"]) {
      for (const [exit, leave] of Object.entries(EXITS)) {
        for (const persists of [false, true]) {
          const name = `${transport}-${exit}-${persists}`;
          const page = await open();
          await page.evaluate(callAtExit, { name, transports: [transport], persist: persists ? name : undefined });
          await leave(page);
          expected.push(...CALLS.map((call) => `${name}: ${call}`));
          await page.close();
        }
      }
    }
    // The assertion names what is missing.
    await reader.waitForFunction(`heard.length >= ${expected.length}`, null, { timeout: TIMEOUT }).catch(() => {});
    const heard = await reader.evaluate(() => window.heard);
    assert.deepEqual([expected.filter((text) => !heard.includes(text)), heard.length], [[], expected.length]);
  } finally {
    await browser.close();
  }
});

/** @param {any} options Runs in the page. Adds listeners before and after it connects. */
async function callAtExit({ name, ...options }) {
  const say = (text) => room.call("say", `${name}: ${text}`).catch(() => {});
  const addListeners = (when) => {
    window.addEventListener("pagehide", () => say(`${when} pagehide`));
    document.addEventListener("visibilitychange", () => say(`${when} visibilitychange`));
  };
  addListeners("early");
  const client = window.exosphere.connect("/live", options);
  const room = client.subscribe("/chat/last");
  await room.ready;
  addListeners("late");
  Object.assign(window, { say, client });
}
