// Known cases for listeners that wait: each holds up its own channel at most. `cases.mjs` runs them on each transport.

import assert from "node:assert/strict";
import { event } from "./app.mjs";
import { BOARD, REDUCERS } from "./board.mjs";

const SLOW = "/project/slow";
const QUICK = "/project/quick";
const never = () => new Promise(() => {});
const upTo = (length) => Array.from({ length }, (_, at) => at);

export const LISTENER_CASES = {
  async "a stuck listener costs only its channel, and the error names that"(world) {
    const page = await openRooms(world, never);
    for (const number of upTo(3)) {
      await page.emit(SLOW, number);
      await page.emit(QUICK, number);
      assert.deepEqual(page.quick, upTo(number + 1));
    }
    await world.clock.pass(60_000);
    assert.deepEqual([page.slow, world.cluster.unconfirmed, page.hellos.length], [[0], 3, 1]);
    assert.deepEqual(page.errors, [`a listener's promise has held up the channel ${SLOW} for 60000 ms`]);
  },

  async "polls that change nodes do not fetch a stuck channel again, and confirm the others"(world) {
    const { clock, cluster, line } = world;
    const page = await openRooms(world, (text) => text !== "next" && clock.sleep(10_000));
    const serve = cluster.request.bind(cluster);
    cluster.request = (request, to) => {
      if (request.method === "GET") request.query.set("X-Exosphere-Series", "unknown.0");
      return serve(request, to);
    };
    await page.emit(SLOW, "first");
    await page.emit(SLOW, "next");
    cluster.publish(SLOW, event("unheard", "x".repeat(100_000)));
    await page.emit(QUICK, 1);
    await clock.pass(1000);
    assert.deepEqual([page.quick, line.sent.down < 200_000], [[1], true]);
    await clock.pass(15_000);
    assert.deepEqual([page.slow, cluster.unconfirmed], [["first", "next"], 0]);
  },

  async "a stuck onMessage of the client holds up no channel, and nothing once it is removed"(world) {
    const page = await openRooms(world, never);
    const stop = page.client.on("message", never);
    await page.emit("/live", 1, 2);
    await page.emit(QUICK, 3);
    assert.deepEqual([page.heard.length, page.quick], [1, [3]]);
    stop();
    await world.clock.pass(7000);
    assert.deepEqual([page.heard.length, world.cluster.unconfirmed], [2, 0]);
  },

  async "a listener holds up nothing once it is removed"(world) {
    const page = await openRooms(world, () => {});
    const stuck = (source) => Object.assign(source, { stop: source.on("said", never) });
    const ways = [
      () => stuck(page.client.subscribe(BOARD)).stop,
      () => stuck(page.client.subscribe(BOARD)).unsubscribe,
      () => page.client.subscribe(BOARD, { onMessage: never }).unsubscribe,
      () => stuck(page.client.follow(BOARD, REDUCERS)).stop,
      () => stuck(page.client.follow(BOARD, REDUCERS)).close,
    ];
    const heard = [];
    page.client.subscribe(BOARD).on("said", (number) => void heard.push(number));
    for (const add of ways) {
      const remove = add();
      await world.clock.pass(1000);
      await page.emit(BOARD, 1, 2);
      await world.clock.pass(7000);
      await page.emit(BOARD, 3);
      remove();
      await world.clock.pass(70_000);
      assert.deepEqual([heard.splice(0), world.cluster.unconfirmed, page.errors], [[1, 2, 3], 0, []]);
    }
  },

  async "a reload repeats exactly what a listener has not finished"(world) {
    for (const awayMs of [0, 200_000]) {
      const options = { persist: `after ${awayMs}` };
      const page = await openRooms(world, (number) => number === 2 && never(), options);
      await page.emit(SLOW, 1, 2, 3);
      await page.emit(QUICK, 4);
      await world.clock.pass(7000);
      page.unload();
      await world.clock.pass(awayMs);
      const next = await openRooms(world, () => {}, options, page.tab);
      assert.deepEqual([page.quick, next.slow, next.quick], [[4], [2, 3], []]);
    }
  },

  async "a node that does not pause a topic fills only that channel, which later gets the rest"(world) {
    world.cluster.pausesTopics = false;
    const page = await openRooms(world, (text) => text === "wait" && world.clock.sleep(30_000));
    await page.emit(SLOW, "wait", ...upTo(20).map((number) => String(number).padEnd(1_000_000)));
    await page.emit(QUICK, 1);
    assert.deepEqual([page.quick, page.hellos.length], [[1], 1]);
    await world.clock.pass(40_000);
    assert.deepEqual([page.slow.slice(1).map(Number), page.hellos.length], [upTo(20), 2]);
    assert.deepEqual([world.cluster.unconfirmed, page.states], [0, ["connected"]]);
  },

  async "events that have reached the page come before the end, unless the listener is stuck"(world) {
    const { clock, cluster } = world;
    const ends = { refused: () => cluster.removePerson("ana", SLOW), closed: () => cluster.closeSessions("ana") };
    for (const [state, end] of Object.entries(ends)) {
      for (const ms of [50, 3000, 1e9]) {
        const page = await openRooms(world, () => clock.sleep(ms));
        for (const number of [1, 2, 3]) cluster.publish(SLOW, event("said", number));
        end();
        await clock.pass(10_000);
        assert.deepEqual(page.slow, ms === 1e9 ? [1, state] : [1, 2, 3, state]);
        assert.equal(page.client.state, state === "closed" ? "closed" : "connected");
        page.client.close();
      }
    }
  },

  async "the next user gets none of the waiting events, and waits for no promise from before"(world) {
    for (const endsSessions of [false, true]) {
      for (const ms of [1005, 1e9]) {
        world.browser.cookie = "ana";
        const page = await openRooms(world, (number) => number === 1 && world.clock.sleep(ms));
        await page.emit(SLOW, 1, 2);
        if (endsSessions) world.cluster.closeSessions("ana");
        await world.clock.pass(500);
        world.browser.cookie = "bob";
        page.client.renew();
        await world.clock.pass(1000);
        await page.emit(SLOW, 3);
        assert.deepEqual(page.slow, [1, 3]);
        page.client.close();
      }
    }
  },

  async "close ends the last events at once"(world) {
    const page = await openRooms(world, () => world.clock.sleep(2000));
    await page.emit(SLOW, 1, 2);
    world.cluster.closeSessions("ana");
    await world.clock.pass(100);
    page.client.close();
    await world.clock.pass(10_000);
    assert.deepEqual([page.slow, page.states], [[1, "closed"], ["connected", "closed"]]);
  },

  async "a listener of the history may await ready"(world) {
    const page = await openRooms(world, never);
    await page.emit(QUICK, 1, 2);
    const heard = [];
    const channel = page.client.subscribe(QUICK, { history: 2 });
    channel.on("said", (number) => channel.ready.then(() => heard.push(number)));
    await world.clock.pass(1000);
    assert.deepEqual([heard, channel.state], [[1, 2], "subscribed"]);
  },
};

/** Opens a page with two channels. The listener of the slow one returns what `wait` does. */
async function openRooms({ open, clock, cluster }, wait, options = {}, tab = undefined) {
  cluster.isApp = true;
  const [slow, quick, states] = [[], [], []];
  const page = await open({ ...options, onState: (state) => states.push(state) }, tab);
  const onState = (state) => state.startsWith("subscrib") || slow.push(state);
  page.client.subscribe(SLOW, { onState }).on("said", (data) => (slow.push(data), wait(data)));
  page.client.subscribe(QUICK).on("said", (data) => void quick.push(data));
  await clock.pass(1000);
  const emit = (topic, ...all) => {
    for (const data of all) cluster.publish(topic, event("said", data));
    return clock.pass(500);
  };
  return { ...page, slow, quick, states, emit };
}
