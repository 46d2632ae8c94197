// Known cases for the script and the hooks, in the virtual time of the seeded run.
//
//   node seeded/cases.mjs [--only WORDS] [--script FOLDER]

import assert from "node:assert/strict";
import { Answering } from "../../../src/server/script/parts/answering.js";
import { readArguments, run } from "../support/clients.mjs";
import { BACKLOG_CASES } from "./backlog-cases.mjs";
import { ALL_REDUCERS, BOARD } from "./board.mjs";
import { compile } from "./browser.mjs";
import { CALL_CASES } from "./call-cases.mjs";
import { DISPLAY_CASES } from "./display-cases.mjs";
import { FINDING_A_NODE } from "./finding-cases.mjs";
import { growthCases } from "./growth-cases.mjs";
import { HOOK_CASES } from "./hook-cases.mjs";
import { JSON_CASES } from "./json-cases.mjs";
import { LIST_CASES } from "./list-cases.mjs";
import { LISTENER_CASES } from "./listener-cases.mjs";
import { LOSS_CASES } from "./loss-cases.mjs";
import { MAP_CASES } from "./map-cases.mjs";
import { SAVED_PAGE_CASES } from "./saved-page-cases.mjs";
import { SAVING } from "./saving-cases.mjs";
import { SENDING_CASES } from "./sending-cases.mjs";
import { STALL_CASES } from "./stall-cases.mjs";
import { STATE_CASES } from "./state-cases.mjs";
import { STREAM_CASES } from "./stream-cases.mjs";
import { TOKEN_CASES, TOKENS_ON_EACH_TRANSPORT } from "./token-cases.mjs";
import { ON_EACH_TRANSPORT } from "./transport-cases.mjs";
import { newWorld } from "./world.mjs";

const { named } = readArguments("seeded/cases.mjs [--only WORDS] [--script FOLDER]", 0);
const folder = named.script ?? "src/server/script";

