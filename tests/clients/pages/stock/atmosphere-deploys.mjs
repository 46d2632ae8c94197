// Pages of each version of atmosphere.js, on each transport, behind a round-robin nginx that repeats no 503.
// They must get each message and nothing else through `resume` and a rolling restart: on WebSockets and polls, once.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { readArguments, run, sleep, TIMEOUT } from "../../support/clients.mjs";
import { eventually, home, reservedPort, roundRobin, start } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone: [program], named } = readArguments("pages/stock/atmosphere-deploys.mjs CHAT [--chromium PATH]", 1);
const require = createRequire(import.meta.url);

const LIBRARIES = {
  2: require.resolve("atmosphere.js-2/lib/atmosphere.js"),
  3: require.resolve("atmosphere.js-3/lib/atmosphere.js"),
  4: require.resolve("atmosphere.js-4/lib/atmosphere.js"),
  5: join(dirname(require.resolve("atmosphere.js")), "atmosphere.global.js"),
};
const TRANSPORTS = ["websocket", "sse", "streaming", "long-polling"];
const ROOM = "/chat/deploys";
const TOKEN = "the-token-of-this-test";

/** @typedef {import("playwright-core").Page} Page */

const PAGE = `<!doctype html>
<link rel="icon" href="data:,">
<script src="LIBRARY"></script>
<script src="/exosphere.js"></script>
<script>
  const [transport, room, way] = location.hash.slice(1).split(",");
  const library = globalThis.AtmosphereJS?.atmosphere ?? atmosphere;
  var heard = [];
  var used = null;
  const handlers = {
    open: (response) => (used = response.transport),
    reopen: (...args) => (used = args.at(-1).transport),
    message: (response) => heard.push(response.responseBody),
  };
  const request = { url: location.origin + room, transport, fallbackTransport: "long-polling", enableProtocol: true, trackMessageLength: true, reconnect: true, logLevel: "error" };
  // A WebSocket cannot be redirected, so each visit to the draining node uses one of the five attempts of the default.
  if (transport === "websocket") request.maxReconnectOnClose = 1000;
  if (library.util) Object.assign(request, { onOpen: handlers.open, onReopen: handlers.reopen, onMessage: handlers.message });
  var subscription = way === "plug" ? exosphere.plug(library, request, { persist: "chat", ...handlers }) : library.subscribe(request, handlers);
</script>`;

await run(600_000, async () => {
  const nodes = [await startNode(), await startNode()];
  await eventually("the nodes have met", async () => (await operate(nodes[0], "GET", "cluster")).nodes.length === 2);
  const site = await startSite(nodes);
  const browser = await launch(named);
  const open = async (version, hash) => {
    const page = await (await browser.newContext()).newPage();
    page.setDefaultTimeout(TIMEOUT);
    await page.goto(`${site}/page-${version}.html#${hash}`);
    await page.waitForFunction("used !== null");
    return page;
  };
  const pages = new Map();
  for (const version of Object.keys(LIBRARIES)) {
    for (const transport of TRANSPORTS) pages.set(`${version} ${transport}`, await open(version, `${transport},${ROOM}`));
  }
  await deploy(nodes, pages);
  for (const page of pages.values()) await page.context().close();
  for (const version of Object.keys(LIBRARIES)) {
    await leave(nodes[0], await open(version, `websocket,/chat/left${version}`), `/chat/left${version}`);
    await reload(nodes[0], await open(version, `websocket,/chat/saved${version},plug`), `/chat/saved${version}`);
  }
  await browser.close();
  return {};
});

async function startNode(ports = null) {
  const [port, control] = ports ?? [await reservedPort(), await reservedPort()];
  const variables = { EXOSPHERE_CONTROL: `127.0.0.1:${control}`, EXOSPHERE_CONTROL_TOKEN: TOKEN };
  const child = start(program, ["--http", `127.0.0.1:${port}`], { variables, log: `node-${port}.log` });
  await eventually("the node is ready", () => fetch(`http://127.0.0.1:${port}/healthz`).then(({ ok }) => ok, () => false));
  return { port, control, child };
}

