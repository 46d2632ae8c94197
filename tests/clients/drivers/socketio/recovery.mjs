// The `recovered` flag of socket.io-client is true exactly if the client missed nothing. The node keeps 20 messages for
// the client.

import { io } from "socket.io-client";
import { check, TIMEOUT, post, readArguments, run, until } from "../../support/clients.mjs";

const { alone: [url] } = readArguments("drivers/socketio/recovery.mjs URL", 1);

await run(300_000, async () => {
  const socket = io(url, { reconnection: false });
  const heard = [];
  socket.on("message", (text) => heard.push(text));
  await until(() => socket.connected, TIMEOUT, "it connects");
  for (const [missed, recovered] of /** @type {const} */ ([[10, true], [50, false], [10, true], [0, true]])) {
    socket.io.engine.close();
    await until(() => !socket.connected, TIMEOUT, "it disconnects");
    heard.length = 0;
    for (let n = 0; n < missed; n++) await post(url, `${n}`);
    socket.connect();
    await until(() => socket.connected, TIMEOUT, "it connects again");
    check(socket.recovered === recovered, `recovered ${socket.recovered} after ${missed} messages`);
    await post(url, "after");
    await until(() => heard.at(-1) === "after", TIMEOUT, () => `it hears the next message: ${heard}`);
    const kept = recovered ? missed : 0;
    check(heard.length === kept + 1 && heard.slice(0, kept).every((text, n) => text === `${n}`), `after ${missed} messages it heard ${heard}`);
  }
  socket.close();
  return {};
});
