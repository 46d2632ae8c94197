// Runs `nginx.conf` of the example `notifications` in front of three nodes with the variables of its `compose.yml`.
// Only addresses and paths differ. The manual's Python job notifies a user, and its node dies before the answer arrives.
//
//   node pages/examples/notifications-deployment.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { join } from "node:path";
import { listen, readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { eventually, gateway, home, start } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM", 1);

/** @type {(path: string) => string} */
const read = (path) => fs.readFileSync(new URL(`../../../../${path}`, import.meta.url), "utf8");
/** @type {(name: string) => string} */
const logOf = (name) => fs.readFileSync(join(home, `${name}.log`), "utf8");

const SECRET = "not-for-any-log";
const PUBLISHER = `${SECRET}-EXOSPHERE_PUBLISH_TOKEN`;
const OPERATOR = `${SECRET}-EXOSPHERE_CONTROL_TOKEN`;
/** nginx gives each node one of the three WebSockets. */
const TRANSPORTS = ["websocket", "websocket", "websocket", "sse", "long-polling"];

/** @typedef {Awaited<ReturnType<typeof startNode>>} Node */

/** @type {Node[]} */
const nodes = [];
/** @type {Node | undefined} */
let killed;

await run(400_000, async () => {
  for (const number of [1, 2, 3]) nodes.push(await startNode(number, nodes.map((node) => node.peers)));
  for (const { name, clients } of nodes) {
    await eventually(`${name} is ready`, async () => logOf(name).includes("Members [3]") && (await fetch(`http://${clients}/healthz`)).ok);
  }
  const [site, control] = await startNginx();
  const browser = await launch(named);
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT);
  await page.goto(site);
  await page.fill("#name", "ana");
  await page.click("#sign-in button");
  await page.waitForSelector("text=Sign out ana");
  await page.evaluate(connectDevices, { script: "/exosphere.mjs", transports: TRANSPORTS, token: SECRET });

  const job = /```python\n([^]*?)```/.exec(read("docs/backends.md"))[1];
  const python = start("python3", ["-c", job], { variables: { NODES: control, TOKEN: PUBLISHER, no_proxy: "*" } });
  assert.deepEqual(await once(python, "exit"), [0, null]);
  assert.match(logOf("nginx"), /POST \/api\/v1\/publish 502/);

  // A repeat would arrive before the next message of the node that has published it.
  const headers = { Authorization: `Bearer ${PUBLISHER}` };
  const survivors = nodes.filter((node) => node !== killed);
  for (const { name, operators } of survivors) {
    const body = JSON.stringify({ user: "ana", message: { text: name }, key: name });
    await eventually(`${name} publishes`, async () => (await fetch(`http://${operators}/api/v1/publish`, { method: "POST", headers, body })).ok);
  }
  const wanted = ["Your export is ready", ...survivors.map((node) => node.name)];
  for (const text of wanted) await page.waitForFunction(`heard.every((texts) => texts.includes("${text}"))`);
  assert.deepEqual(await page.evaluate("heard.map((texts) => texts.sort())"), TRANSPORTS.map(() => wanted));
  await page.waitForSelector("#inbox :text('Your export is ready')");

  for (const path of ["/api/v1/cluster", "/api/v1/topics", "/api/v1/sessions", "/metrics"]) {
    assert.equal((await fetch(control + path, { headers })).status, 403, path);
  }
  assert.equal((await fetch(`${control}/api/v1/cluster`, { headers: { Authorization: `Bearer ${OPERATOR}` } })).status, 200);
  assert.equal((await fetch(`${control}/?token=${OPERATOR}`)).status, 200);
  await browser.close();

  await eventually("a peer warns", () => /WARN .* died$/m.test(logOf(survivors[0].name)));
  for (const { child } of survivors) {
    child.kill("SIGTERM");
    assert.deepEqual(await once(child, "exit"), [0, null]);
  }
  // nginx would quote a failed request in its error log.
  assert.equal((await fetch(`${site}/last?token=${SECRET}`)).status, 502);
  await eventually("nginx logs the request", () => logOf("nginx").includes("GET /last"));
  for (const name of ["nginx", ...nodes.map((node) => node.name)]) assert.ok(!logOf(name).includes(SECRET), logOf(name));
});

