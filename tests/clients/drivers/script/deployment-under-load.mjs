// Runs a shipped file for a proxy through a rolling restart, a node that is gone and a frozen node, with 2,000 clients.
// With the plain file for nginx, only backends call during the freeze.
// Meanwhile pages load, and the manual's recipes publish. None may fail, and each message arrives once.
// A node that is frozen or gone may delay a call by 15 s. A restart has no such limit: its speed depends on the machine.
//
//   bash support/isolated.sh node drivers/script/deployment-under-load.mjs PROGRAM PROXY [--clients N] [--readers N] [--failover fast|haproxy]

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import { readArguments, run, sleep, TIMEOUT, until } from "../../support/clients.mjs";
import { callByCurl, CONTROL, inService, loadPage, logOf, notifyByPython, publishByCurl, serveNames, SITE, startProxy, startNode, tokenOf, useFailover } from "../../support/deployment.mjs";
import { eventually } from "../../support/processes.mjs";
import { signInByQuery } from "../../support/signed-in.mjs";

const { connect } = await import("../../../../src/server/script/exosphere.mjs");
const { alone: [program, proxyProgram], named } = readArguments("PROGRAM PROXY", 2);

const CLIENTS = Number(named.clients ?? 2000);
/** So many clients follow `TOPIC`. The others follow their own inbox, and get one message after each fault. */
const READERS = Number(named.readers ?? 100);
const TOPIC = "/project/apollo";
const MAX_DELAY_MS = 15_000;
/** The time between two calls of one kind. A slow call does not hold up the next. */
const PACE_MS = 1000;
/** @type {Record<string, (text: string) => Promise<number>>} Each returns how many milliseconds it took. */
const CALLS = { page: loadPage, curl: (text) => publishByCurl(TOPIC, text), python: notifyByPython };
/** @type {Record<string, string[]>} The texts of the calls that have succeeded. */
const done = { page: [], curl: [], python: [] };
/** @type {string[]} The faults that have delayed a call for too long. */
const tooSlow = [];

useFailover(named.failover);
signInByQuery();
await run(900_000, async () => {
  await serveNames();
  const nodes = await Promise.all(["node1", "node2", "node3"].map((name) => startNode(program, name)));
  let proxy = await startProxy(proxyProgram);
  for (const node of nodes) await inService(node);
  const inbox = await follow("ana", "@me");
  /** @type {string[][]} */
  const clients = [];
  const users = Array.from({ length: CLIENTS }, (_, number) => nameOf(number));
  for (const [number, user] of users.entries()) clients.push(await follow(user, number < READERS ? TOPIC : "@me"));
  const notices = [];
  const allHaveAll = async () => {
    notices.push(`notice-${notices.length}`);
    await notifyAll(users.slice(READERS), notices.at(-1));
    await haveExactly(clients.slice(READERS), notices);
    await haveExactly([inbox], done.python);
    await haveExactly(clients.slice(0, READERS), done.curl);
  };

  await underLoad("rolling restart", Infinity, async () => {
    for (const [index, { name, stop }] of nodes.entries()) {
      await stop("SIGTERM");
      nodes[index] = await startNode(program, name);
      await inService(nodes[index]);
    }
  });
  await allHaveAll();
  // haproxy logs this for a WebSocket that it closes because its node is down. A drain must keep its own pace.
  assert.ok(!logOf("proxy").includes(" 101 D"), "the proxy has closed connections of a draining node");

  if (["fast", "haproxy"].includes(named.failover)) {
    await underLoad("frozen node", MAX_DELAY_MS, async () => {
      nodes[0].child.kill("SIGSTOP");
      await moreCalls(10);
      await reload(proxy);
      await moreCalls(20);
      // The node now reads calls that their backends have repeated elsewhere.
      nodes[0].child.kill("SIGCONT");
      await moreCalls(10);
    });
    await allHaveAll();
  }

  await underLoad("name gone", MAX_DELAY_MS, async () => {
    await nodes[1].stop("SIGKILL");
    await moreCalls(10);
    await reload(proxy);
    await moreCalls(10);
  });
  await allHaveAll();

  proxy.kill("SIGTERM");
  await once(proxy, "exit");
  proxy = await startProxy(proxyProgram);
  await underLoad("proxy started without the name", MAX_DELAY_MS, () => moreCalls(10));
  await allHaveAll();

  await underLoad("name back", Infinity, async () => {
    await inService(await startNode(program, nodes[1].name));
    await moreCalls(5);
  });
  await allHaveAll();

  await removeDuringAFreeze(nodes[0]);
  assert.deepEqual(tooSlow, [], `calls took too long: ${tooSlow.join(", ")}`);
  return { clients: clients.length, deliveries: clients.flat().length + inbox.length };
});

/**
 * Returns a user's name, which may have only letters.
 *
 * @param {number} number
 */
function nameOf(number) {
  return String(number).replace(/\d/g, (digit) => "abcdefghij"[digit]);
}

