// Holds the stand-in of the seeded run to a real node: the same client gets the same frames from both.
//
//   node seeded/contract.mjs PROGRAM

import assert from "node:assert/strict";
import fs from "node:fs";
import { join } from "node:path";
import { run, TIMEOUT, until, WebSocket } from "../support/clients.mjs";
import { home, startNode } from "../support/processes.mjs";
import { Clock, Dice } from "./clock.mjs";
import { Cluster, RENEWAL_MS } from "./cluster.mjs";
import { Line } from "./line.mjs";

await run(200_000, async () => {
  const node = await startNode(process.argv[2]);
  const real = await converse({
    url: `${node.url}/rt/live`,
    WebSocket,
    fetch,
    revoke: () => fs.writeFileSync(join(home, "revoked"), ""),
    wait: (condition) => until(condition, RENEWAL_MS + TIMEOUT, "a frame comes"),
  });
  const clock = new Clock();
  const cluster = Object.assign(new Cluster(clock, new Dice(1)), { banned: new Set(["page /project/secret"]) });
  const ignore = () => {};
  const standIn = await converse({
    url: "http://site/live",
    ...new Line(clock, cluster).connect({ cookie: ignore, onAttempt: ignore, onStatus: ignore, onFrames: ignore }),
    revoke: () => clock.pass(5000),
    wait: async (condition) => {
      for (let steps = 0; !condition(); steps += 1) await (assert.ok(steps < RENEWAL_MS / 5, "the stand-in is silent"), clock.pass(10));
    },
  });
  assert.deepEqual(standIn, real);
  return { compared: real.length };
});