/** @type {Record<string, (world: any) => Promise<void>>} */
const CASES = {
  ...SAVING,
  ...SAVED_PAGE_CASES,
  ...HOOK_CASES,
  ...LIST_CASES,
  ...STATE_CASES,
  ...MAP_CASES,
  ...STREAM_CASES,
  ...CALL_CASES,
  ...STALL_CASES,
  ...DISPLAY_CASES,
  ...TOKEN_CASES,
  ...LOSS_CASES,
  ...JSON_CASES,
  ...BACKLOG_CASES,
  async "a page with single-use tickets and no WebSocket says why it cannot work, and goes on when it can"({ open, clock, cluster, line, handled }) {
    const [serve, used] = [cluster.request.bind(cluster), new Set()];
    cluster.request = (request, to) => {
      const ticket = request.query.get("ticket");
      if (used.has(ticket)) request.query.set("until", "0");
      used.add(ticket);
      return serve(request, to);
    };
    line.set("no upgrades");
    let tickets = 0;
    const states = [];
    const { client, errors } = await open({ parameters: () => ({ ticket: ++tickets }), onState: (state) => states.push(state) });
    client.push("hello");
    await clock.pass(3000);
    assert.deepEqual([states, errors], [["connected", "unauthorized"], [client.error.message]]);
    assert.match(errors[0], /only once/);
    await clock.pass(60_000);
    assert.deepEqual([states.length, errors.length, tickets < 50], [2, 1, true]);
    line.set(null);
    await clock.pass(10_000);
    assert.deepEqual([client.state, client.error, handled()], ["connected", null, ["ana: hello"]]);
  },

  async "a client that polls stays connected while a balancer gives some polls to a node that has stopped"({ open, clock, cluster }) {
    const states = [];
    const { heard } = await open({ transports: ["long-polling"], onState: (state) => states.push(state) });
    const serve = cluster.request.bind(cluster);
    const refuse = (to) => (to.head(503, { "X-Atmosphere-error": "this node sees no majority", "Retry-After": "1" }), to.end(), () => {});
    let refusals = 0;
    cluster.request = (request, to) => (request.method !== "POST" && refusals-- > 0 ? refuse(to) : serve(request, to));
    const rounds = [
      { refused: 2, expected: ["connected"] },
      { refused: 3, expected: ["connected", "reconnecting", "connected"] },
    ];
    for (const { refused, expected } of rounds) {
      refusals = refused;
      cluster.publish("/live", `before ${refused}`);
      await clock.pass(3000);
      cluster.publish("/live", `after ${refused}`);
      await clock.pass(1000);
      assert.deepEqual([states, heard.slice(-2)], [expected, [`before ${refused}`, `after ${refused}`]]);
    }
  },

  async "a subscription whose POST is answered after the end of its session is made again"({ open, clock, cluster, line }) {
    const { client } = await open({ transports: ["long-polling"] });
    const heard = [];
    client.subscribe("/project/a", { onMessage: (text) => heard.push(text) });
    await clock.pass(1000);
    [line.postMs, cluster.guardMs] = [1500, 700];
    for (let times = 0; times < 2; times += 1) {
      // This ends the open poll, so the next one finds no session.
      cluster.write({});
      await clock.pass(1);
      cluster.forgetSessions();
      await clock.pass(500);
    }
    await clock.pass(5000);
    cluster.publish("/project/a", "later");
    await clock.pass(1000);
    assert.deepEqual(heard, ["later"]);
  },

  async "a page that switches its rooms is never in the old and the new ones"({ open, clock, cluster }) {
    const { client } = await open();
    const [before, after] = ["a", "b"].map((space) => Array.from({ length: 35 }, (_, room) => `/project/${space}${room}`));
    const rooms = before.map((topic) => client.subscribe(topic));
    await clock.pass(1000);
    for (const room of rooms) room.unsubscribe();
    for (const topic of after) client.subscribe(topic);
    while (!after.some((topic) => cluster.isRead(topic))) await clock.pass(1);
    assert.deepEqual(before.filter((topic) => cluster.isRead(topic)), []);
  },

  async "a device runs a question once, also if it fails or comes again with other data"(_world) {
    const [answering, runs] = [new Answering({ isLost: async () => false, onAbandoned() {} }), []];
    answering.add("stop", { run: (line) => (runs.push(line), Promise.reject(new Error("jammed"))), isActive: () => true });
    const ask = async (line) => {
      const { ticket } = /** @type {any} */ (await answering.reply('{"exosphere:offer":"stop"}', "offer"));
      const begin = { ticket, id: `call.stop.1.checksum${line}`, withinMs: 60_000, data: line };
      return answering.reply(JSON.stringify({ "exosphere:begin": begin }), "begin").catch(({ message }) => message);
    };
    assert.deepEqual([await ask(1), await ask(1), await ask(2), runs], ["jammed", "jammed", "otherData", [1]]);
  },

  async "a redirect stays the reason why a page is not connected"({ open, clock, line }) {
    const { client } = await open();
    line.set("redirect");
    await clock.pass(2000);
    for (let step = 0; step < 3000; step += 1) {
      assert.match(client.error.message, /redirect/);
      await clock.pass(5);
    }
  },

  async "a change that is written offline waits, also across a reload, and is stored once"(world) {
    const page = await world.open({ persist: "chat" });
    const list = page.client.follow(BOARD, ALL_REDUCERS);
    await world.clock.pass(1000);
    world.line.set("down");
    await world.clock.pass(1000);
    list.change("add", "offline");
    await world.clock.pass(200_000);
    assert.equal(JSON.stringify(list.state), '[{"text":"offline"}]');
    page.unload();
    const again = (await world.open({ persist: "chat" }, page.tab)).client.follow(BOARD, ALL_REDUCERS);
    await world.clock.pass(200_000);
    world.line.set(null);
    await world.clock.pass(60_000);
    assert.deepEqual([[...world.cluster.board.stored], again.state.length], [[["offline", 1]], 1]);
  },

  async "plug adopts a refreshed token, and ends with the library's closeAll"({ open, clock, cluster }) {
    const { loaded, client } = await open();
    client.close();
    const [serve, tokens, calls] = [cluster.request.bind(cluster), [], []];
    cluster.request = (request, to) => {
      if (request.query.has("X-Atmosphere-Auth")) tokens.push(request.query.get("X-Atmosphere-Auth"));
      return serve(request, { ...to, head: (status, headers) => to.head(status, { ...headers, "X-Atmosphere-Auth-Refresh": "new" }) });
    };
    const atmosphere = { closeAll: () => calls.push("its own") };
    const handlers = { authTokenRefresh: (token) => calls.push(token), close: () => calls.push("closed") };
    loaded.plug(atmosphere, { url: "/live", transport: "long-polling", authToken: "old" }, { handlers });
    await clock.pass(1000);
    cluster.sendAway(1001);
    await clock.pass(2000);
    atmosphere.closeAll();
    await clock.pass(1000);
    assert.deepEqual([tokens[0], tokens.at(-1), calls.toSorted()], ["old", "new", ["closed", "its own", "new"]]);
  },

  async "a reload keeps the window and its rows, and a window can shrink"(world) {
    const { board } = world.cluster;
    for (const text of "abcdefg") board.change(text);
    const list = (await world.open()).client.follow(BOARD, ALL_REDUCERS, { rows: 2 });
    const shows = async (texts) => (await world.clock.pass(20_000), assert.equal(list.state.map(({ text }) => text).join(""), texts));
    await shows("fg");
    list.older();
    await shows("defg");
    const [first] = list.state;
    board.change("", 5);
    board.change("A", 1);
    world.cluster.publish(BOARD, '{"version":0,"reset":true}');
    await shows("dfg");
    assert.equal(list.state[0], first);
    list.shrink();
    await shows("fg");
    list.older(100);
    await shows("Abcdfg");
    assert.equal(list.view.hasOlder, false);
  },

  async "a list without epochs is right after it was made again with any number of rows"(world) {
    const { board } = world.cluster;
    const list = (await world.open()).client.follow(BOARD, ALL_REDUCERS);
    for (const [turn, rows] of [3, 0, 3, 3, 5, 2].entries()) {
      board.restore(0, false);
      for (let row = 0; row < rows; row += 1) board.change(`${turn}.${row}`);
      await world.clock.pass(12_000);
      assert.equal(board.check(list.view, true), null);
    }
  },

  async "hooks of one topic share one copy, also offline"(world) {
    let views;
    const page = world.mount(({ useSharedState }, { hooks }) => {
      views = [0, 1, 2].map((at) => useSharedState(at < hooks ? BOARD : null, ALL_REDUCERS));
    });
    await page.render({ hooks: 2 });
    world.line.set("down");
    views[0].change("add", "pending");
    await page.render({ hooks: 3 });
    assert.deepEqual(views.map(({ state }) => state === views[0].state && state[0].text), ["pending", "pending", "pending"]);
  },

  async "a push waits for its writer, and is never sent for another user"(world) {
    for (const [next, how] of [["ana", "reload"], ["bob", "reload"], ["bob", "new tab"], ["bob", "renew"], ["ana", "renew"]]) {
      world.browser.cookie = "ana";
      const page = await world.open({ persist: `${next} ${how}` });
      world.line.set("down");
      page.client.subscribe("/project/a").push(`${next} ${how}`);
      await world.clock.pass(200_000);
      world.browser.cookie = next;
      world.line.set(null);
      if (how === "renew") page.client.renew();
      else page.unload();
      const after = how === "renew" ? page : await world.open({ persist: `${next} ${how}` }, how === "reload" ? page.tab : undefined);
      await world.clock.pass(1000);
      after.unload();
    }
    assert.deepEqual(world.handled(), ["ana: ana reload", "ana: ana renew"]);
  },

  async "a guest's push is rejected at a sign-in, and the new user's is sent"(world) {
    Object.assign(world.cluster, { admitsGuests: true });
    world.browser.cookie = undefined;
    const { client, users } = await world.open();
    world.line.set("down");
    const lost = assert.rejects(client.push("guest"), /another user/);
    world.browser.cookie = "ana";
    world.line.set(null);
    client.renew();
    client.push("mine");
    await world.clock.pass(1000);
    await lost;
    assert.deepEqual([world.handled(), users], [["ana: mine"], ["key of ana"]]);
  },

  async "a push between two renewals without a connection is sent, unless it was another user's"(world) {
    for (const [between, after, reloads] of [["ana", "ana"], ["ana", "ana", "reload"], ["bob", "ana"], ["bob", "ana", "reload"], ["ana", "bob"]]) {
      let user = "ana";
      const options = { persist: `${between} ${after} ${reloads}`, parameters: () => ({ user: reloads ? user : `${user}/${world.clock.now}` }) };
      const page = await world.open(options);
      world.line.set("down");
      user = between;
      page.client.renew();
      page.client.push(`${between} ${reloads ?? "renew"}`);
      await world.clock.pass(10_000);
      world.line.set(null);
      user = after;
      if (reloads) await (page.unload(), world.open(options, page.tab));
      else page.client.renew();
      await world.clock.pass(1000);
    }
    assert.deepEqual(world.handled(), ["ana: ana renew", "ana: ana reload"]);
  },

  async "a push after a renewal on a dead line outlives a reload, unless it was another user's"(world) {
    for (const writer of ["ana", "bob"]) {
      let user = "ana";
      const options = { persist: writer, parameters: () => ({ user }) };
      const page = await world.open(options);
      world.line.set("dead");
      user = writer;
      page.client.renew();
      page.client.push(writer);
      // The attempt to connect has not timed out by then.
      await world.clock.pass(10_000);
      page.unload();
      world.line.set(null);
      user = "ana";
      await world.open(options, page.tab);
      await world.clock.pass(1000);
    }
    assert.deepEqual(world.handled(), ["ana: ana"]);
  },

  async "after a sign-in without a connection, a reload does not presume the user before"(world) {
    const page = await world.open({ persist: "chat" });
    world.line.set("down");
    world.browser.cookie = "bob";
    page.client.renew();
    page.unload();
    (await world.open({ persist: "chat" }, page.tab)).client.push("mine");
    world.line.set(null);
    await world.clock.pass(10_000);
    assert.deepEqual(world.handled(), ["bob: mine"]);
  },

  async "of many channels and states on one topic, each ends alone"({ open, clock, cluster }) {
    const { client, errors } = await open();
    const heard = Array(300).fill(0);
    const channels = heard.map((_, at) => client.subscribe(BOARD, { history: at, onMessage: (text) => void (heard[at] += Number(text === "m")) }));
    const states = [ALL_REDUCERS, ALL_REDUCERS, { ...ALL_REDUCERS }].map((reducers) => client.follow(BOARD, reducers));
    channels[0].unsubscribe();
    for (const state of states) {
      cluster.board.change(`row ${clock.now}`);
      await clock.pass(20_000);
      assert.equal(cluster.board.check(state.view, true), null);
      state.close();
      state.close();
    }
    await clock.pass(5000);
    cluster.publish(BOARD, "m");
    await clock.pass(1000);
    assert.deepEqual([heard, errors], [[0, ...Array(299).fill(1)], []]);
  },

  async "a question is not answered for the next user"(world) {
    const page = await world.open();
    const asked = page.client.ask("ana's");
    const lost = assert.rejects(asked, /another user/);
    page.client.renew({ forget: true });
    await lost;
    assert.deepEqual([page.client.user, page.client.pending, page.users], [null, 0, [null]]);
  },

  async "hooks follow a sign-in from every state"(world) {
    for (const [before, closes] of [["", false], ["ana", true], ["ana", false]]) {
      world.cluster.admitsGuests = true;
      world.cluster.publish("@user/ana", "for ana");
      let inbox;
      const page = world.mount(({ React, useChannel, useClient }, { user }) => {
        const client = useClient();
        inbox = useChannel("@me", { history: 1 });
        React.useEffect(() => void client?.renew(), [user]);
      }, ({ user }) => ({ parameters: () => ({ user }) }));
      await page.render({ user: before });
      if (closes) world.cluster.closeSessions("ana");
      await world.clock.pass(1000);
      await page.render({ user: "bob" });
      world.cluster.publish("@user/bob", `after ${before}`);
      await world.clock.pass(1000);
      assert.deepEqual([inbox.state, inbox.messages.at(-1).message, inbox.messages.some(({ message }) => message === "for ana")], ["subscribed", `after ${before}`, false]);
      page.unload();
    }
  },

  async "a hook's functions belong to their topic, and work in a first effect"(world) {
    const pushes = [];
    const page = world.mount(({ React, useChannel }, { room }) => {
      const { push } = useChannel(room);
      React.useEffect(() => void (pushes.push(push), push("hello").catch(() => {})), [push]);
    });
    for (const room of ["/project/private", undefined, "/project/general"]) await page.render({ room });
    await world.clock.pass(5000);
    pushes[0]("file");
    await world.clock.pass(1000);
    assert.deepEqual(world.cluster.handled.map(({ topic, text }) => `${topic} ${text}`), ["/project/private hello", "/project/general hello", "/project/private file"]);
  },

  async "a hidden component keeps its list, and gets what it has missed once"(world) {
    world.cluster.unkept.add("/project/unkept");
    for (const [topic, history, wanted] of [["/project/a", 5, "h m1 m2"], ["/project/b", 0, "m1 m2"], ["/project/unkept", 0, "m1 gap"]]) {
      const heard = [];
      let list;
      world.cluster.publish(String(topic), "h");
      const page = world.mount(({ useChannel }) => {
        list = useChannel(topic, { history, keep: 9, onMessage: (text) => void heard.push(text), onGap: () => heard.push("gap") }).messages;
      });
      await page.render({});
      world.cluster.publish(String(topic), "m1");
      await world.clock.pass(100);
      await page.render({ isHidden: true });
      await world.clock.pass(1500);
      world.cluster.publish(String(topic), "m2");
      await page.render({});
      assert.deepEqual([heard.join(" "), list.map(({ message }) => message)], [wanted, heard.filter((text) => text !== "gap")]);
    }
  },

  async "options that come late are followed"(world) {
    const heard = [];
    world.browser.cookie = undefined;
    const page = world.mount(() => {}, ({ isLate }) => (isLate ? { parameters: () => ({ user: "ana" }), onMessage: (text) => void heard.push(text) } : {}));
    await page.render({});
    await page.render({ isLate: true });
    world.cluster.publish("/live", "late");
    await world.clock.pass(100);
    assert.deepEqual(heard, ["late"]);
  },

  async "a failure that all transports share leaves the best one in use"(world) {
    for (const fault of ["down", "forbidden", "busy", "dead", "no upgrades", "silent upgrades"]) {
      world.line.set(fault);
      const { client, unload } = await world.open();
      await world.clock.pass(4000);
      world.line.set(null);
      await world.clock.pass(30_000);
      assert.deepEqual([fault, client.state, client.transport], [fault, "connected", "websocket"]);
      unload();
    }
  },

  async "Retry-After is obeyed"(world) {
    world.line.set("busy");
    const page = await world.open();
    page.fire("visibilitychange");
    await world.clock.pass(18_000);
    assert.deepEqual(page.attempts, ["websocket", "sse"]);
  },

  async "a proxy's Retry-After for a state also holds the next connection back"({ open, clock, line }) {
    const { client, attempts } = await open();
    line.fault = "busy"; // The WebSocket stays open.
    client.follow(BOARD, ALL_REDUCERS);
    await clock.pass(1000);
    line.set("busy");
    await clock.pass(15_000);
    assert.deepEqual(attempts, ["websocket", null], "the first connection, and the load");
  },

  async "WebSockets that a middlebox ends are left"(world) {
    world.line.set("short sockets");
    const page = await world.open();
    await world.clock.pass(17_000);
    assert.deepEqual([page.client.state, page.client.transport], ["connected", "sse"]);
    assert.ok(page.attempts.filter((name) => name === "websocket").length < 12, String(page.attempts));
  },

  async "each wait that hangs is reported, and the client goes on"(world) {
    let calls = 0;
    const page = await world.open({ parameters: () => (calls++ === 0 ? new Promise(() => {}) : {}) });
    await world.clock.pass(12_000);
    assert.deepEqual([page.client.state, page.errors], ["connected", ["the function `parameters` took longer than 10000 ms"]]);
    world.cluster.subscribeMs = 40_000;
    const channel = page.client.subscribe("/project/a", { onMessage: () => new Promise(() => {}) });
    await world.clock.pass(200_000);
    assert.deepEqual([channel.state, page.errors[1]], ["subscribed", "/project/a: no answer came within 30000 ms; trying again"]);
    world.cluster.publish("/project/a", "m");
    await world.clock.pass(61_000);
    assert.match(page.errors.at(-1), /has held up the channel .project.a/);
  },

  async "a slow guard and a slow line end nothing"(world) {
    for (const transport of ["websocket", "sse", "long-polling"]) {
      Object.assign(world.cluster, { guardMs: 9000, handled: [] });
      world.line.set("slow");
      const page = await world.open({ transports: [transport] });
      page.client.push("x".repeat(900_000));
      await world.clock.pass(900_000);
      assert.deepEqual([transport, world.cluster.handled.length, page.heard.length, page.errors], [transport, 1, 1, []]);
      page.unload();
    }
  },

  async "two listeners of one topic page back for themselves"(world) {
    for (let number = 1; number <= 30; number += 1) world.cluster.publish("/project/a", String(number));
    const { client } = await world.open();
    const channels = [20, 5, 0].map((history) => client.subscribe("/project/a", { history }));
    const pages = Promise.all(channels.map((channel) => channel.history({ limit: 2 })));
    await world.clock.pass(1000);
    assert.deepEqual((await pages).map(({ messages }) => messages.map(({ message }) => message).join()), ["9,10", "24,25", "29,30"]);
  },

  async "a request whose session is taken over is asked again"(world) {
    const { client } = await world.open();
    await world.clock.pass(60_000);
    world.cluster.guardMs = 1000;
    const channel = client.subscribe("/project/a");
    await world.clock.pass(500);
    world.cluster.sendAway(4409);
    await world.clock.pass(5000);
    assert.equal(channel.state, "subscribed");
  },

  async "only a push to an undecided channel holds up later pushes, and a reload keeps their order"(world) {
    const page = await world.open({ persist: "chat" });
    world.cluster.isGuardFailing = true;
    const channel = page.client.subscribe("/project/a");
    page.client.push("1");
    channel.push("2");
    page.client.push("3");
    await world.clock.pass(60_000);
    assert.deepEqual(world.handled(), ["ana: 1"]);
    page.unload();
    world.cluster.isGuardFailing = false;
    (await world.open({ persist: "chat" }, page.tab)).client.push("4");
    await world.clock.pass(1000);
    assert.deepEqual(world.handled(), ["ana: 1", "ana: 2", "ana: 3", "ana: 4"]);
  },

  async "a push that is refused or has timed out holds up no later one"(world) {
    const { client } = await world.open();
    world.cluster.isGuardFailing = true;
    const asked = client.subscribe("/project/a").ask("late", { timeout: 3000 }).catch(({ name }) => name);
    const refused = client.subscribe("@me").push("refused").catch(({ name }) => name);
    client.push("next");
    await world.clock.pass(2000);
    assert.deepEqual([await refused, world.handled()], ["Refusal", []]);
    await world.clock.pass(2000);
    assert.deepEqual([await asked, world.handled()], ["TimeoutError", ["ana: next"]]);
  },

  async "a channel opens although the most pushes wait for it"(world) {
    const { client } = await world.open();
    const channel = client.subscribe("/project/a");
    const pushes = Array.from({ length: 10_001 }, (_, number) => channel.push(String(number)));
    await assert.rejects(pushes.at(-1), /try again later/);
    await world.clock.pass(100);
    assert.equal(channel.state, "subscribed");
  },

  async "hooks keep the order of pushes that come before the client"(world) {
    const page = world.mount(({ React, useChannel }) => {
      const [a, b] = [useChannel("/project/a"), useChannel("/project/b")];
      React.useEffect(() => [b, a, b, a].forEach(({ push }, number) => push(String(number))), []);
    });
    await page.render({});
    assert.deepEqual(world.handled(), ["ana: 0", "ana: 1", "ana: 2", "ana: 3"]);
  },

  async "a refused channel and another user's topic leave the path its messages"(world) {
    const page = await world.open();
    const mine = [];
    page.client.subscribe("/live");
    page.client.subscribe("@me", { onMessage: (text) => void mine.push(text) });
    await world.clock.pass(5);
    world.cluster.publish("/live", "meanwhile");
    await world.clock.pass(1000);
    world.cluster.join("ana", "@user/bob");
    world.cluster.publish("@user/bob", "moderated");
    await world.clock.pass(1000);
    assert.deepEqual([page.heard, mine], [["meanwhile", "moderated"], []]);
  },
};

const BY_TRANSPORT = { ...ON_EACH_TRANSPORT, ...TOKENS_ON_EACH_TRANSPORT, ...FINDING_A_NODE, ...LISTENER_CASES, ...SENDING_CASES };
for (const [name, check] of Object.entries(BY_TRANSPORT)) {
  for (const transport of ["websocket", "sse", "long-polling"]) {
    CASES[`${name}, by ${transport}`] = (world) => check({ ...world, open: (options, tab) => world.open({ transports: [transport], ...options }, tab) });
  }
}
// Last, because counting blocks discards optimized code.
Object.assign(CASES, growthCases(folder));

await run(300_000, async () => {
  const script = await compile(folder);
  const failed = [];
  for (const [name, check] of Object.entries(CASES).filter(([name]) => name.includes(named.only ?? ""))) {
    await check(newWorld(script)).catch((error) => (failed.push(name), console.error(`${name}: ${error.stack}`)));
  }
  assert.deepEqual(failed, []);
  return { cases: Object.keys(CASES).length };
});
