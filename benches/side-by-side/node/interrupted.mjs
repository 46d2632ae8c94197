// What a reader misses when its node is killed, or when its connection breaks again and again:
//
//   node interrupted.mjs PROTOCOL READER_PORT SENDER_PORT [--seconds 6] [--kill PID] [--cut-every MS]
//
// A sender on one node sends 100 messages a second. The reader connects through a TCP load balancer, which
// distributes connections over both nodes. Both use the client library of the system, with its defaults.
// Prints one line of JSON.

import { connect as dial, createServer } from "node:net";
import { parseArgs } from "node:util";
import { WebSocket } from "ws";

const RATE = 100;
const { positionals: [protocol, ...ports], values: { seconds, kill, "cut-every": cutEvery } } = parseArgs({
  allowPositionals: true,
  options: { seconds: { type: "string", default: "6" }, kill: { type: "string" }, "cut-every": { type: "string" } },
});
const now = () => performance.now();
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Starts a load balancer. Each connection goes to the next port, or to the one after if nobody listens there. */
async function balance(ports) {
  const pairs = new Set();
  let turn = 0;
  const connect = (near, port, others) => {
    const far = dial(port, "127.0.0.1");
    const refuse = () => (others.length > 0 ? connect(near, others[0], others.slice(1)) : near.destroy());
    far.once("error", refuse);
    far.once("connect", () => {
      far.off("error", refuse);
      const pair = [near, far];
      pairs.add(pair);
      for (const [from, to] of [pair, [far, near]]) {
        from.setNoDelay(true);
        from.on("error", () => to.destroy());
        from.on("close", () => {
          to.destroy();
          pairs.delete(pair);
        });
        from.pipe(to);
      }
    });
  };
  const server = createServer((near) => {
    near.on("error", () => near.destroy());
    const first = turn++ % ports.length;
    connect(near, ports[first], [...ports.slice(first + 1), ...ports.slice(0, first)]);
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  const cut = () => {
    for (const pair of pairs) pair.forEach((socket) => socket.resetAndDestroy());
  };
  return { port: server.address().port, cut, connections: () => turn };
}

/** Connects a client of Socket.IO. Resolves once it is in the room. */
async function socketIo(url, event, receive, join) {
  const { io } = await import("socket.io-client");
  const socket = io(url, { transports: ["websocket"], forceNew: true });
  socket.on(event, receive);
  await new Promise((resolve) => {
    socket.on("connect", () => (join && !socket.recovered ? socket.emit("join", "all", resolve) : resolve()));
  });
  return socket;
}

/** For each protocol, connects a client that calls `receive` for each message. Returns how it sends one. */
const CLIENTS = {
  async call(port, receive) {
    globalThis.WebSocket ??= WebSocket;
    const { connect } = await import("../../../src/server/script/exosphere.mjs");
    const room = connect(`http://127.0.0.1:${port}/live?user=u${port}`).subscribe("/chat/all");
    room.on("said", ({ text }) => receive(text));
    await room.ready;
    return (text) => room.call("say", text).catch(() => {});
  },
  async exosphere(port, receive) {
    globalThis.WebSocket ??= WebSocket;
    const { connect } = await import("../../../src/server/script/exosphere.mjs");
    const client = connect(`http://127.0.0.1:${port}/chat/all`, { onMessage: receive });
    return (text) => client.push(text).catch(() => {});
  },
  async namespaces(port, receive) {
    const socket = await socketIo(`http://127.0.0.1:${port}/chat/all`, "message", receive, false);
    return (text) => socket.emit("message", text);
  },
  async "socket-io"(port, receive) {
    const socket = await socketIo(`http://127.0.0.1:${port}`, "say", receive, true);
    return (text) => socket.emit("say", "all", text);
  },
  async centrifugo(port, receive) {
    const { Centrifuge } = await import("centrifuge");
    const client = new Centrifuge(`ws://127.0.0.1:${port}/connection/websocket`, { websocket: WebSocket });
    const subscription = client.newSubscription("all");
    subscription.on("publication", ({ data }) => receive(data));
    subscription.subscribe();
    client.connect();
    await subscription.ready();
    return (text) => subscription.publish(text).catch(() => {});
  },
};

const times = new Map();
let [repeated, disordered, last] = [0, 0, -1];
function receive(text) {
  const number = Number(text);
  if (times.has(number)) {
    repeated += 1;
    return;
  }
  times.set(number, now());
  if (number < last) disordered += 1;
  last = Math.max(last, number);
}

const balancer = await balance(ports.map(Number));
await CLIENTS[protocol](balancer.port, receive);
const send = await CLIENTS[protocol](Number(ports[1]), () => {});
await sleep(1500);

const [start, end] = [now(), now() + Number(seconds) * 1000];
let [sent, killed, nextCut] = [0, null, start + Number(cutEvery)];
while (now() < end) {
  if (kill && killed === null && now() > start + 1500) {
    process.kill(Number(kill), "SIGKILL");
    killed = now();
  }
  if (now() > nextCut && nextCut < end - 500) {
    balancer.cut();
    nextCut += Number(cutEvery);
  }
  for (; sent * 1000 < (now() - start) * RATE; sent += 1) send(String(sent));
  await sleep(5);
}
// Clients reconnect within 2 s, and may have much to catch up with.
let before = -1;
while (times.size < sent && times.size > before) {
  before = times.size;
  await sleep(4000);
}

// Messages that arrived right after the kill had been on their way.
const after = [...times.values()].filter((time) => killed !== null && time > killed + 20);
console.log(JSON.stringify({
  sent,
  lost: sent - times.size,
  repeated,
  disordered,
  connections: balancer.connections(),
  silent_ms: after.length > 0 ? Math.min(...after) - killed : null,
}));
process.exit();
