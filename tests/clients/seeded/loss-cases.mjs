// Known cases for losses that a page must not hide: gaps, and calls at an unload. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { event } from "./app.mjs";
import { ALL_REDUCERS, BOARD } from "./board.mjs";

const ROOM = "/project/a";

/** Keeps the pages away until their sessions have expired. Meanwhile, the topic gets an event that it does not keep. */
async function missEvent({ clock, cluster, line }, topic) {
  cluster.unkept.add(topic);
  line.set("down");
  await clock.pass(130_000);
  cluster.publish(topic, event("said", "missed"));
  line.set(null);
  await clock.pass(20_000);
}

/** Lets each page of history say that it has a hole. */
function markHoles(cluster) {
  const write = cluster.page.bind(cluster);
  cluster.page = (...args) => ({ ...write(...args), gap: true });
}

/** Mounts a hook. Returns what it has returned last, and the codes of the client's errors. */
async function mountHook({ mount }, use) {
  const seen = { result: undefined, codes: [] };
  const onError = ({ code }) => code === undefined || seen.codes.push(code);
  await mount((hooks) => (seen.result = use(hooks)), () => ({ onError })).render({});
  return seen;
}

async function say({ clock, cluster }, ...all) {
  for (const data of all) cluster.publish(ROOM, event("said", data));
  await clock.pass(1000);
}

const gapsIn = (errors) => errors.filter((message) => /may be lost/.test(message)).map((message) => /\/\S+/.exec(message)[0]);
const dataOf = ({ events }) => events.map(({ data }) => data);

