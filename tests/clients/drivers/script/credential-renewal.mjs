// exosphere.js renews a credential that expires after LIFE ms, over each transport. It loses no message, and
// reports no lost connection to the application.

import { check, TIMEOUT, readArguments, run, sleep, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone: [url, life] } = readArguments("drivers/script/credential-renewal.mjs URL LIFE", 2);
const CREDENTIALS = 3;

await run(300_000, async () => {
  await Promise.all(["websocket", "sse", "long-polling"].map((transport) => renew(transport)));
  return {};
});

/** @param {any} transport */
async function renew(transport) {
  let credentials = 0;
  let [pushed, heard] = [0, 0];
  const states = [];
  const client = exosphere.connect(url, {
    transports: [transport],
    parameters: async () => {
      credentials += 1;
      return { token: String(Date.now() + Number(life)) };
    },
    onState: (state) => states.push(state),
    onMessage: (text) => {
      if (!String(text).startsWith(transport)) return;
      check(text === `${transport} ${heard}`, `${text} came as number ${heard}`);
      heard += 1;
    },
  });
  while (credentials < CREDENTIALS) {
    await client.push(`${transport} ${pushed++}`);
    if (pushed === 10) await client.renew();
    await sleep(5); // Leaves the processor to other tests.
  }
  await until(() => heard === pushed, TIMEOUT, () => `${heard} of ${pushed} came`);
  check(states.join() === "connected", `${transport}: ${states}`);
  client.close();
}
