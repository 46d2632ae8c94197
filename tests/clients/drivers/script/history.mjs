// exosphere.js reads a history of 50 messages over each transport, while another client goes on publishing. Each
// message must arrive once, either in the history or live.

import { check, TIMEOUT, readArguments, run, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone } = readArguments("drivers/script/history.mjs URL", 1);
const OLD = 50;
const NEW = 100;

await run(300_000, async () => {
  const publisher = exosphere.connect(alone[0]);
  let published = OLD;
  for (const transport of /** @type {const} */ (["websocket", "sse", "long-polling"])) {
    const told = [];
    const client = exosphere.connect(alone[0], { transports: [transport], onMessage: (message) => void told.push(Number(message)) });
    const end = published + NEW;
    for (; published < end; published++) publisher.push(published);
    let page = await client.history({ limit: 7 });
    const older = page.messages.map(({ message }) => Number(message));
    while (page.older === "kept") {
      page = await client.history({ limit: 7, before: page.start });
      older.unshift(...page.messages.map(({ message }) => Number(message)));
    }
    check(page.older === "none", page.older);
    await until(() => (told.at(-1) ?? older.at(-1)) === end - 1, TIMEOUT, () => `${transport}: ${older.length} older and ${told.length} new ones`);
    const all = [...older, ...told];
    const wrong = all.findIndex((number, at) => number !== at);
    check(wrong === -1 && all.length === end, `${transport}: ${all.length} of ${end}, wrong from ${wrong}: ${all.slice(wrong, wrong + 5)}`);
    client.close();
  }
  publisher.close();
  return { messages: published };
});
