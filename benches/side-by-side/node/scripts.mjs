// The scenarios `rooms-500` and `rooms-two-500` with real clients: `exosphere.js` or centrifuge-js.
//
//   node scripts.mjs --protocol push|call|centrifugo --at ADDR... --pid PID... [--warm-up 0.5] [--seconds 3]
//
// The options are those of the load generator. Only `CLIENTS` differs between the systems.
// Prints one line of JSON: the processor time of the servers, and the traffic, for each message.

import { readdirSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { WebSocket } from "ws";

const ROOMS = 500;
const MEMBERS = 2;
const RATE = 500;
const MESSAGE = "x".repeat(128);
const CONNECTING = 50;
// After joining, clients wait so long until they are surely known on all nodes.
const SETTLE_MS = 500;

const { values: options } = parseArgs({
  options: {
    protocol: { type: "string" },
    at: { type: "string", multiple: true },
    pid: { type: "string", multiple: true, default: [] },
    "warm-up": { type: "string", default: "0.5" },
    seconds: { type: "string", default: "3" },
  },
});
const counts = { deliveries: 0, framesSent: 0, framesReceived: 0, chunksReceived: 0, closed: 0 };

/** A WebSocket that counts its traffic. Each frame that it sends is one write. */
class CountingWebSocket extends WebSocket {
  /** @param {string} url */
  constructor(url) {
    super(url, { perMessageDeflate: false });
    // An earlier listener would take the first frames away from `ws`.
    this.once("upgrade", ({ socket }) => this.once("open", () => socket.on("data", () => (counts.chunksReceived += 1))));
    this.on("message", () => (counts.framesReceived += 1));
    this.on("ping", () => {
      counts.framesReceived += 1;
      counts.framesSent += 1;
    });
    this.on("close", () => (counts.closed += 1));
  }

  /** @param {string} text */
  send(text) {
    counts.framesSent += 1;
    super.send(text);
  }
}

/** @typedef {(text: string) => Promise<unknown>} Send */

/**
 * Connects with `exosphere.js`, and resolves with the channel of a room once it is subscribed.
 *
 * @type {(at: string, user: string, room: string, receive: () => void) => Promise<any>}
 */
async function subscribe(at, user, room, receive) {
  globalThis.WebSocket = CountingWebSocket;
  const { connect } = await import("../../../src/server/script/exosphere.mjs");
  const channel = connect(`http://${at}/live?user=${user}`).subscribe(`/chat/${room}`);
  channel.on("said", receive);
  await channel.ready;
  return channel;
}

/**
 * For each protocol, connects a client that calls `receive` for each message of its room. Resolves once it is subscribed.
 *
 * @type {Record<string, (at: string, user: string, room: string, receive: () => void) => Promise<Send>>}
 */
const CLIENTS = {
  async push(at, user, room, receive) {
    const channel = await subscribe(at, user, room, receive);
    return (text) => channel.push(["say", text]);
  },
  async call(at, user, room, receive) {
    const channel = await subscribe(at, user, room, receive);
    return (text) => channel.call("say", text);
  },
  async centrifugo(at, _user, room, receive) {
    const { Centrifuge } = await import("centrifuge");
    const client = new Centrifuge(`ws://${at}/connection/websocket`, { websocket: CountingWebSocket });
    const subscription = client.newSubscription(room);
    const subscribed = new Promise((resolve) => subscription.once("subscribed", resolve));
    subscription.on("publication", receive);
    subscription.subscribe();
    client.connect();
    await subscription.ready();
    if (!(await subscribed).recoverable) throw new Error("recovery is off in Centrifugo");
    return (text) => subscription.publish(text);
  },
};

/**
 * Connects all clients: the first member of each room, then the second. Each member has the next node.
 *
 * @returns {Promise<Send[]>}
 */
async function join() {
  const receive = () => void (counts.deliveries += 1);
  const joining = [];
  for (let number = 0; number < MEMBERS * ROOMS; number += 1) {
    const at = options.at[Math.floor(number / ROOMS) % options.at.length];
    joining.push(CLIENTS[options.protocol](at, `user${number}`, `room${number % ROOMS}`, receive));
    if (joining.length % CONNECTING === 0) await Promise.all(joining);
  }
  return Promise.all(joining);
}

/**
 * Returns how long the threads of all servers have run, in microseconds.
 *
 * @returns {number}
 */
function serverMicroseconds() {
  const threads = options.pid.flatMap((pid) => readdirSync(`/proc/${pid}/task`).map((thread) => `/proc/${pid}/task/${thread}`));
  return threads.reduce((sum, thread) => sum + parseInt(readFileSync(`${thread}/schedstat`, "ascii"), 10), 0) / 1000;
}

/**
 * Returns all counts and clocks. Times are in microseconds.
 *
 * @returns {Record<string, number>}
 */
function snapshot() {
  const { user, system } = process.cpuUsage();
  return { ...counts, servers: serverMicroseconds(), clients: user + system, wall: performance.now() * 1000 };
}

/**
 * Lets the clients send in turn, at a constant rate. No client waits for an acknowledgement.
 *
 * @param {Send[]} senders
 * @returns {Promise<Record<string, number>>} what was measured after the warm-up
 */
async function measure(senders) {
  const warmUp = Math.ceil(Number(options["warm-up"]) * RATE);
  const count = Math.floor(Number(options.seconds) * RATE);
  const began = performance.now();
  let before;
  for (let number = 0; number < warmUp + count; number += 1) {
    const left = began + (number * 1000) / RATE - performance.now();
    if (left > 0) await sleep(left);
    if (number === warmUp) before = snapshot();
    senders[number % senders.length](MESSAGE).catch(fail);
  }
  await sleep(20); // The last messages are under way.
  const after = snapshot();
  const grown = (name) => after[name] - before[name];
  // A server that falls behind has not paid for all that was sent.
  const messages = grown("deliveries") / MEMBERS;
  if (messages === 0) throw new Error("no message has arrived");
  await sleep(SETTLE_MS); // Late messages count as received.
  return {
    cpu_us: grown("servers") / messages,
    writes: grown("chunksReceived") / messages,
    reads: grown("framesSent") / messages,
    frames: grown("framesReceived") / messages,
    per_second: (messages / grown("wall")) * 1e6,
    server_load: grown("servers") / grown("wall"),
    clients_load: grown("clients") / grown("wall"),
    received: counts.deliveries / MEMBERS / (warmUp + count),
    lost: counts.closed,
  };
}

/**
 * Ends the process with one line, which `compare.py` reports. centrifuge-js rejects with plain objects.
 *
 * @param {{ message: string }} error
 */
function fail(error) {
  console.error(error.message);
  process.exit(1);
}

const senders = await join().catch(fail);
await sleep(SETTLE_MS);
console.log(JSON.stringify(await measure(senders).catch(fail)));
process.exit();
