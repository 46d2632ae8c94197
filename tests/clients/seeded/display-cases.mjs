// The cases of `cases.mjs` about what a page shows: the order of events, last values, and who has come and gone.

import assert from "node:assert/strict";

const TOPIC = "/project/a";

export const DISPLAY_CASES = {
  async "useChannel keeps events in the order of the history, however they arrive"({ mount, clock, cluster }) {
    let shown;
    await mount(({ useChannel }) => (shown = useChannel(TOPIC, { keep: 4 }))).render({});
    const listsAfter = async (...orders) => {
      for (const order of orders) cluster.publish(TOPIC, JSON.stringify(["said", order ?? "old"]), undefined, { order });
      await clock.pass(1000);
      return [shown.events.map(({ data }) => data).join(), shown.messages.map(({ order }) => order ?? "old").join()];
    };
    assert.deepEqual(await listsAfter("b", "e", "c"), ["b,c,e", "b,c,e"]);
    assert.deepEqual(await listsAfter("d", "a"), ["b,c,d,e", "b,c,d,e"]);
    // A node of an earlier version sends no key.
    assert.deepEqual(await listsAfter(undefined, "f"), ["d,e,old,f", "d,e,old,f"]);
  },

  async "listeners and older pages get the sort key"({ open, clock, cluster }) {
    cluster.publish(TOPIC, '["said", 1]', undefined, { order: "a" });
    const channel = (await open()).client.subscribe(TOPIC);
    const orders = [];
    channel.on("said", (_, { order }) => void orders.push(order));
    await clock.pass(1000);
    cluster.publish(TOPIC, '["said", 2]', undefined, { order: "b" });
    channel.history().then(({ events, messages }) => orders.push(events[0].order, messages[0].order));
    await clock.pass(1000);
    assert.deepEqual(orders, ["b", "a", "a"]);
  },

  async "a last value that arrives after a later one is skipped, except after a gap"({ open, clock, cluster }) {
    const heard = [];
    (await open()).client.subscribe(TOPIC, { onMessage: (text) => void heard.push(text), onGap: () => heard.push("gap") });
    await clock.pass(1000);
    const publish = (order, value) => cluster.publish(TOPIC, order, undefined, { order, value });
    for (const order of ["b", "e", "c"]) publish(order, true);
    publish("d", undefined);
    cluster.write({ gap: TOPIC, from: "p1", to: "p2" });
    publish("a", true);
    await clock.pass(1000);
    assert.deepEqual(heard, ["b", "e", "d", "gap", "a"]);
  },

  async "joined and left are the changes since the last list"({ open, clock, cluster }) {
    const calls = [];
    const names = (people) => people.map(({ principal }) => principal).join("");
    (await open()).client.subscribe(TOPIC, { onPresence: ({ joined, left }) => calls.push(`+${names(joined)} -${names(left)}`) });
    await clock.pass(1000);
    for (const list of ["ab", null, "bc"]) {
      cluster.write({ presence: TOPIC, count: list?.length ?? 101, people: list ? [...list].map((principal) => ({ principal })) : undefined });
      await clock.pass(1000);
    }
    assert.deepEqual(calls, ["+ab -", "+ -", "+c -a"]);
  },
};
