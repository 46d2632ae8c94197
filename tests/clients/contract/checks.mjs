// What several rows of the table share.

import assert from "node:assert/strict";
import { sleep, within } from "../support/clients.mjs";

export const TEXTS = Array.from({ length: 30 }, (_, number) => `text ${number}`);

/** Returns "done" or the error's message, for a call that a row awaits later. */
export const outcome = (call) => call.then(() => "done", (error) => error.message);

/** The HTTP requests of a client. `prepare` returns a function that makes the request and checks its result. */
export const REQUESTS = [
  {
    name: "a page of history",
    kind: "history",
    async prepare(scene, client) {
      await scene.echoes(client);
      return () => client.history(5);
    },
  },
  {
    name: "a channel's page",
    kind: "history",
    async prepare(scene, client) {
      const channel = await client.subscribe(await scene.room("old"));
      return async () => assert.deepEqual((await channel.history(5)).texts, ["old"]);
    },
  },
  {
    name: "a load of state",
    kind: "state",
    prepare: async (scene, client) => async () => scene.sees((await client.follow(scene.list("a"))).items, ["a"]),
  },
  { name: "a post", kind: "post", prepare: async (scene, client) => () => scene.echoes(client) },
];

/** Stores a list, and publishes its last item as a change. Returns that message. */
export async function commit(scene, topic, items) {
  const change = JSON.stringify({ version: items.length, change: ["added", items.at(-1)] });
  scene.store(topic, items);
  await scene.publish(topic, change);
  return change;
}

export async function allPages(holder, before) {
  const { texts, start, hasOlder } = await holder.history(2, before);
  return hasOlder ? [...(await allPages(holder, start)), ...texts] : texts;
}

export async function startWithPublicUrl(scene) {
  const line = await scene.line(0);
  const node = await scene.cluster.start(line.url);
  line.target = node.port;
  return { node, line };
}

/** Ends the client's node. Checks that the session goes on at `next` within `ms`, misses nothing, and makes its requests there. */
export async function movesOn(scene, end, next, ms) {
  const { client } = scene;
  const room = await scene.room("old");
  const channel = await client.subscribe(room);
  const list = await client.follow(scene.list("a"));
  const { session } = await client.facts();
  const busy = await client.subscribe(await scene.room());
  const pushes = TEXTS.map((text) => outcome(busy.push(text)));
  await pushes[0];
  const ended = Promise.all([end(), scene.publish(room, "meanwhile")]);
  const [page] = await within(ms, "the client goes on", Promise.all([
    channel.history(5),
    scene.shows({ node: next.id, session }),
    scene.sees(channel.heard, ["meanwhile"]),
  ]));
  assert.deepEqual(page.texts, ["old"]);
  await scene.sees(busy.heard, TEXTS.map((text) => `${scene.user}: ${text}`));
  await list.change("b");
  await scene.sees(list.items, ["a", "b"]);
  for (const { prepare } of REQUESTS) await (await prepare(scene, client))();
  await ended;
}

/** Kills the client's node, and checks that the client finds no other in the time that discovery would take. */
export async function staysAway(scene, node) {
  await scene.echoes(scene.client);
  await node.kill();
  await scene.reports("interrupted");
  await sleep(3000);
  assert.equal((await scene.client.facts()).node, node.id);
}

export function carried(scene, direction) {
  return scene.lines.reduce((sum, line) => sum + line.bytes[direction], 0);
}

/** Runs `transfer` at 16 KB/s. Checks that the lines carry its bytes once, and that the client keeps its connection. */
export async function passesOnce(scene, direction, bytes, transfer) {
  const hellos = () => scene.lines.flatMap((line) => line.downloaded.match(/"hello":/g) ?? []).length;
  const connections = hellos();
  for (const line of scene.lines) line.bytesPerSecond = 16_000;
  await transfer();
  // A second copy would be ahead of this echo.
  await scene.echoes(scene.client);
  assert.ok(carried(scene, direction) < 1.1 * bytes, `the line has carried ${carried(scene, direction)} bytes`);
  assert.equal(hellos(), connections, "the client has connected again");
  assert.deepEqual([...scene.reported("interrupted"), ...scene.reported("error")], []);
}
