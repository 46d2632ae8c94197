// Records what the script of a release saves in a browser, as `tests/released/saved/COMMIT.json`.
//
//   node seeded/record-saved-pages.mjs COMMIT [--path src/server/script]
//
// Two tabs of one user run that script in the simulated browser. They read a message of their path, and one of a channel.
// Then the line dies, they write in each way that the script has, and they close.

import { writeFileSync } from "node:fs";
import { readArguments, run } from "../support/clients.mjs";
import { checkOutScript } from "../support/released-script.mjs";
import { event } from "./app.mjs";
import { BOARD, REDUCERS } from "./board.mjs";
import { compile } from "./browser.mjs";
import { FIXTURES, PERSIST, ROOM } from "./saved-page-cases.mjs";
import { newWorld } from "./world.mjs";

const { alone: [commit], named } = readArguments("seeded/record-saved-pages.mjs COMMIT [--path src/server/script]", 1);

await run(60_000, async () => {
  const { open, clock, cluster, line, browser } = newWorld(await compile(checkOutScript(commit, named.path)));
  cluster.isApp = true;
  const pages = [await open(PERSIST), await open(PERSIST)];
  const writers = pages.map(({ client }) => writersOf(client));
  await clock.pass(1000);
  const topics = pages[0].client.subscribe ? ["/live", ROOM] : ["/live"];
  for (const topic of topics) cluster.publish(topic, "read");
  await clock.pass(1000);

  line.set("dead");
  const unsent = [];
  for (const [at, ways] of writers.entries()) {
    for (const [way, write] of Object.entries(ways)) {
      const before = browser.storage.contents.indexedDB.length;
      write(`${way} ${at}`);
      await clock.pass(100);
      // Not each script saves changes.
      if (browser.storage.contents.indexedDB.length > before) unsent.push(`${way} ${at}`);
    }
  }
  // IndexedDB has no time to store this one. A script that keeps no copy in localStorage loses it.
  pages[1].client.push("last push 1");
  if (browser.storage.text.includes("last push 1")) unsent.push("last push 1");
  const tabs = pages.map(({ client, tab }) => ({ session: client.session, sessionStorage: tab }));
  for (const page of pages) page.unload();

  const read = topics.flatMap((topic) => cluster.log(topic)).map(({ topic, id }) => ({ topic, id }));
  const fixture = { read, unsent, tabs, ...browser.storage.contents };
  writeFileSync(new URL(`${commit}.json`, FIXTURES), `${JSON.stringify(fixture, null, 2)}\n`);
  return { unsent: unsent.length };
});

/** @type {(client: any) => Record<string, (text: string) => unknown>} Returns the ways in which a client can write. */
function writersOf(client) {
  const ways = { push: (text) => client.push(text) };
  const room = client.subscribe?.(ROOM, { onMessage() {} });
  if (room) ways["channel push"] = (text) => room.push(event("say", text));
  if (room?.call) {
    const board = client.follow(BOARD, REDUCERS);
    ways.call = (text) => room.call("say", text);
    ways.change = (text) => board.change("add", text);
  } else if (client.follow) {
    // A script without calls has one reducer, and sends a change as it is.
    const board = client.follow(BOARD, (rows) => rows);
    ways.change = (text) => board.change(["add", text]);
  }
  return ways;
}
