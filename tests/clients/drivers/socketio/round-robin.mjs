// socket.io-client 4 behind a load balancer that sends each request to another node: over polls, over WebSockets, and
// with the upgrade from one to the other. Each client emits N events, and must get all clients' events once, in each
// sender's order. Then the driver posts N more to node A. With `--kill PID`, node B is killed halfway. Clients that
// lost their connection must have recovered, and none may miss an event. `--through` names the port of another load
// balancer.

import { io } from "socket.io-client";
import { balancer } from "../../support/balancer.mjs";
import { brief, check, TIMEOUT, post, readArguments, run, sleep, until } from "../../support/clients.mjs";

const { alone, named } = readArguments("drivers/socketio/round-robin.mjs URL_A URL_B ROOM [N] [--kill PID_B] [--through PORT] [--each 3] [--seconds 300]", 3);
const urls = alone.slice(0, 2);
const ports = urls.map((url) => Number(new URL(url).port));
const room = alone[2];
const N = Number(alone[3] ?? 500);
const EACH = Number(named.each ?? 3);
const SECONDS = Number(named.seconds ?? 300);

/** How many events a client may emit ahead of the slowest receiver. */
const AHEAD = 500;

const KINDS = { polls: ["polling"], websocket: ["websocket"], upgrade: ["polling", "websocket"] };

await run(SECONDS * 1000, async () => {
  const port = Number(named.through ?? await balancer(() => ports));
  const clients = Object.keys(KINDS).flatMap((kind) => Array.from({ length: EACH }, (_, n) => open(port, kind, n)));
  await until(() => clients.every(({ socket }) => socket.connected), TIMEOUT, () => `all connect: ${progress(clients)}`);
  for (const client of clients) {
    const answer = await client.socket.timeout(10_000).emitWithAck("message", `ready ${client.name}`);
    check(answer === undefined, `${client.name} got the acknowledgement ${JSON.stringify(answer)}`);
    await until(() => clients.every(({ heard }) => heard.includes(`ready ${client.name}`)), TIMEOUT, () => `all hear ${client.name}`);
  }
  await until(() => clients.every(isUpgraded), TIMEOUT, () => `all upgrade: ${progress(clients)}`);

  const began = performance.now();
  await hear(clients, clients.map(({ name }) => name), async () => {
    for (let n = 0; n < N; n++) {
      for (const { name, socket } of clients) socket.emit("message", `${name}:${n}`);
      if (n % 50 !== 0) continue;
      await sleep(1);
      // Wait for slow clients, because a client that is 10,000 messages behind loses some.
      const least = (n - AHEAD) * clients.length;
      await until(() => clients.every(({ heard }) => heard.length >= least), TIMEOUT, () => `all keep up with ${n}: ${progress(clients)}`);
    }
  });
  const seconds = (performance.now() - began) / 1000;

  await hear(clients, ["post"], async () => {
    for (let n = 0; n < N; n++) {
      if (n === N >> 1 && named.kill !== undefined) process.kill(Number(named.kill), "SIGKILL");
      await post(`${urls[0]}/chat/${room}`, `post:${n}`);
    }
  });
  const back = clients.filter(({ recovered }) => recovered.length > 1);
  const lost = back.filter(({ recovered }) => recovered.slice(1).some((recovered) => !recovered));
  check(lost.length === 0, `not recovered: ${progress(lost)}`);
  if (named.kill === undefined) check(back.length === 0, `lost their connection: ${progress(back)}`);
  else check(back.length > 0, "nobody was connected to the node that was killed");
  for (const { socket } of clients) socket.close();
  return { events: N * clients.length ** 2, seconds: Number(seconds.toFixed(3)), recovered: back.map(({ name }) => name) };
});

function open(port, kind, n) {
  const socket = io(`http://127.0.0.1:${port}/chat/${room}`, { transports: KINDS[kind], forceNew: true, reconnectionDelay: 50, reconnectionDelayMax: 500 });
  const client = { name: `${kind}${n}`, kind, socket, heard: [], recovered: [], errors: [] };
  socket.on("message", (text) => client.heard.push(text));
  socket.on("connect", () => client.recovered.push(socket.recovered ?? false));
  socket.on("connect_error", (error) => client.errors.push(error.message));
  return client;
}

function isUpgraded({ kind, socket }) {
  return socket.io.engine.transport.name === KINDS[kind].at(-1);
}

/** Has `say` send N messages of each sender, and checks that everybody hears them once and in order. */
async function hear(clients, senders, say) {
  for (const client of clients) client.heard = [];
  await say();
  const total = N * senders.length;
  await until(() => clients.every(({ heard }) => heard.length >= total), TIMEOUT, () => `all hear ${total}: ${progress(clients)}`);
  await sleep(300); // Wait, so that any extra message has time to arrive.
  for (const { name, heard } of clients) {
    check(heard.length === total, `${name} heard ${heard.length} messages of ${total}`);
    for (const sender of senders) {
      const from = heard.filter((text) => text.startsWith(`${sender}:`));
      const wrong = from.findIndex((text, n) => text !== `${sender}:${n}`);
      check(wrong === -1 && from.length === N, `${name} heard of ${sender}, as number ${wrong}, ${brief(from[wrong] ?? "nothing")}`);
    }
  }
}

function progress(clients) {
  return clients.map(({ name, heard, socket, recovered, errors }) => `${name} heard ${heard.length}, ${socket.connected ? "connected" : "away"}, recovered ${recovered}, ${errors.slice(-2)}`).join("; ");
}
