// Holds the same conversations with Socket.IO's own server and with nodes, and compares what the stock client sees.

import assert from "node:assert/strict";
import http from "node:http";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { balancer } from "../../support/balancer.mjs";
import { listen, TIMEOUT, readArguments, run, until, within } from "../../support/clients.mjs";

const { alone: [mode, alone, ...pair] } = readArguments("drivers/socketio/conversations.mjs recovery|plain PORT PORT_A PORT_B", 4);
const hasRecovery = mode === "recovery";
const TRANSPORTS = { polling: ["polling"], upgrade: ["polling", "websocket"], websocket: ["websocket"] };
const JAPANESE = "\u65e5".repeat(60);

/** Starts the server of Socket.IO, with the handlers that `socketio_conversations.rs` has. Returns its port. */
function original() {
  const server = http.createServer();
  const all = new Server(server, { maxHttpBufferSize: 3e6, ...(hasRecovery && { connectionStateRecovery: {} }) });
  all.of("/other");
  all.use((socket, next) => {
    socket.data.user = socket.handshake.auth.user;
    next(socket.data.user ? undefined : Object.assign(new Error("sign in"), { data: 7 }));
  });
  all.on("connection", (socket) => {
    const { user } = socket.data;
    const rooms = () => [...socket.rooms].filter((room) => room !== socket.id);
    const kick = () => socket.emit("why", "bye") && socket.disconnect();
    const answer = (event, handle) => socket.on(event, async (...args) => args.pop()(await handle(...args)));
    if (!socket.recovered) socket.emit("hello", user);
    if (user === "banned") kick();
    socket.on("echo", (...args) => args.pop()(...args));
    socket.on("kick", kick);
    socket.on("leave all", () => socket.disconnect(true));
    socket.on("disconnecting", () => rooms().forEach((room) => socket.to(room).emit("left", user)));
    answer("optional", (text, number) => ({ text, number: number ?? null }));
    answer("join", (room) => {
      socket.join(room);
      return rooms();
    });
    answer("say", (to, text) => all.to(to).emit("said", user, text));
    answer("kick other", (id) => {
      all.to(id).emit("why", "bye");
      all.to(id).disconnectSockets();
      return true;
    });
    answer("flood", (count) => Array.from({ length: count }, (_, n) => socket.emit("n", n)).length);
    answer("twice", (text) => text + text);
    answer("ask", () => socket.emitWithAck("question"));
    answer("ask room", async (room) => (await all.to(room).timeout(TIMEOUT).emitWithAck("question")).sort());
  });
  return listen(server);
}

