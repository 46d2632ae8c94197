// exosphere.js pushes numbers behind a balancer, and gets each back once. It renews while the handler of every 50th runs.

import { check, readArguments, run, TIMEOUT, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const [url, transport, pushes] = readArguments("drivers/script/round-robin.mjs URL TRANSPORT PUSHES", 3).alone;

await run(300_000, async () => {
  const received = [];
  const client = exosphere.connect(url, { transports: [transport], onMessage: (text) => void received.push(Number(text)) });
  for (let first = 0; first < Number(pushes); first += 50) {
    await Promise.all(Array.from({ length: 50 }, (_, index) => client.push(String(first + index))));
    await until(() => received.length >= first + 50, TIMEOUT, () => `${first + 50} answers, not ${received.length}`);
    await client.renew();
  }
  client.close();
  check(received.every((push, index) => push === index), `the answers are out of order: ${received}`);
  return { pushes: received.length };
});
