// Known cases for a guard that keeps failing: its calls wait for 3 s at most. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { event, factsOf, watch } from "./app.mjs";
import { BOARD, REDUCERS } from "./board.mjs";

const SICK = "/project/sick";
const UNAVAILABLE = ["Refusal", "try again", "unavailable", undefined, true];
/** The limit, and some round trips. */
const SOON_MS = 3300;

export const STALL_CASES = {
  async "a failing guard rejects what waits for it after 3 s, and later calls at once, until it decides"(world) {
    for (const guardMs of [0, 3000]) {
      const { healthy, subscribe, errors } = await openRooms(world);
      world.cluster.failing.set(SICK, guardMs);
      const sick = subscribe(SICK);
      const waiting = [sick.call("ping"), sick.push(event("ping"))].map((sent) => watch(world, sent));
      const behind = watch(world, healthy.call("ping"));
      await world.clock.pass(60_000);
      const later = [sick.call("ping"), healthy.call("ping")].map((sent) => watch(world, sent));
      await world.clock.pass(200);
      assert.deepEqual([...waiting, later[0]].map(({ error }) => factsOf(error)), Array(3).fill(UNAVAILABLE));
      assert.ok(waiting[0].ms >= 3000 && waiting[0].ms < SOON_MS && behind.ms < 1000, `${waiting[0].ms} and ${behind.ms} ms`);
      assert.deepEqual([later[1].answer, sick.state, errors.map(factsOf)], [null, "subscribing", [UNAVAILABLE]]);
      world.cluster.failing.clear();
      await world.clock.pass(10_000);
      const healed = watch(world, sick.call("ping"));
      await world.clock.pass(1000);
      assert.deepEqual([sick.state, healed.answer, errors.length], ["subscribed", null, 1]);
    }
  },

  async "a guard that fails only briefly costs no call, each time"(world) {
    const { subscribe, errors } = await openRooms(world);
    const sick = subscribe(SICK);
    for (const _ of [1, 2]) {
      world.cluster.failing.set(SICK, 0);
      world.cluster.forgetSessions();
      world.line.set("down");
      await world.clock.pass(100);
      const call = watch(world, sick.call("ping"));
      world.line.set(null);
      await world.clock.pass(1200);
      world.cluster.failing.clear();
      await world.clock.pass(20_000);
      assert.deepEqual([call.answer, errors], [null, []]);
    }
  },

  async "a guard that fails in a new session holds up no other channel"(world) {
    const { healthy, subscribe } = await openRooms(world);
    const sick = subscribe(SICK);
    await world.clock.pass(1000);
    world.line.set("down");
    await world.clock.pass(1000);
    const calls = [sick, healthy].map((channel) => watch(world, channel.call("ping")));
    world.cluster.failing.set(SICK, 0);
    await world.clock.pass(200_000);
    world.line.set(null);
    while (healthy.state === "subscribed" && sick.state === "subscribed") await world.clock.pass(10);
    await world.clock.pass(SOON_MS);
    assert.deepEqual([factsOf(calls[0].error), calls[1].answer], [UNAVAILABLE, null]);
  },

  async "a call to a failing channel waits while the page is offline"(world) {
    const { subscribe } = await openRooms(world);
    world.cluster.failing.set(SICK, 0);
    const sick = subscribe(SICK);
    await world.clock.pass(10_000);
    world.line.set("down");
    await world.clock.pass(1000);
    const call = watch(world, sick.call("ping"));
    world.cluster.failing.clear();
    await world.clock.pass(10_000);
    world.line.set(null);
    await world.clock.pass(10_000);
    assert.equal(call.answer, null);
  },

  async "a state whose guard keeps failing says so, and takes its change back"(world) {
    const { client } = await openRooms(world);
    const errors = [];
    world.cluster.failing.set(BOARD, 0);
    const list = client.follow(BOARD, REDUCERS, { onError: (error) => errors.push(error) });
    const added = watch(world, list.change("add", "a"));
    await world.clock.pass(SOON_MS);
    assert.deepEqual([added.error, list.view.error, ...errors].map(factsOf), Array(3).fill(UNAVAILABLE));
    world.cluster.failing.clear();
    await world.clock.pass(10_000);
    assert.deepEqual([list.view.status, list.view.error, list.state], ["ready", null, []]);
  },

  async "a push waits for a raw guard however long that fails"(world) {
    const { client } = await world.open();
    world.cluster.failing.set(SICK, 0);
    client.subscribe(SICK).push("patient");
    await world.clock.pass(60_000);
    world.cluster.failing.clear();
    await world.clock.pass(10_000);
    assert.deepEqual(world.handled(), ["ana: patient"]);
  },
};

/** Opens a page of an `App`, with a channel whose guard works. */
async function openRooms(world) {
  world.cluster.isApp = true;
  const { client } = await world.open();
  const errors = [];
  const subscribe = (topic) => client.subscribe(topic, { onError: (error) => errors.push(error) });
  const healthy = subscribe("/project/a");
  await world.clock.pass(1000);
  return { client, healthy, subscribe, errors };
}
