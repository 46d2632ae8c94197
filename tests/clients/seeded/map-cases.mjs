// Known cases for the work that a large map costs a page, and for tables. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { mock } from "node:test";
import { StateCopy } from "../../../src/server/script/parts/state/copy.js";
import { BOARD } from "./board.mjs";

const KEYS = Array.from({ length: 1000 }, (_, number) => `key ${number}`);

/** Lets the board be a map of `KEYS`. Returns a function that counts its loads. */
function serveMap(cluster) {
  const withValue = (value) => Object.fromEntries(KEYS.map((key) => [key, value]));
  let loads = 0;
  cluster.isApp = true;
  cluster.board.load = () => ((loads += 1), JSON.stringify({ version: 7, state: withValue(1), orders: withValue("a") }));
  return () => loads;
}

/** @type {(number: number) => string} */
const orderOf = (number) => number.toString(16).padStart(32, "0");

/**
 * Lets the board be an empty table, and follows it. `table` has the floor of the next load, and counts the loads.
 * `shown` has the number of keys of each state that the page has shown.
 * @param {any} world
 */
async function followTable({ open, clock, cluster }) {
  const table = { floor: orderOf(0), loads: 0 };
  const shown = new Set();
  cluster.isApp = true;
  cluster.board.load = () => ((table.loads += 1), JSON.stringify({ version: 0, state: {}, orders: {}, floor: table.floor }));
  const copy = (await open()).client.follow(BOARD, {}, { onChange: ({ state }) => void shown.add(Object.keys(state ?? {}).length) });
  await clock.pass(1000);
  /** @type {(key: string, number: number, more?: true) => void} */
  const write = (key, number, more) => void cluster.publish(BOARD, JSON.stringify(["map:set", { key, value: 1, order: orderOf(number), more }]));
  return { table, copy, shown, write };
}

