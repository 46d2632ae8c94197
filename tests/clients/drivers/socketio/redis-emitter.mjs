// Clients of Socket.IO on two nodes, and a backend that reaches them only through Redis, with the npm package
// @socket.io/redis-emitter.

import net from "node:net";
import { Emitter } from "@socket.io/redis-emitter";
import { RedisAdapter } from "@socket.io/redis-adapter";
import { Emitter as Emitter4 } from "redis-emitter-4";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { check, TIMEOUT, readArguments, run, until } from "../../support/clients.mjs";

const { alone: [urlA, urlB, port] } = readArguments("drivers/socketio/redis-emitter.mjs URL_A URL_B REDIS_PORT", 3);

await run(300_000, async () => {
  const [a, b, c] = [urlA, urlB, urlB].map(open);
  await until(() => [a, b, c].every(({ socket }) => socket.connected), TIMEOUT, "all connect");

  const redis = net.connect(Number(port), "127.0.0.1");
  const publisher = { publish: (channel, message) => redis.write(command("PUBLISH", channel, message)) };
  const chat = new Emitter(publisher).of("/rooms");
  const file = Buffer.from([0, 10, 255]);
  chat.emit("news", { fire: [7, null, -1.5] }, file, new Date(1_797_705_129_303));
  await until(() => [a, b, c].every(({ news }) => news.length === 1), TIMEOUT, "everybody gets the news");
  for (const { news: [[fire, bytes, date]] } of [a, b, c]) {
    check(JSON.stringify(fire) === '{"fire":[7,null,-1.5]}', JSON.stringify(fire));
    check(file.equals(bytes) && date === "2026-12-19T18:32:09.303Z", `${bytes} ${date}`);
  }

  // The id of a client is a room, and so is a number.
  const two = /** @type {any} */ (2);
  chat.in([a.socket.id, b.socket.id]).socketsJoin(["one", two]);
  chat.in(b.socket.id).socketsLeave(two);
  await until(() => {
    chat.to(two).emit("news", "two");
    return a.news.length > 1;
  }, TIMEOUT, "a is in the room");
  chat.to(["one", two]).except(a.socket.id).emit("news", "one");
  await until(() => b.news.some(([text]) => text === "one"), TIMEOUT, "b is in the room");
  chat.volatile.emit("news", "now");
  await until(() => [a, b, c].every(({ news }) => news.some(([text]) => text === "now")), TIMEOUT, "everybody gets a volatile event");
  chat.emit("news", "last");
  await until(() => [a, b, c].every(({ news }) => news.at(-1)[0] === "last"), TIMEOUT, "everybody gets the last news");
  check(!a.news.some(([text]) => text === "one"), "a is left out");
  check(c.news.length === 3, `c got ${JSON.stringify(c.news)}`);

  const others = [];
  a.socket.on("7", (text) => others.push(text));
  a.socket.on("question", (text, answer) => answer(others.push(text)));
  // Version 4 has another encoding for dates, and the bridge must not turn one into null.
  const old = new Emitter4(publisher).of("/rooms");
  old.emit("7", new Date());
  old.emit("7", "version 4");
  chat.emit(/** @type {any} */ (7), "a number");
  const ignore = async () => {};
  const silent = { pSubscribe: ignore, subscribe: ignore, on: ignore, send_command: ignore };
  const server = new Server().adapter(/** @type {any} */ (function (namespace) {
    return new RedisAdapter(namespace, { ...silent, ...publisher }, silent);
  }));
  server.of("/rooms").to(a.socket.id).timeout(1000).emit("question", "with a callback", () => {});
  await until(() => others.length === 3, TIMEOUT, () => `a gets the other events: ${others}`);
  check(others.join() === "version 4,a number,with a callback", others.join());

  const second = c.socket.io.socket("/second");
  await until(() => second.connected, TIMEOUT, "c has a second namespace");
  chat.in(c.socket.id).disconnectSockets(true);
  await until(() => c.ends.length > 0 && !second.connected, TIMEOUT, "c is disconnected");
  check(c.ends[0] === "io server disconnect", c.ends[0]);
  check(a.socket.connected && b.socket.connected, "the others stay");
  for (const { socket } of [a, b, c]) socket.close();
  redis.end();
  return {};
});

/** Encodes a command in the protocol of Redis. */
function command(...parts) {
  const written = parts.flatMap((part) => [`$${Buffer.byteLength(part)}\r\n`, part, "\r\n"]);
  return Buffer.concat([`*${parts.length}\r\n`, ...written].map((it) => Buffer.from(it)));
}

function open(url) {
  const socket = io(url, { forceNew: true });
  const client = { socket, news: [], ends: [] };
  socket.on("news", (...news) => client.news.push(news));
  socket.on("disconnect", (reason) => client.ends.push(reason));
  return client;
}
