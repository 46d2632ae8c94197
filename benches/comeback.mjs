// Compares what a crowd costs the surviving node when it comes back after a kill, for two versions of the script.
//
//   cargo build -p exosphere-external-tests --bin channel-site
//   node benches/comeback.mjs PROGRAM [--old FOLDER] [--clients 5000] [--rounds 2]
//
// It needs Linux, and the npm packages of `tests/clients`. The scripts take turns, each time with two new nodes. The ratios are new by old.
// By default, the old script is that of the last release.

import { fork } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { readArguments, run, sleep, TIMEOUT, until, WebSocket } from "../tests/clients/support/clients.mjs";
import { startNode } from "../tests/clients/support/processes.mjs";
import { checkOutScript, CURRENT_SCRIPT } from "../tests/clients/support/released-script.mjs";

const { alone, named } = readArguments("benches/comeback.mjs PROGRAM [--old FOLDER] [--clients 5000] [--rounds 2]", 1);
const clientCount = Number(named.clients ?? 5000);
const rounds = Number(named.rounds ?? 2);
/** So many clients connect at once before the kill. */
const BATCH = 100;

/** @typedef {{ requests: number, nodeMs: number, backMs: number }} Cost */

await run(10 * rounds * TIMEOUT, () => (named.script === undefined ? compare() : measure(named.script)));

/** @returns {Promise<object>} Runs each measurement in a process of its own, because a script makes itself a global. */
async function compare() {
  const scripts = [named.old ?? checkOutScript(), CURRENT_SCRIPT].map((folder) => ({ folder, costs: [] }));
  for (let round = 0; round < rounds; round += 1) {
    for (const { folder, costs } of round % 2 === 0 ? scripts : scripts.toReversed()) {
      const child = fork(fileURLToPath(import.meta.url), [alone[0], "--script", folder, "--clients", String(clientCount)]);
      child.on("message", (cost) => costs.push(cost));
      await once(child, "exit");
    }
  }
  for (const figure of ["requests", "nodeMs", "backMs"]) {
    const [before, after] = scripts.map(({ costs }) => costs.reduce((sum, cost) => sum + cost[figure], 0) / rounds);
    console.log(`${figure}: old ${before.toFixed(0)}, new ${after.toFixed(0)}, ratio ${(after / before).toFixed(2)}`);
  }
  return { rounds };
}

/** @type {(folder: string) => Promise<Cost>} */
async function measure(folder) {
  const [dying, surviving] = [await startNode(resolve(alone[0])), await startNode(resolve(alone[0]))];
  while ((await surviving.get("/linked")) !== "2 of 2") await sleep(100);
  const requests = countRequests(surviving.port);
  const { connect } = await import(resolve(folder, "exosphere.mjs"));
  const clients = [];
  const areAt = (/** @type {string} */ state) => clients.every((client) => client.state === state);
  while (clients.length < clientCount) {
    const urls = [dying, surviving].map(({ url }) => `${url}/rt/live`);
    for (let count = 0; count < BATCH; count += 1) clients.push(connect(urls, { parameters: () => ({ user: `user ${count}` }), onError() {} }));
    await until(() => areAt("connected"), TIMEOUT, "the clients connect");
  }
  const [{ node }] = clients;
  const before = { requests: requests.count, nodeMs: processorMs(surviving.pid), at: performance.now() };
  await dying.kill();
  await until(() => areAt("connected") && clients.every((client) => client.node !== node), 2 * TIMEOUT, "the clients are back");
  const cost = { requests: requests.count - before.requests, nodeMs: processorMs(surviving.pid) - before.nodeMs, backMs: performance.now() - before.at };
  await new Promise((sent) => process.send(cost, sent));
  return cost;
}

/** @type {(port: number) => { count: number }} Counts the WebSockets and requests that the script sends to a port. */
function countRequests(port) {
  const requests = { count: 0 };
  const note = (/** @type {any} */ url) => {
    if (String(url).includes(`:${port}/`)) requests.count += 1;
    return url;
  };
  const { fetch } = globalThis;
  Object.assign(globalThis, {
    fetch: (/** @type {any} */ url, /** @type {RequestInit} */ init) => fetch(note(url), init),
    WebSocket: class extends WebSocket {
      /** @param {string} url */
      constructor(url) {
        super(note(url));
      }
    },
  });
  return requests;
}

/** @type {(pid: number) => number} Linux counts in steps of 10 ms. */
function processorMs(pid) {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ");
  return 10 * (Number(fields[11]) + Number(fields[12]));
}
