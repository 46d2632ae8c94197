// A client with its own connections. Its state machine has these phases:
//
//   restoring --> asking --> dialing --> open
//       ^           ^ |         |         |
//       |           | v         v         v      any --- the node ends the session ---> ended
//       |           waiting <-------------+      any --- close ---> closed
//       +--- renew --- ended
//
// `renew` leads from `waiting`, `dialing` and `open` to `asking`, and so does a node that wins a race. A page that may have
// lost its slot goes back to `restoring`.

import { partsOf, toHttpUrl, topicOf, withQuery } from "./address.js";
import { Keeper } from "./client/keeper.js";
import { Phase } from "./client/phase.js";
import { HEARTBEAT_S, LOOK_EVERY_MS, Pulse, TEST_AFTER_MS } from "./client/pulse.js";
import { Reads } from "./client/reads.js";
import { Recognition } from "./client/recognition.js";
import { Tickets } from "./client/tickets.js";
import { Limit, listen, now, within } from "./common.js";
import { Dialing } from "./dialing.js";
import { STABLE_MS } from "./dialing/ladder.js";
import { Race } from "./dialing/race.js";
import { ConnectionError, Outage, RANK, TimeoutError } from "./errors.js";
import { ANSWER_MS, closedWith, readPage, readState, request, sendFarewell, unreachable } from "./http.js";
import { Postman, VERSION, viewed } from "./postman.js";
import { States } from "./state.js";
import { chooseTransports, TRANSPORTS } from "./transports.js";

// The first limits of `parameters` and of an attempt. A node gives a guard 10 s.
const ASK_LIMIT_MS = 10_000;
const CONNECT_LIMIT_MS = 15_000;
const SHORT_WAIT_MS = 100;
// How much later a credential must expire than the one that it replaces.
const LATER_MS = 1000;
// How long a request that the client has given up may still arrive, and take the session from the next one.
const STRAGGLER_MS = 30_000;
// How many rounds of attempts may fail before `onError` hears of it: about 5 s if the state has told the page already.
const QUIET_ROUNDS = { connecting: 1, reconnecting: 5, offline: Infinity };

// Close codes after which the client does not reconnect, and the one that means that another connection
// has taken the session over.
const FINAL = [1000, 1002, 1003, 1007, 1008, 1009, 4403];
const SUPERSEDED = 4409;

// What `on` accepts.
const EVENTS = ["message", "state", "error", "gap", "presence", "fleeting", "move", "user", "nodes"];

export class Client {
  /** @type {States | undefined} */
  #states;
  #options;
  #postman;
  #dialing;
  #race;
  #pulse;
  #recognition;
  #keeper;
  #reads;
  #tickets = new Tickets();
  #phase = new Phase("ended");
  /** @type {import("../exosphere.js").State} What the application was last told. */
  #state = "connecting";
  #limits = { ask: new Limit(ASK_LIMIT_MS), connect: new Limit(CONNECT_LIMIT_MS), post: new Limit(ANSWER_MS) };
  /** @type {Phase | null} The last phase with a connection. */
  #opened = null;
  /** When the client last gave up a connection that was not known to be broken. */
  #gaveUp = -Infinity;
  /** The expiry of the last credential that was renewed. */
  #renewed = -Infinity;
  #outage = new Outage((error) => this.#postman.fail(error));
  #unlisten = () => {};
  /** @type {(() => void)[]} Resolves the promises of `renew`. */
  #renewals = [];