export const MAP_CASES = {
  async "a query that follows the version of a table runs again with each change"(world) {
    const { write } = await followTable(world);
    let runs = 0;
    await world.mount(({ React, useQuery, useSharedState }) => {
      const table = useSharedState(BOARD);
      const { reload, answer, isLoading } = useQuery(table, "search", "m");
      React.useEffect(() => void reload(), [table.version]);
      React.useEffect(() => void (runs += Number(answer !== undefined && !isLoading)), [isLoading]);
    }).render({});
    await world.clock.pass(3000);
    const before = runs;
    for (let number = 1; number <= 4; number++) {
      write("key", number);
      await world.clock.pass(3000);
    }
    assert.equal(runs - before, 4);
  },

  async "the writes of a transaction appear together, and other messages pass them"(world) {
    const { table, copy, shown, write } = await followTable(world);
    const heard = [];
    copy.on("sold", (dish) => void heard.push(dish));
    for (let number = 1; number < 20_000; number++) write(`key ${number}`, number, true);
    world.cluster.publish(BOARD, '{"version":123456}');
    world.cluster.publish(BOARD, '["sold","soup"]');
    await world.clock.pass(5000);
    assert.deepEqual([copy.state, heard], [{}, ["soup"]]);
    write("last", 20_000);
    await world.clock.pass(1000);
    assert.deepEqual([[...shown], table.loads], [[0, 20_000], 1]);
  },

  async "quick changes of a table are never taken back for a moment"({ open, clock, cluster }) {
    const shown = [];
    let claps = 0;
    cluster.isApp = true;
    cluster.board.load = () => JSON.stringify({ version: 0, state: { claps }, orders: { claps: orderOf(0) }, floor: orderOf(0) });
    cluster.board.change = () => {
      claps += 1;
      cluster.publish(BOARD, JSON.stringify(["map:set", { key: "claps", value: claps, order: orderOf(claps) }]));
      return { message: "null" };
    };
    const reducers = { add: (state) => ({ claps: state.claps + 1 }) };
    const room = (await open()).client.follow(BOARD, reducers, { onChange: ({ state }) => void shown.push(state?.claps ?? 0) });
    await clock.pass(1000);
    for (let count = 0; count < 8; count++) void room.change("add", `clap ${count}`);
    await clock.pass(5000);
    assert.deepEqual([shown, claps, room.state], [shown.toSorted(), 8, { claps: 8 }]);
  },

  async "a change is shown once although another write comes between its own and its answer"() {
    const copy = new StateCopy((state) => state, 1);
    copy.version = 0;
    const shown = () => (copy.advance(), (copy.confirmed?.claps ?? 0) + copy.own.pending.size);
    const answerFirst = copy.addOwnChange("clap");
    copy.handleEntries({ claps: 1 });
    const answerSecond = copy.addOwnChange("clap");
    copy.handleEntries({ claps: 1, other: 1 });
    answerFirst(0);
    assert.equal(shown(), 2);
    copy.handleEntries({ claps: 2, other: 1 });
    answerSecond(0);
    assert.deepEqual([shown(), copy.own.pending.size], [2, 0]);
  },

  async "a repeated write does not end a later transaction"(world) {
    const { copy, write } = await followTable(world);
    write("a", 1);
    write("b", 2, true);
    write("a", 1);
    await world.clock.pass(1000);
    assert.deepEqual(copy.state, { a: 1 });
    write("c", 3);
    await world.clock.pass(1000);
    assert.deepEqual(copy.state, { a: 1, b: 1, c: 1 });
  },

  async "a table shows no part of a transaction that a gap or a reset has cut"(world) {
    const { clock, cluster } = world;
    const { table, copy, shown, write } = await followTable(world);
    cluster.loadMs = 2000;
    for (const cut of [() => cluster.write({ gap: BOARD, from: "p1", to: "p2" }), () => cluster.publish(BOARD, '{"version":0,"reset":true}')]) {
      write("before", 1, true);
      await clock.pass(100);
      cut();
      write("after", 3);
      await clock.pass(5000);
    }
    assert.deepEqual([[...shown], table.loads], [[0], 3]);
    write("later", 4);
    await clock.pass(1000);
    assert.deepEqual(copy.state, { later: 1 });
  },

  async "writes up to the floor of the latest load are ignored"(world) {
    const { clock, cluster } = world;
    const { table, copy, write } = await followTable(world);
    cluster.loadMs = 2000;
    table.floor = orderOf(5);
    cluster.publish(BOARD, '{"version":123456}');
    await clock.pass(1000);
    write("recent", 1);
    write("held", 2, true);
    await clock.pass(4000);
    write("late", 5);
    write("new", 6);
    await clock.pass(1000);
    assert.deepEqual(copy.state, { new: 1 });

    for (const { floor, number } of [{ floor: orderOf(2), number: 3 }, { floor: undefined, number: 1 }]) {
      table.floor = floor;
      cluster.publish(BOARD, '{"version":123456}');
      await clock.pass(5000);
      write("old", number);
      await clock.pass(1000);
      assert.deepEqual(copy.state, { old: 1 });
    }
  },

  async "each state of a map is a new plain object, with any keys in their order"(world) {
    const { copy, write } = await followTable(world);
    const states = [];
    for (const [at, key] of ["m", "z", "__proto__", "n", "m"].entries()) {
      write(key, at + 1);
      await world.clock.pass(1000);
      states.push(copy.state);
    }
    assert.deepEqual(states.map((state) => Object.keys(state).join()), ["m", "m,z", "__proto__,m,z", "__proto__,m,n,z", "__proto__,m,n,z"]);
    assert.equal(Object.getPrototypeOf(copy.state), Object.prototype);
    KEYS.forEach((key, at) => write(key, at + 10, at < KEYS.length - 1 || undefined));
    await world.clock.pass(1000);
    assert.deepEqual(Object.keys(copy.state), [...KEYS, "__proto__", "m", "n", "z"].sort());
  },

  async "a load that a busy node puts off is reported only if that lasts"({ open, clock, cluster }) {
    serveMap(cluster);
    const { client, errors } = await open();
    const serve = cluster.request.bind(cluster);
    let refusals = 0;
    cluster.request = (request, to) => {
      if (!request.query.has("X-Exosphere-State") || refusals-- <= 0) return serve(request, to);
      to.head(503, { "X-Atmosphere-error": "too many pages are on their way", "Retry-After": "1" });
      to.end();
      return () => {};
    };
    for (const { count, reported } of [{ count: 2, reported: 0 }, { count: 5, reported: 1 }]) {
      refusals = count;
      const map = client.follow(BOARD, {});
      await clock.pass(15_000);
      assert.deepEqual([map.view.status, errors.length], ["ready", reported]);
      map.close();
    }
  },

  async "a checksum that arrives during a map's first load causes no second one"({ open, clock, cluster }) {
    const loads = serveMap(cluster);
    cluster.loadMs = 2000;
    const map = (await open()).client.follow(BOARD, {});
    await clock.pass(1000);
    cluster.publish(BOARD, '{"version":123456}');
    await clock.pass(8000);
    assert.deepEqual([map.view.status, loads()], ["ready", 1]);
  },

  async "a page with a pending change copies a large map only a few times while that is cleared"({ open, clock, cluster }) {
    serveMap(cluster);
    cluster.slowHandlers.set(BOARD, 5000);
    const map = (await open()).client.follow(BOARD, { ping: (state) => state });
    await clock.pass(1000);
    const copying = mock.method(Object, "setPrototypeOf");
    map.change("ping");
    for (const key of KEYS) cluster.publish(BOARD, JSON.stringify(["map:remove", { key, order: "b" }]));
    await clock.pass(4000);
    const copies = copying.mock.callCount();
    copying.mock.restore();
    assert.deepEqual(map.state, {});
    assert.ok(copies > 0 && copies < 20, `${copies} copies`);
  },
};
