// What happens in one seeded run: users act in a browser, while rights change and the line fails.

import { event } from "./app.mjs";
import { BOARD } from "./board.mjs";
import { Browser } from "./browser.mjs";
import { Clock, Dice } from "./clock.mjs";
import { Cluster, KEY_KEPT_MS } from "./cluster.mjs";
import { FAULTS, hasToken, Line } from "./line.mjs";
import { checkOrder, checkOutcomes, checkReasons, checkReaders, checkRecovery } from "./rules.mjs";
import { Tab } from "./tab.mjs";

const STEPS = 60;
/** How long a client may take to recover. It tries a better transport every five minutes. */
const RECOVERY_MS = 420_000;
const UNKEPT = "/project/unkept";
const NODES = ["site", "site:2"];
const PROJECTS = ["/project/a", "/project/a", "/project/b", UNKEPT];

export class Story {
  clock = new Clock();
  /** Who is signed in. "" is nobody. */
  user = "ana";
  tabs = [];
  readers = [];
  writes = [];
  /** The texts of the pushes that an `onError` has named. */
  told = new Set();
  /** The first failure of each rule. */
  failures = new Map();
  steps = [];
  /** When somebody has last signed in or out. */
  signedInAt = -1;
  /** Whom a node has last named to any tab, unless a tab was told of a sign-in since. */
  lastGreeted = undefined;
  /** The pairs "user topic" that the guard has ever refused. */
  everBanned = new Set();
  #isTokenStuck = false;
  #stuckUntil = 0;
  #shownAt = 0;

