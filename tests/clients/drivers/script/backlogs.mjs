// exosphere.js on one transport, against handlers that fall behind or panic. `tests/transports/backlogs.rs` has the node.

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const [site, transport] = readArguments("drivers/script/backlogs.mjs URL TRANSPORT", 2).alone;

/** Connects a page, which records what it sees. */
function open(path, options = {}) {
  const page = { heard: [], failed: [], states: [] };
  const listen = { onMessage: (text) => void page.heard.push(text), onError: (error, pushed) => void page.failed.push(pushed ?? error.message) };
  const client = exosphere.connect(site + path, { transports: [transport], onState: (state) => void page.states.push(state), ...listen, ...options });
  return { ...page, client, subscribe: (name) => client.subscribe(name, listen) };
}

async function isSlowedAndStaysConnected() {
  const { client, heard, failed, states } = open("/live");
  const texts = ["sleep 18000", ...Array.from({ length: 150 }, (_, number) => String(number))];
  await Promise.all(texts.map((text) => client.push(text)));
  await until(() => heard.length === texts.length, TIMEOUT, "all are handled");
  assert.deepEqual({ heard, failed, states: states.filter((state) => state !== "connecting") }, { heard: texts, failed: [], states: ["connected"] });
  client.close();
}

async function losesOnlyWhatHasPanicked() {
  const { client, heard, failed, states, subscribe } = open("/live");
  const [good] = ["/room/good", "/room/broken"].map(subscribe);
  await until(() => failed.length === 1, TIMEOUT, "the broken channel fails");
  await Promise.all(["panic", "one"].map((text) => good.push(text)));
  await until(() => heard.length === 1 && failed.length === 2, TIMEOUT, () => `one push fails: ${failed}`);
  assert.deepEqual([heard, failed[1], states.includes("expired")], [["one"], "panic", false]);

  // A panic on the connection's own path ends the session.
  await Promise.all([client.push("sleep 500"), client.push("panic"), good.push("two")]);
  await until(() => failed.includes("two"), TIMEOUT, () => `the dropped push is reported: ${failed}`);
  assert.deepEqual(failed.slice(2, 4), ["panic", "two"]);
  client.close();
}

async function beginsNoSessionsInALoop() {
  const began = Date.now();
  const { client, states } = open("/unready");
  await until(() => states.filter((state) => state === "expired").length >= 5 || Date.now() > began + 5000, TIMEOUT, "it tries again");
  assert.ok(Date.now() > began + 1000, `five sessions within a second: ${states}`);
  client.close();
}

/** Each POST brings the client's latest credential, also beside an event stream. */
async function pushesWithItsLatestClaims() {
  const { client, heard, failed, subscribe } = open("/live", { parameters: () => ({ user: `ana-${transport}` }) });
  const room = subscribe("/room/claims");
  await room.push("demote");
  await until(() => heard.length === 1, TIMEOUT, "the user is demoted");
  await room.push("as a guest");
  await until(() => failed.length + heard.length > 1, TIMEOUT, "the push is decided");
  assert.deepEqual(heard, ["demote"]);
  client.close();
}

await run(120_000, async () => {
  const cases = [isSlowedAndStaysConnected, losesOnlyWhatHasPanicked, beginsNoSessionsInALoop];
  await Promise.all([...cases, ...(transport === "websocket" ? [] : [pushesWithItsLatestClaims])].map((play) => play()));
  return {};
});