/**
 * Runs in the page: connects a client for each transport, and collects what they get in `heard`.
 *
 * @param {{ script: string, transports: string[], token: string }} options
 */
async function connectDevices({ script, transports, token }) {
  const { connect } = await import(script);
  const heard = transports.map(() => []);
  Object.assign(window, { heard });
  for (const [index, transport] of transports.entries()) {
    const device = connect("/live", { json: true, transports: [transport], parameters: () => ({ token }) });
    await device.subscribe("@me", { onMessage: ({ text }) => void heard[index].push(text) }).ready;
  }
}

/**
 * Starts a node without arguments. It has its own loopback address, so that no other test takes its ports after a kill.
 *
 * @param {number} number
 * @param {string[]} seeds
 */
async function startNode(number, seeds) {
  const name = `node${number}`;
  const variables = { RUST_LOG: "info" };
  for (const [, variable, value] of read("examples/notifications/deploy/compose.yml").matchAll(/^ +(EXOSPHERE_\w+): "?(.*?)"?$/gm)) {
    variables[variable] = value
      .replace(/^\$\{.*/, `${SECRET}-${variable}`)
      .replace(/^0\.0\.0\.0:\d+/, `127.0.8.${number}:0`)
      .replace(/^node1.*/, seeds.join())
      .replace(/^\/data/, join(home, name));
  }
  variables.EXOSPHERE_SECRET += home; // Two runs must not meet.
  const child = start(process.argv[2], [], { variables, log: `${name}.log` });
  const lines = [/this node at (\S+)\n/, /clients on http:..(\S+)\n/, /operators on http:..(\S+)\n/];
  await eventually(`${name} listens`, () => {
    assert.equal(child.exitCode, null, logOf(name));
    return lines.every((line) => line.test(logOf(name)));
  });
  const [peers, clients, operators] = lines.map((line) => line.exec(logOf(name))[1]);
  return { name, child, peers, clients, operators };
}

/**
 * Passes connections on to a node's Tower Control, and returns the port. The first node that confirms a call is killed,
 * and its answer is lost.
 *
 * @param {Node} node
 */
function trap(node) {
  const [host, port] = node.operators.split(":");
  return listen(net.createServer((near) => {
    const far = net.connect(Number(port), host);
    near.on("error", () => far.destroy()).pipe(far);
    far.on("error", () => near.destroy()).on("end", () => near.end());
    far.on("data", (bytes) => {
      if (killed === undefined && bytes.includes("200 OK")) {
        killed = node;
        node.child.kill("SIGKILL");
      }
      if (killed !== node) near.write(bytes);
    });
  }));
}

/** Starts nginx, and returns its URLs for clients and for backends. */
async function startNginx() {
  const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${join(home, kind)};`);
  let config = read("examples/notifications/deploy/nginx.conf")
    .replace("http {", `http { ${folders.join(" ")}`)
    .replace(/listen (\d+)/g, `listen unix:${home}/$1`);
  for (const node of nodes) {
    config = config.replace(`${node.name}:8080`, node.clients).replace(`${node.name}:7080`, `127.0.0.1:${await trap(node)}`);
  }
  fs.writeFileSync(join(home, "nginx.conf"), config);
  const child = start("nginx", ["-p", home, "-e", "stderr", "-c", "nginx.conf", "-g", "daemon off; master_process off; pid pid;"], { log: "nginx.log" });
  await eventually("nginx listens", () => {
    assert.equal(child.exitCode, null, logOf("nginx"));
    return fs.existsSync(join(home, "pid"));
  });
  return Promise.all(["8080", "7080"].map(async (port) => (await gateway(() => join(home, port))).url));
}
