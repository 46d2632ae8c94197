// exosphere.js over each transport, on a node that drains. The clients know no other node, so the draining node
// redirects them. Meanwhile each pushes N messages. Every client must receive every message once, in its sender's
// order.
//
// Then a fake node redirects a client to a proxy that refuses connections at first, and disappears. The client must
// retry the proxy.

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { WebSocketServer } from "ws";
import { check, TIMEOUT, proxy, readArguments, run, sleep, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone, named } = readArguments("drivers/script/drain.mjs URL_A PID_A URL_B [N] [--seconds 300]", 3);
const [url, pid, other] = alone;
const N = Number(alone[3] ?? 300);
// The maximum number of unacknowledged pushes of a client.
const UNDER_WAY = 20;

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const clients = ["websocket", "sse", "long-polling"].map(open);
  for (const client of clients) {
    client.script.push("here");
    await until(() => client.heard.includes("here"), TIMEOUT, `${client.name} hears itself`);
  }
  for (const client of clients) {
    client.script.push(`ready ${client.name}`);
    await until(() => clients.every(({ heard }) => heard.includes(`ready ${client.name}`)), TIMEOUT, `all hear ${client.name}`);
  }
  for (const client of clients) client.heard = [];
  const home = clients[0].script.node;

  const began = performance.now();
  const saying = Promise.all(clients.map(say));
  const total = N * clients.length;
  await until(() => clients.every(({ heard }) => heard.length >= total / 4), TIMEOUT, "a quarter is heard");
  process.kill(Number(pid), "SIGTERM");
  await saying;
  await until(() => clients.every(({ heard }) => heard.length >= total), TIMEOUT, () => JSON.stringify(clients.map(({ name, heard }) => [name, heard.length])));
  const seconds = (performance.now() - began) / 1000;
  // Wait, so that any extra message has time to arrive.
  await sleep(500);
  for (const client of clients) {
    check(client.heard.length === total, `${client.name} heard ${client.heard.length} messages of ${total}`);
    for (const sender of clients) {
      const from = client.heard.filter((text) => text.startsWith(`${sender.name}:`));
      check(from.every((text, n) => text === `${sender.name}:${n}`) && from.length === N, `${client.name} heard ${from.length} of ${sender.name}, or in another order`);
    }
    check(client.gaps === 0 && client.failed.length === 0, `${client.name}: ${client.gaps} gaps, ${client.failed}`);
    check(client.moves === 1 && client.script.node !== home, `${client.name} moved ${client.moves} times`);
    check(client.script.transport === client.name, `${client.name} is connected by ${client.script.transport}`);
  }
  await triesAgain();
  const silences = Object.fromEntries(clients.map(({ name, silence }) => [name, Math.round(silence)]));
  return { pushed: total, heard: total * clients.length, lost: 0, duplicated: 0, longestSilenceMs: silences, seconds: Number(seconds.toFixed(3)) };
});

/** Checks that a client that is redirected to an unreachable node connects to it once it answers. */
async function triesAgain() {
  const door = await proxy(Number(new URL(other).port));
  door.refuse();
  const gone = new WebSocketServer({ host: "127.0.0.1", port: 0 });
  await once(gone, "listening");
  const { port } = /** @type {any} */ (gone.address());
  gone.on("connection", (socket) => {
    socket.send(JSON.stringify({ hello: 1, session: randomUUID(), node: "00000000000000ff", resumed: false, time: Date.now() }));
    socket.send(JSON.stringify({ close: 1001, reason: `go to http://127.0.0.1:${door.port}` }));
    socket.close(1001);
    gone.close();
  });
  const heard = [];
  const client = exosphere.connect(`http://127.0.0.1:${port}/chat/again`, {
    transports: ["websocket"],
    onMessage: (message) => void heard.push(message),
  });
  client.push("hello");
  await until(() => door.refused() >= 2, TIMEOUT, () => `it tries again: ${door.refused()} times`);
  door.admit();
  await until(() => heard.includes("hello"), TIMEOUT, "it gets through");
  client.close();
  door.close();
}

function open(transport) {
  const state = { name: transport, heard: [], failed: [], gaps: 0, moves: 0, silence: 0, last: null };
  state.script = exosphere.connect(url, {
    transports: [transport],
    onMessage: (message) => {
      const now = performance.now();
      if (state.last !== null) state.silence = Math.max(state.silence, now - state.last);
      state.last = now;
      state.heard.push(message);
    },
    onAckFailed: ({ key, error }) => error && state.failed.push(`${key} ${error.message}`),
    onGap: () => (state.gaps += 1),
    onMove: () => (state.moves += 1),
    onError: (error) => state.failed.push(error.message),
  });
  return state;
}

/** Pushes N messages, with at most UNDER_WAY unacknowledged. Waits halfway until the client has moved to the other node. */
async function say(client) {
  const waiting = [];
  for (let n = 0; n < N; n++) {
    if (n === N >> 1) await until(() => client.moves > 0, TIMEOUT, () => `${client.name} is sent to the other node`);
    waiting.push(client.script.push(`${client.name}:${n}`));
    if (waiting.length >= UNDER_WAY) await waiting.shift();
  }
  await Promise.all(waiting);
}
