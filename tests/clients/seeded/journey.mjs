// What happens in the second half of a seeded run: one user has many tabs, while nodes and lines come and go.
//
// The rules:
// - soon: a page that knows of a break is back within 5 s if one of its URLs leads to a ready node. One that pushes or
//   becomes visible notices a dead line within 10 s. So does one that waits for an answer.
// - written: what the user has written is handled once and in order, or the page is told. With `persist`, that also
//   holds for a page that is gone.
// - once: a page gets each message once and in order, or a gap. A new tab beside an open one gets no old message.
// - stranger: no page joins another cluster.

import { ALL_REDUCERS, BOARD } from "./board.mjs";
import { Browser } from "./browser.mjs";
import { Clock, Dice } from "./clock.mjs";
import { Cluster } from "./cluster.mjs";
import { Line } from "./line.mjs";

const STEPS = 50;
const BACK_MS = 5000;
const NOTICED_MS = 10_000;
const LOOK_MS = 250;
const ROOM = "/project/a";
const TRANSPORTS = [undefined, undefined, undefined, ["websocket"], ["sse"], ["long-polling"]];

export class Journey {
  clock = new Clock();
  /** The first failure of each rule. */
  failures = new Map();
  steps = [];
  /** All page loads, also those that are gone. */
  #pages = [];
  #writes = [];
  /** How many pushes were reported because nobody knows who has written them. */
  #told = 0;
  /** When a connection may last have died without an event. */
  #hitAt = -Infinity;

