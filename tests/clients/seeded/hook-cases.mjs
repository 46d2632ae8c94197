// Known cases for the hooks: clean-ups, older events, reducers, and the options of calls. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { reducerOf } from "../../../src/server/script/parts/state/reducers.js";
import { event, watch } from "./app.mjs";
import { BOARD, REDUCERS } from "./board.mjs";

const ROOM = "/project/a";
const range = (from, to) => Array.from({ length: to - from }, (_, at) => from + at);

export const HOOK_CASES = {
  async "a query's hook aborts an outdated run, recovers from an outage, and never shows another user's answer"(world) {
    const { clock, cluster, line } = world;
    Object.assign(cluster, { isApp: true, loadMs: 1000 });
    const page = world.load(world.browser.openTab(), true);
    const { React, createRoot, ExosphereProvider, useChannel, useQuery } = page.loaded;
    const root = createRoot(page.element);
    let [user, shown] = ["ana", null];
    const options = { parameters: () => ({ user }) };
    const Search = ({ text }) => ((shown = useQuery(useChannel(ROOM), "search", text)), null);
    const type = async (text, ms) => {
      root.render(React.createElement(ExosphereProvider, { url: "/live", options, user }, React.createElement(Search, { text })));
      await clock.pass(ms);
      return [shown.answer, shown.isLoading, shown.error?.name];
    };
    assert.deepEqual(await type("m", 3000), ["ana: m", false, undefined]);
    await type("mi", 400);
    assert.deepEqual(await type("mil", 400), ["ana: m", true, undefined]);
    assert.equal(cluster.openLoads.size, 1);
    assert.deepEqual(await type("mil", 1000), ["ana: mil", false, undefined]);
    await type("busy", 100);
    for (let reloads = 0; reloads < 10; reloads += 1) await (shown.reload(), clock.pass(200));
    assert.equal(shown.answer, "ana: busy");
    line.set("down");
    assert.deepEqual(await type("milk", 31_000), [undefined, false, "TimeoutError"]);
    line.set(null);
    assert.deepEqual(await type("milk", 20_000), ["ana: milk", false, undefined]);
    user = "bob";
    assert.deepEqual(await type("milk", 50), [undefined, true, undefined]);
    assert.deepEqual(await type("milk", 5000), ["bob: milk", false, undefined]);
  },

  async "a query's hook drops its answer when its user loses the channel"(world) {
    const { clock, cluster } = world;
    cluster.isApp = true;
    let shown;
    await world.mount(({ useChannel, useQuery }) => (shown = useQuery(useChannel(ROOM), "search", "m"))).render({});
    assert.equal(shown.answer, "ana: m");
    cluster.banned.add(`ana ${ROOM}`);
    cluster.removePerson("ana", ROOM);
    await clock.pass(3000);
    assert.deepEqual([shown.answer, shown.error?.message], [undefined, "members only"]);
  },

  async "a query goes on to the next node at once, if one is unavailable"(world) {
    const { clock, cluster } = world;
    cluster.isApp = true;
    const room = (await world.open({})).client.subscribe(ROOM);
    await clock.pass(1000);
    const answers = [];
    for (const { loadMs, turns } of [{ loadMs: 0, turns: [503, 503, 200] }, { loadMs: 6000, turns: ["buffered", 503] }]) {
      Object.assign(cluster, { loadMs, queryStatuses: turns });
      room.query("search", loadMs).then((answer) => answers.push(answer.split(": ")[1]));
      await clock.pass(loadMs + 1500);
    }
    assert.deepEqual(answers, ["0", "6000"]);
  },

  async "a query passes frozen nodes, and gets a refusal that comes late"(world) {
    const { clock, cluster } = world;
    Object.assign(cluster, { isApp: true, loadMs: 2000, queryStatuses: ["frozen", "freezing", 403] });
    const room = (await world.open({})).client.subscribe(ROOM);
    let error;
    room.query("search", "m").catch((why) => (error = why));
    await clock.pass(12_000);
    assert.equal(error?.code, "odd");
  },

  async "a slow query runs once, and ends with its client"(world) {
    const { clock, cluster } = world;
    Object.assign(cluster, { isApp: true, loadMs: 20_000 });
    const { client } = await world.open({});
    const room = client.subscribe(ROOM);
    const answering = room.query("search", "m");
    await clock.pass(19_000);
    assert.equal(cluster.openLoads.size, 1);
    await clock.pass(2000);
    assert.match(await answering, /: m$/);
    assert.equal(cluster.openLoads.size, 0);
    let error;
    room.query("search", "m").catch((why) => (error = why));
    await clock.pass(1000);
    client.close();
    await clock.pass(1000);
    assert.deepEqual([error?.name, cluster.openLoads.size], ["ConnectionError", 0]);
  },

  async "a change that carries an old and a new form fits either reducer, and either listener"(world) {
    const change = ["added", "old", ["item_added", "new"]];
    const [added, item_added] = [(_, data) => `added ${data}`, (_, data) => `item_added ${data}`];
    const results = [{ added }, { item_added }, { added, item_added }].map((table) => reducerOf(table)([], change, { pending: false }));
    assert.deepEqual(results, ["added old", "item_added new", "item_added new"]);

    world.cluster.isApp = true;
    const room = (await world.open({})).client.subscribe(ROOM);
    const heard = [];
    for (const name of ["added", "item_added"]) room.on(name, (data) => void heard.push(data));
    await world.clock.pass(1000);
    world.cluster.publish(ROOM, JSON.stringify({ version: 1, change }));
    await world.clock.pass(1000);
    assert.deepEqual(heard, ["old", "new"]);
  },

  async "a hook's first render has the state that is kept"(world) {
    world.cluster.isApp = true;
    const page = world.load(world.browser.openTab(), true);
    const { React, createRoot, ExosphereProvider, useSharedState } = page.loaded;
    const root = createRoot(page.element);
    const statuses = [];
    const Board = () => (statuses.push(useSharedState(BOARD, REDUCERS, { keepFor: 60_000 }).status), null);
    for (const isShown of [true, false, true]) {
      statuses.length = 0;
      root.render(React.createElement(ExosphereProvider, { url: "/live" }, isShown && React.createElement(Board)));
      await world.clock.pass(2000);
    }
    assert.deepEqual(new Set(statuses), new Set(["ready"]));
  },

  async "a hook's call in a clean-up goes out although the provider ends, but not for another user"(world) {
    world.cluster.isApp = true;
    for (const next of [null, { options: { discover: false } }, { user: "bob" }]) {
      const page = world.load(world.browser.openTab(), true);
      const { React, createRoot, ExosphereProvider, useChannel, useSharedState } = page.loaded;
      const root = createRoot(page.element);
      const Draft = () => {
        for (const { call } of [useChannel(ROOM), useSharedState(BOARD, REDUCERS)]) {
          React.useEffect(() => () => void call("say", "draft").catch(() => {}), [call]);
        }
        return null;
      };
      for (const props of [{}, next]) {
        const all = { url: "/live", user: "ana", ...props };
        root.render(props && React.createElement(ExosphereProvider, all, React.createElement(Draft)));
        await world.clock.pass(2000);
      }
      assert.equal(world.cluster.handled.splice(0).length, next?.user ? 0 : 2);
    }
  },

  async "a tab that follows a sign-in late keeps the new user's saved calls, but a sign-out discards them"(world) {
    const { clock, line } = world;
    for (const [next, expected] of [["bob", ["bob: his"]], [null, []]]) {
      let user = "ana";
      const options = { persist: "chat", parameters: () => ({ user }) };
      const page = world.load(world.browser.openTab(), true);
      const { React, createRoot, ExosphereProvider } = page.loaded;
      const root = createRoot(page.element);
      const render = (user) => root.render(React.createElement(ExosphereProvider, { url: "/live", options, user }));
      render("ana");
      await clock.pass(2000);
      user = "bob";
      const closed = await world.open(options);
      line.set("down");
      closed.client.push("his");
      closed.unload();
      await clock.pass(1000);
      render(next);
      await clock.pass(1000);
      line.set(null);
      await clock.pass(20_000);
      assert.deepEqual(world.handled(), expected);
      world.cluster.handled.splice(0);
      page.unload();
    }
  },

  async "a client that has followed another tab keeps its calls when the prop catches up"(world) {
    const { clock, line } = world;
    let user = "ana";
    const page = world.load(world.browser.openTab(), true);
    const { React, createRoot, ExosphereProvider, useClient } = page.loaded;
    const root = createRoot(page.element);
    const options = { parameters: () => ({ user }) };
    let client;
    const Part = () => ((client = useClient()), null);
    const render = () => root.render(React.createElement(ExosphereProvider, { url: "/live", options, user }, React.createElement(Part)));
    render();
    await clock.pass(2000);
    user = "bob";
    world.cluster.recheck("ana");
    await clock.pass(5000);
    line.set("down");
    client.push("his");
    render();
    await clock.pass(1000);
    line.set(null);
    await clock.pass(20_000);
    assert.deepEqual(world.handled(), ["bob: his"]);
  },

  async "a hook loads older events without a hole, also those that it has dropped"({ mount, clock, cluster }) {
    const emit = (from, to) => range(from, to).forEach((number) => cluster.publish(ROOM, event("said", number)));
    let room;
    const expect = async (from, to, hasOlder) => {
      await clock.pass(1000);
      assert.deepEqual([room.events.map(({ data }) => data), room.hasOlder], [range(from, to), hasOlder]);
    };
    emit(0, 10);
    const page = mount(({ useChannel }, { topic }) => (room = useChannel(topic, { history: 3, keep: 3 })));
    await page.render({ topic: ROOM });
    await expect(7, 10, true);
    room.older(2);
    await expect(5, 10, true);
    room.older(2);
    emit(10, 12);
    await expect(3, 12, true);
    emit(12, 30);
    await expect(18, 30, true);
    room.older(4);
    await expect(14, 30, true);
    room.older({ type: "click" });
    await expect(0, 30, false);
    room.older();
    await page.render({ topic: "/project/empty" });
    await expect(0, 0, false);
    assert.equal(room.state, "subscribed");
  },

  async "a notice that the history lacks does not count as an older event"({ mount, clock, cluster }) {
    range(0, 10).forEach((number) => cluster.publish(ROOM, event("said", number)));
    let room;
    const page = mount(({ useChannel }, { topic }) => (room = useChannel(topic, { history: 3 })));
    await page.render({ topic: ROOM });
    await clock.pass(1000);
    cluster.publish(ROOM, JSON.stringify({ version: 1 }));
    cluster.log(ROOM).pop();
    await clock.pass(1000);
    room.older(2);
    await clock.pass(1000);
    assert.deepEqual(room.events.map(({ data }) => data), range(5, 10));
  },

  async "hooks share a state only while they have the same reducers, and new ones cause no load"(world) {
    const { board } = Object.assign(world.cluster, { isApp: true });
    const labeled = (label) => ({ set: () => [label] });
    const common = labeled("common");
    let views;
    const page = world.mount(({ useSharedState }, { label }) => {
      const all = [labeled("a"), labeled("b"), label ? labeled(label) : common, { ...common }];
      views = all.map((reducers) => useSharedState(BOARD, reducers));
    });
    for (const label of [undefined, "c", "d"]) {
      await page.render({ label });
      board.publishNow("row", 1);
      await world.clock.pass(1000);
      assert.deepEqual(views.map(({ state }) => state[0]), ["a", "b", label ?? "common", "common"]);
      assert.equal(board.loads, label ? 4 : 3);
    }
  },

  async "hooks with different reducers all show a pending change, also offline"({ mount, clock, cluster, line }) {
    cluster.isApp = true;
    let views;
    await mount(({ useSharedState }) => {
      views = ["a", "b"].map((label) => useSharedState(BOARD, { add: () => label }));
    }).render({});
    line.set("down");
    await clock.pass(1000);
    views[0].change("add", "row").catch(() => {});
    await clock.pass(100);
    assert.deepEqual(views.map(({ state }) => state), ["a", "b"]);
  },

  async "a hook's listener holds up nothing once it or its component is gone"({ mount, clock, cluster }) {
    const on = { said: () => new Promise(() => {}) };
    for (const next of [{ topic: ROOM }, { topic: null, on }]) {
      let other;
      const page = mount(({ useChannel }, props) => {
        useChannel(props.topic, { on: props.on });
        other = useChannel(ROOM);
      });
      await page.render({ topic: ROOM, on });
      for (const number of [1, 2]) cluster.publish(ROOM, event("said", number));
      await clock.pass(1000);
      await page.render(next);
      assert.equal(other.events.length, 2);
    }
  },

  async "the timeout and the signal of a hook's call count while there is no client"(world) {
    world.cluster.isApp = true;
    const page = world.load(world.browser.openTab(), true);
    const { React, createRoot, flushSync, ExosphereProvider, useChannel } = page.loaded;
    const root = createRoot(page.element);
    let room;
    const Part = () => ((room = useChannel(ROOM)), null);
    const render = (url) => root.render(React.createElement(ExosphereProvider, { url }, React.createElement(Part)));
    flushSync(() => render(null));
    const aborting = new AbortController();
    const all = [{ timeout: 500 }, { signal: aborting.signal }, { signal: AbortSignal.abort() }, { timeout: 5000 }];
    const calls = all.map((options, at) => watch(world, room.call("say", `call ${at}`, options)));
    aborting.abort();
    await world.clock.pass(1000);
    assert.deepEqual(calls.map(({ error }) => error?.name), ["TimeoutError", "AbortError", "AbortError", undefined]);
    world.line.set("down");
    flushSync(() => render("/live"));
    const early = watch(world, room.call("ping", null, { timeout: 500 }));
    await world.clock.pass(1000);
    assert.deepEqual([early.error?.name, early.ms], ["TimeoutError", 500]);
  },

  async "a refused hook follows its channel when that is subscribed again"({ mount, clock, cluster }) {
    cluster.isApp = true;
    for (const topic of [ROOM, BOARD]) cluster.banned.add(`ana ${topic}`);
    let used;
    await mount(({ useChannel, useClient, useSharedState }) => {
      used = { room: useChannel(ROOM), board: useSharedState(BOARD, REDUCERS), client: useClient() };
    }).render({});
    assert.deepEqual([used.room.state, used.board.status], ["refused", "refused"]);
    cluster.banned.clear();
    used.client.renew();
    await clock.pass(1000);
    assert.deepEqual([used.room.state, used.room.error, used.board.status], ["subscribed", null, "ready"]);
  },
};