  constructor(seed, script, knowsState = false) {
    const dice = (this.dice = new Dice(seed));
    this.setup = { hasReact: dice.chance(0.4), isStrict: dice.chance(0.5), persists: dice.chance(0.5), hasTokens: dice.chance(0.5), tokenMs: dice.pick([40_000, 3_600_000]) };
    this.cluster = Object.assign(new Cluster(this.clock, dice), { admitsGuests: dice.chance(0.5), knowsExpiry: dice.chance(0.5), unkept: new Set([UNKEPT]) });
    Object.assign(this.setup, { hasBoard: knowsState && dice.chance(0.7), isApp: knowsState && seed % 3 === 2 });
    this.setup.hasTokenOption = knowsState && this.setup.hasTokens && seed % 5 < 3;
    this.cluster.isApp = this.setup.isApp;
    if (knowsState && dice.chance(0.5)) this.cluster.unkept.add(BOARD);
    this.cluster.setNodes(NODES.map((host) => `http://${host}`));
    this.line = new Line(this.clock, this.cluster);
    this.browser = new Browser({ clock: this.clock, dice, line: this.line, script });
    this.browser.storage.onWrite = (text) => hasToken(text) && this.broken("token", `the storage has ${text}`);
    if (!this.setup.hasTokens) this.browser.cookie = this.user;
    // Each run has its own mix, so that some have many of one kind.
    this.actions = Object.entries(this.#actions()).flatMap(([name, [weight, act]]) => Array(dice.pick([0, 1, 1, 3]) * Number(weight)).fill({ name, act }));
    this.say(JSON.stringify({ ...this.setup, admitsGuests: this.cluster.admitsGuests, knowsExpiry: this.cluster.knowsExpiry }));
  }

  async live() {
    const { clock, cluster, dice } = this;
    for (let count = 0; count < 12; count += 1) this.#publish();
    for (let row = 0; row < 7 && this.setup.hasBoard; row += 1) cluster.board.change(`row ${row}`);
    this.#open(this.browser.openTab());
    for (let step = 0; step < STEPS && this.failures.size === 0; step += 1) {
      const { name, act } = dice.pick(this.actions);
      if (name === "sign in") await this.#waitForForm();
      this.say(name);
      const tab = dice.pick(this.tabs);
      act(tab, dice.pick(tab.readers.filter(({ isHidden }) => !isHidden)));
      await clock.pass(dice.pick([0, 0, 5, 30, 200, 200, 1500, 1500, 6000, 30_000, dice.chance(0.3) ? 200_000 : 0]));
      checkReasons(this);
    }
    await this.#waitForForm();
    this.say("the faults stop");
    this.line.set(null);
    // A page that knows the other node must recover without its own.
    if (this.tabs.some((tab) => !tab.client.nodes || tab.user !== tab.greeted || tab.user !== this.user)) this.line.hosts = {};
    Object.assign(cluster, { guardMs: 0, isGuardFailing: false });
    for (const tab of this.tabs) tab.hangsNext = false;
    if (this.user === "" || this.#isTokenStuck) this.#signIn(this.user || "bob", false);
    for (const tab of this.tabs) {
      if (tab.user !== this.user) tab.signIn(this.user);
      for (const reader of tab.readers.filter(({ isHidden }) => isHidden)) this.#hide(tab, reader, false);
    }
    this.#emit("/project/a", "eve reports", "last-report");
    await clock.pass(RECOVERY_MS);
    checkRecovery(this);
    await clock.pass(KEY_KEPT_MS - RECOVERY_MS);
    this.#emit("/project/a", "eve reports again", "last-report");
    for (const topic of [...PROJECTS, "/live", "@me"]) this.#publish(topic);
    await clock.pass(10_000);
    for (const check of [checkReaders, checkOutcomes, checkOrder]) check(this);
    for (const tab of this.tabs) if (tab.app.board()) tab.checkBoard(tab.board, true);
  }

  say(what, isDetail = false) {
    this.steps.push({ text: `${String(Math.round(this.clock.now)).padStart(8)} ${what}`, isDetail });
  }

  broken(rule, how) {
    if (this.failures.has(rule)) return;
    this.failures.set(rule, how);
    this.say(`BROKEN ${rule}: ${how}`);
  }

  /** Returns when a token expires that is fetched now. */
  tokenUntil() {
    return this.#isTokenStuck ? this.#stuckUntil : this.clock.now + this.setup.tokenMs;
  }

  logOf(topic, user) {
    return this.cluster.log(topic === "@me" ? `@user/${user}` : topic);
  }

  /** Pushes, asks or calls with `writer`, as the user whom the page has. */
  write(tab, reader, writer, user = tab.user) {
    const { dice } = this;
    const padding = dice.chance(0.05) ? ` ${"x".repeat(200_000)}` : "";
    const text = `${user || "guest"} ${this.writes.length}${padding}`;
    const isCall = this.setup.isApp && reader !== tab.own;
    const write = { tab, reader, user, text, isCall, isAsk: dice.chance(0.2) || isCall, at: this.clock.now, result: undefined };
    // A page that has loaded offline can only presume that its user is the previous one.
    if (tab.greeted === undefined && (this.line.fault || this.line.hosts.site) && this.setup.persists) Object.assign(write, { presumed: this.lastGreeted });
    // Without `forget`, nothing tells a page that its user was another one between two hellos for the same user.
    if (tab.isUnnamed) Object.assign(write, { between: tab.storage.named });
    this.say(`  ${text.slice(0, 12)} to ${reader.topic} by reader ${reader.id}`);
    this.writes.push(write);
    const settle = (result) => (write.result = { ...result, hasOtherUser: [this.user, tab.user, tab.greeted ?? user].some((now) => now !== user) || this.signedInAt >= write.at });
    const written = isCall ? writer.call("say", text) : writer[write.isAsk ? "ask" : "push"](text);
    written.then((answer) => settle({ answer }), (error) => settle({ error }));
  }

  /** Returns whether the user of a page may write. A page that nobody is signed in to has no owner to keep. */
  mayWrite(tab) {
    return tab.user === this.user && (this.user !== "" || this.cluster.admitsGuests) && (tab.greeted !== undefined || !this.#isTokenStuck);
  }

  /** Nobody signs in within moments of the last sign-in, or of a page load. */
  #waitForForm() {
    return this.clock.pass(Math.max(0, this.#shownAt + 3100 - this.clock.now));
  }

  /** Returns each action with its weight. */
  #actions() {
    const { clock, cluster, dice, line, setup } = this;
    const mayWrite = (tab) => this.mayWrite(tab);
    const choose = () => [dice.pick([...PROJECTS, "@me", dice.chance(0.2) ? "/live" : "@me"]), dice.pick([0, 0, 2, 5])];
    return {
      subscribe: [4, (tab) => this.#subscribe(tab, ...choose())],
      "subscribe twice": [1, (tab) => [5, 2, 0].forEach((history) => this.#subscribe(tab, "/project/a", history))],
      unsubscribe: [2, (tab, reader) => reader && (this.say(`  reader ${reader.id}`), tab.unsubscribe(reader))],
      publish: [6, () => Array.from({ length: 1 + dice.below(3) }, () => this.#publish())],
      "a job publishes with its key": [2, () => this.#emit("/project/a", "eve reports", "daily-report")],
      push: [5, (tab, reader) => mayWrite(tab) && reader?.topic.startsWith("/project") && this.write(tab, reader, tab.app.writerOf(reader))],
      "change the board": [4, (tab) => mayWrite(tab) && this.#changeBoard(tab)],
      "jobs change the board": [2, () => [1, 2, 3].forEach((job) => cluster.board.change(`job ${this.steps.length}.${job}`))],
      "a job edits the board": [2, () => cluster.board.edit(`edit ${this.steps.length}`)],
      "the board is restored or made again": [1, () => cluster.board.restore()],
      "scroll the board": [3, (tab) => (tab.app.board()?.[dice.pick(["older", "older", "shrink"])](2), dice.chance(0.5) && cluster.board.edit(`edit ${this.steps.length}`))],
      "push to the path": [2, (tab) => mayWrite(tab) && tab.client && this.write(tab, tab.own, tab.client)],
      "push everywhere": [2, (tab) => mayWrite(tab) && this.#pushEverywhere(tab)],
      "change the room during an upload": [1, (tab, reader) => {
        // Until the hello for the next user, the hooks have the functions of the one before.
        if (!setup.hasReact || !mayWrite(tab) || (tab.greeted ?? tab.user) !== tab.user || !reader?.topic.startsWith("/project")) return;
        const [writer, user, signedIn] = [tab.app.writerOf(reader), tab.user, this.signedInAt];
        tab.subscribe(reader.topic === "/project/b" ? "/project/a" : "/project/b", 2, reader);
        // Until a node has named the next user, a page cannot know that there is one.
        clock.after(dice.pick([10, 3000]), () => !tab.isGone && (this.signedInAt === signedIn || tab.greeted === this.user) && this.write(tab, reader, writer, user));
      }],
      "page back": [2, (tab, reader) => reader && !setup.hasReact && this.#pageBack(tab, reader)],
      "hide or show": [2, (tab) => setup.hasReact && tab.readers.length > 0 && this.#hide(tab, dice.pick(tab.readers))],
      reload: [1, (tab) => this.#open(this.#close(tab).storage, tab.readers)],
      "open or close a tab": [1, (tab) => (this.tabs.length < 2 ? this.#open(this.browser.openTab()) : this.#close(tab))],
      "sign in": [2, () => this.#signIn(dice.pick(["ana", "bob", ""]), dice.chance(0.4))],
      "the token cannot be renewed": [1, () => setup.hasTokens && !this.#isTokenStuck && ((this.#stuckUntil = this.tokenUntil()), (this.#isTokenStuck = true))],
      "parameters hang": [1, (tab) => (tab.hangsNext = true)],
      "rights change": [1, () => this.#changeRights(`${dice.pick(["ana", "bob"])} /project/b`)],
      "the guard is slow or fails": [1, () => Object.assign(cluster, dice.pick([{ guardMs: 8000 }, { isGuardFailing: true }, { guardMs: 0, isGuardFailing: false }]))],
      "the line fails": [2, () => (line.set(dice.pick(FAULTS)), this.say(`  ${line.fault}`))],
      "the line is back": [3, (tab) => (line.set(null), dice.chance(0.3) && tab.fire("online"))],
      "a node dies, and the other is back": [1, () => ((line.hosts = {}), line.setHost(dice.pick(NODES), "down"), this.say(`  ${Object.keys(line.hosts)}`))],
      "nodes send their clients away": [1, () => cluster.sendAway(dice.pick([1001, 1001, 4409]))],
    };
  }

  #publish(topic = this.dice.pick([...PROJECTS, "/live", "@me"])) {
    if (topic !== "@me") return this.#emit(topic, `eve ${"y".repeat(this.dice.chance(0.02) ? 200_000 : 1)}`);
    for (const user of ["ana", "bob"]) this.#emit(`@user/${user}`, `for ${user}`);
    return undefined;
  }

  #emit(topic, text, key = undefined) {
    this.cluster.publish(topic, this.setup.isApp && topic !== "/live" ? event("said", text) : text, key);
  }

  #changeBoard(tab) {
    const board = tab.app.board();
    if (!board) return;
    const text = `${tab.user || "guest"} ${this.steps.length}${this.dice.chance(0.15) ? "!" : ""}`;
    board.change("add", text).catch(() => {});
  }

  #subscribe(tab, topic, history) {
    const reader = tab.subscribe(topic, history);
    this.say(`  reader ${reader.id}: ${topic} with ${history}`);
  }

  /** Makes several pushes at once, to the path and to channels in any state. */
  #pushEverywhere(tab) {
    const readers = tab.readers.filter(({ topic, isHidden }) => topic.startsWith("/project") && !isHidden);
    for (let count = 0; count < 4; count += 1) {
      const reader = this.dice.pick([tab.own, ...readers]);
      const writer = reader === tab.own ? tab.client : tab.app.writerOf(reader);
      if (writer) this.write(tab, reader, writer);
    }
  }

  #pageBack(tab, reader) {
    const turn = reader.turns.at(-1);
    this.say(`  reader ${reader.id}`);
    tab.app.older(reader, 3).then(({ messages }) => (turn.user === undefined ? turn : reader.turns.at(-1)).older.push(...messages.map(({ id }) => id)), () => {});
  }

  #hide(tab, reader, isHidden = !reader.isHidden) {
    this.say(`  reader ${reader.id} is ${isHidden ? "hidden" : "shown"}`);
    reader.isHidden = isHidden;
    reader.turns.at(-1).wasHidden = true;
    tab.app.hide(reader, isHidden);
  }

  #open(storage, readers = [{ topic: "@me", history: 5 }]) {
    const tab = new Tab(this, storage);
    this.tabs.push(tab);
    this.#shownAt = this.clock.now;
    for (const { topic, history } of readers) this.#subscribe(tab, topic, history);
  }

  #close(tab) {
    tab.unload();
    this.tabs.splice(this.tabs.indexOf(tab), 1);
    return tab;
  }

  /** With a cookie, a further tab may not be told. */
  #signIn(user, closesSessions) {
    const { dice, setup } = this;
    const before = this.user;
    const how = user === "" && dice.chance(0.5) ? { forget: true } : undefined;
    this.say(`  as ${user || "nobody"}${closesSessions ? ", and the sessions end" : ""}${how ? ", forgetting" : ""}`);
    this.user = user;
    this.#isTokenStuck = false;
    this.signedInAt = this.#shownAt = this.clock.now;
    if (!setup.hasTokens) this.browser.cookie = user || undefined;
    if (closesSessions && before !== "" && before !== user) this.cluster.closeSessions(before);
    for (const [at, tab] of this.tabs.entries()) {
      if (at === 0 || setup.hasTokens || closesSessions || !tab.greeted || dice.chance(0.5)) tab.signIn(user, how);
    }
  }

  #changeRights(pair) {
    const { cluster } = this;
    this.everBanned.add(pair);
    if (cluster.banned.delete(pair)) return;
    cluster.banned.add(pair);
    if (this.dice.chance(0.5)) cluster.removePerson(...pair.split(" "));
  }
}