/**
 * Connects a client, and returns the growing list of the texts that it receives.
 *
 * @param {string} user
 * @param {string} topic
 */
async function follow(user, topic) {
  /** @type {string[]} */
  const texts = [];
  const client = connect(`${SITE}/live`, { transports: ["websocket"], parameters: () => ({ user }), onError: () => {} });
  const channel = client.subscribe(topic);
  channel.on(topic === TOPIC ? "posted" : "notified", ({ text }) => void texts.push(text));
  await channel.ready;
  return texts;
}

/**
 * Sends a text to each user, in batches.
 *
 * @param {string[]} users
 * @param {string} text
 */
async function notifyAll(users, text) {
  const messages = users.map((user) => ({ user, event: "notified", data: { text }, key: text }));
  const headers = { Authorization: `Bearer ${tokenOf("PUBLISH")}` };
  while (messages.length > 0) {
    const call = { method: "POST", headers, body: JSON.stringify(messages.splice(0, 100)) };
    await eventually("a batch is published", async () => (await fetch(`${CONTROL}/api/v1/publish`, call)).ok);
  }
}

/**
 * Waits until each list has the wanted texts, and checks that it has them once.
 *
 * @param {string[][]} lists
 * @param {string[]} wanted
 */
async function haveExactly(lists, wanted) {
  const behind = () => lists.filter((texts) => texts.length < wanted.length).length;
  await until(() => behind() === 0, TIMEOUT, () => `${behind()} clients lack messages`);
  for (const texts of lists) assert.deepEqual(texts.toSorted(), wanted.toSorted());
}

/**
 * Makes calls of each kind while `fault` runs, and prints how long the slowest took.
 *
 * @param {string} name
 * @param {number} maxDelayMs
 * @param {() => Promise<unknown>} fault
 */
async function underLoad(name, maxDelayMs, fault) {
  const slowestMs = { page: 0, curl: 0, python: 0 };
  const logged = logOf("proxy").length;
  /** @type {(kind: string, text: string) => Promise<void>} */
  const call = async (kind, text) => {
    const tookMs = await CALLS[kind](text);
    slowestMs[kind] = Math.max(slowestMs[kind], tookMs);
    done[kind].push(text);
  };
  const calls = [];
  const ended = fault().then(() => true);
  do {
    for (const kind of Object.keys(CALLS)) calls.push(call(kind, `${name.replaceAll(" ", "-")}-${calls.length}`));
  } while (!(await Promise.race([ended, sleep(PACE_MS)])));
  await Promise.all(calls);
  const retried = logOf("proxy").slice(logged).match(/POST \/api\/v1\/publish (?!200)/g) ?? [];
  console.log(JSON.stringify({ name, calls: calls.length, retries: retried.length, slowestMs }));
  if (Math.max(...Object.values(slowestMs)) > maxDelayMs) tooSlow.push(name);
}

/**
 * Freezes the node that gets the calls of backends, and prints how long a removal and a sign-out take.
 *
 * @param {import("../../support/deployment.mjs").Node} node
 */
async function removeDuringAFreeze(node) {
  await eventually("the node gets the calls of backends", async () => {
    const logged = logOf("proxy").length;
    await callByCurl("sign-out", { user: "nobody" });
    return logOf("proxy").slice(logged).includes(`${node.upstream}:7080`);
  });
  node.child.kill("SIGSTOP");
  const began = performance.now();
  // A proxy that spreads the calls gives the frozen node one of three.
  const threeTimes = (call, body) => [1, 2, 3].map(() => callByCurl(call, body));
  await Promise.all([...threeTimes("remove", { user: "nobody", topic: TOPIC }), ...threeTimes("sign-out", { user: "nobody" })]);
  const slowestMs = Math.round(performance.now() - began);
  console.log(JSON.stringify({ name: "removals past a frozen node", slowestMs }));
  if (slowestMs > MAX_DELAY_MS) tooSlow.push("removals");
}

/**
 * Waits until `count` more calls of each kind have succeeded.
 *
 * @param {number} count
 */
function moreCalls(count) {
  return Promise.all(Object.entries(done).map(([kind, texts]) => {
    const goal = texts.length + count;
    return until(() => texts.length >= goal, TIMEOUT, `${count} calls succeed: ${kind}`);
  }));
}

/**
 * Reloads the proxy, and waits for a new worker, which shows that the proxy has accepted the file.
 *
 * @param {import("node:child_process").ChildProcess} proxy
 */
async function reload(proxy) {
  const workers = () => fs.readFileSync(`/proc/${proxy.pid}/task/${proxy.pid}/children`, "utf8").split(" ");
  const old = workers();
  proxy.kill(named.failover === "haproxy" ? "SIGUSR2" : "SIGHUP");
  await eventually("the proxy has a new worker", () => workers().some((pid) => !old.includes(pid)));
}
