// One load of a page in the seeded run, and what its user has seen.

import { hasToken, tokenOf } from "./line.mjs";
import { plainPage, reactPage } from "./pages.mjs";

export class Tab {
  /** The readers that the page has now. */
  readers = [];
  /** Whom the page takes for its user, and whom the last hello has named. */
  user;
  greeted = undefined;
  /** True from a sign-in until the next hello. */
  isUnnamed = true;
  /** True if the next call of `parameters` or `token` never returns. */
  hangsNext = false;
  /** The last view of the shared state. */
  board = { status: "loading" };
  isGone = false;
  goneAt = Infinity;
  #story;
  #page;
  #sockets = [];
  #notBefore = {};
  #session = null;

  constructor(story, storage) {
    const { browser, setup } = (this.#story = story);
    this.storage = storage;
    this.user = story.user;
    this.#page = browser.load(storage, this.#watcher(), setup.hasReact);
    this.own = this.#newReader("/live", 0);
    const parametersNow = () => (setup.hasTokens ? this.#parametersOf(this.user) : () => this.#hang({}));
    const option = setup.hasTokenOption ? "token" : "parameters";
    const options = {
      persist: setup.persists ? "page" : undefined,
      [option]: () => parametersNow()(),
      loginNow: () => ({ [option]: parametersNow() }),
      onMessage: this.own.options.onMessage,
      onError: (error, text) => this.#fail(error, text),
      onAckFailed: ({ message }) => typeof message === "string" && this.#shown(message.replace(/^(\["\w+",)?"/, "").split(" ")[0], `the push "${message.slice(0, 30)}"`),
    };
    const onMount = (reader, channel) => {
      if (!reader.greets) return;
      reader.greets = false;
      if (story.mayWrite(this)) story.write(this, reader, channel);
    };
    const onBoard = setup.hasBoard ? (view) => this.checkBoard(view, false) : undefined;
    const page = setup.hasReact ? reactPage : plainPage;
    this.app = /** @type {any} */ (page(this.#page, options, { ...setup, onMount, onBoard }));
  }

  get client() {
    return this.app.client();
  }

  checkBoard(view, isAtRest) {
    const story = this.#story;
    const wrong = story.cluster.board.check((this.board = view), isAtRest);
    if (wrong) story.broken("state", wrong);
    const foreign = view.state?.find(({ user }) => user !== undefined && user !== this.greeted);
    if (foreign) story.broken("owner", `${this.greeted} is shown the board of ${foreign.user}`);
  }

  subscribe(topic, history, instead = undefined) {
    const reader = this.#newReader(topic, history);
    if (this.#story.setup.isApp) Object.assign(reader.options, { on: { said: reader.options.onMessage }, onMessage: undefined });
    reader.greets = topic.startsWith("/project") && this.#story.dice.chance(0.3);
    this.readers.push(reader);
    if (instead === undefined) this.app.add(reader);
    else this.app.replace(this.#forget(instead), reader);
    return reader;
  }

  unsubscribe(reader) {
    this.app.remove(this.#forget(reader));
  }

  /** Tells the page who is signed in now. */
  signIn(user, how) {
    this.user = user;
    this.#notBefore = {};
    this.isUnnamed = true;
    this.#story.lastGreeted = undefined;
    if (how?.forget) this.#beginAnew(undefined);
    this.app.signIn(user, how);
  }

  fire(event) {
    this.#page.fire(event);
  }

  unload() {
    this.#page.unload();
    this.isGone = true;
    this.goneAt = this.#story.clock.now;
  }

  #forget(reader) {
    this.readers.splice(this.readers.indexOf(reader), 1);
    reader.isRemoved = true;
    return reader;
  }

  #parametersOf(user) {
    const says = () => (user === "" ? {} : { user, until: String(this.#story.tokenUntil()) });
    return () => this.#hang(this.#story.setup.hasTokenOption ? user && tokenOf(says()) : says());
  }

  #hang(parameters) {
    if (!this.hangsNext) return parameters;
    this.hangsNext = false;
    this.hasHung = true;
    return new Promise(() => {});
  }

  #newReader(topic, history) {
    const story = this.#story;
    const reader = { id: story.readers.length, tab: this, topic, history, isRemoved: false, isHidden: false, greets: false, turns: [], options: undefined };
    const slowMs = story.dice.pick([0, 0, 0, 0, 20, 300, 1500]);
    reader.turns.push(newTurn(this.greeted));
    reader.options = {
      history,
      onMessage: (text, { id }) => {
        if (reader.isRemoved) story.broken("once", `reader ${reader.id} gets ${id} after its end`);
        if (text.startsWith("for ")) this.#shown(text.split(" ")[1], `the notification ${id}`);
        reader.turns.at(-1).live.push(id);
        return slowMs > 0 ? new Promise((resolve) => this.#page.later(resolve, slowMs)) : undefined;
      },
      onGap: () => {
        const turn = reader.turns.at(-1);
        turn.gaps += 1;
        // The list begins again with the history, and this topic has none.
        if (history > 0 && story.cluster.unkept.has(topic)) turn.listedFrom = turn.live.length;
      },
      onState: (state) => {
        const turn = reader.turns.at(-1);
        if (state === "subscribed") turn.subscribedAt ??= story.logOf(topic, turn.user).length;
        if (state === "refused") turn.wasRefused = true;
      },
      onError: (error, text) => this.#fail(error, text),
    };
    reader.turns[0].calledAt = story.logOf(topic, this.user).length;
    story.readers.push(reader);
    return reader;
  }

  #shown(user, what) {
    if (user !== (this.user || "guest") && this.user === this.#story.user) this.#story.broken("owner", `${this.user || "a guest"} is shown ${what} of ${user}`);
  }

  #fail(error, text) {
    this.#story.say(`  onError: ${error.message}`);
    if (hasToken(error.message)) this.#story.broken("token", `an error says ${error.message}`);
    if (error instanceof TypeError || error instanceof ReferenceError) this.#story.broken("recovery", error.stack);
    if (text === undefined) return;
    // A call is named as it was sent.
    this.#story.told.add(text.startsWith?.('["say",') ? JSON.parse(text)[1] : text);
  }

  /** Begins a new turn of each reader, because the page has another user. */
  #beginAnew(user) {
    for (const reader of [this.own, ...this.readers]) {
      if (reader.turns.at(-1).user !== undefined) reader.turns.push(newTurn(user));
      reader.turns.at(-1).user = user;
    }
    this.greeted = user;
  }

  #watcher() {
    const story = this.#story;
    const { clock } = story;
    return {
      onAttempt: (transport, query, host) => {
        story.say(`  ${host} ${transport} ${query.get("X-Exosphere-Postman")} ${query.get("X-Atmosphere-tracking-id")}`, true);
        if (hasToken(String(query))) story.broken("token", `a URL has ${query}`);
        if (clock.now < this.#notBefore[host] && transport !== "post") story.broken("recovery", `an attempt comes ${this.#notBefore[host] - clock.now} ms before Retry-After`);
        if (transport === "websocket" && host === "site") this.#sockets.push(clock.now);
        if (this.#sockets.at(-30) > clock.now - 15_000) story.broken("recovery", "30 WebSockets within 15 s");
      },
      onStatus: (status, retryAfter, host) => {
        // The answer to a request from before a sign-in does not bind the next user.
        if (retryAfter !== undefined && clock.now > story.signedInAt + 50) this.#notBefore[host] = clock.now + retryAfter * 1000;
        if (status >= 400) story.say(`  ${status}`, true);
      },
      onFrames: (text, host) => {
        if (text.includes("{")) story.say(`    ${text.trim().slice(0, 260)}`, true);
        const hello = /^(?:data:)?(\{"hello".*)/.exec(text);
        if (hello === null) return;
        const { user, session } = JSON.parse(hello[1]);
        const name = user.replace("key of ", "");
        // A page leaves a learned node that takes its user for a guest.
        if (name === "" && this.greeted && !this.isUnnamed && host !== "site" && !this.client.url?.includes(host)) return;
        this.isUnnamed = false;
        story.lastGreeted = name;
        this.storage.named = name;
        if (name !== this.greeted) this.#beginAnew(name);
        else if (session !== this.#session) for (const reader of [this.own, ...this.readers]) reader.turns.at(-1).wasAway = true;
        this.#session = session;
        // A page that was not told learns of its user from the node.
        if (!story.setup.hasTokens && name === story.user) this.user = name;
      },
      onConsole: (said) => story.broken("recovery", `the console has: ${said.map((part) => part?.stack ?? part).join(" ").slice(0, 600)}`),
    };
  }
}

/** Returns the record of what a reader gets while its page has one user. */
function newTurn(user) {
  return { user, live: [], older: [], gaps: 0, listedFrom: 0, calledAt: undefined, subscribedAt: undefined, wasAway: false, wasRefused: false };
}
