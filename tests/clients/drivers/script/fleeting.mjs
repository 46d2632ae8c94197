// exosphere.js sends a fleeting message over each transport, and receives those of the other clients.

import { check, TIMEOUT, readArguments, run, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone } = readArguments("drivers/script/fleeting.mjs URL", 1);

await run(300_000, async () => {
  const clients = [];
  for (const transport of /** @type {const} */ (["websocket", "sse", "long-polling"])) {
    const heard = [];
    const kept = [];
    const onFleeting = (message, { topic }) => heard.push(`${topic} ${message}`);
    const client = exosphere.connect(`${alone[0]}/chat/room`, { transports: [transport], onFleeting, onMessage: (message) => void kept.push(message) });
    await until(() => client.state === "connected", TIMEOUT, `${transport} connects`);
    clients.push({ transport, heard, kept, client });
  }
  for (const { transport, client } of clients) {
    const said = `typing by ${transport}`;
    const others = clients.filter((other) => other.client !== client);
    // A polling client may not be in the topic yet.
    await until(() => {
      check(client.pushFleeting(said), `${transport} is connected`);
      return others.every(({ heard }) => heard.includes(`/chat/room ${said}`));
    }, TIMEOUT, () => `${said}: ${JSON.stringify(clients.map(({ heard }) => heard))}`);
  }
  await clients[0].client.push("hello");
  await until(() => clients[2].kept.length > 0, TIMEOUT, "an ordinary message arrives");
  check(clients.every(({ kept }) => kept.every((message) => message === "hello")), "only that one is a message");
  for (const { client } of clients) client.close();
  check(clients[0].client.pushFleeting("typing") === false, "a closed client sends nothing");
  return { transports: clients.length };
});
