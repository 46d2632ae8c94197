// The README's program with what web applications usually have: the packed npm package in Next.js and in Jest, a rewrite,
// Vite's proxy, a proxy that compresses, and a page at an `http://` address of the LAN.
//
//   node pages/examples/usual-stack.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { listen, readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { eventually, home, reservedPort, start } from "../../support/processes.mjs";
import { CHROMIUM_ARGS, launch } from "../../support/proxied-site.mjs";

const { alone: [program], named } = readArguments("PROGRAM", 1);
const execute = promisify(execFile);
const ROOT = fileURLToPath(new URL("../../../..", import.meta.url));
const STACK = join(ROOT, "tests/clients/stack");
/** Chromium sends requests for this address to loopback, and takes its pages for insecure ones. */
const LAN = "192.0.2.10";

const NEXT_FILES = {
  "app/layout.js": `
    export default function Layout({ children }) {
      return <html><body>{children}</body></html>;
    }`,
  "app/page.js": `
    "use client";
    import { useEffect, useState } from "react";
    import { ExosphereProvider, useChannel, useClient } from "exosphere/react";

    function Room({ name }) {
      const { events, state, call } = useChannel("/chat/" + name);
      const client = useClient();
      return (
        <main>
          <button disabled={state !== "subscribed"} onClick={() => call("say", "hello")}>Say</button>
          {events.map(({ id, data }) => <p key={id}>{data.by} says {data.text} by {client.transport}</p>)}
        </main>
      );
    }

    export default function Page() {
      const [name, setName] = useState(null);
      useEffect(() => setName(location.hash.slice(1)), []);
      const options = { persist: "chat", transports: ["websocket", "restarts"].includes(name) ? undefined : [name] };
      return name && <ExosphereProvider url="/live?user=ana" options={options}><Room name={name} /></ExosphereProvider>;
    }`,
};

/** @type {(environment: string, node: string) => string} */
const jestTest = (environment, node) => `
  /**
   * @jest-environment ${environment}
   * @jest-environment-options {"url": "${node}/"}
   */
  const { createElement } = require("react");
  const { connect, Refusal } = require("exosphere");
  const { ExosphereProvider, useConnection } = require("exosphere/react");

  test("a call gets its answer, and its event arrives", async () => {
    const client = connect("${node}/live?user=ana");
    const room = client.subscribe("/chat/${environment}");
    const said = new Promise((resolve) => room.on("said", resolve));
    await expect(room.call("say", " ")).rejects.toBeInstanceOf(Refusal);
    await room.call("say", "gr\\u00fc\\u00df \\u{1f600}");
    expect(await said).toEqual({ by: "ana", text: "gr\\u00fc\\u00df \\u{1f600}" });
    client.close();
  });

  test("the hooks load", () => {
    expect(createElement(ExosphereProvider).type).toBe(ExosphereProvider);
    expect(typeof useConnection).toBe("function");
  });`;

await run(600_000, async () => {
  const port = await reservedPort();
  const node = `http://127.0.0.1:${port}`;
  const nodes = [await startNode(port), await startNode(await reservedPort())];
  const project = await newProject();
  await runJest(project, node);
  const site = await startNext(project, node);
  const browser = await launch(named, { args: [...CHROMIUM_ARGS, "--no-proxy-server", `--host-resolver-rules=MAP ${LAN} 127.0.0.1`] });
  const context = await browser.newContext();
  context.setDefaultTimeout(TIMEOUT);
  for (const transport of ["websocket", "sse", "long-polling"]) await chat(context, site, transport);
  await deleteDatabases(context, site);
  await restartBehindProxies(context, nodes, site, await startVite(node));
  await readThroughCompression(context, port);
  await browser.close();
  return {};
});

/** @param {number} port */
async function startNode(port) {
  const child = start(program, [], { variables: { EXOSPHERE_HTTP: `127.0.0.1:${port}` } });
  await eventually("the node is ready", () => fetch(`http://127.0.0.1:${port}/healthz`).then(({ ok }) => ok, () => false));
  return { port, child };
}

