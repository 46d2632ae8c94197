// Known cases in which today's script opens what the script of each release has saved. `cases.mjs` runs them.
//
// `record-saved-pages.mjs` has made each file of `tests/released/saved`, by running the script of the commit that names
// the file. Add one for each release, and never change one. Beside the browser's storage, a file has the messages that
// its tabs have `read`, and the texts that they have left `unsent`.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";

export const FIXTURES = new URL("../../released/saved/", import.meta.url);
export const PERSIST = { persist: "chat" };
export const ROOM = "/project/a";

/**
 * @typedef {ReturnType<typeof import("./world.mjs").newWorld>} World
 * @typedef {object} Recording
 * @property {{ topic: string, id: string }[]} read
 * @property {string[]} unsent Each text ends with the number of its tab.
 * @property {{ session: string, sessionStorage: Record<string, string> }[]} tabs
 * @typedef {Recording & World["browser"]["storage"]["contents"]} Fixture
 */

/** @type {Record<string, (world: World, fixture: Fixture) => Promise<void>>} */
const CASES = {
  async "reloaded tabs resume their sessions, and send what they have left"(world, fixture) {
    const missed = restore(world, fixture, fixture.tabs);
    for (const { session, sessionStorage } of fixture.tabs) {
      const page = await visit(world, sessionStorage);
      assert.deepEqual(page, { session, heard: missed, troubles: [] });
    }
    checkSent(world, fixture);
  },

  async "the next visit continues a tab, and sends what all have left"(world, fixture) {
    const missed = restore(world, fixture, fixture.tabs);
    const { session, ...page } = await visit(world, {});
    assert.ok(fixture.tabs.some((tab) => tab.session === session), `${session} is new`);
    assert.deepEqual(page, { heard: missed, troubles: [] });
    checkSent(world, fixture);
  },

  async "after the sessions have expired, a channel goes on from its position, and all that has a user is sent"(world, fixture) {
    const missed = restore(world, fixture, []);
    const { heard, troubles } = await visit(world, fixture.tabs[0].sessionStorage);
    // Without a saved user, only the session could show whose pushes they are. The page reports them instead.
    const hasUsers = fixture.indexedDB.every(({ value }) => value.user !== undefined);
    const reports = hasUsers ? [] : fixture.unsent.map(() => "the client is another user now");
    // The path's message is lost with the session.
    const gap = { topic: "/live", from: "", to: "" };
    assert.deepEqual([heard, troubles], [missed.filter((text) => text.endsWith(ROOM)), [...reports, gap]]);
    checkSent(world, hasUsers ? fixture : { ...fixture, unsent: [] });
  },
};

export const SAVED_PAGE_CASES = {};
for (const file of readdirSync(FIXTURES)) {
  for (const [name, check] of Object.entries(CASES)) {
    SAVED_PAGE_CASES[`${name}, with ${file}`] = (world) => check(world, JSON.parse(readFileSync(new URL(file, FIXTURES), "utf8")));
  }
}

/**
 * Fills the browser's storage, and gives the cluster the sessions of `keptTabs`. No node has had a confirmation of what
 * the tabs have read, and each topic has one more message. Returns those.
 * @type {(world: World, fixture: Fixture, keptTabs: Fixture["tabs"]) => string[]}
 */
function restore({ browser, cluster }, fixture, keptTabs) {
  const topics = fixture.read.map(({ topic }) => topic);
  browser.storage.restore(fixture);
  cluster.isApp = true;
  for (const { session } of keptTabs) cluster.addSession(session, "ana", topics.filter((topic) => topic === ROOM));
  // The recording has given its first numbers to the sessions.
  for (const _ of fixture.tabs) cluster.publish("/elsewhere", "other");
  for (const { topic, id } of fixture.read) cluster.publish(topic, `read in ${topic}`, undefined, { id });
  for (const topic of topics) cluster.publish(topic, `missed in ${topic}`);
  return topics.map((topic) => `missed in ${topic}`);
}

/**
 * Loads a page that reads its path and the room. Returns what it gets of the messages of `restore`.
 * @type {(world: World, sessionStorage: Record<string, string>) => Promise<{ session: string, heard: string[], troubles: unknown[] }>}
 */
async function visit({ load, browser, clock }, sessionStorage) {
  const heard = [];
  const troubles = [];
  const report = (trouble) => void troubles.push(trouble);
  const reading = { onMessage: (text) => void heard.push(text), onGap: report, onError: report };
  const { loaded } = load(Object.assign(browser.openTab(), sessionStorage), false);
  const client = loaded.connect("/live", { ...PERSIST, ...reading, onAckFailed: ({ error }) => report(error?.message) });
  client.subscribe(ROOM, reading);
  await clock.pass(10_000);
  return { session: client.session, heard: heard.filter((text) => /^(read|missed) in/.test(text)).sort(), troubles };
}

/** @type {(world: World, fixture: Fixture) => void} Checks that each text is handled once, and is no longer stored. */
function checkSent({ browser, cluster }, { unsent, tabs }) {
  const pushes = cluster.handled.map(({ text }) => text);
  const changes = [...cluster.board.stored].flatMap(([text, times]) => Array(times).fill(text));
  assert.deepEqual([...pushes, ...changes].sort(), unsent.toSorted());
  for (const at of tabs.keys()) {
    for (const kind of [/^(last )?push/, /^(channel push|call)/]) {
      const isInQueue = (text) => kind.test(text) && text.endsWith(` ${at}`);
      assert.deepEqual(pushes.filter(isInQueue), unsent.filter(isInQueue));
    }
  }
  const { localStorage, indexedDB } = browser.storage.contents;
  assert.deepEqual([indexedDB, Object.keys(localStorage).filter((key) => key.startsWith("exosphere.push."))], [[], []]);
}
