// Known cases for calls that wait only for their own channel, are given up, or are a page's last.
// `cases.mjs` runs them on each transport.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { reactive, ref } from "@vue/reactivity";
import { event, watch } from "./app.mjs";
import { BOARD, REDUCERS } from "./board.mjs";

const SLOW = "/project/slow";
const QUICK = "/project/quick";
const ADDED = "/poll/7";

export const SENDING_CASES = {
  async "300 calls behind a slow handler hold up no other channel, and keep their order across a reload"(world) {
    const page = await openRooms(world, { persist: "chat" });
    for (const text of numbers(300)) watch(world, page.slow.call("say", text));
    await checkOthersGoOn(world, page.client);
    page.unload();
    await checkOthersGoOn(world, (await world.open({ persist: "chat" }, page.tab)).client);
    await world.clock.pass(150_000);
    world.cluster.slowHandlers.clear();
    await world.clock.pass(10_000);
    assert.deepEqual(said(world), numbers(300));
  },

  async "slow and failing guards hold up no other channel"(world) {
    const { client } = await openRooms(world);
    world.cluster.slowGuards.set("/project/a", 60_000);
    world.cluster.failing.set("/project/b", 0).set("/project/c", 3000);
    for (const room of "abc") watch(world, client.subscribe(`/project/${room}`).call("ping"));
    await checkOthersGoOn(world, client);
    await world.clock.pass(20_000);
    world.cluster.failing.set("/project/d", 0);
    world.clock.after(300, () => world.cluster.failing.delete("/project/d"));
    const ready = watch(world, client.subscribe("/project/d").ready);
    await world.clock.pass(1500);
    assert.ok(ready.isSettled, "a channel has its own backoff");
  },

  async "a channel with a long backlog shares the window"(world) {
    const { slow, quick } = await openRooms(world);
    world.cluster.slowHandlers.clear();
    world.line.latencyMs = 100;
    for (const text of numbers(300)) watch(world, slow.call("say", text));
    const calls = watch(world, Promise.all(numbers(10).map(() => quick.call("ping"))));
    await world.clock.pass(1000);
    assert.ok(calls.isSettled);
  },

  async "a call or a change does not begin after its timeout, even if its page is gone"(world) {
    const page = await openRooms(world, { persist: "chat" });
    const list = page.client.follow(BOARD, REDUCERS);
    world.cluster.slowHandlers.set(BOARD, 4000);
    await world.clock.pass(1000);
    for (const timeout of [1000, 3900, 4100, Infinity]) {
      watch(world, page.slow.call("say", `${timeout}`, { timeout }));
      watch(world, list.change("add", `${timeout}`, { timeout }));
    }
    await world.clock.pass(500);
    page.unload();
    await world.clock.pass(20_000);
    const begun = (name) => world.cluster.begun.filter(({ topic }) => topic === name).map(({ data }) => data);
    assert.deepEqual([SLOW, BOARD].map(begun), Array(2).fill(["1000", "4100", "Infinity"]));
  },

  async "an expired call corrects the page's estimate of the node's clock"(world) {
    const { quick } = await openRooms(world);
    world.cluster.epoch += 60_000;
    const first = watch(world, quick.call("ping", null, { timeout: 5000 }));
    await world.clock.pass(1000);
    const second = watch(world, quick.call("ping", null, { timeout: 5000 }));
    await world.clock.pass(1000);
    assert.deepEqual([first.error?.name, second.answer], ["TimeoutError", null]);
  },

  async "a signal withdraws the calls that have not begun, also after a reconnect, and keeps no listener"(world) {
    const page = await openRooms(world, { persist: "chat" });
    const { clock, line } = world;
    const list = page.client.follow(BOARD, REDUCERS);
    const controller = new AbortController();
    const { signal } = controller;
    page.quick.call("ping", null, { signal });
    await clock.pass(1000);
    assert.equal(getEventListeners(signal, "abort").length, 0);
    const calls = numbers(40).map((text) => watch(world, page.slow.call("say", text, { signal })));
    await clock.pass(200);
    line.set("down");
    calls.push(watch(world, list.change("add", "undone", { signal })));
    controller.abort("enough");
    calls.push(watch(world, page.quick.call("say", "never", { signal })));
    await clock.pass(0);
    assert.deepEqual([calls.map(({ error }) => error), list.state], [Array(42).fill("enough"), []]);
    line.set(null);
    page.slow.call("say", "later");
    await clock.pass(10_000);
    page.unload();
    await world.open({ persist: "chat" }, page.tab);
    await clock.pass(10_000);
    assert.deepEqual([said(world), getEventListeners(signal, "abort")], [["0", "later"], []]);
  },

  async "calls behind a stuck handler time out while another channel is busy, and never run"(world) {
    const { slow, quick } = await openRooms(world);
    world.cluster.slowHandlers.set(SLOW, 100_000);
    const calls = numbers(100).map((text) => watch(world, slow.call("say", text)));
    for (const _ of numbers(13)) await Promise.all([quick.call("ping"), world.clock.pass(5000)]);
    assert.equal(calls.findIndex(({ error }) => error?.name !== "TimeoutError"), -1);
    world.cluster.slowHandlers.clear();
    await world.clock.pass(40_000);
    assert.deepEqual(said(world), ["0"]);
  },

  async "calls whose answers are lost with their session free their places"(world) {
    const { slow } = await openRooms(world);
    const calls = numbers(33).map(() => watch(world, slow.call("ping")));
    await world.clock.pass(1000);
    world.cluster.forgetSessions();
    world.line.set("down");
    world.line.set(null);
    await world.clock.pass(10_000);
    assert.equal(calls[32].answer, null);
  },

  async "a slow load leaves the browser some connections"(world) {
    const { client, attempts } = await openRooms(world);
    world.cluster.loadMs = 24_000;
    const list = client.follow(BOARD, REDUCERS);
    await world.clock.pass(23_000);
    assert.deepEqual([attempts.filter((transport) => transport === null).length, world.cluster.openLoads.size], [5, 3]);
    await world.clock.pass(2000);
    assert.equal(list.view.status, "ready");
  },

  async "a channel and a state that a node lacks fail once, and work on a node that has them"(world) {
    const { cluster, clock } = world;
    const { client, errors } = await openRooms(world);
    cluster.missing = new Set([ADDED, BOARD]);
    const poll = client.subscribe(ADDED);
    const list = client.follow(BOARD, REDUCERS);
    const ready = watch(world, poll.ready);
    await clock.pass(1000);
    const moveTo = async (node, missing) => {
      Object.assign(cluster, { node, missing: new Set(missing) }).sendAway(1001);
      await clock.pass(10_000);
      return [poll.state, list.view.status, errors.length];
    };
    assert.equal(ready.error.code, "not_found");
    assert.deepEqual(await moveTo("old", [ADDED, BOARD]), ["refused", "refused", 2]);
    assert.deepEqual(await moveTo("new", []), ["subscribed", "ready", 2]);
    assert.deepEqual(await moveTo("old", [ADDED, BOARD]), ["refused", "refused", 4]);
    const heard = [];
    poll.on("voted", (vote) => void heard.push(vote));
    cluster.publish(ADDED, event("voted", 1));
    assert.deepEqual([await moveTo("new", []), heard], [["subscribed", "ready", 4], [1]]);
  },

  async "calls right before unsubscribe or close go out, also from a backlog or a channel that is joining"(world) {
    const { client, slow, quick } = await openRooms(world);
    quick.call("say", "left");
    quick.unsubscribe();
    await world.clock.pass(2000);
    for (const text of numbers(40)) watch(world, slow.call("say", text));
    watch(world, client.subscribe(QUICK).call("say", "closed"));
    client.close();
    await world.clock.pass(200_000);
    assert.deepEqual([said(world), world.cluster.closedWhile[0]], [["left", "closed", ...numbers(40)], "attached"]);
  },

  async "a call in pagehide goes out, also if the browser has cut the connection just before"(world) {
    for (const how of ["unload", "cut"]) {
      const page = await openRooms(world);
      page.listen("pagehide", () => watch(world, page.quick.call("say", how)));
      await Promise.all([page.quick.call("ping"), world.clock.pass(1000)]);
      if (how === "cut") page.cut();
      await world.clock.pass(0);
      page.unload();
      await world.clock.pass(1000);
    }
    assert.deepEqual(said(world), ["unload", "cut"]);
  },

  async "a client, a channel and a state work inside Vue's state"(world) {
    const store = reactive({ client: ref((await openRooms(world)).client), room: null, list: null });
    store.room = store.client.subscribe(QUICK);
    store.list = store.client.follow(BOARD, REDUCERS);
    const echo = watch(world, store.room.call("echo", reactive({ a: 1 })));
    store.list.change("add", "a");
    await world.clock.pass(15_000);
    assert.deepEqual([store.client.state, echo.answer, store.list.state.length], ["connected", { a: 1 }, 1]);
  },
};

