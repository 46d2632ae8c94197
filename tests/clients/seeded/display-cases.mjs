// The cases of `cases.mjs` about what a page shows: the order of events, last values, and who has come and gone.

import assert from "node:assert/strict";

const TOPIC = "/project/a";

export const DISPLAY_CASES = {
  async "useChannel keeps events in the order of the history, however they arrive"({ mount, clock, cluster }) {
    let shown;
    await mount(({ useChannel }) => (shown = useChannel(TOPIC, { keep: 4 }))).render({});
    const listsAfter = async (...orders) => {
      for (const order of orders) cluster.publish(TOPIC, JSON.stringify(["said", order]), undefined, { order });
      await clock.pass(1000);
      return [shown.events.map(({ data }) => data).join(), shown.messages.map(({ order }) => order).join()];
    };
    assert.deepEqual(await listsAfter("b", "e", "c"), ["b,c,e", "b,c,e"]);
    assert.deepEqual(await listsAfter("d", "a"), ["b,c,d,e", "b,c,d,e"]);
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

  async "each new subscription gets the last value once: in the same page, after a reload, and in a new session"({ open, clock, cluster }) {
    cluster.valued.add(TOPIC);
    for (const text of ["old", "last"]) cluster.publish(TOPIC, text);
    const listen = async ({ client }, history = 0) => {
      const heard = [];
      client.subscribe(TOPIC, { history, onMessage: (text) => void heard.push(text) });
      await clock.pass(1000);
      return heard;
    };
    let page = await open({ persist: "map" });
    assert.deepEqual([await listen(page), await listen(page), await listen(page, 1)], [["last"], ["last"], ["last"]]);
    let latest = "last";
    for (const awayMs of [0, 200_000]) {
      for (const missed of [undefined, undefined, `after ${awayMs} ms`]) {
        page.unload();
        await clock.pass(awayMs);
        if (missed !== undefined) cluster.publish(TOPIC, (latest = missed));
        page = await open({ persist: "map" }, page.tab);
        assert.deepEqual([awayMs, await listen(page)], [awayMs, [latest]]);
      }
    }
    const heard = await listen(page);
    cluster.sendAway(1001);
    cluster.forgetSessions();
    await clock.pass(5000);
    cluster.publish(TOPIC, "next");
    await clock.pass(1000);
    assert.deepEqual(heard, [latest, "next"]);
  },

  async "a reloaded page ends with the last value, also if a gap and older values follow the node's answer"({ open, clock, cluster }) {
    cluster.valued.add(TOPIC);
    const before = await open({ persist: "map" });
    before.client.subscribe(TOPIC);
    await clock.pass(1000);
    before.unload();
    cluster.forgetSessions();
    for (const [id, text] of [["a1-1000", "old"], ["b2-1001", "last"]]) cluster.log(TOPIC).push({ id, topic: TOPIC, message: text, order: id, value: true });
    for (let count = 0; count < 1001; count += 1) cluster.publish("/other", "");
    const heard = [];
    const [write, late] = [cluster.upgrade.bind(cluster), []];
    cluster.upgrade = (query, cookie, to) => write(query, cookie, { ...to, frame: (text) => (text.startsWith('{"id"') ? late.push(JSON.parse(text)) : to.frame(text)) });
    (await open({ persist: "map" }, before.tab)).client.subscribe(TOPIC, { onMessage: (text) => void heard.push(text) });
    await clock.pass(1000);
    assert.equal(late.length, 2);
    for (const frame of [{ gap: TOPIC, from: "p1", to: "p2" }, ...late]) cluster.write({ topic: TOPIC, ...frame });
    await clock.pass(1000);
    assert.deepEqual(heard, ["last"]);
  },

  async "onPresence is called only if the presence differs, or if the page watches other people"({ open, clock, cluster }) {
    const calls = [];
    const onPresence = ({ topic, people }) => calls.push(`${topic} ${people[0].attributes.mood}`);
    const { client } = await open({ onPresence });
    client.subscribe(TOPIC, { onPresence });
    const tell = async (mood) => {
      await clock.pass(1000);
      for (const presence of ["/live", TOPIC]) cluster.write({ presence, count: 1, people: [{ principal: "ana", attributes: { mood } }] });
      await clock.pass(1000);
    };
    for (const mood of ["calm", "calm", "glad"]) await tell(mood);
    client.watch(["ana"]);
    await tell("glad");
    assert.deepEqual(calls, ["/live calm", `${TOPIC} calm`, "/live glad", `${TOPIC} glad`, "/live glad"]);
  },

  async "a subscription to the client's own path does not cost the client its presence"({ open, clock, cluster }) {
    const counts = [];
    const { client } = await open({ watch: ["bob"], onPresence: ({ count }) => counts.push(count) });
    cluster.guardMs = 500;
    const mistake = client.subscribe("/live");
    await clock.pass(100);
    cluster.write({ presence: "/live", count: 2, people: [{ principal: "ana" }, { principal: "bob" }] });
    await clock.pass(1000);
    assert.deepEqual([mistake.state, counts, client.presence?.count], ["refused", [1], 1]);
  },

  async "a new watch list keeps the provider's client, and its waiting calls"({ mount, clock, cluster, line, handled }) {
    let channel;
    let online;
    const onPresence = ({ people }) => (online = people.map(({ principal }) => principal));
    const page = mount(({ useChannel }) => (channel = useChannel(TOPIC)), ({ watch }) => ({ watch, onPresence }));
    await page.render({ watch: ["ana"] });
    line.set("down");
    channel.push("waits").catch(() => {});
    await page.render({ watch: ["bob"] });
    line.set("up");
    await clock.pass(10_000);
    cluster.write({ presence: "/live", count: 2, people: [{ principal: "ana" }, { principal: "bob" }] });
    await clock.pass(1000);
    assert.deepEqual([handled(), online], [["ana: waits"], ["bob"]]);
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
