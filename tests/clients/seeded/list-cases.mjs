// Known cases for the windows of long lists. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { ALL_REDUCERS, BOARD, reduce, WINDOW_ROWS } from "./board.mjs";
import { Dice } from "./clock.mjs";

/** Long enough for the check that finds a change which was never published. */
const REST_MS = 15_000;

export const LIST_CASES = {
  async "a load that a balancer gives to a frozen node is repeated within seconds"(world) {
    const { follow } = await openList(world, 3);
    world.line.hosts.site = "every other frozen";
    const list = follow(50);
    await world.clock.pass(5000);
    assert.equal(list.state?.length, 3);
  },

  async "a load that meets frozen nodes twice is done after 8 s, and a slow one is repeated ever less often"(world) {
    const { cluster, clock } = world;
    const { follow } = await openList(world, 3);
    const [serve, askedAt] = [cluster.request.bind(cluster), []];
    let lost = 2;
    cluster.request = (request, to) => (request.query.has("X-Exosphere-State") && askedAt.push(clock.now) <= lost ? () => {} : serve(request, to));
    const list = follow(50);
    await clock.pass(8500);
    assert.equal(list.state?.length, 3);
    list.close();
    askedAt.length = 0;
    lost = Infinity;
    follow(50);
    await clock.pass(24_000);
    assert.deepEqual(askedAt.map((at) => Math.round((at - askedAt[0]) / 1000)), [0, 4, 8, 12, 20]);
  },

  async "a page whose answers overtake its changes stops loading, and still finds a change that is lost"(world) {
    const { cluster, clock } = world;
    const { board, follow, rest } = await openList(world, 3);
    const list = follow(50);
    await rest(list);
    const publish = cluster.publish.bind(cluster);
    let version = 3;
    cluster.publish = (topic, message) => clock.after(3000, () => publish(topic, message));
    board.change = (text) => {
      board.publishNow(text, ++version);
      return { message: JSON.stringify({ version }) };
    };
    const write = async (count) => {
      for (let left = count; left > 0; left -= 1) {
        list.change("add", `after ${version}`);
        await clock.pass(1500);
        assert.equal(list.state.length, version);
      }
    };
    await write(5);
    const { loads } = board;
    await write(20);
    assert.deepEqual([await rest(list), board.loads], [28, loads]);
    cluster.publish = () => {};
    await write(1);
    assert.deepEqual([await rest(list), board.loads], [29, loads + 1]);
  },

  async "the reducer of a call reports its error once, and the change is still made"({ open, clock }) {
    const { client } = await open();
    const errors = [];
    const failing = { add: (_, text) => text.missing.field, set: reduce };
    const list = client.follow(BOARD, failing, { onError: (error) => errors.push(error.name) });
    await clock.pass(1000);
    for (const text of ["a", "b"]) list.change("add", text);
    await clock.pass(1000);
    assert.deepEqual([errors, list.state.length], [["TypeError", "TypeError"], 2]);
  },

  async "followers get the most rows that any of them wants, whoever comes first"(world) {
    const { follow, rest } = await openList(world, 120);
    for (const order of [[1, 50], [50, 1]]) {
      for (const apartMs of [0, 10, 30, 50, 1000]) {
        const first = follow(order[0]);
        await world.clock.pass(apartMs);
        const second = follow(order[1]);
        const atReady = second.ready.then(() => second.state.length);
        await world.clock.pass(400);
        assert.deepEqual([first.state.length, second.state.length], [50, 50]);
        assert.equal(await atReady, 50);
        const [preview, room] = order[0] === 1 ? [first, second] : [second, first];
        preview.shrink();
        assert.equal(await rest(room), 50);
        room.close();
        assert.equal(await rest(preview), 1);
        preview.close();
      }
    }
  },

  async "a follower keeps the rows that it has paged back to, until it shrinks or goes"(world) {
    const { board, follow, rest } = await openList(world, 120);
    const [preview, room] = [follow(1), follow(10)];
    await rest(room);
    const atPage = room.older().then(() => room.state.length);
    preview.shrink();
    assert.deepEqual([await rest(room), await atPage], [20, 20]);
    board.change("new");
    await rest(room);
    preview.shrink();
    follow(5).close();
    assert.equal(await rest(room), 21);
    preview.older(9);
    assert.equal(await rest(room), 30);
    preview.shrink();
    assert.equal(await rest(room), 21);
    room.shrink(3);
    assert.equal(await rest(room), 3);
    room.older();
    room.close();
    room.older();
    assert.equal(await rest(preview), 1);
  },

  async "a follower that wants no more than the others leaves their window alone"(world) {
    const { board, follow, rest } = await openList(world, 20);
    const room = follow(5);
    await rest(room);
    board.change("new");
    await rest(room);
    follow(5).close();
    assert.equal(await rest(room), 6);
  },

  async "a follower that comes offline is ready with the rows that there are, and gets its own later"(world) {
    const { follow, rest } = await openList(world, 120);
    await rest(follow(1));
    world.line.set("down");
    await world.clock.pass(1000);
    const room = follow(50);
    const atReady = room.ready.then(() => room.state.length);
    await world.clock.pass(1000);
    world.line.set(null);
    assert.deepEqual([await rest(room), await atReady], [50, 1]);
  },

  async "a window that deletions have emptied or thinned fills again"(world) {
    const { board, follow, rest } = await openList(world, 200);
    const list = follow(50);
    await rest(list);
    let newest = 200;
    for (const [deleted, left] of [[50, 50], [1, 50], [20, 50], [100, 29], [29, 0]]) {
      for (let row = 0; row < deleted; row += 1) board.publishNow("", newest--);
      assert.equal(await rest(list), left);
    }
    assert.equal(list.view.hasOlder, false);
  },

  async "deletions share one load, which further changes do not put off"(world) {
    const { board, follow, rest } = await openList(world, 200);
    const list = follow(50);
    await rest(list);
    const before = board.loads;
    for (let turn = 0; turn < 15; turn += 1) {
      board.publishNow(turn < 4 ? "" : `edit ${turn}`, 200 - turn);
      await world.clock.pass(100);
    }
    assert.deepEqual([list.state.length, board.loads - before], [50, 1]);
  },

  async "a page that is asked for while the window fills has its full size"(world) {
    const { follow, rest } = await openList(world, 200);
    const list = follow(10);
    await rest(list);
    follow(11);
    await world.clock.pass(1);
    const atPage = list.older(30).then(() => list.state.length);
    await rest(list);
    assert.ok(await atPage >= 40);
  },

  async "a full window has no older rows until it has room again"(world) {
    const { board, follow, rest } = await openList(world, 6000);
    const list = follow(WINDOW_ROWS - 10);
    await rest(list);
    list.older(50);
    assert.deepEqual([await rest(list), list.view.hasOlder], [WINDOW_ROWS, false]);
    board.publishNow("new", 6001);
    assert.deepEqual([await rest(list), list.view.hasOlder], [WINDOW_ROWS, false]);
    board.publishNow("", 6001);
    assert.deepEqual([await rest(list), list.view.hasOlder], [WINDOW_ROWS - 1, true]);
    list.shrink(10);
    list.older(5);
    assert.deepEqual([await rest(list), list.view.hasOlder], [15, true]);
  },

  async "a window whose older rows are refused has none, until the next connection"(world) {
    const { board, client, follow, rest } = await openList(world, 20);
    const list = follow(5);
    await rest(list);
    const { cluster, clock } = world;
    const { request } = cluster;
    let refusals = 0;
    cluster.request = (asked, reply, ...more) => {
      if (!/^,\d/.test(asked.query.get("X-Exosphere-Rows"))) return request.call(cluster, asked, reply, ...more);
      refusals += 1;
      reply.head(403, { "X-Atmosphere-error": "not in your plan" });
      reply.end();
      return () => {};
    };
    board.publishNow("", 20);
    await clock.pass(REST_MS);
    assert.deepEqual([list.state.length, list.view.hasOlder, list.view.status, refusals], [4, false, "ready", 1]);
    cluster.request = request;
    client.renew();
    assert.deepEqual([await rest(list), list.view.hasOlder], [5, true]);
  },

  async "hooks get the most rows that any of them wants, also when `rows` changes"(world) {
    world.cluster.board.fill(120);
    let views;
    const page = world.mount(({ useSharedState }, { rows }) => {
      views = [useSharedState(BOARD, ALL_REDUCERS, { rows: 1 }), useSharedState(rows === null ? null : BOARD, ALL_REDUCERS, { rows: rows ?? undefined })];
    });
    for (const [rows, shown] of [[null, 1], [undefined, 50], [80, 80], [10, 10], [null, 1]]) {
      await page.render({ rows });
      assert.equal(views[0].state.length, shown);
      views[0].shrink();
      await world.clock.pass(1000);
      assert.equal(views[0].state.length, shown);
    }
  },

  async "each follower has its rows after any steps of followers and jobs"(world) {
    const { board, follow } = await openList(world, 400);
    const dice = new Dice(7);
    /** How many rows each follower wants at least. */
    const wants = new Map();
    const any = () => dice.pick([...wants.keys()]);
    const come = (rows = dice.pick([1, 3, 8])) => wants.set(follow(rows), rows);
    const steps = [
      () => wants.size < 4 && come(),
      (list = any()) => wants.size > 1 && (list.close(), wants.delete(list)),
      () => any().older(dice.pick([1, 4])),
      (list = any(), rows = dice.pick([1, 2, 5])) => (list.shrink(rows), wants.set(list, Math.min(wants.get(list), rows))),
      () => board.change(`row ${world.clock.now} ${dice.below(1e9)}`),
      () => any().state?.slice(-dice.pick([1, 8])).forEach(({ n }) => board.change("", n)),
    ];
    come();
    for (let round = 0; round < 60; round += 1) {
      for (let step = 0; step < 4; step += 1) {
        dice.pick(steps)();
        await world.clock.pass(dice.pick([0, 10, 30, 700]));
      }
      await world.clock.pass(REST_MS);
      for (const [list, rows] of wants) assert.equal(board.check(list.view, true, rows), null);
    }
  },
};

/** Opens a page beside a list of so many rows. `rest` waits, checks a follower's view, and returns how many rows it has. */
async function openList({ open, clock, cluster: { board } }, count) {
  board.fill(count);
  const { client } = await open();
  const rest = async (list) => {
    await clock.pass(REST_MS);
    assert.equal(board.check(list.view, true, 1), null);
    return list.state.length;
  };
  return { board, client, rest, follow: (rows) => client.follow(BOARD, ALL_REDUCERS, { rows }) };
}
