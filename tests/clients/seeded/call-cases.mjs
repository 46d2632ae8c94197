// Known cases for `call`, `on` and `change` by name, in the script and the hooks. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { event, factsOf, watch } from "./app.mjs";
import { BOARD, reduce, REDUCERS } from "./board.mjs";

const ROOM = "/project/a";
const MEMBERS_ONLY = ["Refusal", "members only", "members_only", { owner: "eve" }, false];

export const CALL_CASES = {
  async "a call's deadline does not follow a wall clock that is set forward"({ open, clock, cluster, browser }) {
    cluster.isApp = true;
    const room = (await open()).client.subscribe("/project/a");
    await clock.pass(1000);
    browser.calendarShiftMs = 3_600_000;
    room.call("ping", null, { timeout: 2000 });
    await clock.pass(1000);
    const [{ until, at }] = cluster.begun;
    assert.ok(until - cluster.epoch - at <= 2000, `it may begin for ${until - cluster.epoch - at} ms`);
  },

  async "a call resolves with its answer or rejects with its refusal, with or without json"(world) {
    for (const json of [false, true]) {
      const { client, errors } = await openApp(world, { json });
      const room = client.subscribe(ROOM);
      const cyclic = [];
      cyclic.push(cyclic);
      const calls = [["echo", { a: 1 }], ["echo", "7"], ["echo", false], ["ping"], ["bid", 1], ["fail"], ["other"], [7], ["echo", cyclic]];
      const results = calls.map(([name, data]) => watch(world, room.call(name, data)));
      await world.clock.pass(1000);
      assert.deepEqual(results.slice(0, 4).map(({ answer }) => answer), [{ a: 1 }, "7", false, null]);
      assert.deepEqual(factsOf(results[4].error), ["Refusal", "Bid more.", "too_low", 20, false]);
      assert.deepEqual(results.slice(5).map(({ error }) => [error.code ?? error.name, error.temporary]), [["internal", true], ["unknown_event", false], ["TypeError", undefined], ["TypeError", undefined]]);
      assert.deepEqual(errors, []);
    }
  },

  async "a call waits while the page is offline, also across a reload, unless it has a timeout"(world) {
    const page = await openApp(world, { persist: "chat" });
    const room = page.client.subscribe(ROOM);
    await world.clock.pass(1000);
    world.line.set("down");
    await world.clock.pass(1000);
    const hurried = watch(world, room.call("say", "hurried", { timeout: 2000 }));
    const patient = watch(world, room.call("say", "patient"));
    await world.clock.pass(200_000);
    assert.deepEqual([hurried.error.name, hurried.ms, patient.isSettled], ["TimeoutError", 2000, false]);
    world.line.set(null);
    await world.clock.pass(10_000);
    assert.equal(patient.answer, 7);
    world.line.set("down");
    await world.clock.pass(1000);
    room.call("say", "dropped", { timeout: 60_000 });
    room.call("say", "kept");
    room.call("unknown");
    await world.clock.pass(1000);
    page.unload();
    world.line.set(null);
    const refused = [];
    const again = await world.open({ persist: "chat", onError: (_, call) => refused.push(call) }, page.tab);
    again.client.subscribe(ROOM);
    await world.clock.pass(10_000);
    assert.deepEqual(world.handled(), ["ana: patient", "ana: kept"]);
    assert.deepEqual(refused.map((call) => JSON.parse(call)[0]), ["unknown"], "the next page reports which call was refused");
  },

  async "a call keeps its key with a deadline, without data and across a reload"(world) {
    const page = await openApp(world, { persist: "chat" });
    const room = page.client.subscribe(ROOM);
    await world.clock.pass(1000);
    const key = "\u00e9".repeat(64);
    room.call("say", "once", { key, timeout: 5000 });
    const empty = watch(world, room.call("echo", undefined, { key }));
    const invalid = ["", `${key}a`, 7, null, "\ud800"].map((bad) => watch(world, room.call("say", "no", { key: bad })));
    await world.clock.pass(1000);
    assert.equal(empty.answer, null);
    for (const { error } of invalid) assert.match(String(error), /TypeError: a call's key is a text/);
    world.line.set("down");
    await world.clock.pass(1000);
    room.call("say", "once", { key });
    room.call("say", "other", { key: "other" });
    await world.clock.pass(1000);
    page.unload();
    world.line.set(null);
    (await world.open({ persist: "chat" }, page.tab)).client.subscribe(ROOM);
    await world.clock.pass(10_000);
    assert.deepEqual(world.handled(), ["ana: once", "ana: other"]);
  },

  async "a hook's repeated change gets its first version, and ends up in the state once"(world) {
    world.cluster.isApp = true;
    let list;
    await world.mount(({ useSharedState }) => (list = useSharedState(BOARD, REDUCERS))).render({});
    const results = [];
    for (const text of ["a", "a", "b", "a"]) {
      results.push(watch(world, list.change("add", text, { key: text, timeout: 5000 })));
      await world.clock.pass(15_000);
    }
    assert.deepEqual(results.map(({ answer }) => answer.version), [1, 1, 2, 1]);
    assert.deepEqual(list.state.map(({ text }) => text), ["a", "b"]);
  },

  async "a change that changes nothing is taken back, and resolves with the version of the copy"(world) {
    const { client } = await openApp(world);
    world.cluster.board.fill(2);
    const list = client.follow(BOARD, { echo: reduce });
    await world.clock.pass(1000);
    const results = [list.change("echo", "gone"), list.change("ping")].map((change) => watch(world, change));
    assert.equal(list.state.length, 3);
    await world.clock.pass(1000);
    assert.deepEqual(results.map(({ answer }) => answer), [{ version: 2, data: "gone" }, { version: 2, data: null }]);
    assert.deepEqual([list.state.length, world.cluster.board.loads], [2, 1]);
  },

  async "an unanswered call that only a lost node had is sent again, unless it was given up"(world) {
    const room = (await openApp(world)).client.subscribe(ROOM);
    await world.clock.pass(1000);
    world.cluster.isDoomed = true;
    const calls = ["one", "two"].map((text) => watch(world, room.call("say", text)));
    watch(world, room.call("say", "given up", { timeout: 500 }));
    await world.clock.pass(1000);
    Object.assign(world.cluster, { isDoomed: false, node: "b2" });
    world.cluster.sendAway(1006);
    room.call("say", "three");
    await world.clock.pass(10_000);
    assert.deepEqual(world.handled(), ["ana: one", "ana: two", "ana: three"]);
    assert.deepEqual(calls.map(({ answer }) => answer), [3, 3]);
  },

  async "an answered call is resent until it is acknowledged, but only by its page and in its session"(world) {
    const ends = {
      crash: () => world.cluster.sendAway(1006),
      expiry: () => world.cluster.forgetSessions(),
      reload: (page) => (page.unload(), world.open({ persist: "chat" }, page.tab)),
    };
    for (const [name, end] of Object.entries(ends)) {
      const page = await openApp(world, { persist: "chat", onMessage: undefined });
      const room = page.client.subscribe(ROOM);
      await world.clock.pass(1000);
      world.cluster.isUnreplicated = true;
      const said = watch(world, room.call("say", name));
      await world.clock.pass(1000);
      assert.deepEqual([said.answer, page.client.pending], [name.length, 0]);
      world.cluster.isUnreplicated = false;
      await end(page);
      await world.clock.pass(30_000);
      assert.deepEqual(page.errors, []);
    }
    assert.deepEqual(world.handled(), ["ana: crash", "ana: crash", "ana: expiry", "ana: reload"]);
  },

  async "a listener hears the history, then events, changes and fleeting events of its name"(world) {
    for (const json of [false, true]) {
      const topic = `/project/${json}`;
      const { client, errors } = await openApp(world, { json });
      for (const text of [event("said", "oldest"), '"no event"', event("said", "old")]) world.cluster.publish(topic, text);
      const room = client.subscribe(topic, { history: 1 });
      const heard = [];
      room.on("said", (data, { history, version, from }) => heard.push([data, history, version ?? from?.principal]));
      assert.equal(room.callEphemeral("said", "too early"), false);
      await world.clock.pass(1000);
      const texts = ['["said"]', '["said","long",3]', '{"version":7,"change":["said","changed"]}', event("other", 1), '{"version":8}', "[1]", "null"];
      for (const text of texts) world.cluster.publish(topic, text);
      assert.equal(room.callEphemeral("said", "fleeting"), true);
      const older = watch(world, room.history());
      await world.clock.pass(1000);
      assert.deepEqual(heard, [["old", true, undefined], [null, false, undefined], ["long", false, undefined], ["changed", false, 7], ["fleeting", undefined, "ana"]]);
      const [{ id, order }] = world.cluster.log(topic);
      assert.deepEqual(older.answer.events, [{ name: "said", data: "oldest", id, order }]);
      assert.deepEqual(errors, []);
    }
  },

  async "a listener's promise holds up later events, and its exception reaches onError and stops nobody"(world) {
    const { client } = await openApp(world);
    const heard = [];
    const room = client.subscribe(ROOM, { onError: ({ code, message }) => heard.push(code ?? message) });
    room.on("said", () => {
      throw new Error("thrown");
    });
    room.on("said", async (text) => {
      await world.clock.sleep(500);
      heard.push(await room.call("echo", text));
      await room.call("bid");
    });
    await world.clock.pass(1000);
    for (const text of "ab") world.cluster.publish(ROOM, event("said", text));
    await world.clock.pass(3000);
    assert.deepEqual(heard, ["thrown", "a", "too_low", "thrown", "b", "too_low"]);
  },

  async "a second run's copy of an event is skipped, with a gap if its data differs"(world) {
    const { client } = await openApp(world);
    const heard = [];
    client.subscribe(ROOM, { onGap: () => void heard.push("gap") }).on("said", (text) => void heard.push(text));
    await world.clock.pass(1000);
    for (const text of "aab") world.cluster.publish(ROOM, event("said", text), undefined, { cause: "call" });
    for (const text of "cd") world.cluster.publish(ROOM, event("said", text), undefined, { cause: "key", keyed: 1 });
    await world.clock.pass(1000);
    assert.deepEqual(heard, ["a", "gap", "c"]);
  },

  async "a removed listener hears nothing more, not even the current event"(world) {
    const { client } = await openApp(world);
    const room = client.subscribe(ROOM);
    const heard = [];
    const hear = (text) => void heard.push(text);
    room.on("said", (text) => (text === "b" && remove(), text === "c" && room.unsubscribe()));
    const remove = room.on("said", hear);
    room.on("said", hear);
    assert.throws(() => room.on("said"), TypeError);
    await world.clock.pass(1000);
    for (const text of "abcd") world.cluster.publish(ROOM, event("said", text));
    await world.clock.pass(1000);
    assert.deepEqual(heard, ["a", "a", "b"]);
  },

  async "a fleeting call that waits for a POST is replaced only by one of its own name and channel"(world) {
    const { client } = await openApp(world, { transports: ["sse"] });
    const heard = [];
    const [room, other] = [ROOM, "/project/b"].map((topic) => client.subscribe(topic));
    for (const name of ["typing", "cursor"]) room.on(name, (data) => heard.push(data));
    await world.clock.pass(1000);
    for (const [name, data] of [["cursor", 1], ["typing", 2], ["cursor", 3], ["cursor", 4]]) room.callEphemeral(name, data);
    other.callEphemeral("cursor", 5);
    await world.clock.pass(1000);
    assert.deepEqual(heard, [1, 2, 4]);
  },

  async "a refused channel, an ended one and a failed push carry the code, and so do their calls"(world) {
    const { cluster, clock } = world;
    const { client } = await openApp(world);
    const errors = [];
    cluster.banned.add("ana /project/secret");
    const secret = client.subscribe("/project/secret", { onState() {} });
    const results = [watch(world, secret.ready), watch(world, secret.call("ping"))];
    const room = client.subscribe(ROOM, { onError: (error) => errors.push(error) });
    await clock.pass(1000);
    cluster.banned.add(`ana ${ROOM}`);
    room.push(event("ping"));
    await clock.pass(1000);
    cluster.removePerson("ana", ROOM);
    await clock.pass(1000);
    results.push(watch(world, secret.call("ping")), watch(world, room.call("ping")));
    await clock.pass(1000);
    assert.deepEqual([...results.map(({ error }) => error), ...errors].map(factsOf), Array(6).fill(MEMBERS_ONLY));
  },

  async "a refused sign-in carries its code and message"(world) {
    world.browser.cookie = undefined;
    for (const transports of [undefined, ["websocket"]]) {
      let why;
      const { client } = await openApp(world, { transports, onState: (state, error) => state === "unauthorized" && (why = error) });
      assert.deepEqual([factsOf(why), why.status, client.error.code], [["Refusal", "Unauthorized", "unauthorized", "/sign-in", false], 401, "unauthorized"]);
    }
  },

  async "a refused load ends the state with its code, and a temporary one is tried again"(world) {
    const { cluster, clock } = world;
    const { client } = await openApp(world);
    cluster.loadRefusal = { status: 503, message: "Later.", code: "internal", temporary: true };
    const waiting = client.follow(BOARD, REDUCERS);
    await clock.pass(5000);
    assert.deepEqual([waiting.view.status, waiting.view.error.message, waiting.view.error.code], ["loading", "Later.", "internal"]);
    cluster.loadRefusal = null;
    await clock.pass(15_000);
    assert.deepEqual([waiting.view.status, waiting.view.error], ["ready", null]);
    cluster.loadRefusal = { status: 403, message: "Archived.", code: "archived", data: 2020 };
    const refused = client.follow(BOARD, {});
    await clock.pass(1000);
    const call = watch(world, refused.call("ping"));
    await clock.pass(1000);
    assert.equal(refused.view.status, "refused");
    assert.deepEqual([refused.view.error, call.error].map(factsOf), Array(2).fill(["Refusal", "Archived.", "archived", 2020, false]));
  },

  async "a change shows at once by the reducer of its call, and is confirmed by that of its event"(world) {
    for (const json of [false, true]) {
      const { client, errors } = await openApp(world, { json });
      world.cluster.board.restore(0, true);
      const list = client.follow(BOARD, REDUCERS);
      await world.clock.pass(1000);
      const results = [`kept ${json}`, "refused!"].map((text) => watch(world, list.change("add", text)));
      const unshown = watch(world, list.change("ping"));
      assert.deepEqual(list.state, [{ text: `kept ${json}` }, { text: "refused!" }]);
      await world.clock.pass(15_000);
      assert.deepEqual([results[0].answer, results[1].error.code, unshown.answer.data], [{ version: list.view.version, data: 1 }, "loud", null]);
      assert.deepEqual([list.state.map(({ n }) => n), errors], [[1], []]);
    }
  },

  async "a confirmed change without a reducer loads the state again, silently"(world) {
    const { board } = world.cluster;
    const { client, errors } = await openApp(world);
    const list = client.follow(BOARD, REDUCERS);
    await world.clock.pass(1000);
    board.publishNow("a", 1);
    board.publishNow("b", 2);
    await world.clock.pass(2000);
    assert.deepEqual([list.state.length, board.loads], [2, 1]);
    board.publishNow("", 1);
    await world.clock.pass(2000);
    assert.deepEqual([list.state.length, board.loads], [1, 2]);
    world.cluster.publish(BOARD, '{"version":4,"change":["toString",1]}');
    await world.clock.pass(2000);
    assert.deepEqual([list.view.version, board.loads, errors], [3, 3, []]);
    for (const wrong of [reduce, [reduce], { rows: 5 }, { onChange() {} }, "add"]) assert.throws(() => client.follow(BOARD, wrong), TypeError);
  },

  async "a change by name is kept across a reload, and shows there"(world) {
    const page = await openApp(world, { persist: "chat" });
    const list = page.client.follow(BOARD, REDUCERS);
    await world.clock.pass(1000);
    world.line.set("down");
    await world.clock.pass(1000);
    list.change("add", "offline");
    list.change("add", "too late", { timeout: 60_000 });
    await world.clock.pass(1000);
    page.unload();
    world.line.set(null);
    const again = (await world.open({ persist: "chat" }, page.tab)).client.follow(BOARD, REDUCERS);
    await world.clock.pass(15_000);
    assert.deepEqual(again.state.map(({ text }) => text), ["offline"]);
  },

  async "the listeners of a state learn that they have missed changes"(world) {
    const { client } = await openApp(world);
    world.cluster.unkept.add(BOARD);
    let gaps = 0;
    const list = client.follow(BOARD, REDUCERS, { onGap: () => (gaps += 1) });
    await world.clock.pass(1000);
    world.line.set("down");
    await world.clock.pass(600_000);
    world.line.set(null);
    await world.clock.pass(60_000);
    assert.deepEqual([list.view.status, gaps], ["ready", 1]);
  },

  async "each follower of a state calls and listens by itself, also without reducers"(world) {
    const { client } = await openApp(world);
    const heard = [];
    const followers = [REDUCERS, REDUCERS, undefined].map((reducers) => client.follow(BOARD, reducers));
    for (const [at, follower] of followers.entries()) {
      for (const name of ["set", "typing"]) follower.on(name, (_, { version = "typing" }) => heard.push(`${at} ${version}`));
    }
    const answers = followers.map((follower) => watch(world, follower.call("echo", "7")));
    await world.clock.pass(1000);
    world.cluster.board.publishNow("a", 1);
    await world.clock.pass(1000);
    followers[0].close();
    followers[2].callEphemeral("typing");
    await world.clock.pass(1000);
    assert.deepEqual([heard, answers.map(({ answer }) => answer)], [["0 1", "1 1", "2 1", "1 typing", "2 typing"], ["7", "7", "7"]]);
  },

  async "useChannel calls on mount, keeps the stored events, and uses the listeners of its last render"(world) {
    world.cluster.isApp = true;
    world.cluster.publish(ROOM, event("said", "old"));
    const heard = [];
    let room;
    let first;
    const page = world.mount(({ useChannel, React }, { label }) => {
      const hear = (data) => void heard.push(`${label} ${data}`);
      room = useChannel(ROOM, { history: 5, keep: 2, on: label === "late" ? { said: hear, typing: hear } : { said: hear } });
      React.useEffect(() => void (first = watch(world, room.call("say", "first"))), [room.call]);
    });
    await page.render({ label: "early" });
    await page.render({ label: "late" });
    room.call("say", "second");
    await world.clock.pass(1000);
    room.callEphemeral("typing", 1);
    await world.clock.pass(1000);
    assert.deepEqual([heard, first.answer], [["early old", "early first", "late second", "late 1"], 5]);
    assert.deepEqual(room.events, world.cluster.log(ROOM).slice(1).map(({ id, order }, at) => ({ name: "said", data: ["first", "second"][at], id, order })));
  },

  async "hooks with equal tables share one copy, and each has its own listeners"(world) {
    world.cluster.isApp = true;
    const heard = [];
    let views;
    const page = world.mount(({ useSharedState }, { label }) => {
      views = [0, 1].map((at) => useSharedState(BOARD, { ...REDUCERS }, { on: { set: () => heard.push(`${label} ${at}`) } }));
      views.push(useSharedState(BOARD, { add: (rows) => rows, set: reduce }));
    });
    await page.render({ label: "early" });
    await page.render({ label: "late" });
    world.cluster.board.publishNow("a", 1);
    const echo = watch(world, views[0].call("echo", 7));
    await world.clock.pass(1000);
    assert.deepEqual([heard, echo.answer, world.cluster.board.loads], [["late 0", "late 1"], 7, 2]);
    world.line.set("down");
    views[0].change("add", "pending");
    await world.clock.pass(1000);
    assert.deepEqual([views[1].state === views[0].state, views.map(({ state }) => state.length)], [true, [2, 2, 1]]);
  },

  async "a hook that was never shown still sends its change by name"(world) {
    world.cluster.isApp = true;
    let list;
    await world.mount(({ useSharedState }) => (list = useSharedState(BOARD, REDUCERS))).render({ isHidden: true });
    const added = watch(world, list.change("add", "hidden"));
    await world.clock.pass(1000);
    assert.deepEqual(added.answer, { version: 1, data: 1 });
  },

  async "calls that wait behind slow ones do not time out, unless the page has set a timeout"(world) {
    const room = (await openApp(world)).client.subscribe(ROOM);
    await world.clock.pass(1000);
    world.cluster.handlerMs = 16_000;
    const calls = [1, 2, 3, 4].map(() => watch(world, room.call("ping")));
    const urgent = watch(world, room.call("ping", null, { timeout: 40_000 }));
    await world.clock.pass(70_000);
    assert.deepEqual(calls.map(({ answer }) => answer), [null, null, null, null]);
    assert.equal(urgent.error.name, "TimeoutError");
  },

  async "a burst of rechecks shows no interruption, costs no event, and reloads states"(world) {
    const { cluster, clock } = world;
    for (const transport of ["websocket", "sse", "long-polling"]) {
      const [states, heard] = [[], []];
      const onState = (state) => void states.push(state);
      const { client, errors } = await openApp(world, { transports: [transport] });
      client.subscribe(ROOM, { onState }).on("said", (number) => void heard.push(number));
      const board = client.follow(BOARD, REDUCERS);
      await clock.pass(1000);
      client.on("state", onState);
      const { confirmed } = board.view;
      for (let round = 0; round < 20; round += 1) {
        cluster.recheck("ana");
        cluster.publish(ROOM, event("said", round));
        await clock.pass(10 * round);
        assert.equal(board.view.status, "ready");
      }
      await clock.pass(3000);
      assert.deepEqual([states, errors, heard], [["subscribed"], [], [...Array(20).keys()]]);
      assert.notEqual(board.view.confirmed, confirmed);
      client.close();
    }
  },

  async "a recheck ends channels and states and brings them back, also in a page that is offline"(world) {
    const { cluster, clock, line } = world;
    const { client } = await openApp(world);
    const [room, board] = [client.subscribe(ROOM), client.follow(BOARD, REDUCERS)];
    await clock.pass(1000);
    for (const offlineMs of [0, 5000, 600_000]) {
      for (const topic of [ROOM, BOARD]) cluster.banned.add(`ana ${topic}`);
      cluster.recheck("ana");
      await clock.pass(1000);
      assert.deepEqual([room.state, board.view.status], ["refused", "refused"]);
      if (offlineMs > 0) line.set("down");
      await clock.pass(offlineMs);
      cluster.banned.clear();
      cluster.recheck("ana");
      line.set(null);
      await clock.pass(30_000);
      assert.deepEqual([room.state, board.view.status], ["subscribed", "ready"]);
    }
  },

  async "a member who is added again misses no event, even if the page has not heard of the removal"(world) {
    const { cluster, clock } = world;
    const { client } = await openApp(world);
    const heard = [];
    client.subscribe(ROOM).on("said", (text) => void heard.push(text));
    await clock.pass(1000);
    cluster.forgetMembers(ROOM);
    cluster.recheck("ana");
    cluster.publish(ROOM, event("said", "welcome back"));
    await clock.pass(3000);
    assert.deepEqual(heard, ["welcome back"]);
  },

  async "a sign-out that a page has missed closes it, unless the page has called renew() since"(world) {
    const { client } = await openApp(world);
    for (const renews of [true, false]) {
      await world.clock.pass(1000);
      world.line.set("down");
      await world.clock.pass(1000);
      world.cluster.closeSessions("ana");
      world.line.set(null);
      if (renews) client.renew();
      await world.clock.pass(10_000);
      assert.equal(client.state, renews ? "connected" : "closed");
    }
  },

  async "a removal that a page has missed ends its channel, unless the page has called renew() since"(world) {
    const { client } = await openApp(world);
    const room = client.subscribe(ROOM);
    const states = [];
    for (const renews of [true, false]) {
      await world.clock.pass(1000);
      world.line.set("down");
      await world.clock.pass(1000);
      world.cluster.removePerson("ana", ROOM);
      world.line.set("up");
      if (renews) client.renew();
      await world.clock.pass(10_000);
      states.push(room.state);
    }
    assert.deepEqual(states, ["subscribed", "refused"]);
  },

  async "a history beyond the limit is capped, and a refusal without a code gets a general one"(world) {
    const { client } = await openApp(world);
    const room = client.subscribe(ROOM, { history: 10_000 });
    const older = watch(world, room.history({ limit: 10_000 }));
    const invalid = watch(world, client.subscribe("/live", { onError() {} }).ready);
    await world.clock.pass(1000);
    assert.deepEqual([room.state, older.error, invalid.error.code], ["subscribed", undefined, "refused"]);
  },
};

function openApp(world, options = {}) {
  world.cluster.isApp = true;
  return world.open(options);
}
