// Known cases for the work that a large map costs a page. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { mock } from "node:test";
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

export const MAP_CASES = {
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
    const copying = mock.method(Object, "fromEntries");
    map.change("ping");
    for (const key of KEYS) cluster.publish(BOARD, JSON.stringify(["map:remove", { key, order: "b" }]));
    await clock.pass(4000);
    const copies = copying.mock.callCount();
    copying.mock.restore();
    assert.deepEqual(map.state, {});
    assert.ok(copies > 0 && copies < 20, `${copies} copies`);
  },
};
