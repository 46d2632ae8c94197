// A page that vanishes behind a proxy leaves presence within a minute, on each transport. An idle page stays.

import net from "node:net";

import { check, listen, TIMEOUT, readArguments, run, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone } = readArguments("drivers/script/vanished.mjs URL", 1);
const TRANSPORTS = /** @type {const} */ (["websocket", "sse", "long-polling"]);

await run(300_000, async () => {
  let hasVanished = false;
  // The proxy keeps its connections to the node, and takes all that comes from there.
  const proxy = net.createServer((near) => {
    near.on("error", () => {});
    if (hasVanished) return;
    const far = net.connect(Number(new URL(alone[0]).port), "127.0.0.1").on("error", () => {});
    near.on("data", (bytes) => hasVanished || far.write(bytes));
    far.on("data", (bytes) => hasVanished || near.write(bytes));
    near.on("close", () => hasVanished || far.destroy());
    far.on("close", () => hasVanished || near.end());
  });
  const behindProxy = `http://127.0.0.1:${await listen(proxy)}`;
  const left = {};
  let vanishedAt = 0;
  const onPresence = (presence) => presence.left.forEach(({ principal }) => (left[principal] = Math.round(performance.now() - vanishedAt)));
  const watcher = exosphere.connect(`${alone[0]}/chat/room?as=watcher`, { onPresence });
  const states = [];
  const pages = TRANSPORTS.flatMap((transport) => [
    exosphere.connect(`${behindProxy}/chat/room?as=${transport}`, { transports: [transport] }),
    exosphere.connect(`${alone[0]}/chat/room?as=idle-${transport}`, { transports: [transport], onState: (state) => states.push(state) }),
  ]);
  await until(() => watcher.presence?.count === 7, TIMEOUT, () => JSON.stringify(watcher.presence));

  hasVanished = true;
  vanishedAt = performance.now();
  await until(() => TRANSPORTS.every((transport) => transport in left), 60_000, () => JSON.stringify(left));
  check(watcher.presence?.count === 4 && states.filter((state) => state === "connected").length === 3, `idle pages: ${states}, ${JSON.stringify(left)}`);
  for (const page of [watcher, ...pages]) page.close();
  return left;
});