/** Returns what a client is told, without the names that differ from run to run. */
async function converse({ url, WebSocket, fetch, revoke, wait }) {
  const told = [];
  let count = 0;
  const address = (query) => `${url}?${new URLSearchParams({ "X-Exosphere-Postman": 1, ...query })}`;
  const open = async (query) => {
    const socket = Object.assign(new WebSocket(address({ "X-Exosphere-Closes": 1, ...query }).replace("http", "ws")), { frames: [], onerror() {} });
    socket.onmessage = ({ data }) => data.startsWith("{") && socket.frames.push(JSON.parse(data));
    socket.next = async (kind) => {
      await wait(() => socket.frames.some((frame) => kind in frame));
      const [frame] = socket.frames.splice(socket.frames.findIndex((frame) => kind in frame), 1);
      told.push(outline(frame));
      return frame;
    };
    socket.push = (id, text) => socket.send(JSON.stringify({ id, binary: Buffer.concat([Buffer.of(255), Buffer.from(`exosphere\0${text}`)]).toString("base64") }));
    socket.ask = async (request) => {
      socket.push(`ask:00000000000000aa.${++count}`, `r${JSON.stringify(request)}`);
      return JSON.parse((await socket.next("answer")).message);
    };
    socket.hello = await socket.next("hello");
    return socket;
  };
  const request = async (query, init) => {
    let answer;
    fetch(address(query), init).then(async (response) => (answer = { response, text: await response.text() }));
    await wait(() => answer !== undefined);
    const frames = answer.response.ok ? answer.text.split(/\r?\n/).filter((line) => line.includes("{")).map((line) => JSON.parse(line.replace(/^data:/, ""))) : [];
    told.push([answer.response.status, answer.response.headers.has("X-Atmosphere-error"), frames.map(outline)]);
    return frames;
  };

  const first = await open({ user: "page" });
  const [a] = await first.ask({ subscribe: ["/project/a", "@me", "/project/secret", "/live"].map((topic) => ({ topic })) });
  for (const number of [1, 2, 3]) {
    first.push(`00000000000000bb.${number}`, `t/project/a\nm${number}`);
    await first.next("id");
  }
  const [{ history }] = await first.ask({ subscribe: [{ topic: "/project/a", history: 2 }] });
  await first.ask({ subscribe: [{ topic: "/project/a", history: 2, before: history.start }] });
  first.push("00000000000000bb.4", "t/project/secret\nm4");
  await first.next("answer");

  // The session goes on elsewhere, and gets again what was not confirmed. Another user gets another one.
  const session = { "X-Atmosphere-tracking-id": first.hello.session };
  await open({ user: "bob", ...session });
  const second = await open({ user: "page", ...session });
  await first.next("close");
  await second.next("id");

  // A new session continues at a position, until its credential is revoked.
  const third = await open({ user: "page", token: "revoked", until: 4000 });
  await third.ask({ subscribe: [{ topic: "/project/a", position: a.position, seen: [history.messages[0].id] }] });
  await third.next("id");
  await revoke();
  await third.ask({ subscribe: [{ topic: "/project/b" }] });
  third.push("00000000000000bb.1", "t/project/a\nlate");
  await third.next("answer");
  await third.next("answer"); // This client ignores the request to renew, so the refusal takes a minute.

  const polls = { user: "ana", "X-Atmosphere-Transport": "long-polling" };
  const [hello] = await request(polls);
  const own = { user: "ana", "X-Atmosphere-tracking-id": hello.session };
  const post = { method: "POST", body: '{"id":"00000000000000cc.1","message":"posted"}' };
  await request(own, post);
  await request({ ...polls, ...own, "X-Exosphere-Series": `${hello.series}.1` });
  await request({ ...polls, ...own, "X-Exosphere-Series": `${hello.series}.1` });
  await request({ ...own, user: "bob" }, post);
  for (const asked of [{ "X-Exosphere-State": "none" }, { "X-Exosphere-State": 0 }, { "X-Exosphere-State": 0, user: "bob" }]) await request({ ...own, "X-Exosphere-Channel": "/list/a", ...asked });
  await request({ "X-Atmosphere-Transport": "sse" });
  for (const who of [{}, { user: "ana" }]) await request({ ...who, "X-Atmosphere-Transport": "websocket" });

  // A client that asks for them gets the size of the cluster, and a long frame in parts.
  const last = await open({ user: "ana", "X-Exosphere-Cluster": "site", "X-Exosphere-Parts": 1 });
  await last.ask({ subscribe: [{ topic: "/project/long" }] });
  let kinds = "";
  last.onmessage = ({ data }) => (kinds += data[0].replace("{", ""));
  last.push("00000000000000dd.1", `t/project/long\n${"x".repeat(40_000)}`);
  await wait(() => kinds.endsWith("="));
  told.push(kinds);
  for (const user of ["ana", "bob"]) await request({ user, "X-Atmosphere-tracking-id": last.hello.session }, { method: "POST" });

  // A probe needs no user. A client of another cluster is refused.
  for (const cluster of [last.hello.cluster.id, "another"]) await request({ "X-Exosphere-Postman": "probe", "X-Exosphere-Cluster-Id": cluster });
  await request({ ...polls, "X-Exosphere-Cluster-Id": "another" });

  // A later session answers a test, and does not accept again what an earlier one has.
  const later = await open({ user: "ana" });
  await later.ask({ subscribe: [], unsubscribe: [] });
  later.frames.length = 0;
  for (const id of ["00000000000000dd.1", "00000000000000dd.2"]) {
    later.send(JSON.stringify({ id, message: "again", was: `${third.hello.session} ${last.hello.session}` }));
    await later.next("ack");
  }
  return told;
}

function outline(value) {
  const names = ["session", "node", "user", "id", "answer", "at", "ack", "position", "start", "next", "series", "order", "time"];
  const outlined = Object.entries(value).filter(([name]) => name !== "cause").map(([name, field]) => {
    if (names.includes(name) || (name === "cluster" && "busy" in value)) return [name, typeof field];
    const inner = name === "message" && "answer" in value ? JSON.parse(field) : field;
    return [name, typeof inner === "object" ? outline(inner) : inner];
  });
  return Object.fromEntries(outlined);
}
