// Known cases of what pages save, and of what becomes of it when they close.

import assert from "node:assert/strict";
import { ALL_REDUCERS, BOARD } from "./board.mjs";

const SAVED = { persist: "chat" };

export const SAVING = {
  async "changes that are written into a tunnel are saved once, in order"({ open, clock, cluster, line }) {
    const list = (await open()).client.follow(BOARD, ALL_REDUCERS);
    await clock.pass(1000);
    line.set("dead");
    const versions = [];
    for (const text of ["a", "b", "c"]) await (list.change("add", text).then(({ version }) => versions.push(version)), clock.pass(3000));
    await clock.pass(210_000);
    line.set(null);
    await clock.pass(6000);
    assert.deepEqual([versions, list.state.map(({ text }) => text)], [[1, 2, 3], ["a", "b", "c"]]);
    assert.equal(cluster.runs.length, 3);
  },

  async "an open page, or else the next one, sends what a closed tab has left"({ open, clock, line, handled }) {
    for (const staysOpen of [true, false]) {
      const [first, second] = [await open(SAVED), await open(SAVED)];
      line.set("down");
      for (const [page, text] of [[first, "1"], [second, "2"], [first, "3"]]) await (page.client.push(text), clock.pass(100));
      second.unload();
      if (!staysOpen) first.unload();
      await clock.pass(5000);
      line.set(null);
      const last = staysOpen ? first : await open(SAVED);
      last.client.push("4");
      await clock.pass(5000);
      assert.deepEqual(handled().slice(-4), ["ana: 1", "ana: 2", "ana: 3", "ana: 4"]);
      last.unload();
    }
  },

  async "a push whose tab closes before the acknowledgement is handled once"({ open, clock, handled }) {
    const [first, second] = [await open(SAVED), await open(SAVED)];
    second.client.push("last words");
    second.unload();
    await clock.pass(10_000);
    assert.deepEqual([handled(), first.client.pending], [["ana: last words"], 0]);
  },

  async "what a closed tab has left waits for its own user"({ open, clock, line, handled }) {
    const as = (user) => open({ ...SAVED, parameters: () => ({ user }) });
    const [, closed] = [await as("bob"), await as("ana")];
    line.set("down");
    closed.client.push("hers");
    closed.unload();
    line.set(null);
    await clock.pass(20_000);
    assert.deepEqual(handled(), []);
    await as("ana");
    await clock.pass(5000);
    assert.deepEqual(handled(), ["ana: hers"]);
  },

  async "a push to a client's path waits for a client of that path"({ open, clock, line, browser, handled }) {
    const [beside, page] = [await open({ ...SAVED, path: "/other" }), await open(SAVED)];
    line.set("down");
    page.client.push("for live");
    page.unload();
    const next = await open({ ...SAVED, path: "/other" }, page.tab);
    line.set(null);
    await clock.pass(10_000);
    assert.deepEqual([handled(), beside.client.pending, next.client.pending], [[], 0, 0]);
    await open(SAVED);
    assert.deepEqual(handled(), ["ana: for live"]);
    assert.doesNotMatch(browser.storage.text, /for live/);
  },

  async "a removal that a closed page has missed does not refuse the next page"({ open, load, clock, cluster }) {
    const first = await open(SAVED);
    first.client.subscribe("/project/a");
    await clock.pass(1000);
    first.unload();
    await clock.pass(1000);
    cluster.removePerson("ana", "/project/a");
    const project = load(first.tab, false).loaded.connect("/live", SAVED).subscribe("/project/a");
    await clock.pass(5000);
    assert.equal(project.state, "subscribed");
  },

  async "a push is saved before the storage has opened"({ open, handled }) {
    const page = await open(SAVED);
    page.client.close();
    page.loaded.connect("/live", SAVED).push("at once");
    page.unload();
    await open(SAVED, page.tab);
    assert.deepEqual(handled(), ["ana: at once"]);
  },

  async "two clients of one name in a page each resume their own session"({ open, clock }) {
    const sessions = [];
    let tab;
    for (let load = 0; load < 2; load += 1) {
      const page = await open(SAVED, tab);
      const second = page.loaded.connect("/live", SAVED);
      await clock.pass(2000);
      sessions.push([page.client.session, second.session]);
      page.unload();
      ({ tab } = page);
    }
    assert.deepEqual(sessions[1], sessions[0]);
  },

  async "a client that closes leaves what it has adopted, and the next one shows its text"({ open, clock, line }) {
    const [first, second] = [await open(SAVED), await open(SAVED)];
    const channel = second.client.subscribe("/project/a");
    line.set("down");
    channel.push("left");
    second.unload();
    await clock.pass(5000);
    assert.equal(first.client.pending, 1);
    first.client.close();
    line.set(null);
    const sent = [];
    await open({ ...SAVED, onAckSuccess: ({ message }) => sent.push(message) });
    assert.deepEqual(sent, ["left"]);
  },

  async "without Web Locks, a busy page keeps its slot, and a reload finds its own"({ open, clock, browser }) {
    Object.assign(browser, { hasBroadcasts: true, hasLocks: false });
    const busy = await open(SAVED);
    busy.freeze();
    const second = await open(SAVED);
    busy.thaw();
    await clock.pass(5000);
    assert.notEqual(second.client.session, busy.client.session);
    second.unload();
    assert.deepEqual([(await open(SAVED, second.tab)).client.session, busy.hellos.length], [second.client.session, 1]);
  },

  async "a sign-out removes what all tabs have saved"({ open, clock, line, browser }) {
    const [first, second] = [await open(SAVED), await open(SAVED)];
    line.set("down");
    second.client.push("secret");
    await clock.pass(100);
    second.unload();
    first.client.renew({ forget: true });
    await clock.pass(100);
    assert.doesNotMatch(browser.storage.text, /secret|key of ana/);
  },

  async "a new tab beside an open one starts fresh, and the next visit continues the last page"({ open, clock, cluster }) {
    const first = await open(SAVED);
    (await open(SAVED)).unload();
    cluster.publish("/live", "read");
    await clock.pass(1000);
    const third = await open(SAVED);
    third.unload();
    first.unload();
    cluster.publish("/live", "missed");
    assert.deepEqual([third.heard, (await open(SAVED)).heard], [[], ["missed"]]);
  },

  async "a page that the browser keeps for the Back button disconnects, and misses nothing"({ open, clock, cluster }) {
    for (const options of [{}, SAVED]) {
      const page = await open(options);
      // Chromium leaves the connections of such a page open.
      page.fire("pagehide", { persisted: true });
      page.freeze();
      await clock.pass(1000);
      assert.equal(cluster.connected, 0);
      cluster.publish("/live", "meanwhile");
      page.restore();
      await clock.pass(5000);
      assert.deepEqual([page.client.state, page.heard, page.errors], ["connected", ["meanwhile"], []]);
      page.client.close();
    }
  },

  async "a page that the Back button restores reads again, or reports a gap"({ open, clock, cluster }) {
    const got = [];
    const reading = { onMessage: (text) => void got.push(text), onGap: ({ topic }) => got.push(`gap in ${topic}`) };
    const first = await open({ ...SAVED, ...reading });
    first.client.subscribe("/project/a", reading);
    await clock.pass(1000);
    first.cache();
    const second = await open(SAVED, first.tab);
    second.client.subscribe("/project/a");
    for (const topic of ["/live", "/project/a"]) cluster.publish(topic, `meanwhile in ${topic}`);
    await clock.pass(10_000);
    second.cache();
    first.restore();
    await clock.pass(1000);
    assert.deepEqual(got, ["gap in /live", "meanwhile in /project/a"]);
  },

  async "a page that comes back from a page without the script goes on"({ open, clock, cluster }) {
    const page = await open({ ...SAVED, onGap: () => assert.fail("a gap") });
    page.cache();
    cluster.publish("/live", "meanwhile");
    await clock.pass(10_000);
    page.restore();
    await clock.pass(1000);
    assert.deepEqual([page.heard, page.errors], [["meanwhile"], []]);
  },

  async "a database that the browser has closed is opened again"({ open, clock, line, browser, handled }) {
    const page = await open(SAVED);
    line.set("down");
    page.client.push("before");
    await clock.pass(100);
    browser.storage.closeDatabase();
    page.client.push("after");
    line.set(null);
    await clock.pass(5000);
    page.unload();
    await clock.pass(200_000);
    await open(SAVED);
    assert.deepEqual([handled(), page.errors], [["ana: before", "ana: after"], []]);
  },

  async "a sender gets its own line after its only node has restarted"({ open, clock, cluster, line }) {
    cluster.unkept.add("/project/unkept");
    const got = [];
    const channel = (await open()).client.subscribe("/project/unkept", { onMessage: (text) => void got.push(text) });
    await clock.pass(1000);
    line.set("down");
    cluster.forgetSessions();
    channel.push("mine");
    await clock.pass(1000);
    line.set(null);
    await clock.pass(5000);
    assert.deepEqual(got, ["mine"]);
  },

  async "a page without persist ends its session, even if the browser has closed the connection first"({ open, clock, cluster, line }) {
    for (const transport of ["websocket", "sse", "long-polling"]) {
      const { client, unload } = await open({ transports: [transport] });
      line.setHost("site", null);
      await clock.pass(5);
      unload();
      await clock.pass(1000);
      assert.deepEqual([transport, cluster.isOpen(client.session)], [transport, false]);
    }
  },

  async "a WebSocket whose guards take longer than the first limit opens in the end"({ open, clock, cluster }) {
    cluster.guardMs = 18_000;
    const { client } = await open();
    await clock.pass(90_000);
    assert.deepEqual([client.state, client.transport], ["connected", "websocket"]);
  },

  async "tabs that do not run give up their turns"({ open, clock, cluster, browser }) {
    browser.hasBroadcasts = true;
    const pages = [];
    while (pages.length < 6) pages.push(await open({ transports: ["sse"] }));
    await clock.pass(10_000);
    for (const page of pages.slice(1)) page.freeze();
    await clock.pass(3000);
    for (let count = 1; count <= 30; count += 1) {
      cluster.publish("/live", "m");
      await clock.pass(1000);
      assert.equal(pages[0].heard.length, count);
    }
  },

  async "ten tabs fail over twice within 5 s, although the browser delays WebSockets"({ open, clock, cluster, line }) {
    line.delaysSockets = true;
    cluster.setNodes(["http://site", "http://site:2"]);
    const pages = [];
    while (pages.length < 10) pages.push(await open());
    for (const host of ["site", "site:2"]) {
      line.hosts = {};
      line.setHost(host, "down");
      await clock.pass(5000);
      assert.deepEqual(new Set(pages.map(({ client }) => client.state)), new Set(["connected"]));
    }
  },

  async "a page that is frozen or left while its storage opens still saves its pushes"({ load, clock, line, browser }) {
    for (const [pause, resume] of [["freeze", "thaw"], ["cache", "restore"]]) {
      const page = load(browser.openTab(), false);
      const errors = [];
      const client = page.loaded.connect("/live", { ...SAVED, onError: ({ message }) => errors.push(message) });
      page[pause]();
      await clock.pass(20_000);
      assert.deepEqual(page.attempts, [], "it does not connect without its storage");
      page[resume]();
      await clock.pass(5000);
      assert.deepEqual([pause, client.state, errors], [pause, "connected", []]);
      line.set("down");
      client.push(`after ${pause}`);
      await clock.pass(1000);
      assert.ok(browser.storage.text.includes(`after ${pause}`), pause);
      page.unload();
      line.set(null);
    }
  },

  async "no tab adopts the pushes of a page whose storage is still opening"({ open, load, clock, browser, handled }) {
    await open(SAVED);
    const page = load(browser.openTab(), false);
    page.loaded.connect("/live", SAVED).push("early");
    await clock.pass(1);
    page.freeze();
    await clock.pass(20_000);
    assert.deepEqual(handled(), []);
    page.thaw();
    await clock.pass(5000);
    assert.deepEqual(handled(), ["ana: early"]);
  },

  async "a push is handled once although its first adopter has sent it into a dead line"({ open, clock, line, handled }) {
    const [writer, adopter, last] = [await open(SAVED), await open(SAVED), await open(SAVED)];
    last.freeze();
    line.deafen();
    writer.client.push("once");
    await clock.pass(100);
    line.set("dead");
    writer.unload();
    await clock.pass(5000);
    assert.equal(adopter.client.pending, 1);
    adopter.unload();
    line.set(null);
    last.thaw();
    await clock.pass(60_000);
    assert.deepEqual([handled(), last.client.pending], [["ana: once"], 0]);
  },

  async "a channel that is left offline after a reload gives its next subscriber no gap"({ open, clock, cluster, line }) {
    const page = await open(SAVED);
    page.client.subscribe("/project/a", { onMessage() {} });
    await clock.pass(1000);
    cluster.publish("/project/a", "read");
    await clock.pass(1000);
    page.unload();
    line.set("down");
    const { client } = await open(SAVED, page.tab);
    client.subscribe("/project/a", { onMessage() {} }).unsubscribe();
    await clock.pass(5000);
    const gaps = [];
    client.subscribe("/project/a", { onMessage() {}, onGap: (gap) => void gaps.push(gap) });
    line.set(null);
    await clock.pass(10_000);
    assert.deepEqual([client.state, gaps], ["connected", []]);
  },
};
