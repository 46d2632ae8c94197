// socket.io-client emits far more than its handler takes within a ping timeout, and stays connected.

import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { readArguments, run, TIMEOUT, until } from "../../support/clients.mjs";

const [url, transport] = readArguments("drivers/socketio/backlog.mjs URL TRANSPORT", 2).alone;

await run(120_000, async () => {
  const socket = io(url, { reconnection: false, transports: [transport] });
  const [heard, reasons] = [[], []];
  socket.on("message", (text) => heard.push(text));
  socket.on("disconnect", (reason) => reasons.push(reason));
  await until(() => socket.connected, TIMEOUT, "it connects");
  const texts = Array.from({ length: 300 }, () => "sleep 60");
  for (const text of texts) socket.send(text);
  await until(() => heard.length === texts.length || reasons.length > 0, 90_000, () => `all are handled, not ${heard.length}`);
  assert.deepEqual(reasons, []);
  socket.close();
  return {};
});
