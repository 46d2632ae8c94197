// One of three nodes freezes behind `nginx-fast-failover.conf` or `haproxy.cfg`. Each node has clients of exosphere.js on each
// transport: some push, some only read a busy topic, and some are idle. Further clients arrive during the freeze.
//
// Nothing may take longer than 15 s. After those 15 s, a client stays connected, and nothing of it takes longer than 5 s.
// No message is lost or repeated, also once the node has thawed. The driver prints the longest waits of each transport.
//
//   bash support/isolated.sh node drivers/script/past-a-frozen-node.mjs PROGRAM PROXY [--seconds 30] [--failover haproxy]

import assert from "node:assert/strict";
import { readArguments, run, sleep, TIMEOUT, until, within } from "../../support/clients.mjs";
import { inService, serveNames, SITE, startProxy, startNode, tokenOf, useFailover } from "../../support/deployment.mjs";
import { eventually } from "../../support/processes.mjs";
import { signInByQuery } from "../../support/signed-in.mjs";

const { connect } = await import("../../../../src/server/script/exosphere.mjs");
const { alone: [program, proxy], named } = readArguments("PROGRAM PROXY", 2);

const FREEZE_MS = Number(named.seconds ?? 30) * 1000;
const PAST_MS = 15_000;
const SOON_MS = 5000;
const PACE_MS = 500;
const TOPIC = "/project/apollo";
/** @type {import("../../../../src/server/script/exosphere.js").Transport[]} */
const TRANSPORTS = ["websocket", "sse", "long-polling"];
const ROLES = ["pushes", "reads", "idles"];

/** @typedef {{ from: number, to: number }} Wait */

class Device {
  /** @type {{ text: string, at: number }[]} */
  heard = [];
  /** @type {Wait[]} For its subscription, and for the answers to its calls. */
  waits = [];
  /** @type {{ what: string, at: number }[]} Gaps, rejections, and all states except the two of a start. */
  events = [];