  constructor(seed, script) {
    const dice = (this.dice = new Dice(seed));
    const nodes = Array.from({ length: dice.pick([1, 2, 3, 3, 16]) }, (_, at) => `site:${at + 1}`);
    const own = dice.pick([["site"], ["site:1"], nodes.slice(0, 3), ["site:99", "site"]]);
    const transports = dice.pick(TRANSPORTS);
    this.setup = { nodes, own, transports, persists: dice.chance(0.7), discovers: dice.chance(0.8), delaysSockets: !transports && dice.chance(0.3) };
    this.cluster = Object.assign(new Cluster(this.clock, dice), { admitsGuests: true });
    this.cluster.setNodes(nodes.map((host) => `http://${host}`));
    this.line = Object.assign(new Line(this.clock, this.cluster), { delaysSockets: this.setup.delaysSockets });
    this.line.stranger = Object.assign(new Cluster(this.clock, dice, "another"), { admitsGuests: true });
    this.line.hosts["site:99"] = dice.pick(["down", "dead"]);
    this.browser = Object.assign(new Browser({ clock: this.clock, dice, line: this.line, script }), { cookie: dice.pick(["ana", undefined]) });
    this.actions = Object.entries(this.#actions()).flatMap(([name, [weight, act]]) => Array(dice.pick([0, 1, 1, 3]) * Number(weight)).fill({ name, act }));
    this.say(JSON.stringify({ ...this.setup, user: this.browser.cookie }));
  }

  async live() {
    const { clock, dice, line } = this;
    this.#load(this.browser.openTab());
    this.#look();
    for (let step = 0; step < STEPS && this.failures.size === 0 && this.actions.length > 0; step += 1) {
      const { name, act } = dice.pick(this.actions);
      const page = dice.pick(this.#shown.filter(({ isFrozen }) => !isFrozen)) ?? this.#load(this.browser.openTab());
      this.say(`${name} (page ${page.id})`);
      act(page);
      await clock.pass(dice.pick([0, 1, 15, 200, 200, 1500, 1500, 6000, 16_000, dice.chance(0.2) ? 230_000 : 0]));
    }
    this.say("the faults stop");
    line.set(null);
    line.hosts = {};
    for (const page of this.#shown) this.#thaw(page);
    if (this.#shown.length === 0) this.#load(this.browser.openTab());
    await clock.pass(140_000);
    this.#publish();
    await clock.pass(10_000);
    this.#checkWritten();
    for (const page of this.#pages) this.#checkRead(page);
  }

  say(what, isDetail = false) {
    this.steps.push({ text: `${String(Math.round(this.clock.now)).padStart(8)} ${what}`, isDetail });
  }

  broken(rule, how) {
    if (this.failures.has(rule)) return;
    this.failures.set(rule, how);
    this.say(`BROKEN ${rule}: ${how}`);
  }

  /** The pages that a tab shows now. */
  get #shown() {
    return this.#pages.filter(({ isGone, isCached }) => !isGone && !isCached);
  }

  /** Returns each action with its weight. */
  #actions() {
    const { cluster, dice, line, setup } = this;
    const setHost = (fault) => {
      const host = dice.pick([...setup.nodes.slice(0, 4), ...setup.own]);
      this.say(`  ${host}`);
      // The application answers for its own URLs.
      this.#hit(() => line.setHost(host, fault === "stranger" && setup.own.includes(host) ? "down" : fault));
    };
    const setAll = (hosts) => hosts.forEach((host) => this.#hit(() => line.setHost(host, "dead")));
    return {
      write: [8, (page) => Array.from({ length: 1 + dice.below(3) }, () => this.#write(page))],
      publish: [4, () => this.#publish()],
      "a node refuses": [2, () => setHost("down")],
      "a node is silent": [2, () => setHost("dead")],
      "a node starts slowly": [1, () => setHost("starting")],
      "another cluster has an address": [1, () => setHost("stranger")],
      "all nodes but one are silent": [1, () => setAll(setup.nodes.toSpliced(dice.below(setup.nodes.length), 1))],
      "a node is back": [4, () => delete line.hosts[dice.pick(Object.keys(line.hosts))]],
      "a node drains": [1, () => cluster.sendAway(1001, `go to http://${dice.pick([...setup.nodes, "site:99"])}`)],
      "all nodes restart from a store that lacks the channel": [1, () => {
        cluster.sendAway(1001);
        cluster.node = `c${this.steps.length}`;
        cluster.forgetMembers(ROOM);
      }],
      "a tunnel": [2, () => this.#hit(() => line.set("dead"))],
      "only the way back dies": [1, () => this.#hit(() => line.deafen())],
      "the connections die, and the line works": [1, () => this.#hit(() => line.killConnections())],
      "the connections die while a handler runs": [3, (page) => this.#dieDuringChange(page)],
      "the line is down": [1, () => line.set("down")],
      "the line is back": [5, () => line.set(null)],
      "the page becomes visible": [2, (page) => (page.fire("visibilitychange"), this.#expectTest(page))],
      "open a tab": [2, () => this.#shown.length < 10 && this.#load(this.browser.openTab())],
      "close the tab": [2, (page) => this.#closeTab(page)],
      "the tab crashes": [1, (page) => this.#closeTab(page, true)],
      reload: [2, (page) => (this.#close(page), this.#load(page.tab))],
      "follow a link": [1, (page) => (this.#cache(page), this.#load(page.tab))],
      "go back": [2, (page) => this.#goBack(page)],
      freeze: [1, (page) => ((page.isFrozen = true), page.freeze())],
      thaw: [2, () => this.#shown.forEach((page) => this.#thaw(page))],
      "the storage closes": [1, () => this.browser.storage.closeDatabase()],
    };
  }

  #hit(act) {
    this.#hitAt = this.clock.now;
    act();
  }

  #publish() {
    for (const topic of ["/live", ROOM]) this.cluster.publish(topic, "news");
  }

  #load(tab) {
    const { setup, cluster } = this;
    const id = this.#pages.length;
    const others = Object.keys(tab).length === 0 ? this.#shown.filter(({ hasSlot }) => hasSlot) : [];
    const page = { id, tab, loadedAt: this.clock.now, knows: undefined, reachableAt: {}, waitsSince: this.clock.now, attemptAt: -Infinity, got: { "/live": [], [ROOM]: [] } };
    const watcher = {
      onAttempt: (transport, query, host) => {
        this.say(`  page ${id}: ${host} ${transport ?? query.get("X-Exosphere-Postman")}`, true);
        if (transport === "websocket" || (transport !== "post" && !query.has("X-Exosphere-Series"))) page.attemptAt = this.clock.now;
        if (!setup.discovers && !setup.own.includes(host)) this.broken("stranger", `page ${id} dials ${host} without discovery`);
      },
      onStatus() {},
      onFrames: (text) => this.say(`    page ${id}: ${text.trim().slice(0, 200)}`, true),
      onConsole: (said) => this.broken("recovery", `the console has: ${said.map((part) => part?.stack ?? part).join(" ")}`),
    };
    const reading = (topic) => ({ onMessage: (_, info) => void page.got[topic].push(info.id), onGap: () => page.got[topic].push("gap") });
    Object.assign(page, this.browser.load(tab, watcher, false));
    page.client = page.loaded.connect(setup.own.map((host) => `http://${host}/live`), {
      ...reading("/live"),
      persist: setup.persists ? "page" : undefined,
      transports: setup.transports,
      discover: setup.discovers,
      onState: (state) => this.#noteState(page, state),
      onAckFailed: ({ error }) => (this.#told += Number(/another user/.test(error?.message))),
      onError: (error) => (error instanceof TypeError || error instanceof ReferenceError || error instanceof DOMException) && this.broken("recovery", error.stack),
    });
    page.room = page.client.subscribe(ROOM, reading(ROOM));
    page.board = page.client.follow(BOARD, ALL_REDUCERS, { onError() {} });
    // A new tab is fresh if another page stays open while it loads.
    const ends = { "/live": cluster.log("/live").length, [ROOM]: cluster.log(ROOM).length };
    this.clock.after(50, () => (page.beginsAt = others.some(({ goneAt }) => !(goneAt >= page.loadedAt)) ? ends : {}));
    page.isFirstVisit = this.#pages.every(({ knows }) => knows === undefined);
    this.#pages.push(page);
    return page;
  }

  #noteState(page, state) {
    this.say(`  page ${page.id} is ${state}`, true);
    if (state === "expired" || state === "superseded") page.got["/live"].push("gap");
    if (state === "connected") Object.assign(page, { hasSlot: true, knows: this.setup.discovers ? this.setup.nodes : [] });
    if (state === "connected" || state === "reconnecting") page.waitsSince = this.clock.now;
  }

  #close(page, hasCrashed = false) {
    Object.assign(page, { isGone: true, goneAt: this.clock.now });
    page.unload(hasCrashed);
  }

  #closeTab({ tab }, hasCrashed = false) {
    for (const page of this.#pages) if (page.tab === tab && !page.isGone) this.#close(page, hasCrashed || page.isCached);
  }

  #cache(page) {
    Object.assign(page, { isCached: true, goneAt: this.clock.now });
    page.cache();
  }

  #goBack(shown) {
    const page = this.#pages.findLast(({ tab, isCached, isGone }) => tab === shown.tab && isCached && !isGone);
    if (page === undefined) return;
    if (this.dice.chance(0.5)) this.#cache(shown);
    else this.#close(shown);
    Object.assign(page, { isCached: false, hasSlot: false, loadedAt: this.clock.now, waitsSince: this.clock.now, restedAt: this.clock.now });
    page.restore();
  }

  #thaw(page) {
    if (!page.isFrozen) return;
    Object.assign(page, { isFrozen: false, waitsSince: this.clock.now, restedAt: this.clock.now });
    page.thaw();
    page.fire("visibilitychange");
  }

  #write(page, kind = this.dice.pick(["path", "channel", "change"])) {
    const text = `write ${this.#writes.length}`;
    const write = { page, kind, text, error: undefined, loadedAt: page.loadedAt, isUnnamed: page.isFirstVisit && page.knows === undefined };
    this.say(`  ${text} as a ${kind}`);
    this.#writes.push(write);
    const sent = { path: () => page.client.push(text), channel: () => page.room.push(text), change: () => page.board.change("add", text) }[kind]();
    sent.then(() => (write.isDone = true), (error) => (write.error = error.message));
    this.#expectTest(page);
    return write;
  }

  /** The node has acknowledged the change by then, so only its missing answer shows that something is wrong. */
  #dieDuringChange(page) {
    const { clock, cluster } = this;
    cluster.handlerMs = 1000;
    const write = this.#write(page, "change");
    clock.after(500, () => {
      cluster.handlerMs = 0;
      this.#hit(() => this.line.killConnections());
      if (!write.isDone && write.error === undefined) clock.after(1, () => this.#expectTest(page));
    });
  }

  /** A page that is connected must get a message within the limit, or begin another connection. */
  #expectTest(page) {
    const { clock, cluster } = this;
    const at = clock.now;
    if (page.client.state !== "connected" || page.attemptAt > at - BACK_MS) return;
    cluster.publish("/live", "test");
    const { id } = cluster.log("/live").at(-1);
    clock.after(NOTICED_MS, () => {
      const isDisturbed = page.isGone || page.isCached || page.isFrozen || page.restedAt >= at || this.#hitAt >= at;
      if (!isDisturbed && page.attemptAt < at && !page.got["/live"].includes(id)) this.broken("soon", `page ${page.id} has not noticed its dead line since ${at}`);
    });
  }

  /** Checks "soon" and "stranger", now and from now on. */
  #look() {
    const { clock, line, setup } = this;
    for (const page of this.#shown) {
      for (const host of [...setup.own, ...(page.knows ?? [])]) {
        if (line.fault !== null || line.hosts[host]) page.reachableAt[host] = Infinity;
        else page.reachableAt[host] = Math.min(page.reachableAt[host] ?? clock.now, clock.now);
      }
      // A fault begins the time anew: it may have hit the attempt that was about to succeed.
      const since = Math.max(page.waitsSince, this.#hitAt, Math.min(...Object.values(page.reachableAt)));
      if (!page.isFrozen && page.client.state !== "connected" && clock.now - since > BACK_MS) this.broken("soon", `page ${page.id} is ${page.client.state} since ${since}`);
    }
    if (line.stranger.hasHadSessions) this.broken("stranger", "a page has joined another cluster");
    clock.after(LOOK_MS, () => this.#look());
  }

  #checkWritten() {
    const { cluster, setup } = this;
    // Changes have a queue of their own, as the calls of each channel of an `App` do.
    const lastChanges = new Map();
    const lastPushes = new Map();
    for (const { page, kind, text, error, isDone, isUnnamed, loadedAt } of this.#writes) {
      const runs = cluster.runs.filter((run) => run.text === text);
      const isShown = this.#shown.includes(page);
      // A restored page takes a moment to find its slot again.
      const isSaved = setup.persists && !(page.restedAt === loadedAt && page.goneAt < loadedAt + 100);
      const isOwed = isDone || (isShown && !(page.goneAt >= loadedAt)) || isSaved;
      if (runs.length === 0 && isOwed && !(isUnnamed && this.#told-- > 0)) this.broken("written", `"${text}" is lost: ${error}`);
      if (isShown && !isDone && error === undefined) this.broken("written", `"${text}" is never settled`);
      // Nobody knows what a session has had that is over.
      if (runs.slice(1).some(({ key, knows }, at) => key !== runs[0].key || knows.includes(runs[at].session))) this.broken("written", `"${text}" is handled twice`);
      if (runs.length === 0) continue;
      const place = cluster.runs.indexOf(runs[0]);
      // Once another page has a push, it may be slower than the page that has written it.
      if (error?.includes("another page")) continue;
      const lastOfPage = kind === "change" ? lastChanges : lastPushes;
      if (place < lastOfPage.get(page)) this.broken("written", `"${text}" is handled before an earlier one of its page`);
      lastOfPage.set(page, place);
    }
    if (setup.persists && /write \d|"binary/.test(this.browser.storage.text)) this.broken("written", "a push is still stored");
  }

  #checkRead(page) {
    for (const [topic, got] of Object.entries(page.got)) {
      const ids = this.cluster.log(topic).map(({ id }) => id);
      const places = got.map((id) => (id === "gap" ? NaN : ids.indexOf(id)));
      const messages = places.filter((at) => at >= 0);
      const wrong = (how) => this.broken("once", `page ${page.id} in ${topic} ${how}: ${places}`);
      if (messages.some((at, index) => at <= messages[index - 1])) wrong("gets a message twice or late");
      if (places.some((at, index) => at > places[index - 1] + 1)) wrong("misses messages without a gap");
      if (messages[0] < page.beginsAt[topic]) wrong("gets what the other tabs have had");
      if (this.#shown.includes(page) && messages.at(-1) !== ids.length - 1) wrong("lacks the last message");
    }
  }
}