/** @type {(node: string) => Promise<string>} Starts Vite with the manual's proxy, for a page of the same room as Next.js has. */
async function startVite(node) {
  const manual = fs.readFileSync(join(ROOT, "docs/react.md"), "utf8");
  const project = join(home, "vite");
  write(project, {
    "vite.config.mjs": /^\/\/ vite\.config\.js[^]*?\n(export default .*)/m.exec(manual)[1].replace("http://127.0.0.1:8080", node),
    "exosphere.js": await (await fetch(`${node}/exosphere.js`)).text(),
    "exosphere.mjs": await (await fetch(`${node}/exosphere.mjs`)).text(),
    "index.html": `<script type="module">
      import { connect } from "./exosphere.mjs";
      const room = connect("/live?user=bob").subscribe("/chat/restarts");
      room.on("said", ({ text }) => document.body.append(Object.assign(document.createElement("p"), { textContent: text })));
      room.ready.then(() => (document.title = "ready"));
    </script>`,
  });
  const port = await reservedPort();
  const vite = join(ROOT, "examples/board/page/node_modules/vite/bin/vite.js");
  start(process.execPath, [vite, project, "--host", "127.0.0.1", "--port", String(port), "--strictPort"], { log: "vite.log" });
  await eventually("Vite serves the page", () => fetch(`http://127.0.0.1:${port}`).then(({ ok }) => ok, () => false));
  return `http://127.0.0.1:${port}`;
}

/**
 * Replaces each node. The pages behind Next.js and Vite get what is said meanwhile.
 * @param {import("playwright-core").BrowserContext} context
 * @param {Awaited<ReturnType<typeof startNode>>[]} nodes
 * @param {string} next
 * @param {string} vite
 */
async function restartBehindProxies(context, nodes, next, vite) {
  const pages = [await context.newPage(), await context.newPage()];
  await pages[0].goto(`${next}/#restarts`);
  await pages[0].waitForSelector("button:enabled");
  await pages[1].goto(vite);
  await pages[1].waitForFunction("document.title === 'ready'");
  for (const at of [0, 1]) {
    nodes[at].child.kill("SIGTERM");
    await once(nodes[at].child, "exit");
    const say = () => fetch(`http://127.0.0.1:${nodes[1 - at].port}/chat/restarts?user=ana`, { method: "POST", body: `["say", "restart ${at}"]` });
    assert.equal((await say()).status, 200);
    nodes[at] = await startNode(nodes[at].port);
    for (const page of pages) await page.getByText(`restart ${at}`).waitFor();
  }
  for (const page of pages) assert.equal(await page.getByText("restart").count(), 2);
}

/** Makes a project that has the packed package, and finds its other packages in the folder above. */
async function newProject() {
  fs.mkdirSync(join(STACK, "target"), { recursive: true });
  const project = fs.mkdtempSync(join(STACK, "target/project-"));
  process.on("exit", () => fs.rmSync(project, { recursive: true, force: true, maxRetries: 5 }));
  for (const path of ["src/server/script", "LICENSE-APACHE", "LICENSE-MIT"]) fs.cpSync(join(ROOT, path), join(home, "checkout", path), { recursive: true });
  write(project, { "package.json": "{}" });
  const npm = async (...args) => (await execute("npm", [...args, "--offline", "--loglevel=error"], { cwd: project })).stdout;
  const archive = (await npm("pack", join(home, "checkout/src/server/script"))).trim().split("\n").at(-1);
  await npm("install", `./${archive}`);
  return project;
}

/** @type {(project: string, files: Record<string, string>) => void} */
function write(project, files) {
  for (const [name, text] of Object.entries(files)) {
    fs.mkdirSync(dirname(join(project, name)), { recursive: true });
    fs.writeFileSync(join(project, name), text.trimStart());
  }
}