export const LOSS_CASES = {
  async "a gap reaches the nearest onError, unless the channel has onGap"(world) {
    const { client, errors } = await world.open({ onMessage: undefined });
    const own = [];
    client.subscribe(ROOM);
    client.subscribe(ROOM, { onError: ({ code, topic }) => own.push([code, topic]) });
    client.subscribe(ROOM, { onGap: ({ topic }) => own.push(topic) });
    await world.clock.pass(1000);
    await missEvent(world, ROOM);
    assert.deepEqual([gapsIn(errors), own], [[ROOM], [["gap", ROOM], ROOM]]);
  },

  async "an expired session is a gap for a page that listens to its own path"(world) {
    let gaps = 0;
    const [plain, handling] = [await world.open(), await world.open({ onGap: () => (gaps += 1) })];
    await missEvent(world, "/live");
    assert.deepEqual([gapsIn(plain.errors), gapsIn(handling.errors), gaps], [["/live"], [], 1]);
  },

  async "a gap in a state is an error only for a follower with listeners"(world) {
    const { client } = await world.open();
    const errors = [];
    const follow = (name, options) => client.follow(BOARD, ALL_REDUCERS, { ...options, onError: ({ code }) => errors.push([name, code]) });
    follow("state");
    follow("listening").on("said", () => {});
    follow("handling", { onGap() {} }).on("said", () => {});
    await world.clock.pass(1000);
    await missEvent(world, BOARD);
    assert.deepEqual(errors, [["listening", "gap"]]);
  },

  async "a gap is an error for the hooks that have events, and for no other"(world) {
    const on = { said() {} };
    const all = [];
    for (const use of [
      ({ useChannel }) => useChannel(BOARD),
      ({ useSharedState }) => useSharedState(BOARD, ALL_REDUCERS, { on }),
      ({ useChannel }) => useChannel(BOARD, { onGap() {} }),
      ({ useSharedState }) => useSharedState(BOARD, ALL_REDUCERS, { on, onGap() {} }),
      ({ useSharedState }) => useSharedState(BOARD, ALL_REDUCERS),
      ({ usePresence }) => usePresence(BOARD),
    ]) all.push(await mountHook(world, use));
    await missEvent(world, BOARD);
    assert.deepEqual(all.map(({ codes }) => codes), [["gap"], ["gap"], [], [], [], []]);
  },

  async "a hook without a history says that its list has a gap"(world) {
    const seen = await mountHook(world, ({ useChannel }) => useChannel(ROOM));
    await say(world, 1);
    assert.equal(seen.result.hasGap, false);
    await missEvent(world, ROOM);
    await say(world, 3);
    assert.deepEqual([dataOf(seen.result), seen.result.hasGap], [[1, 3], true]);
  },

  async "a hook with a history loads it again after a gap, and its listeners hear nothing twice"(world) {
    const heard = [];
    const on = { said: (data) => void heard.push(data) };
    const seen = await mountHook(world, ({ useChannel }) => useChannel(ROOM, { history: 3, keep: 4, on }));
    await say(world, 1, 2, 3);
    const missing = missEvent(world, ROOM);
    // The client is told of a gap, and the history has the event by the time that it asks.
    const write = world.cluster.page.bind(world.cluster);
    world.cluster.page = (...args) => (world.cluster.unkept.clear(), write(...args));
    await missing;
    assert.deepEqual([dataOf(seen.result), seen.result.hasGap], [[2, 3, "missed"], false]);
    await say(world, 5, 6);
    assert.deepEqual([dataOf(seen.result), heard], [[3, "missed", 5, 6], [1, 2, 3, 5, 6]]);
  },

  async "a hook drops the events before a gap if the history has lost them"(world) {
    const seen = await mountHook(world, ({ useChannel }) => useChannel(ROOM, { history: 50 }));
    await say(world, 1);
    await missEvent(world, ROOM);
    await say(world, 3);
    assert.deepEqual([dataOf(seen.result), seen.result.hasGap, seen.codes], [[3], false, ["gap"]]);
  },

  async "a hook's older page from before a gap does not join its new list"(world) {
    await say(world, 1, 2, 3);
    const seen = await mountHook(world, ({ useChannel }) => useChannel(ROOM, { history: 1 }));
    const write = world.cluster.page.bind(world.cluster);
    world.cluster.page = (topic, limit, before) => {
      const page = write(topic, limit, before);
      if (!before) return page;
      // The history is lost while this page is on its way.
      world.cluster.page = write;
      world.cluster.unkept.add(ROOM);
      world.cluster.write({ gap: ROOM, from: "p1", to: page.start });
      return page;
    };
    seen.result.older();
    await world.clock.pass(1000);
    await say(world, 5);
    assert.deepEqual(dataOf(seen.result), [5]);
  },

  async "a history with a hole says so, on a page and in a hook"(world) {
    await say(world, 1, 3);
    markHoles(world.cluster);
    const { client, errors } = await world.open();
    const paging = client.subscribe(ROOM).history();
    const seen = await mountHook(world, ({ useChannel }) => useChannel(ROOM, { history: 50 }));
    assert.deepEqual([(await paging).hasGap, gapsIn(errors)], [true, [ROOM]]);
    assert.deepEqual([dataOf(seen.result), seen.result.hasGap], [[1, 3], true]);
  },

  async "a page listens to its unload only while a call is neither acknowledged nor saved"({ open, clock, cluster, line }) {
    cluster.isApp = true;
    for (const { options, callOptions, asks } of [
      { options: {}, asks: true },
      { options: { loseCallsOnUnload: true }, asks: false },
      { options: { persist: "saved" }, asks: false },
      { options: { persist: "timed" }, callOptions: { timeout: 60_000 }, asks: true },
    ]) {
      const { client, unloadListeners } = await open(options);
      const room = client.subscribe(ROOM);
      const counts = [unloadListeners()];
      line.set("down");
      const answered = room.call("say", "hello", callOptions).then(() => counts.push(unloadListeners()));
      await clock.pass(1000);
      counts.push(unloadListeners());
      line.set(null);
      await clock.pass(10_000);
      await answered;
      room.call("say", "last", callOptions).catch(() => {});
      client.close();
      assert.deepEqual([...counts, unloadListeners()], [0, Number(asks), 0, 0]);
    }
  },

  async "a page that cannot save its calls listens to its unload"({ open, browser, line }) {
    browser.hasLocks = false;
    line.set("down");
    const { client, unloadListeners } = await open({ persist: "chat" });
    client.push("hello");
    assert.equal(unloadListeners(), 1);
  },

  async "a page whose storage is full listens to its unload"({ open, clock, browser, line }) {
    const { client, unloadListeners } = await open({ persist: "chat" });
    browser.storage.onWrite = () => assert.fail("the storage is full");
    for (const text of ["first", "second"]) {
      line.set("down");
      client.push(text);
      await clock.pass(1000);
      assert.equal(unloadListeners(), 1);
      line.set(null);
      await clock.pass(10_000);
      assert.equal(unloadListeners(), 0);
    }
  },

  async "atmosphere.js closes no plugged client while the browser may ask about its pushes"({ open, clock, line, handled }) {
    const page = await open();
    const atmosphere = { closeAll() {} };
    const plugged = page.loaded.plug(atmosphere, { url: "/live" });
    await clock.pass(1000);
    line.set("down");
    plugged.push("hello");
    page.during("beforeunload", () => atmosphere.closeAll());
    assert.equal(page.unloadListeners(), 1);
    line.set(null);
    await clock.pass(10_000);
    assert.deepEqual(handled(), ["ana: hello"]);
  },
};
