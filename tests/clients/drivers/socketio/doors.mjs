// The page and the Socket.IO client of `tests/external/grpc/doors.rs`. Both call `say` after the backend has spoken, and
// again as soon as their node is dead.

import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { readArguments, run, TIMEOUT, until, withoutRepeatsOfAKill } from "../../support/clients.mjs";

const { alone: [url] } = readArguments("drivers/socketio/doors.mjs URL", 1);
const { connect } = await import("../../../../src/server/script/exosphere.mjs");

const ROOM = "/room/7";
const SPEAKERS = ["backend", "grpc", "page", "post", "socket.io"];
const ALL = [...SPEAKERS.flatMap((who) => [`${who} before`, `${who} after`]), "post meanwhile"].sort();

const socketOf = (user, namespace = ROOM) => io(url + namespace, { query: { user }, forceNew: true, reconnectionDelay: 50, reconnectionDelayMax: 200 });
const once = (socket, name) => new Promise((resolve) => socket.once(name, resolve));
const pageOf = (user) => connect(`${url}/live?user=${user}`, { discover: false });

await run(180_000, async () => {
  await guardsHold();
  const [client, socket, inbox] = [pageOf("page"), socketOf("socket.io"), socketOf("socket.io", "/@me")];
  const room = client.subscribe(ROOM);
  const heard = { page: [], socket: [], inbox: [] };
  room.on("said", (text) => heard.page.push(text));
  socket.on("said", (text) => heard.socket.push(text));
  inbox.on("invited", (id) => heard.inbox.push(id));
  await Promise.all([room.ready, once(socket, "connect"), once(inbox, "connect")]);
  await assert.rejects(room.call("say", ""), { code: "empty", message: "Say something.", data: 1 });
  assert.deepEqual(await socket.emitWithAck("say", ""), { error: "empty", message: "Say something.", data: 1 });
  assert.equal((await socket.emitWithAck("say", 7)).error, "invalid_data");
  assert.equal((await socket.emitWithAck("shout", "a")).error, "unknown_event");
  console.log("subscribed");

  await until(() => heard.page.includes("backend before"), TIMEOUT, "the backend speaks");
  assert.deepEqual(await Promise.all([room.call("say", "before"), socket.emitWithAck("say", "before")]), [6, { data: 6 }]);
  console.log("answered");

  await until(() => heard.page.includes("post meanwhile") || (!socket.connected && client.state !== "connected"), TIMEOUT, "the node dies");
  assert.deepEqual(await Promise.all([room.call("say", "after"), socket.emitWithAck("say", "after", "a key")]), [5, { data: 5 }]);
  const hasAll = (texts) => ALL.every((text) => texts.includes(text));
  await until(() => hasAll(heard.page) && hasAll(heard.socket) && heard.inbox.length > 0, TIMEOUT, () => JSON.stringify(heard));
  assert.deepEqual([heard.page.sort(), withoutRepeatsOfAKill(heard.socket).sort(), heard.inbox], [ALL, ALL, [8]]);
  return {};
});

async function guardsHold() {
  const [stranger, reader] = [socketOf("stranger"), socketOf("reader")];
  const refusal = await once(stranger, "connect_error");
  assert.deepEqual(refusal.data, { error: "members_only", message: "Ask for an invitation." });
  assert.equal((await reader.emitWithAck("say", "no")).error, "forbidden");
  const pages = [pageOf("stranger"), pageOf("reader")];
  await assert.rejects(pages[0].subscribe(ROOM, { onError() {} }).ready, { code: "members_only" });
  await assert.rejects(pages[1].subscribe(ROOM).call("say", "no"), { code: "forbidden" });
  for (const client of [stranger, reader, ...pages]) client.close();
}
