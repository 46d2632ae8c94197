// Stock AtmosphereRooms and MessageHistorySync of atmosphere.js 5.0.45 on two nodes, with clients that speak
// the dialect of Atmosphere's servers: join, presence, typing, messages to all and to one, and history.

import { createRequire } from "node:module";

import { atmosphere, check, logger, TIMEOUT, post, readArguments, run, subscribe, until, VERSIONS } from "../../support/clients.mjs";

const { AtmosphereRooms } = await import("atmosphere.js/room");
const { MessageHistorySync } = await import("atmosphere.js/history");

const { alone } = readArguments("drivers/atmosphere/rooms-protocol.mjs URL_A URL_B", 2);
const [a, b] = alone;
const { version } = createRequire(import.meta.url)("../../node_modules/atmosphere.js/package.json");

await run(300_000, async () => {
  check(version === VERSIONS[5], version);
  logger.setLevel?.("silent");
  const ana = await enter(a, "ana", { name: "Ana" });
  await until(() => ana.heard.includes("joined ana"), TIMEOUT, "ana joins");
  await replicated(a, b);
  const bob = await enter(b, "bob");
  await until(() => bob.heard.includes("joined ana,bob") && ana.heard.includes("join bob"), TIMEOUT, () => `${ana.heard} ${bob.heard}`);
  check(bob.room.members.get("ana").info.name === "Ana", "bob knows ana's name");
  const cid = await speak(a, "cid");
  await until(() => cid.last("join_ack")?.members.length === 3, TIMEOUT, () => JSON.stringify(cid.frames));
  await until(() => [ana, bob].every(({ heard }) => heard.includes("join cid")), TIMEOUT, "both see cid");

  ana.room.setTyping(true);
  ana.room.broadcast({ text: "hello" });
  await until(() => bob.heard.includes('ana says {"text":"hello"}'), TIMEOUT, () => String(bob.heard));
  await until(() => cid.last("message")?.from === "ana", TIMEOUT, () => JSON.stringify(cid.frames));
  await until(() => bob.heard.includes("ana types true") && cid.last("typing")?.memberId === "ana", TIMEOUT, "ana types");
  cid.say({ type: "broadcast", data: "hi all" });
  await until(() => [ana, bob].every(({ heard }) => heard.includes('cid says "hi all"')), TIMEOUT, "both hear cid");
  bob.room.sendTo("ana", "psst");
  cid.say({ type: "direct", targetId: "bob", data: "pst" });
  await until(() => ana.heard.includes('bob says "psst"') && bob.heard.includes('cid says "pst"'), TIMEOUT, () => `${ana.heard} ${bob.heard}`);
  check(!ana.heard.some((it) => it.startsWith("ana says")), "ana does not hear itself");
  check(!cid.frames.some(({ data }) => data === "psst"), "cid does not hear what is for ana");
  bob.room.sendTo("nobody", "?");
  cid.say({ type: "direct", targetId: "nobody", data: "?" });
  await until(() => cid.last("error")?.data === "Member not found: nobody", TIMEOUT, () => JSON.stringify(cid.frames));

  // A member who rejoins gets the messages that it missed, and none twice.
  const sync = new MessageHistorySync();
  for (const frame of cid.frames) sync.observe(frame);
  check(sync.lastSeenId > 0, "messages have numbers");
  await cid.end();
  await until(() => [ana, bob].every(({ heard }) => heard.includes("leave cid")), TIMEOUT, "cid leaves");
  for (const text of ["one", "two", "three"]) bob.room.broadcast(text);
  await until(() => ana.heard.includes('bob says "three"'), TIMEOUT, "ana hears bob");
  const back = await speak(b, "cid", { sinceId: sync.lastSeenId });
  const missed = () => back.frames.filter(({ type }) => type === "message").map(({ data }) => data);
  await until(() => missed().includes("three"), TIMEOUT, () => JSON.stringify(back.frames));
  bob.room.broadcast("four");
  await until(() => missed().includes("four"), TIMEOUT, "cid hears what is new");
  // The replay includes cid's own "hi all", because cid sent that after the last message that it saw.
  check(missed().join() === "hi all,one,two,three,four", missed().join());

  bob.room.leave();
  await until(() => ana.heard.includes("leave bob") && !ana.room.members.has("bob"), TIMEOUT, "bob leaves");
  await Promise.all([ana.rooms.leaveAll(), bob.rooms.leaveAll(), back.end()]);
  return { version };
});

/** Waits until the node `to` has all that the node `from` has done so far. Operations of a node arrive in order. */
async function replicated(from, to) {
  const heard = [];
  const client = await subscribe(5, new URL("/chat/probe", to).href, { message: (text) => heard.push(text) }, { reconnect: false });
  client.push("here");
  await until(() => heard.includes("here"), TIMEOUT, "a client hears itself");
  await post(new URL("/chat/probe", from).href, "probe");
  await until(() => heard.includes("probe"), TIMEOUT, "a probe reaches the other node");
  await client.close();
}

/** Joins by `AtmosphereRooms`. */
async function enter(url, id, info) {
  const heard = [];
  const rooms = new AtmosphereRooms(atmosphere, { url, transport: "websocket", enableProtocol: true, trackMessageLength: true });
  const room = await rooms.join("lobby", { id, ...(info && { info }) }, {
    joined: (_, members) => heard.push(`joined ${members.map((member) => member.id).sort()}`),
    join: ({ member }) => heard.push(`join ${member.id}`),
    leave: ({ member }) => heard.push(`leave ${member.id}`),
    typing: ({ memberId, typing }) => heard.push(`${memberId} types ${typing}`),
    message: (data, member) => heard.push(`${member.id} says ${JSON.stringify(data)}`),
  });
  return { heard, room, rooms };
}

/** Joins in the dialect of Atmosphere's servers. */
async function speak(url, memberId, more = {}) {
  const frames = [];
  const client = await subscribe(5, url, { message: (text) => frames.push(JSON.parse(text)) }, { reconnect: false });
  const say = (frame) => client.push(JSON.stringify({ room: "lobby", ...frame }));
  say({ type: "join", memberId, ...more });
  /** Ends the session with a close request, because closing the socket does not end it. */
  const end = async () => {
    client.close();
    const asked = new URLSearchParams({ "X-Atmosphere-tracking-id": client.record.named[0], "X-Atmosphere-Transport": "close" });
    const answer = await fetch(`${url}?${asked}`);
    check(answer.ok, `the session ends with ${answer.status}`);
  };
  return { frames, say, end, last: (type) => frames.findLast((frame) => frame.type === type) };
}
