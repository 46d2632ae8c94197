// Stock clients read a busy room of the example `chat` behind `haproxy.cfg`: Socket.IO with its default options, Socket.IO
// that only polls, and gRPC. One node pauses, one freezes, all are deployed, and one is killed.
//
// No client may hear nothing for 15 s, and Socket.IO loses no message. The driver prints the longest silence of each kind.
//
//   bash support/isolated.sh node drivers/script/stock-clients-behind-haproxy.mjs CHAT HAPROXY

import assert from "node:assert/strict";
import http2 from "node:http2";
import { io } from "socket.io-client";
import { readArguments, run, sleep, TIMEOUT, until } from "../../support/clients.mjs";
import { CONTROL, inService, logOf, serveNames, SITE, startNode, startProxy, tokenOf, useFailover } from "../../support/deployment.mjs";
import { eventually } from "../../support/processes.mjs";

const { alone: [program, haproxy] } = readArguments("CHAT HAPROXY", 2);

const TOPIC = "/chat/lobby";
const CHAT = { args: ["--grpc", "0.0.0.0:50051"], variables: { EXOSPHERE_PUBLISH_TOPICS: TOPIC } };
const MAX_SILENCE_MS = 15_000;
/** A node that pauses this long must keep its connections. */
const PAUSE_MS = 2500;
/** Round robin gives each node some of them. */
const CLIENTS_OF_A_KIND = 6;
const PACE_MS = 500;

/** @type {Record<string, (hear: (text: string) => void) => void>} */
const KINDS = {
  "Socket.IO": (hear) => io(SITE + TOPIC, { forceNew: true }).on("message", hear),
  "Socket.IO polls": (hear) => io(SITE + TOPIC, { forceNew: true, upgrade: false }).on("message", hear),
  gRPC: subscribeByGrpc,
};
/** @type {{ kind: string, heard: { number: number, at: number }[] }[]} */
const clients = [];
let ticks = 0;

useFailover("haproxy");
await run(600_000, async () => {
  await serveNames();
  const nodes = await Promise.all(["node1", "node2", "node3"].map((name) => startNode(program, name, CHAT)));
  await startProxy(haproxy, () => fetch(`${SITE}/healthz`));
  for (const node of nodes) await inService(node);
  for (const [kind, subscribe] of Object.entries(KINDS)) {
    for (let count = 0; count < CLIENTS_OF_A_KIND; count += 1) {
      const heard = [];
      subscribe((text) => {
        for (const [, number] of text.matchAll(/\["tick",(\d+)\]/g)) heard.push({ number: Number(number), at: performance.now() });
      });
      clients.push({ kind, heard });
    }
  }
  await tickUntil(allHearAgain());

  await during("brief pause", async () => {
    const logged = logOf("proxy").length;
    nodes[2].child.kill("SIGSTOP");
    await sleep(PAUSE_MS);
    nodes[2].child.kill("SIGCONT");
    await allHearAgain();
    assert.doesNotMatch(logOf("proxy").slice(logged), /is DOWN/);
  });
  await during("frozen node", async () => {
    nodes[0].child.kill("SIGSTOP");
    await allHearAgain();
    nodes[0].child.kill("SIGCONT");
  });
  await inService(nodes[0]);
  await during("rolling deploy", async () => {
    for (const [index, { name, stop }] of nodes.entries()) {
      await stop("SIGTERM");
      nodes[index] = await startNode(program, name, CHAT);
      await eventually(`${name} is healthy`, nodes[index].isHealthy);
    }
  });
  await during("kill", () => nodes[0].stop("SIGKILL"));

  for (const { kind, heard } of clients.filter(({ kind }) => kind !== "gRPC")) {
    const numbers = heard.map(({ number }) => number).sort((one, other) => one - other);
    assert.deepEqual(numbers, numbers.map((_, index) => numbers[0] + index), kind);
  }
  return { clients: clients.length, ticks };
});

/**
 * Subscribes, and subscribes again whenever the call ends. It sends no pings and has no deadline.
 *
 * @param {(text: string) => void} hear
 */
function subscribeByGrpc(hear) {
  const connection = http2.connect("http://127.0.0.1:50051").on("error", () => {});
  const call = connection.request({ ":method": "POST", ":path": "/org.atmosphere.grpc.AtmosphereService/Subscribe", "content-type": "application/grpc", te: "trailers" });
  // gRPC's prefix with the message's length, and then the field `topic`.
  call.end(Buffer.concat([Buffer.from([0, 0, 0, 0, TOPIC.length + 2, 0x12, TOPIC.length]), Buffer.from(TOPIC)]));
  call.on("data", (bytes) => hear(bytes.toString("latin1")));
  call.on("error", () => {}).on("close", () => {
    connection.destroy();
    setTimeout(subscribeByGrpc, PACE_MS, hear);
  });
}

/** Waits until each client has heard a message that was published after this call. */
function allHearAgain() {
  const last = ticks;
  const silent = () => clients.filter(({ heard }) => !heard.some(({ number }) => number > last));
  return until(() => silent().length === 0, TIMEOUT, () => `clients hear again: ${silent().map(({ kind }) => kind)}`);
}

/**
 * Publishes messages through the proxy until `end` resolves. A slow call does not hold up the next.
 *
 * @param {Promise<unknown>} end
 */
async function tickUntil(end) {
  const calls = [];
  const ended = end.then(() => true);
  do {
    ticks += 1;
    const body = JSON.stringify({ topic: TOPIC, event: "tick", data: ticks, key: String(ticks) });
    const call = { method: "POST", headers: { Authorization: `Bearer ${tokenOf("PUBLISH")}` }, body };
    calls.push(eventually("a message is published", async () => (await fetch(`${CONTROL}/api/v1/publish`, call)).ok));
  } while (!(await Promise.race([ended, sleep(PACE_MS)])));
  await Promise.all(calls);
}

/**
 * Publishes until all clients have got past `fault`, and prints the longest silence of each kind.
 *
 * @param {string} name
 * @param {() => Promise<unknown>} fault
 */
async function during(name, fault) {
  const began = performance.now();
  await tickUntil(fault().then(allHearAgain));
  await until(() => clients.every(({ kind, heard }) => kind === "gRPC" || heard.some(({ number }) => number === ticks)), TIMEOUT, "the last message arrives");
  /** @type {Record<string, number>} */
  const silenceMs = {};
  for (const { kind, heard } of clients) {
    const times = [began, ...heard.map(({ at }) => at).filter((at) => at > began)];
    silenceMs[kind] = Math.max(silenceMs[kind] ?? 0, ...times.slice(1).map((at, index) => Math.round(at - times[index])));
  }
  console.log(JSON.stringify({ name, silenceMs }));
  assert.ok(Math.max(...Object.values(silenceMs)) <= MAX_SILENCE_MS, `${name}: a client hears nothing for too long`);
}
