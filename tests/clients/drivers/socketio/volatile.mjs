// A volatile event reaches socket.io-client and does not break its recovery. The event's last argument is a
// string, which the client could mistake for a recovery offset.

import { io } from "socket.io-client";
import { check, TIMEOUT, readArguments, run, until } from "../../support/clients.mjs";

const { alone: [url] } = readArguments("drivers/socketio/volatile.mjs URL", 1);

await run(300_000, async () => {
  const socket = io(url, { reconnection: false });
  const other = io(url, { forceNew: true });
  const heard = [];
  socket.on("typing", (who) => heard.push(who));
  socket.on("said", (text) => heard.push(text));
  await until(() => socket.connected && other.connected, TIMEOUT, "both connect");
  other.emit("say", "before");
  await until(() => heard.includes("before"), TIMEOUT, () => `an event arrives: ${heard}`);
  await until(() => {
    other.volatile.emit("type", "ana");
    return heard.includes("ana");
  }, TIMEOUT, () => `a volatile event arrives: ${heard}`);
  socket.io.engine.close();
  await until(() => !socket.connected, TIMEOUT, "it disconnects");
  heard.length = 0;
  await other.emitWithAck("type", "bob");
  await other.emitWithAck("say", "missed");
  socket.connect();
  await until(() => heard.includes("missed"), TIMEOUT, () => `it gets what it missed: ${heard}`);
  check(socket.recovered && heard.length === 1, `recovered ${socket.recovered}: ${heard}`);
  socket.close();
  other.close();
  return {};
});
