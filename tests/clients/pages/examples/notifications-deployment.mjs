// Runs a file for nginx of the example `notifications` in front of three nodes, one of which starts after nginx.
// A node dies with a call of the manual's Python job unanswered, and each of the user's devices is notified once.
// `drivers/script/deployment-under-load.mjs` has the slow faults.
//
//   bash support/isolated.sh node pages/examples/notifications-deployment.mjs PROGRAM NGINX [--chromium PATH] [--failover fast]

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { CONTROL, inService, logOf, notifyByPython, SECRET, serveNames, SITE, startProxy, startNode, tokenOf, useFailover } from "../../support/deployment.mjs";
import { eventually } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone: [program, nginx], named } = readArguments("PROGRAM NGINX", 2);

/** nginx gives each node one of the three WebSockets. */
const TRANSPORTS = ["websocket", "websocket", "websocket", "sse", "long-polling"];

/** @type {(role: Parameters<typeof tokenOf>[0]) => RequestInit} */
const as = (role) => ({ headers: { Authorization: `Bearer ${tokenOf(role)}` } });

useFailover(named.failover);
await run(400_000, async () => {
  await serveNames();
  const survivors = await Promise.all(["node2", "node3"].map((name) => startNode(program, name)));
  await startProxy(nginx);
  const victim = await startNode(program, "node1");
  const browser = await launch(named);
  const page = await browser.newPage();
  for (const node of [...survivors, victim]) await inService(node);
  page.setDefaultTimeout(TIMEOUT);
  await page.goto(SITE);
  await page.fill("#name", "ana");
  await page.click("#sign-in button");
  await page.waitForSelector("text=Sign out ana");
  await page.evaluate(connectDevices, { script: "/exosphere.mjs", transports: TRANSPORTS, token: SECRET });

  const wanted = await killDuringACall(victim);
  // nginx must leave the repeat to the job, since it cannot know whether a message has a key.
  assert.match(logOf("proxy"), /POST \/api\/v1\/publish 50[24]/);

  // A repeat would arrive before the next message of the node that has published it.
  for (const { name, address } of survivors) {
    const call = { ...as("PUBLISH"), method: "POST", body: JSON.stringify({ user: "ana", event: "notified", data: { text: name }, key: name }) };
    await eventually(`${name} publishes`, async () => (await fetch(`http://${address}:7080/api/v1/publish`, call)).ok);
    wanted.push(name);
  }
  for (const text of wanted) await page.waitForFunction(`heard.every((texts) => texts.includes("${text}"))`);
  assert.deepEqual(await page.evaluate("heard.map((texts) => texts.sort())"), TRANSPORTS.map(() => wanted.toSorted()));
  await page.waitForSelector(`#inbox :text('${wanted[0]}')`);
  await browser.close();
  await checkTokens();

  await eventually("a peer warns", () => /WARN .* died$/m.test(logOf(survivors[0].name)));
  for (const { child } of survivors) child.kill("SIGKILL");
  // nginx would quote a failed request in its error log.
  await eventually("a request fails", async () => (await fetch(`${SITE}/last?token=${SECRET}`)).status === 502);
  await eventually("nginx logs the request", () => logOf("proxy").includes("GET /last 502"));
  for (const name of ["proxy", "node1", "node2", "node3"]) assert.ok(!logOf(name).includes(SECRET), logOf(name));
});

/**
 * Freezes a node, runs jobs until one has sent it a call, and kills the node. Returns the texts of all jobs.
 *
 * @param {import("../../support/deployment.mjs").Node} node
 */
async function killDuringACall(node) {
  /** @type {Promise<string>[]} */
  const jobs = [];
  let isIdle = true;
  node.child.kill("SIGSTOP");
  await eventually("the node has an unread call", async () => {
    if (isIdle) {
      const text = `job ${jobs.length}`;
      isIdle = false;
      jobs.push(notifyByPython(text).then(() => text).finally(() => (isIdle = true)));
    }
    // The first column counts the unread bytes of a connection.
    return /^[1-9]/m.test(await node.inside("ss", "--tcp", "--numeric", "state", "established", "sport = 7080"));
  });
  node.child.kill("SIGKILL");
  return Promise.all(jobs);
}

/** Checks that each token of `compose.yml` has its role, and no more. */
async function checkTokens() {
  for (const path of ["/api/v1/cluster", "/api/v1/topics", "/api/v1/sessions", "/metrics"]) {
    assert.equal((await fetch(CONTROL + path, as("PUBLISH"))).status, 403, path);
    assert.equal((await fetch(CONTROL + path, as("METRICS"))).status, path === "/metrics" ? 200 : 403, path);
  }
  assert.equal((await fetch(`${CONTROL}/api/v1/cluster`, as("CONTROL"))).status, 200);
  assert.equal((await fetch(`${CONTROL}/?token=${tokenOf("CONTROL")}`)).status, 200);
}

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
    const device = connect("/live", { transports: [transport], parameters: () => ({ token }) });
    const inbox = device.subscribe("@me");
    inbox.on("notified", ({ text }) => void heard[index].push(text));
    await inbox.ready;
  }
}