/** Serves the pages and their libraries, and passes `/chat/` on to the nodes. */
async function startSite(nodes) {
  const script = await (await fetch(`http://127.0.0.1:${nodes[0].port}/exosphere.js`)).text();
  fs.writeFileSync(join(home, "exosphere.js"), script);
  for (const [version, path] of Object.entries(LIBRARIES)) {
    fs.copyFileSync(path, join(home, `atmosphere-${version}.js`));
    fs.writeFileSync(join(home, `page-${version}.html`), PAGE.replace("LIBRARY", `/atmosphere-${version}.js`));
  }
  return (await roundRobin(nodes.map(({ port }) => port), "/chat/")).url;
}

async function operate({ control }, method, path) {
  const answer = await fetch(`http://127.0.0.1:${control}/api/v1/${path}`, { method, headers: { Authorization: `Bearer ${TOKEN}` } });
  return answer.status === 200 ? answer.json() : answer.status;
}

async function publish({ port }, room, text) {
  assert.equal((await fetch(`http://127.0.0.1:${port}${room}`, { method: "POST", body: text })).status, 200);
}

/**
 * Publishes without a pause, while the pages are resumed and each node is replaced.
 * @param {any[]} nodes
 * @param {Map<string, Page>} pages
 */
async function deploy(nodes, pages) {
  const published = [];
  const during = async (what, publisher, action) => {
    let isOver = false;
    const acting = action().finally(() => (isOver = true));
    do {
      published.push(`m${published.length}`);
      await publish(publisher, ROOM, published.at(-1));
      await sleep(100);
    } while (!isOver);
    await acting;
    published.push(what);
    await publish(publisher, ROOM, what);
    for (const [name, page] of pages) {
      await page.waitForFunction(`heard.includes("${what}")`).catch(() => {});
      // A node cannot know how much of a stream has arrived, so it repeats the end.
      const heard = /sse|streaming/.test(name) ? "[...new Set(heard)]" : "heard";
      assert.deepEqual(await page.evaluate(`[used, ${heard}]`), [name.split(" ")[1], published], `${name}, ${what}`);
    }
  };
  await during("at first", nodes[0], () => sleep(500));
  await during("after resume", nodes[0], () => operate(nodes[0], "POST", `topics/${encodeURIComponent(ROOM)}/resume`));
  for (const at of [0, 1]) {
    await during(`after restart ${at}`, nodes[1 - at], async () => {
      const { child, port, control } = nodes[at];
      child.kill("SIGTERM");
      assert.deepEqual(await once(child, "exit"), [0, null]);
      nodes[at] = await startNode([port, control]);
    });
  }
}

/** @type {(node: any, page: Page, room: string) => Promise<void>} A page that is left is no member any more. */
async function leave(node, page, room) {
  const members = async () => (await operate(node, "GET", `sessions?topic=${room}`)).items.length;
  await eventually("the page is a member", async () => (await members()) === 1);
  await page.goto("about:blank");
  await eventually(`${room} is empty`, async () => (await members()) === 0);
  await page.context().close();
}

/** @type {(node: any, page: Page, room: string) => Promise<void>} With `plug`, a page gets what came during its reload. */
async function reload(node, page, room) {
  await publish(node, room, "before");
  await page.waitForFunction("heard.length === 1");
  await page.route("**/exosphere.js", async (route) => {
    await publish(node, room, "meanwhile");
    await route.continue();
  });
  await page.reload();
  await page.waitForFunction("used !== null");
  await publish(node, room, "after");
  await page.waitForFunction('heard.includes("after")');
  assert.deepEqual(await page.evaluate("heard"), ["meanwhile", "after"], room);
  await page.context().close();
}