  /**
   * @param {string | string[]} urls
   * @param {import("../exosphere.js").Options<any, any> & { onHeaders?: (headers: Headers) => void }} options `onHeaders` is for `plug`.
   * @param {Postman} [postman] That of a plugged client, which goes on by these connections.
   */
  constructor(urls, options, postman = new Postman(options)) {
    const all = [urls].flat().map(toHttpUrl);
    if (all.length === 0) throw new TypeError("there is no URL to connect to");
    this.#options = options;
    this.#dialing = new Dialing(all, chooseTransports(options.transports), options.discover !== false);
    this.#race = new Race(this.#dialing, (url, blamesTransport) => this.#overtake(url, blamesTransport), () => postman.handleOffline());
    this.#recognition = new Recognition(this.#dialing, postman.owner, this.#outage);
    this.#keeper = new Keeper(postman, () => this.#restore());
    this.#pulse = new Pulse({
      test: () => (postman.lacksChannels || this.#phase.wire.isOftenSilent ? undefined : postman.channels.test()),
      idleMs: () => postman.outbox.idleMs(true),
      beat: () => this.#phase.wire.beat?.(),
      onSilent: () => this.#giveUp({ why: "the node is silent", isLate: true }),
    });
    this.#reads = new Reads(this, this.#dialing, this.#pulse, {
      phase: () => this.#phase,
      isPaused: () => postman.inbox.isPaused,
      limit: this.#limits.post,
      giveUp: (loss) => this.#giveUp(loss),
      reconnect: () => this.#reconnect(),
    });
    this.#postman = postman;
    postman.wire = {
      send: (text, key, kind) => {
        if (typeof key === "string") this.#pulse.doubt(TEST_AFTER_MS);
        return this.#phase.wire?.send(text, key, kind) ?? false;
      },
      onHello: (hello, expired) => this.#open(hello, expired),
      onClose: (code, reason) => this.#lose(closedWith(code, reason)),
      admits: (hello) => this.#admits(hello),
      postAs: (parameters) => request(this.#phase.address({}, parameters), { method: "POST", credentials: this.#phase.credentials, limit: this.#limits.post }),
      onCluster: (cluster) => this.#dialing.nodes.learn(this.#dialing.url, cluster),
      onDoubt: (since) => now() - since >= (this.#phase.wire?.patienceMs ?? 0) && this.#pulse.handleLatePush(since),
      onHold: () => this.#pulse.doubt(TEST_AFTER_MS),
      onStale: () => this.#phase.name === "open" && this.#reconnect(),
    };
    this.#start();
  }

  /** @type {import("../exosphere.js").Client<any, any>["push"]} */
  push(message) {
    return this.#postman.push(message);
  }

  /** @type {import("../exosphere.js").Client<any, any>["ask"]} */
  ask(message, options) {
    return this.#postman.ask(message, options);
  }

  /** @type {import("../exosphere.js").Client<any, any>["pushFleeting"]} */
  pushFleeting(message) {
    return this.#postman.pushFleeting(message);
  }

  /** @type {(topic: string, options?: import("../exosphere.js").ChannelOptions<any>) => import("../exosphere.js").Channel<any, any>} */
  subscribe(topic, options) {
    return this.#postman.channels.subscribe(topic, options);
  }

  /** @type {(topic: string, reducers?: any, options?: import("../exosphere.js").StateOptions<any>) => any} */
  follow(topic, reducers, options = {}) {
    this.#states ??= new States(this.#postman, (name, load) => readState((query) => this.#reads.get(query), name, load));
    return this.#states.follow(topic, reducers, options);
  }

  /** @type {import("../exosphere.js").Client<any, any>["on"]} */
  on(event, listener) {
    if (!EVENTS.includes(event)) throw new TypeError(`there is no event "${event}", only ${EVENTS.join(", ")}`);
    const remove = this.#postman.listen(`on${event[0].toUpperCase()}${event.slice(1)}`, listener);
    this.#updateView();
    return remove;
  }

  /** @type {import("../exosphere.js").Client<any, any>["history"]} */
  async history({ limit = 50, before = this.#postman.liveSince } = {}) {
    if (!Number.isInteger(limit) || limit < 1 || limit > 1000) throw new RangeError("limit must be a number of messages, from 1 to 1000");
    return this.#postman.channels.path.readOlder((end) => readPage((query) => this.#reads.get(query), limit, end), before);
  }

  /** @type {import("../exosphere.js").Client<any, any>["renew"]} */
  renew({ forget = false } = {}) {
    const { name, wire } = this.#phase;
    if (name === "closed") return Promise.resolve();
    /** @type {Promise<void>} */
    const renewed = new Promise((resolve) => this.#renewals.push(resolve));
    this.#confirm();
    if (forget) wire?.close(1000);
    // A new cookie may not reach a learned node.
    this.#dialing.reset(null);
    this.#dialing.nodes.forgetWaits();
    this.#race.stop();
    this.#postman.renew(forget);
    // A callback may have closed the client.
    if (this.#phase.name === "ended") this.#start();
    else if (!["restoring", "closed"].includes(this.#phase.name)) this.#reconnect();
    if (forget && this.#state === "connected") this.#tell("connecting");
    return renewed;
  }

  /** @type {import("../exosphere.js").Client<any, any>["watch"]} */
  async watch(people) {
    this.#postman.watched = people;
    await this.#updateView();
  }

  /** Ends the session. Rejects the pushes that are not acknowledged. */
  close() {
    if (this.#phase.name === "closed") return;
    this.#postman.outbox.leaveAdopted();
    this.#end("closed", new ConnectionError("the client was closed"));
  }

  get state() {
    return this.#state;
  }

  get transport() {
    return this.#dialing.ladder.transport;
  }

  get url() {
    return this.#dialing.last?.url ?? this.#dialing.url;
  }

  get session() {
    return this.#postman.session;
  }

  get node() {
    return this.#postman.node;
  }

  get nodes() {
    return this.#postman.nodes;
  }

  get error() {
    return this.#outage.error;
  }

  get user() {
    return this.#postman.user;
  }

  get pending() {
    return this.#postman.outbox.pending;
  }

  get presence() {
    return this.#postman.channels.own.presence;
  }

  /**
   * Ends the current phase, with its timers and its connection, and begins the next.
   * @param {Phase["name"]} name
   * @param {Partial<Phase>} [kept] What the next phase takes over.
   * @returns {Phase}
   */
  #enter(name, kept = {}) {
    const { timers, wire } = this.#phase;
    if (this.#phase.name === "open") this.#recognition.handleLoss();
    this.#pulse.stop();
    timers.forEach(clearTimeout);
    if (wire !== kept.wire) {
      this.#confirm();
      wire?.close();
      this.#postman.lost();
    }
    return (this.#phase = new Phase(name, kept));
  }

  #start() {
    this.#unlisten = listen(globalThis, {
      online: () => this.#online(),
      // A node on the same machine can still be reached.
      offline: () => (this.#state === "reconnecting" ? this.#tell("offline") : this.#pulse.doubt(0)),
      pageshow: ({ persisted }) => (persisted && this.#keeper.slot !== null ? this.#restore() : this.#wake()),
      pagehide: ({ persisted }) => this.#leave(persisted),
      visibilitychange: () => (this.#confirm(), globalThis.document?.hidden || this.#wake()),
    });
    this.#outage.end();
    const phase = this.#enter("restoring");
    this.#tell("connecting");
    if (this.#phase === phase) this.#restore();
  }

  /** Takes a slot in the browser's storage, in place of the one that the page may have had. Then connects. */
  async #restore() {
    const phase = this.#enter("restoring");
    const { persist } = this.#options;
    this.#race.stop();
    if (persist !== undefined) await this.#keeper.take(persist, topicOf(this.url));
    // A page that the user has left meanwhile begins again when it is shown.
    if (this.#phase === phase && !this.#keeper.slot?.isLeft) this.#ask();
  }

  /** @param {boolean} mayReturn Handles a page that the user leaves. */
  #leave(mayReturn) {
    this.#confirm();
    this.#postman.save();
    // The next page of this tab continues the slot.
    if (mayReturn) this.#keeper.slot?.leave();
    // Without `persist`, no later page load could resume the session. Some browsers have closed the connection by now.
    if (mayReturn || this.#keeper.slot !== null || this.#phase.wire?.close(1000) || this.#opened === null || this.session === null) return;
    sendFarewell(this.#opened.address({ "X-Atmosphere-Transport": "close" }), this.#opened.credentials);
  }

  async #ask() {
    if (this.#keeper.slot?.store.isTakenOver) return this.#restore();
    const phase = this.#enter("asking");
    const parameters = this.#options.parameters === undefined ? {} : await this.#parameters(phase);
    if (this.#phase !== phase) return undefined;
    if (parameters === null) return this.#lose({ isShared: true, isClients: true, why: "the function `parameters` has failed" });
    return this.#dial(parameters);
  }

  /** @type {(phase: Phase) => Promise<object | null>} Asks the application for the parameters of a connection. */
  async #parameters(phase) {
    const limit = this.#limits.ask;
    try {
      return (await within(this.#options.parameters?.(), limit.ms, "the function `parameters`", phase.timers)) ?? {};
    } catch (error) {
      if (error instanceof TimeoutError) limit.grow();
      if (this.#phase === phase) this.#postman.fail(error);
      return null;
    }
  }

  /** @param {object} parameters */
  #dial(parameters) {
    const { url, nodes, ladder: { transport, hasOneTransport, better }, isNextDoor } = this.#dialing;
    const { credentials = isNextDoor ? "include" : undefined } = this.#options;
    const postman = this.#postman;
    postman.owner.writer.parameters = { ...parameters };
    const wanted = this.#wanted;
    const address = (/** @type {object} */ more, own = parameters) => withQuery(url, {
      ...own,
      "X-Exosphere-Postman": VERSION,
      "X-Atmosphere-tracking-id": phase.stray ?? postman.session ?? "0",
      "X-Exosphere-Cluster": partsOf(url).host,
      "X-Exosphere-Cluster-Id": nodes.clusterAt(url),
      "X-Heartbeat-Server": HEARTBEAT_S,
      "X-Exosphere-Position": postman.position,
      "X-Exosphere-Presence": wanted,
      ...more,
    });
    const phase = this.#enter("dialing", { address, credentials, viewed: wanted });
    const { connect } = this.#limits;
    this.#race.accompany(url);
    this.#phase.after(connect.ms, () => {
      if (better.length === 0) connect.grow();
      const why = `${partsOf(url).path} gives no answer by ${transport}`;
      this.#outage.report(new TimeoutError(`${why}; trying again`));
      this.#giveUp({ isLate: true, why });
    });
    try {
      phase.wire = TRANSPORTS[transport].open(address, {
        heard: () => this.#pulse.handleData(),
        posted: () => (this.#pulse.handlePosted(), this.#tickets.handleAccepted()),
        isSettled: (key) => postman.outbox.isSettled(key),
        receive: (text) => this.#receive(text),
        lost: (loss) => this.#lose(loss),
        refused: ({ why, status }) => this.#outage.report(new ConnectionError(`${why}; trying again`, { status })),
        progress: postman.progress,
        isAlone: hasOneTransport,
        postLimit: this.#limits.post,
        onHeaders: this.#options.onHeaders,
        credentials,
      });
    } catch (error) {
      // A browser throws for a WebSocket that the page may not open.
      this.#lose({ why: `${transport} cannot be opened: ${error.message}`, status: 0 });
    }
  }

  /** @param {string} text */
  #receive(text) {
    const { wire } = this.#phase;
    try {
      this.#postman.receive(text);
    } catch (error) {
      this.#postman.fail(error);
      if (wire === this.#phase.wire) this.#giveUp({});
    }
    if (this.#postman.inbox.isFull && wire === this.#phase.wire) this.#giveUp({ code: 1013 });
  }

  /** @type {(hello: any) => boolean} */
  #admits(hello) {
    if (this.#recognition.admits(hello)) return true;
    this.#phase.stray = hello.session;
    this.#phase.wire.close(1000);
    this.#lose({ why: `${partsOf(this.#dialing.url).host} does not recognize the client` });
    return false;
  }

  /**
   * Handles a hello. A connection by requests gets another one from each node that takes it over.
   * @param {{ series?: string, expires?: number, closes?: boolean, cluster?: { id?: string } }} hello
   * @param {boolean} expired
   * @returns {() => void} Tells the application.
   */
  #open(hello, expired) {
    this.#phase.wire.join(hello);
    const isNew = this.#phase.name === "dialing";
    if (isNew) {
      if (this.#dialing.ladder.better.length === 0 && now() - this.#phase.since < CONNECT_LIMIT_MS) this.#limits.connect.reset();
      this.#opened = this.#enter("open", this.#phase);
      if (hello.series === undefined) this.#tickets.handleAccepted();
      if (this.#tickets.areSpent) this.#phase.after(STABLE_MS, () => this.#trust());
      else this.#outage.end();
      this.#dialing.succeed();
      this.#race.succeed();
      this.#pulse.start();
      this.#keeper.slot?.search();
      this.#planRenewal(hello.expires);
      if (this.#dialing.ladder.better.length > 0) this.#planClimb();
    }
    const phase = this.#phase;
    return () => {
      // A node of an earlier version may send a long message in one piece, behind a prompt answer.
      if (isNew && hello.cluster?.id !== undefined) this.#pulse.measure();
      if (expired) this.#postman.tell("onState", "expired");
      // A poll can lead to a new session while the client stays connected.
      if (expired && this.#state === "connected") this.#postman.tell("onState", "connected");
      if (this.#phase === phase && !this.#tickets.areSpent) this.#tell("connected");
      if (this.#phase === phase) this.#settleRenewals();
      this.#updateView();
    };
  }

  /** Handles a connection that has lasted, although credentials seemed to be valid only once. */
  #trust() {
    this.#tickets.handleAccepted();
    this.#outage.end();
    this.#tell("connected");
  }

  /** @param {number | undefined} left In how many ms the credential expires. */
  #planRenewal(left) {
    const expires = now() + left;
    // If renewing did not extend the expiry, further renewals would only reconnect in a loop.
    if (left === undefined || expires < this.#renewed + LATER_MS) return;
    this.#phase.after(left * (0.8 + Math.random() / 10), () => {
      this.#renewed = expires;
      this.#replace();
    });
  }

  #planClimb() {
    const phase = this.#phase;
    const { ladder } = this.#dialing;
    this.#phase.after(ladder.untilClimb, async () => {
      ladder.beginClimb();
      for (const transport of ladder.better) {
        const isWorth = await (TRANSPORTS[transport].probe?.(phase.address) ?? ladder.isWorthTrying(transport));
        // A new connection would begin a long transfer again.
        if (this.#phase === phase && isWorth && this.#postman.outbox.idleMs(true) > LOOK_EVERY_MS) await this.#replace(transport);
        if (this.#phase !== phase) return;
      }
      this.#planClimb();
    });
  }

  /** Whose presence the application wants to see, as `viewed` encodes it. Null for nobody's. */
  get #wanted() {
    return this.#postman.callbacks("onPresence").length > 0 ? viewed(this.#postman.watched) : null;
  }

  /** Connects again if the application wants other presence than the connection has asked for. */
  #updateView() {
    const { name, viewed: asked } = this.#phase;
    return name === "open" && this.#wanted !== null && this.#wanted !== asked ? this.#replace() : undefined;
  }

  /**
   * Connects again, and keeps the old connection until the application has the parameters for the new one.
   * @param {import("../exosphere.js").Transport} [transport]
   */
  async #replace(transport) {
    const phase = this.#phase;
    const parameters = await this.#parameters(phase);
    if (this.#phase !== phase || parameters === null) return;
    if (transport !== undefined) this.#dialing.ladder.climbTo(transport);
    this.#gaveUp = now();
    this.#dial(parameters);
  }

  /** Drops the connection, and connects again at once. The state changes only if that fails. */
  #reconnect() {
    if (this.#phase.wire !== undefined) this.#gaveUp = now();
    this.#ask();
  }

  /**
   * Goes to the winner of a race, without waiting for the current attempt or pause.
   * @param {string} url
   * @param {boolean} blamesTransport
   */
  #overtake(url, blamesTransport) {
    this.#dialing.goTo(url, blamesTransport);
    if (this.#phase.name !== "asking") this.#reconnect();
  }

  /** @param {import("./transports.js").Loss} loss */
  #giveUp(loss) {
    this.#gaveUp = now();
    this.#lose(loss);
  }

  /**
   * Handles the end of a connection, or of an attempt.
   * @param {import("./transports.js").Loss} cause
   */
  #lose(cause) {
    const { name, since } = this.#phase;
    const loss = name === "open" ? this.#tickets.judge(cause, now() - since) : cause;
    const isSpent = name === "open" && this.#tickets.areSpent;
    const { code, reason, status, refusal } = loss;
    const [dialing, postman] = [this.#dialing, this.#postman];
    const { url, isUnproven } = dialing;
    if (FINAL.includes(code) && !isUnproven) {
      const why = new ConnectionError(reason || loss.why, { code, status: code === 4403 ? 403 : undefined });
      this.#end("ended", why);
      if (postman.callbacks("onState").length === 0) postman.fail(why);
      return;
    }
    // The other connection keeps the session. Otherwise both would take it from each other for ever.
    const isSuperseded = code === SUPERSEDED && now() - this.#gaveUp > STRAGGLER_MS;
    if (code === SUPERSEDED) this.#gaveUp = -Infinity;
    const error = refusal ?? new ConnectionError(`${loss.why ?? (name === "open" ? "the connection is lost" : unreachable(url))}; trying again`, { code, status: status || undefined });
    const rank = status === undefined ? RANK.unreachable : isUnproven ? RANK.learnedNodeRefuses : RANK.refused;
    this.#outage.note(error, isSpent ? RANK.ticketIsSpent : name === "open" ? RANK.lost : rank);
    if (isUnproven) this.#outage.elsewhere = error;
    // A series that is broken, or whose credential has expired, is no news for the application.
    if (status < 500 && !isUnproven && !(name === "open" && (status === 401 || status === 409))) this.#outage.report(error);
    if (status === 401 && isUnproven) this.#recognition.handleUnauthorized();
    const phase = this.#wait(name === "open" ? dialing.lose(loss, now() - since) : dialing.fail(loss));
    this.#race.fail(dialing.hasTriedAll);
    if (isSuperseded) postman.forgetSession();
    if (isSuperseded) postman.tell("onState", "superseded");
    if (isSpent && this.#phase === phase) {
      this.#outage.report(error);
      this.#tell("unauthorized");
    }
    // An open connection may only have an old credential.
    if (this.#phase !== phase || (name === "open" && status === 401)) return;
    if (dialing.hasTriedAll) this.#outage.endRound(loss.isClients ? Infinity : QUIET_ROUNDS[this.#state] ?? QUIET_ROUNDS.reconnecting);
    if (status === 401 && !isUnproven) {
      postman.owner.handleUnauthorized();
      postman.outbox.updateStore();
      this.#settleRenewals();
      this.#tell("unauthorized", refusal ?? new ConnectionError(loss.why, { status }));
    } else if (name === "open" || loss.isLate || dialing.hasTriedAll) {
      if (name === "open") postman.outbox.updateStore();
      else postman.handleOffline();
      this.#settleRenewals();
      if (this.#state === "connected") this.#tell(globalThis.navigator?.onLine === false ? "offline" : "reconnecting");
    }
  }

  /** @type {(ms: number) => Phase} */
  #wait(ms) {
    const phase = this.#enter("waiting");
    const { inbox } = this.#postman;
    // A hidden page waits a second for the shortest timer.
    if (globalThis.document?.hidden && ms <= SHORT_WAIT_MS && !inbox.isFull) queueMicrotask(() => this.#phase === phase && this.#ask());
    else phase.after(ms, () => (inbox.isFull ? this.#wait(100) : this.#ask()));
    return phase;
  }

  /** Tests the connection. Connects at once if the client is waiting to do so, unless a node has asked it to wait. */
  #wake() {
    this.#pulse.test();
    if (this.#phase.name === "waiting") this.#wait(this.#dialing.delay(0));
  }

  /** The browser is online again, perhaps in another network, where the old connection is dead. */
  #online() {
    const { name } = this.#phase;
    this.#dialing.reset(this.#dialing.last?.url ?? null);
    this.#race.stop();
    if (name === "waiting") this.#wake();
    else if (name !== "restoring") this.#reconnect();
    if (name === "open") this.#outage.note(new ConnectionError("the network has changed"), RANK.lost);
    if (this.#state === "offline" || name === "open") this.#tell("reconnecting");
  }

  /** Only a WebSocket leaves messages unconfirmed for long. */
  #confirm() {
    if (this.#phase.wire?.beat !== undefined) this.#postman.confirmNow();
  }

  #settleRenewals() {
    for (const resolve of this.#renewals.splice(0)) resolve();
  }

  /** @type {(name: "ended" | "closed", why: Error) => void} */
  #end(name, why) {
    this.#confirm();
    this.#phase.wire?.close(1000);
    const phase = this.#enter(name);
    this.#race.stop();
    this.#unlisten();
    this.#settleRenewals();
    this.#outage.error = why;
    this.#keeper.leave();
    this.#postman.close(why);
    if (this.#phase === phase) this.#tell("closed", why);
  }

  /** @type {(state: import("../exosphere.js").State, why?: Error) => void} */
  #tell(state, why = this.error ?? undefined) {
    if (this.#state === state) return;
    this.#state = state;
    this.#postman.tell("onState", state, why);
  }
}