/** @type {(world: any, options?: object) => Promise<any>} Opens a page with a slow channel and a quick one. */
async function openRooms(world, options) {
  world.cluster.isApp = true;
  world.cluster.slowHandlers.set(SLOW, 4000);
  const page = await world.open(options);
  const [slow, quick] = [SLOW, QUICK].map((topic) => page.client.subscribe(topic));
  await world.clock.pass(1000);
  return { ...page, slow, quick };
}

/** @type {(world: any, client: any) => Promise<void>} Checks that each use of other channels takes under a second. */
async function checkOthersGoOn(world, client) {
  let room;
  let list;
  const uses = {
    subscription: () => (room = client.subscribe("/project/other")).ready,
    call: () => room.call("ping"),
    history: () => room.history(),
    ephemeral: () => new Promise((resolve) => room.on("typing", resolve) && room.callEphemeral("typing")),
    load: () => (list = client.follow(BOARD, REDUCERS)).ready,
    change: () => list.change("ping"),
  };
  for (const [name, use] of Object.entries(uses)) {
    const used = watch(world, use());
    await world.clock.pass(1000);
    assert.deepEqual([name, used.isSettled, used.error], [name, true, undefined]);
  }
}

/** @type {(count: number) => string[]} */
function numbers(count) {
  return Array.from({ length: count }, (_, at) => `${at}`);
}

/** @type {(world: any) => string[]} */
function said({ cluster }) {
  return cluster.handled.map(({ text }) => text);
}
