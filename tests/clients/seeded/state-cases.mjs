// Known cases for states with many pending changes, and for those that outlive their followers. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { ALL_REDUCERS, BOARD, reduce } from "./board.mjs";

const textsOf = ({ state }) => state?.map(({ text }) => text);

export const STATE_CASES = {
  async "many pending changes run their reducers a few times each, and all stay shown"({ open, clock, cluster }) {
    const { board } = cluster;
    const { client } = await open();
    let [runs, version] = [0, 0];
    board.change = (text) => (board.publishNow(text, ++version), { message: JSON.stringify({ version }) });
    const slowly = (rows, change, info) => ((runs += 1), (clock.now += 0.05), reduce(rows, change, info));
    const lengths = [];
    const list = client.follow(BOARD, { add: slowly, set: slowly }, { rows: 500, onChange: ({ state }) => lengths.push(state.length) });
    await clock.pass(1000);
    for (let number = 0; number < 500; number += 1) list.change("add", `row ${number}`);
    assert.deepEqual([runs, list.state.length], [500, 500]);
    lengths.length = 0;
    await clock.pass(5000);
    assert.ok(runs < 10 * 500, `${runs} runs`);
    assert.deepEqual([[...new Set(lengths)], board.check(list.view, true)], [[500], null]);
  },

  async "a kept state shows at once with its pending changes, also offline, and then catches up"({ open, clock, cluster, line }) {
    cluster.board.fill(1);
    const { client } = await open();
    const first = client.follow(BOARD, ALL_REDUCERS, { keepFor: 60_000 });
    await clock.pass(1000);
    line.set("down");
    first.change("add", "mine");
    first.close();
    cluster.board.publishNow("theirs", 2);
    await clock.pass(4000);
    const second = client.follow(BOARD, ALL_REDUCERS);
    await second.ready;
    assert.deepEqual([textsOf(second), second.view.stale], [["first 1", "mine"], true]);
    line.set(null);
    await clock.pass(20_000);
    assert.deepEqual([textsOf(second), second.view.stale], [["first 1", "theirs", "mine"], undefined]);
  },

  async "a kept state is not sent again if its version is the same"({ open, clock, cluster: { board } }) {
    const sent = [];
    board.load = (_, known) => JSON.stringify({ version: 7, state: known === "7" ? undefined : sent.push(known) });
    const { client } = await open();
    for (let times = 0; times < 2; times += 1) {
      const state = client.follow(BOARD, ALL_REDUCERS, { keepFor: 60_000 });
      await clock.pass(1000);
      assert.deepEqual([state.state, state.view.stale], [1, undefined]);
      state.close();
      await clock.pass(5000);
    }
  },

  async "time, another user, a recheck and a refusal each drop a kept state"({ open, clock, cluster, line, browser }) {
    const { client } = await open();
    const follow = () => client.follow(BOARD, ALL_REDUCERS, { keepFor: 60_000, onError() {} });
    const refuse = async () => {
      cluster.loadRefusal = { status: 403, code: "forbidden", message: "no" };
      const refused = follow();
      await clock.pass(3000);
      refused.close();
    };
    const signIn = () => ((browser.cookie = "bob"), void client.renew());
    for (const drop of [() => clock.pass(60_000), signIn, () => cluster.recheck("bob"), refuse]) {
      const first = follow();
      await clock.pass(10_000);
      assert.equal(first.view.status, "ready");
      first.close();
      await drop();
      await clock.pass(3000);
      line.set("down");
      const second = follow();
      await clock.pass(1000);
      assert.equal(second.state, undefined, String(drop));
      second.close();
      line.set(null);
    }
  },

  async "a hook's state outlives its component"({ mount, cluster, line }) {
    cluster.board.fill(1);
    let view;
    const page = mount(({ useSharedState }, { topic }) => void (view = useSharedState(topic, ALL_REDUCERS, { keepFor: 60_000 })));
    await page.render({ topic: BOARD });
    line.set("down");
    await page.render({ topic: null });
    await page.render({ topic: BOARD });
    assert.deepEqual([textsOf(view), view.stale], [["first 1"], true]);
  },
};
