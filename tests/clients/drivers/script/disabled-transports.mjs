// Clients fall back if a node has switched their transport off. Both nodes lack WebSockets. The first one also lacks
// the polls of Socket.IO, and the second one event streams and the WebSockets of Socket.IO.

import { io } from "socket.io-client";
import { check, fresh, post, readArguments, run, subscribe, TIMEOUT, until } from "../../support/clients.mjs";

const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");
const { alone: [streams, polls] } = readArguments("drivers/script/disabled-transports.mjs URL_A URL_B", 2);

await run(300_000, async () => {
  await Promise.all([
    script(`${streams}/chat/script`, "sse"),
    script(`${polls}/chat/script`, "long-polling"),
    socketIo(`${streams}/chat/io`, { tryAllTransports: true }, "websocket"),
    socketIo(`${polls}/chat/io`, {}, "polling"),
    ...[2, 3, 4, 5].flatMap((generation) => ["websocket", "sse"].map((transport) => atmosphere(generation, transport))),
  ]);
  return {};
});

/** @type {(url: string, expected: string) => Promise<void>} */
async function script(url, expected) {
  const heard = [];
  const client = exosphere.connect(url, { onMessage: (text) => void heard.push(text) });
  await client.push("hello");
  await until(() => heard.includes("hello"), TIMEOUT, `exosphere.js hears itself by ${expected}`);
  check(client.transport === expected, `exosphere.js uses ${client.transport}, not ${expected}`);
}

/** @type {(url: string, options: object, expected: string) => Promise<void>} */
async function socketIo(url, options, expected) {
  const heard = [];
  const socket = io(url, options).on("message", (text) => heard.push(text));
  socket.send("hello");
  await until(() => heard.includes("hello"), TIMEOUT, `Socket.IO hears itself by ${expected}`);
  check(socket.io.engine.transport.name === expected, `Socket.IO does not use ${expected}`);
}

/** @type {(generation: number, transport: string) => Promise<void>} */
async function atmosphere(generation, transport) {
  const url = `${polls}/chat/${transport}-${generation}`;
  const heard = [];
  // With retries, 2.3.8 falls back twice, the second time to no transport.
  const options = { transport, fallbackTransport: "long-polling", maxWebsocketErrorRetries: 0, maxReconnectOnClose: 5 };
  await subscribe(generation, url, { message: (text) => heard.push(text) }, options, generation < 5 ? fresh(generation) : undefined);
  await post(url, "hello");
  await until(() => heard.includes("hello"), TIMEOUT, `atmosphere.js ${generation} hears without ${transport}`);
}