  /**
   * @param {typeof TRANSPORTS[0]} transport
   * @param {string} role
   */
  constructor(transport, role) {
    this.transport = transport;
    this.role = role;
    this.topic = role === "pushes" || role === "reads" ? TOPIC : "@me";
    this.client = connect(`${SITE}/live`, {
      transports: [transport],
      parameters: () => ({ user: role }),
      onState: (state) => state.startsWith("connect") || this.#note(state),
      // The client tries again after each of these errors.
      onError: () => {},
    });
    const channel = this.client.subscribe(this.topic, { onGap: () => this.#note("gap") });
    channel.on(this.topic === TOPIC ? "posted" : "notified", ({ text }) => void this.heard.push({ text, at: performance.now() }));
    this.account = role === "pushes" ? this.client.subscribe("/account") : null;
    this.ready = this.#time(Promise.all([channel.ready, this.account?.ready]));
  }

  /** A call is a push, and its answer shows that a handler has run. */
  push() {
    this.#time(this.account.call("name", null, { timeout: TIMEOUT }));
  }

  /** @param {Promise<unknown>} promise */
  async #time(promise) {
    const wait = { from: performance.now(), to: Infinity };
    this.waits.push(wait);
    await promise.catch((error) => this.#note(`rejected: ${error.message}`));
    wait.to = performance.now();
  }

  /** @param {string} what */
  #note(what) {
    this.events.push({ what, at: performance.now() });
  }
}

/** @type {{ topic: string, text: string, at: number }[]} */
const published = [];

useFailover(named.failover ?? "fast");
signInByQuery();
await run(FREEZE_MS + 10 * TIMEOUT, async () => {
  await serveNames();
  const nodes = await Promise.all(["node1", "node2", "node3"].map((name) => startNode(program, name)));
  const [victim, { address }] = nodes;
  await startProxy(proxy);
  for (const node of nodes) await inService(node);
  const devices = [];
  for (const transport of TRANSPORTS) {
    for (const role of ROLES) devices.push(...(await oneAtEachNode(transport, role)));
  }
  const everybody = () => Promise.all([publish(address, TOPIC), publish(address, "@me")]);
  // A message has just arrived, so the proxy's timeout begins with the freeze.
  await everybody();
  await allArrives(devices);

  victim.child.kill("SIGSTOP");
  const frozenAt = performance.now();
  /** @type {Promise<unknown>[]} */
  const calls = [everybody()];
  for (let beat = 0; performance.now() < frozenAt + FREEZE_MS; beat += 1) {
    await sleep(PACE_MS);
    calls.push(publish(address, TOPIC));
    if (beat % 4 === 0) devices.filter(({ role }) => role === "pushes").forEach((device) => device.push());
    if (beat % 4 === 2) devices.push(new Device(TRANSPORTS[devices.length % TRANSPORTS.length], "arrives"));
  }
  await Promise.all([...calls, everybody()]);
  await allArrives(devices).catch((error) => console.log(error.message));
  const faults = judge(devices, frozenAt);

  // The node now reads the requests that the proxy has given up.
  victim.child.kill("SIGCONT");
  await eventually("all clients hear of the node's return", () => devices.every(({ client }) => client.nodes === nodes.length));
  await everybody();
  await allArrives(devices);
  for (const device of devices) {
    assert.deepEqual(device.heard.map(({ text }) => text).sort(), messagesOf(device).map(({ text }) => text).sort());
    assert.deepEqual(device.events.filter(({ what }) => what !== "reconnecting"), []);
  }
  assert.deepEqual(faults, []);
  return { clients: devices.length };
});

/** @type {(transport: typeof TRANSPORTS[0], role: string) => Promise<Device[]>} */
async function oneAtEachNode(transport, role) {
  const byNode = new Map();
  await eventually(`each node has a client that ${role} by ${transport}`, async () => {
    // If each client made three requests, round robin would bring all to one node.
    if (Math.random() < 0.5) await (await fetch(`${SITE}/healthz`)).text();
    const device = new Device(transport, role);
    await within(TIMEOUT, "a client subscribes", device.ready);
    if (byNode.has(device.client.node)) device.client.close();
    else byNode.set(device.client.node, device);
    return byNode.size === 3;
  });
  return [...byNode.values()];
}

/** @type {(address: string, topic: string) => Promise<void>} Publishes at a node, past the proxy. `@me` is the idle user's inbox. */
async function publish(address, topic) {
  const text = String(published.length);
  published.push({ topic, text, at: performance.now() });
  const body = JSON.stringify({ ...(topic === TOPIC ? { topic, event: "posted" } : { user: "idles", event: "notified" }), data: { text }, key: text });
  const call = { method: "POST", headers: { Authorization: `Bearer ${tokenOf("PUBLISH")}` }, body };
  await eventually("a message is published", async () => (await fetch(`http://${address}:7080/api/v1/publish`, call)).ok);
}

/** @type {(device: Device) => typeof published} */
function messagesOf({ role, topic }) {
  return role === "arrives" ? [] : published.filter((message) => message.topic === topic);
}

/** @type {(device: Device) => Wait[]} */
function waitsOf(device) {
  const arrivals = new Map(device.heard.map(({ text, at }) => [text, at]));
  return [...device.waits, ...messagesOf(device).map(({ text, at }) => ({ from: at, to: arrivals.get(text) ?? Infinity }))];
}

/** @param {Device[]} devices */
function allArrives(devices) {
  const waiting = () => devices.filter((device) => waitsOf(device).some(({ to }) => to === Infinity));
  const describe = () => `clients get everything: ${waiting().map(({ transport, role }) => `${transport} ${role}`).join(", ")}`;
  return until(() => waiting().length === 0, TIMEOUT, describe);
}

/** @type {(devices: Device[], frozenAt: number) => string[]} Prints the longest waits, and returns the broken rules. */
function judge(devices, frozenAt) {
  const faults = [];
  const pastAt = frozenAt + PAST_MS;
  for (const transport of TRANSPORTS) {
    for (const role of [...ROLES, "arrives"]) {
      const group = devices.filter((device) => device.transport === transport && device.role === role);
      const waits = group.flatMap(waitsOf);
      const longest = (since) => Math.round(Math.max(0, ...waits.filter(({ from }) => from >= since).map(({ from, to }) => to - from)));
      const name = `${transport}, ${role}`;
      console.log(`${name}: the longest wait is ${longest(frozenAt)} ms, and ${longest(pastAt)} ms after the first ${PAST_MS} ms`);
      if (longest(frozenAt) > PAST_MS) faults.push(`${name}: not past the node in time`);
      if (role === "arrives") continue;
      if (longest(pastAt) > SOON_MS) faults.push(`${name}: waits again`);
      if (group.some(({ events }) => events.some(({ at }) => at > pastAt))) faults.push(`${name}: loses its connection again`);
    }
  }
  return faults;
}