/** Each conversation gets a function that connects a client. What its clients see is recorded. */
const CONVERSATIONS = {
  async "a refused client"(open) {
    await open("").sees("connect_error");
  },
  async "an event before a disconnect"(open) {
    await open("banned").sees("disconnect");
    const [ana, bob, cem] = await Promise.all(["ana", "bob", "cem"].map((user) => open(user).settled()));
    ana.socket.emit("kick");
    await bob.ask("kick other", cem.socket.id);
    await Promise.all([ana.sees("disconnect"), cem.sees("disconnect")]);
  },
  async "a disconnect from all namespaces"(open) {
    const ana = await open("ana").settled();
    const other = ana.socket.io.socket("/other");
    await until(() => other.connected, TIMEOUT, "the other namespace connects");
    const ended = new Promise((resolve) => other.on("disconnect", resolve));
    ana.socket.emit("leave all");
    await ana.sees("disconnect");
    ana.seen.push(await ended);
  },
  async "bytes at the very beginning"(open) {
    for (let n = 0; n < 5; n += 1) await open("ana").ask("echo", Buffer.from("abc"), { more: Buffer.alloc(200, n) });
  },
  async "missing and extra arguments"(open) {
    const ana = await open("ana").settled();
    for (const args of [["a"], ["a", 1], ["a", 1, "extra"]]) await ana.ask("optional", ...args);
  },
  async "rooms in any script, and who has left them"(open) {
    const [ana, bob] = await Promise.all(["ana", "bob"].map((user) => open(user).settled()));
    for (const client of [ana, bob]) await client.ask("join", JAPANESE);
    await ana.ask("join", "/docs/");
    await bob.ask("say", [JAPANESE], "hi");
    await Promise.all([ana.sees("said"), bob.sees("said")]);
    await ana.ask("say", ["/docs/", "x".repeat(300)], "to herself");
    await ana.ask("ask room", JAPANESE);
    ana.socket.disconnect();
    await bob.sees("left");
  },
  async "a client that has just connected"(open) {
    const ana = await open("ana").settled();
    for (let n = 0; n < 4; n += 1) {
      const bob = open("bob");
      await bob.sees("hello");
      await ana.ask("say", [bob.socket.id], "welcome");
      await bob.sees("said");
    }
  },
  async "more events than a topic keeps"(open) {
    const ana = await open("ana").settled();
    let next = 0;
    ana.socket.on("n", (n) => assert.equal(n, next++));
    await ana.ask("flood", 12_000);
    ana.seen.push(next);
  },
  async "large events and acknowledgements"(open) {
    const ana = await open("ana").settled();
    ana.seen.push((await ana.socket.emitWithAck("twice", "\u20ac".repeat(700_000))).length);
  },
  async "an answer behind many events"(open) {
    const ana = await open("ana").settled();
    ana.socket.prependAny((event) => event === "question" && Array.from({ length: 200 }, () => ana.socket.emit("noise")));
    await ana.ask("ask");
  },
  async "a lost connection"(open) {
    const [ana, bob] = await Promise.all(["ana", "bob"].map((user) => open(user).settled()));
    await ana.ask("join", "kitchen");
    ana.socket.io.engine.close();
    await ana.sees("disconnect");
    await bob.ask("say", ["kitchen"], "missed");
    ana.socket.connect();
    await ana.sees(hasRecovery ? "said" : "hello", hasRecovery ? 1 : 2);
    await ana.sees("connect", 2);
    // The original sends missed events before `connect`, and nodes send them after it.
    ana.seen.push(...ana.seen.splice(-2).sort());
  },
};

/** Returns what each client of a conversation has seen. */
async function hold(conversation, port, transports) {
  const clients = [];
  await conversation((user) => {
    const socket = io(`http://127.0.0.1:${port}`, { auth: { user }, transports, forceNew: true, reconnection: false });
    const seen = [];
    const client = {
      socket,
      seen,
      ask: async (event, ...args) => seen.push(await new Promise((resolve) => socket.emit(event, ...args, (...answer) => resolve(answer)))),
      sees: (event, times = 1) => until(() => seen.filter((it) => it[0] === event).length >= times, TIMEOUT, () => `${user} sees ${event}: ${JSON.stringify(seen)}`),
      async settled() {
        await client.sees("hello");
        await until(() => socket.io.engine.transport.name === transports.at(-1), TIMEOUT, "the client upgrades");
        return client;
      },
    };
    socket.on("connect", () => seen.push(["connect", socket.recovered === true]));
    socket.on("connect_error", (/** @type {any} */ error) => seen.push(["connect_error", error.message, error.data]));
    socket.on("disconnect", (reason) => seen.push(["disconnect", reason]));
    socket.on("question", (answer) => answer(user));
    for (const event of ["hello", "why", "said", "left"]) {
      socket.on(event, (...args) => seen.push([event, ...(hasRecovery ? args.slice(0, -1) : args)]));
    }
    clients.push(client);
    return client;
  });
  const seen = clients.map((client) => [...client.seen]);
  for (const { socket } of clients) socket.close();
  return seen;
}

await run(600_000, async () => {
  const reference = await original();
  const ours = { "one node": alone, "two nodes": await balancer(() => pair.map(Number)) };
  let compared = 0;
  for (const [name, conversation] of Object.entries(CONVERSATIONS)) {
    for (const [by, transports] of Object.entries(TRANSPORTS)) {
      const expected = await within(TIMEOUT, `${name}, by ${by}, the original`, hold(conversation, reference, transports));
      for (const [nodes, port] of Object.entries(ours)) {
        const what = `${name}, by ${by}, ${nodes}`;
        const seen = await within(TIMEOUT + 1000, what, hold(conversation, port, transports)).catch((error) => assert.fail(`${what}: ${error.message}`));
        assert.deepEqual(seen, expected, `${what}: ${JSON.stringify(seen)} instead of ${JSON.stringify(expected)}`);
        compared += 1;
      }
    }
  }
  return { compared };
});