/** @type {(project: string, node: string) => Promise<void>} Runs Jest in its default settings. */
async function runJest(project, node) {
  write(project, { "node.test.js": jestTest("node", node), "jsdom.test.js": jestTest("jsdom", node) });
  const jest = [join(STACK, "node_modules/jest/bin/jest.js"), "--runInBand", `--testTimeout=${TIMEOUT}`, `--cacheDirectory=${join(home, "jest")}`];
  const { stderr } = await execute(process.execPath, jest, { cwd: project });
  assert.match(stderr, /Tests: +4 passed/);
}

/** @type {(project: string, node: string) => Promise<string>} Builds and starts the site, with the manual's rewrite. Returns its URL. */
async function startNext(project, node) {
  const manual = fs.readFileSync(join(ROOT, "docs/react.md"), "utf8");
  const settings = /^\/\/ next\.config\.mjs\n[^`]*/m.exec(manual)[0].replace("http://127.0.0.1:8080", node);
  const root = `turbopack: { root: ${JSON.stringify(STACK)} },`;
  write(project, { ...NEXT_FILES, "next.config.mjs": settings.replace("export default {", `$& ${root}`) });
  const next = join(STACK, "node_modules/next/dist/bin/next");
  const variables = { NEXT_TELEMETRY_DISABLED: "1" };
  await execute(process.execPath, [next, "build"], { cwd: project, env: { ...process.env, ...variables } });
  const port = await reservedPort();
  start(process.execPath, [next, "start", project, "--hostname", "127.0.0.1", "--port", String(port)], { variables, log: "next.log" });
  await eventually("Next.js serves the page", () => fetch(`http://127.0.0.1:${port}`).then(({ ok }) => ok, () => false));
  return `http://${LAN}:${port}`;
}

/** @type {(context: import("playwright-core").BrowserContext, site: string, transport: string) => Promise<import("playwright-core").Page>} */
async function chat(context, site, transport) {
  const page = await context.newPage();
  const errors = [];
  page.on("console", (message) => message.text().startsWith("exosphere") && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(error.message));
  await page.goto(`${site}/#${transport}`);
  await page.click("button");
  await page.getByText(`ana says hello by ${transport}`).first().waitFor();
  assert.deepEqual([await page.evaluate("isSecureContext"), errors], [false, []]);
  return page;
}

/** @type {(context: import("playwright-core").BrowserContext, site: string) => Promise<void>} As a sign-out may do, beside open tabs. */
async function deleteDatabases(context, site) {
  const [page] = context.pages();
  const outcome = await page.evaluate(() => new Promise((resolve) => {
    const deleting = indexedDB.deleteDatabase("exosphere");
    deleting.onsuccess = (/** @type {any} */ { oldVersion }) => resolve(`deleted version ${oldVersion}`);
    deleting.onblocked = () => resolve("blocked");
  }));
  assert.equal(outcome, "deleted version 1");
  await chat(context, site, "websocket");
  await page.click("button");
  await page.locator("p").nth(2).waitFor();
}

/** @type {(context: import("playwright-core").BrowserContext, port: number) => Promise<void>} With an `EventSource`, which has no fallback. */
async function readThroughCompression(context, port) {
  const compress = createRequire(join(STACK, "package.json"))("compression")({ threshold: 0 });
  const proxy = http.createServer((request, response) => compress(request, response, () => {
    const { method, url, headers } = request;
    const far = http.request({ host: "127.0.0.1", port, method, path: url, headers }, (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
    request.pipe(far.on("error", () => response.destroy()));
  }));
  const page = await context.newPage();
  const loaded = await page.goto(`http://${LAN}:${await listen(proxy)}/`);
  assert.equal(loaded.headers()["content-encoding"], "gzip");
  await page.evaluate(() => {
    const source = new EventSource("/chat/compressed?user=bob");
    source.onopen = () => fetch("/chat/compressed?user=ana", { method: "POST", body: '["say", "not held back"]' });
    source.onmessage = ({ data }) => document.body.append(data);
  });
  await page.getByText("not held back").waitFor();
}
