// The cases that `cases.mjs` runs on each transport: other nodes, slow lines, and requests that fail.

import assert from "node:assert/strict";
import { watch } from "./app.mjs";
import { ALL_REDUCERS, BOARD, REDUCERS } from "./board.mjs";

const LONG = "x".repeat(1_048_000);

/** Returns the bytes with which an idle client answers this many heartbeats. Only an event stream needs a request for that. */
const answersTo = (heartbeats, { transport }) => (transport === "sse" ? heartbeats * '{"confirm":0}'.length : 0);

export const ON_EACH_TRANSPORT = {
  async "a page goes on at a node that was started later, and comes back to its own"({ open, clock, cluster, line }) {
    const counts = [];
    const [page, staying] = [await open({ onNodes: (count) => counts.push(count) }), await open({ discover: false })];
    cluster.setNodes(["http://site", "http://127.0.0.1:1", "http://user@other", "http://other/path", "http://site:2"]);
    await clock.pass(1000);
    line.setHost("site", "down");
    page.client.push("one");
    await clock.pass(1000);
    assert.deepEqual([page.heard, staying.heard, counts], [["one"], [], [1, 5]]);
    line.setHost("site", null);
    line.setHost("site:2", "down");
    page.client.push("two");
    await clock.pass(1000);
    assert.deepEqual([page.heard, page.errors, [...line.sent.hosts]], [["one", "two"], [], ["site", "site:2"]]);
  },

  async "a learned node that does not know the user costs nothing"({ open, clock, cluster, line }) {
    cluster.setNodes(["http://other"]);
    const states = new Set();
    const { client, heard, users } = await open({ onState: (state) => states.add(state) });
    const { session } = client;
    for (const [at, fault] of ["no cookies", "no cookies", "refusing", "no route", "redirect", "dead"].entries()) {
      cluster.admitsGuests = at === 0;
      line.setHost("other", fault);
      line.setHost("site", "down");
      client.push(fault);
      await clock.pass(10_000);
      line.setHost("site", null);
      await clock.pass(12_000);
      assert.deepEqual([fault, heard.length, client.session, users, [...states]], [fault, at + 1, session, [], ["connected", "reconnecting"]]);
    }
  },

  async "a close does not count as a lost connection"({ open, clock, cluster, line }) {
    const { client } = await open();
    line.dialMs = 50;
    client.close();
    await clock.pass(2000);
    assert.deepEqual(cluster.closedWhile, ["attached"]);
  },

  async "a page confirms many messages at once, and the last ones when it closes"({ open, clock, cluster, line }) {
    const { client, heard } = await open();
    await clock.pass(1000);
    const confirmed = [];
    cluster.onConfirmed = (frame) => confirmed.push(frame);
    const { up } = line.sent;
    for (let count = 0; count < 20; count++) {
      cluster.publish("/live", "news");
      await clock.pass(500);
    }
    assert.ok(line.sent.up - up <= 3 * '{"confirm":1}'.length, `${line.sent.up - up} bytes`);
    assert.ok(cluster.unconfirmed > 0);
    client.close();
    await clock.pass(2000);
    assert.deepEqual([heard.length, confirmed.length], [20, 20]);
  },

  async "a mark that comes during a slow POST is confirmed"({ open, clock, cluster, line }) {
    const { client } = await open();
    line.postMs = 400;
    client.push("one");
    await clock.pass(10_000);
    assert.equal(cluster.unconfirmed, 0);
  },

  async "a node that has fallen silent is tried last"({ open, clock, cluster, line }) {
    cluster.setNodes(["http://site", "http://site:2"]);
    const { client, heard } = await open();
    line.setHost("site", "dead");
    client.push("one");
    await clock.pass(7000);
    assert.deepEqual(heard, ["one"]);
  },

  async "the reason names a learned node that cannot be reached"({ open, clock, cluster, line }) {
    cluster.setNodes(["http://other"]);
    const { errors } = await open();
    line.set("down");
    await clock.pass(20_000);
    assert.match(String(errors), /site cannot be reached.*other cannot be reached, or does not allow the page's origin/);
  },

  async "long transfers pass once, and nothing behind them is late"({ open, clock, cluster, line }) {
    const late = [];
    cluster.board.change(LONG + LONG);
    await clock.pass(20_000);
    const { client, errors, hellos } = await open({ onAckFailed: ({ key }) => late.push(key) });
    Object.assign(line, { fault: "slow", slowBytesPerMs: 16 });
    const transfers = {
      messages: () => [1, 2].forEach(() => cluster.publish("/live", LONG)),
      backlog: () => Array.from({ length: 500 }, () => cluster.publish("/live", LONG.slice(0, 4000))),
      push: () => client.push(LONG),
      state: () => client.follow(BOARD, ALL_REDUCERS).ready,
    };
    for (const [name, begin] of Object.entries(transfers)) {
      Object.assign(line.sent, { up: 0, down: 0 });
      const transfer = begin();
      await clock.pass(100);
      const channel = client.subscribe(`/project/${name}`, { history: 5 });
      let outcome = "open";
      Promise.all([transfer, client.push("small"), client.ask("small"), channel.ask("small"), channel.history()]).then(() => (outcome = "done"), (error) => (outcome = error.message));
      await clock.pass(150_000);
      assert.deepEqual([name, outcome, late, errors, hellos.length, Math.round((line.sent.up + line.sent.down) / LONG.length)], [name, "done", [], [], 1, 2]);
    }
  },

  async "tabs that take turns get a long message once"({ open, clock, cluster, line, browser }) {
    browser.hasBroadcasts = true;
    const pages = [];
    while (pages.length < 5) pages.push(await open());
    await clock.pass(10_000);
    Object.assign(line, { fault: "slow", slowBytesPerMs: 16 });
    cluster.publish("/live", LONG);
    await clock.pass(100_000);
    assert.deepEqual([pages.map(({ heard }) => heard.length), Math.round(line.sent.down / LONG.length)], [[1, 1, 1, 1, 1], 5]);
  },

  async "a line that dies during a download is noticed within the interval of a push"({ open, clock, cluster, line }) {
    const { client } = await open();
    Object.assign(line, { fault: "slow", slowBytesPerMs: 16 });
    cluster.publish("/live", LONG);
    await clock.pass(20_000);
    line.set("dead");
    client.push("small");
    await clock.pass(5100);
    assert.deepEqual([client.state, client.error.message], ["reconnecting", "the node is silent; trying again"]);
  },

  async "a node that freezes while it owes an answer is noticed within 10 s, and another one answers"(world) {
    const { open, clock, cluster, line } = world;
    cluster.isApp = true;
    cluster.setNodes(["http://site", "http://site:2"]);
    const uses = {
      call: ({ room }) => room.call("ping"),
      change: ({ list }) => list.change("add", "a"),
      subscribe: ({ client }) => client.subscribe("/project/b").ready,
      history: ({ room }) => room.history(),
    };
    for (const [name, use] of Object.entries(uses)) {
      for (const frozenAfterMs of [400, 4500]) {
        line.hosts = {};
        Object.assign(cluster, { handlerMs: 0, guardMs: 0 });
        const { client, unload, hellos } = await open();
        const [room, list] = [client.subscribe("/project/a"), client.follow(BOARD, REDUCERS)];
        await clock.pass(1000);
        cluster[["call", "change"].includes(name) ? "handlerMs" : "guardMs"] = frozenAfterMs + 500;
        const outcome = watch(world, use({ client, room, list }));
        await clock.pass(frozenAfterMs / 2);
        cluster.publish("/live", "a sign of life");
        await clock.pass(frozenAfterMs / 2);
        cluster.guardMs = 0;
        line.setHost("site", "dead");
        await clock.pass(10_000);
        assert.ok(client.state === "reconnecting" || hellos.length === 2, `${name} after ${frozenAfterMs} ms`);
        await clock.pass(5000);
        assert.deepEqual([name, outcome.isSettled, outcome.error], [name, true, undefined]);
        unload();
      }
    }
  },

  async "the history of the path is read at another node if the page's own is frozen"(world) {
    world.cluster.setNodes(["http://site", "http://site:2"]);
    const { client } = await world.open();
    world.line.setHost("site", "dead");
    const page = watch(world, client.history());
    await world.clock.pass(11_000);
    assert.deepEqual(page.answer?.messages, []);
  },

  async "a slow handler causes no reconnect, and the page is quiet after its answer"(world) {
    const { open, clock, cluster, line } = world;
    Object.assign(cluster, { isApp: true, handlerMs: 28_000 });
    const { client, hellos } = await open();
    const call = watch(world, client.subscribe("/project/a").call("ping"));
    await clock.pass(36_000); // The page confirms the answer 6 s late.
    const { up } = line.sent;
    await clock.pass(60_000);
    assert.deepEqual([call.answer, hellos.length, line.sent.up - up], [null, 1, answersTo(2, client)]);
  },

  async "a line that dies while idle is noticed within 35 s"({ open, clock, cluster, line }) {
    const { client } = await open();
    cluster.publish("/live", "last");
    await clock.pass(500);
    line.set("dead");
    await clock.pass(34_500);
    assert.equal(client.state, "reconnecting");
  },

  async "an idle page only answers heartbeats"({ open, clock, line }) {
    const { client } = await open();
    await clock.pass(10_000);
    const { up } = line.sent;
    await clock.pass(600_000);
    assert.deepEqual([client.state, line.sent.up - up], ["connected", answersTo(24, client)]);
  },

  async "a lively topic does not keep a question open"({ open, clock, cluster }) {
    const channel = (await open()).client.subscribe("/project/a");
    await clock.pass(1000);
    cluster.isGuardFailing = true;
    let outcome;
    channel.ask("never").catch(({ name }) => (outcome = name));
    for (let count = 0; count < 310; count += 1) await (cluster.publish("/live", LONG.slice(0, 20_000)), clock.pass(100));
    assert.equal(outcome, "TimeoutError");
  },

  async "each request outlasts an expired token, a sign-in page and the death of its node"({ open, clock, cluster, line }) {
    cluster.setNodes(["http://site:2"]);
    const uses = { history: (client) => client.history(), state: (client) => client.follow(BOARD, ALL_REDUCERS).ready, push: (client) => client.push("m") };
    for (const [name, use] of Object.entries(uses)) {
      for (const fault of ["expiry", "redirect", "portal", "down"]) {
        line.hosts = {};
        const { client, unload } = await open({ parameters: () => ({ until: clock.now + (fault === "expiry" ? 900 : 60_000) }) });
        let outcome = "open";
        use(client).then(() => (outcome = "done"), (error) => (outcome = error.message));
        if (fault === "down") line.setHost("site", fault);
        else if (fault !== "expiry") line.hosts.site = fault;
        await clock.pass(3000);
        assert.deepEqual([name, fault, outcome, line.sent.hosts.has("sign-in")], [name, fault, "done", false]);
        unload();
      }
    }
  },

  async "a page is told once why it is not connected"({ open, clock, line }) {
    const reasons = { down: /cannot be reached/, dead: /no answer/, "no cookies": /401/, forbidden: /403/, refusing: /members only/, "no route": /404/, "bad gateway": /502/, redirect: /redirect/, portal: /web page/ };
    for (const [fault, reason] of Object.entries(reasons)) {
      line.setHost("site", fault);
      const { client, errors, unload } = await open();
      await clock.pass(60_000);
      assert.deepEqual([fault, errors.length, client.state], [fault, 1, { "no cookies": "unauthorized", refusing: "closed" }[fault] ?? "connecting"]);
      for (const told of [errors[0], client.error.message]) assert.match(told, reason);
      unload();
    }
  },

  async "a message that is not JSON keeps no other from the page"({ open, clock, cluster }) {
    for (const topic of ["/live", "/project/a"]) for (const text of ["1", "{", "{", "2"]) cluster.publish(topic, text);
    const { client, heard, errors } = await open({ json: true });
    const pages = Promise.all([client, client.subscribe("/project/a")].map((reader) => reader.history())).catch(() => []);
    await clock.pass(1000);
    for (const text of ["{", "3"]) cluster.publish("/live", text);
    await clock.pass(1000);
    assert.deepEqual([(await pages).map(({ messages }) => messages.map(({ message }) => message).join()), heard, errors.length], [["1,2", "1,2"], [3], 5]);
  },

  async "a state whose load gets no answer says so at the first timeout"({ open, clock, cluster }) {
    const { client, hellos } = await open();
    const serve = cluster.request.bind(cluster);
    cluster.request = (request, to) => (request.query.has("X-Exosphere-State") ? () => {} : serve(request, to));
    const errors = [];
    const list = client.follow(BOARD, ALL_REDUCERS, { onError: (error) => errors.push(error) });
    await clock.pass(26_000);
    assert.deepEqual([client.state, hellos.length, list.view.status, errors.length], ["connected", 1, "loading", 1]);
    assert.match(list.view.error.message, /cannot be loaded: no answer/);
    cluster.request = serve;
    await clock.pass(20_000);
    assert.deepEqual([list.view.status, list.view.error, errors.length], ["ready", null, 1]);
  },
};
