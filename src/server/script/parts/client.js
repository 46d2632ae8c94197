// A client with its own connections. Its state machine has these phases:
//
//   restoring --> asking --> dialing --> open
//       ^           ^ |         |         |
//       |           | v         v         v      any --- the node ends the session ---> ended
//       |           waiting <-------------+      any --- close ---> closed
//       +--- renew --- ended
//
// `renew` leads from `waiting`, `dialing` and `open` to `asking`. Each phase owns its timers and its connection.

import { destinationOf, partsOf, toHttpUrl, withQuery } from "./address.js";
import { Limit, listen, now, sleep, within } from "./common.js";
import { Dialing } from "./dialing.js";
import { ConnectionError, Refusal, TimeoutError } from "./errors.js";
import { Postman, VERSION, viewed } from "./postman.js";
import { parsed, States } from "./state.js";
import { Slot } from "./storage.js";
import { ANSWER_MS, fetchText, TRANSPORTS } from "./transports.js";

// The first limits of `parameters`, of the browser's storage, and of an attempt. A node gives a guard 10 s.
const ASK_LIMIT_MS = 10_000;
const STORAGE_LIMIT_MS = 10_000;
const CONNECT_LIMIT_MS = 15_000;
// The heartbeat interval that the client requests, and how long a node may be silent.
const HEARTBEAT_S = 25;
const SILENCE_LIMIT_MS = 65_000;
const LOOK_EVERY_MS = 5000;
// How much later a credential must expire than the one that it replaces.
const LATER_MS = 1000;
// How long a request that the client has given up may still arrive, and take the session from the next one.
const STRAGGLER_MS = 30_000;

// Close codes after which the client does not reconnect, and the one that means that another connection
// has taken the session over.
const FINAL = [1000, 1002, 1003, 1007, 1008, 1009, 4403];
const SUPERSEDED = 4409;

// What `on` accepts.
const EVENTS = ["message", "state", "error", "gap", "presence", "fleeting", "move", "user"];

/**
 * @typedef {object} Phase
 * @property {"restoring" | "asking" | "dialing" | "open" | "waiting" | "ended" | "closed"} name
 * @property {any[]} timers
 * @property {number} since
 * @property {import("./transports.js").Wire} [wire]
 * @property {(more: object) => string} [address] Returns the URL of a request of this connection.
 * @property {string | null} [viewed] Whose presence the connection has asked for.
 */

export class Client {
  /** @type {States | undefined} */
  #states;
  #options;
  #postman;
  #dialing;
  /** @type {Phase} */
  #phase = { name: "ended", timers: [], since: 0 };
  /** @type {import("../exosphere.js").State} What the application was last told. */
  #state = "connecting";
  #limits = { ask: new Limit(ASK_LIMIT_MS), connect: new Limit(CONNECT_LIMIT_MS), post: new Limit(ANSWER_MS), silence: new Limit(SILENCE_LIMIT_MS) };
  /** When the node last sent data: by the monotonic clock, and by the wall clock, which runs during system sleep. */
  #heard = 0;
  #heardAt = 0;
  /** When the client last gave up a connection that was not known to be broken. */
  #gaveUp = -Infinity;
  /** The expiry of the last credential that was renewed. */
  #renewed = -Infinity;
  /** The last error that was reported since the last connection. */
  #complaint = null;
  /** @type {Slot | null} */
  #slot = null;
  #unlisten = () => {};
  /** @type {(() => void)[]} Resolves the promises of `renew`. */
  #renewals = [];

  /**
   * @param {string | string[]} urls
   * @param {import("../exosphere.js").Options<any, any>} options
   * @param {Postman} [postman] That of a plugged client, which goes on by these connections.
   */
  constructor(urls, options, postman = new Postman(options)) {
    const all = [urls].flat().map(toHttpUrl);
    if (all.length === 0) throw new TypeError("there is no URL to connect to");
    const known = /** @type {import("../exosphere.js").Transport[]} */ (Object.keys(TRANSPORTS));
    const asked = options.transports ?? known;
    const unknown = asked.find((name) => !known.includes(name));
    if (unknown !== undefined) throw new TypeError(`there is no transport "${unknown}", only ${known.join(", ")}`);
    const transports = asked.filter((name) => TRANSPORTS[name].isThere());
    if (transports.length === 0) throw new TypeError("there is no transport to connect by");
    this.#options = options;
    this.#dialing = new Dialing(all, transports);
    this.#postman = postman;
    postman.wire = {
      send: (text, key) => this.#phase.wire?.send(text, key) ?? false,
      onHello: (hello, expired) => this.#open(hello, expired),
      onClose: (code, reason) => this.#lose({ code, reason }),
      onDoubt: (since) => this.#heard < since && this.#checkSilence(SILENCE_LIMIT_MS),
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

  /** @type {import("../exosphere.js").Client<any, any>["follow"]} */
  follow(topic, reduce, options = {}) {
    this.#states ??= new States(this.#postman, (name, load) => this.#readState(name, load));
    return this.#states.follow(topic, reduce, options);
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
    return this.#postman.channels.path.readOlder((end) => this.#readPage(limit, end), before);
  }

  /** @type {import("../exosphere.js").Client<any, any>["renew"]} */
  renew({ forget = false } = {}) {
    const { name, wire } = this.#phase;
    if (name === "closed") return Promise.resolve();
    /** @type {Promise<void>} */
    const renewed = new Promise((resolve) => this.#renewals.push(resolve));
    if (forget) wire?.close(1000);
    this.#dialing.reset();
    this.#dialing.forgetWaits();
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
    if (this.#phase.name !== "closed") this.#end("closed", new ConnectionError("the client was closed"));
  }

  get state() {
    return this.#state;
  }

  get transport() {
    return this.#dialing.transport;
  }

  get session() {
    return this.#postman.session;
  }

  get node() {
    return this.#postman.node;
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
    timers.forEach(clearTimeout);
    if (wire !== kept.wire) {
      wire?.close();
      this.#postman.lost();
    }
    return (this.#phase = { ...kept, name, timers: [], since: now() });
  }

  /** @type {(ms: number, act: () => void) => void} Calls `act` in `ms`, if the phase lasts that long. */
  #after(ms, act) {
    const { timers } = this.#phase;
    // `setTimeout` fires at once for a longer delay.
    const timer = setTimeout(() => (timers.splice(timers.indexOf(timer), 1), act()), Math.min(ms, 2 ** 31 - 1));
    timers.push(timer);
  }

  async #start() {
    const phase = this.#enter("restoring");
    const { persist } = this.#options;
    this.#unlisten = listen(globalThis, {
      online: () => this.#online(),
      offline: () => this.#state === "reconnecting" && this.#tell("offline"),
      pageshow: () => this.#hurry(),
      // Without `persist`, no later page load could resume the session.
      pagehide: ({ persisted }) => !persisted && this.#slot === null && this.#phase.wire?.close(1000),
      visibilitychange: () => this.#hurry(),
    });
    this.#tell("connecting");
    if (persist !== undefined) {
      const taking = Slot.take(persist);
      const slot = await within(taking, STORAGE_LIMIT_MS, "the browser's storage").catch((error) => this.#postman.fail(error));
      if (slot && this.#phase === phase) this.#postman.restore((this.#slot = slot));
      else taking.then((late) => late?.leave(), () => {});
    }
    if (this.#phase === phase) this.#ask();
  }

  async #ask() {
    const phase = this.#enter("asking");
    const parameters = this.#options.parameters === undefined ? {} : await this.#parameters(phase);
    if (this.#phase !== phase) return;
    if (parameters === null) this.#lose({ isShared: true });
    else this.#dial(parameters);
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
    const { url, transport } = this.#dialing;
    const postman = this.#postman;
    const wanted = this.#wanted;
    const address = (/** @type {object} */ more) => withQuery(url, {
      ...parameters,
      "X-Exosphere-Postman": VERSION,
      "X-Atmosphere-tracking-id": postman.session ?? "0",
      "X-Heartbeat-Server": HEARTBEAT_S,
      "X-Exosphere-Position": postman.position,
      "X-Exosphere-Presence": wanted,
      ...more,
    });
    const phase = this.#enter("dialing", { address, viewed: wanted });
    const { connect } = this.#limits;
    const { ms } = connect;
    this.#after(ms, () => {
      if (this.#dialing.better.length === 0) connect.grow();
      this.#complain(new TimeoutError(`${partsOf(url).path} gives no answer by ${transport}; trying again`));
      this.#giveUp({ isLate: true });
    });
    try {
      phase.wire = TRANSPORTS[transport].open(address, {
        heard: () => this.#hear(),
        receive: (text) => this.#receive(text),
        lost: (loss) => this.#lose(loss),
        refused: (answer, status) => this.#complain(new ConnectionError(`${partsOf(url).path} is answered with ${answer}${this.#cookieHint(url, status)}; trying again`, { status })),
        postLimit: this.#limits.post,
        credentials: this.#options.credentials,
      });
    } catch (error) {
      // A browser throws for a WebSocket that the page may not open.
      this.#complain(new ConnectionError(`${transport} cannot be opened: ${error.message}; trying again`));
      this.#lose({});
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

  /**
   * Handles a hello. A connection by requests gets another one from each node that takes it over.
   * @param {{ series?: string, expires?: number, closes?: boolean }} hello
   * @param {boolean} expired
   * @returns {() => void} Tells the application.
   */
  #open(hello, expired) {
    this.#phase.wire.join(hello);
    if (this.#phase.name === "dialing") {
      this.#enter("open", this.#phase);
      this.#complaint = null;
      this.#watchSilence();
      this.#planRenewal(hello.expires);
      if (this.#dialing.better.length > 0) this.#planClimb();
    }
    const phase = this.#phase;
    return () => {
      if (expired) this.#postman.tell("onState", "expired");
      if (this.#phase === phase) this.#tell("connected");
      if (this.#phase === phase) this.#settleRenewals();
      this.#updateView();
    };
  }

  /** @param {number | undefined} left In how many ms the credential expires. */
  #planRenewal(left) {
    const expires = now() + left;
    // If renewing did not extend the expiry, further renewals would only reconnect in a loop.
    if (left === undefined || expires < this.#renewed + LATER_MS) return;
    this.#after(left * (0.8 + Math.random() / 10), () => {
      this.#renewed = expires;
      this.#replace();
    });
  }

  #planClimb() {
    const phase = this.#phase;
    const dialing = this.#dialing;
    this.#after(dialing.untilClimb, async () => {
      dialing.beginClimb();
      for (const transport of dialing.better) {
        const isWorth = await (TRANSPORTS[transport].probe?.(phase.address) ?? dialing.isWorthTrying(transport));
        if (this.#phase === phase && isWorth) await this.#replace(transport);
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
    if (transport !== undefined) this.#dialing.climbTo(transport);
    this.#gaveUp = now();
    this.#dial(parameters);
  }

  /** Drops the connection, and connects again at once. The state changes only if that fails. */
  #reconnect() {
    if (this.#phase.wire !== undefined) this.#gaveUp = now();
    this.#ask();
  }

  /** @param {import("./transports.js").Loss} loss */
  #giveUp(loss) {
    this.#gaveUp = now();
    this.#lose(loss);
  }

  /**
   * Handles the end of a connection, or of an attempt.
   * @param {import("./transports.js").Loss} loss
   */
  #lose(loss) {
    const { code, reason, status } = loss;
    const { name, since } = this.#phase;
    const [dialing, postman] = [this.#dialing, this.#postman];
    if (FINAL.includes(code)) {
      const why = new ConnectionError(reason || `closed with ${code}`, { code, status: code === 4403 ? 403 : undefined });
      this.#end("ended", why);
      if (postman.callbacks("onState").length === 0) postman.fail(why);
      return;
    }
    // The other connection keeps the session. Otherwise both would take it from each other for ever.
    const isSuperseded = code === SUPERSEDED && now() - this.#gaveUp > STRAGGLER_MS;
    if (code === SUPERSEDED) this.#gaveUp = -Infinity;
    const elsewhere = code === 1001 ? destinationOf(dialing.url, reason) : null;
    const phase = this.#wait(name === "open" ? dialing.lose(loss, now() - since, elsewhere) : dialing.fail(loss));
    if (isSuperseded) postman.forgetSession();
    if (isSuperseded) postman.tell("onState", "superseded");
    // An open connection may only have an old credential.
    if (this.#phase !== phase || (name === "open" && status === 401)) return;
    if (status === 401) {
      postman.owner.handleUnauthorized();
      this.#settleRenewals();
      this.#tell("unauthorized", new ConnectionError(`${partsOf(dialing.url).path} is answered with 401${this.#cookieHint(dialing.url, status)}`, { status }));
    } else if (name === "open" || loss.isLate || dialing.hasTriedAll) {
      if (name !== "open") postman.owner.handleOffline();
      this.#settleRenewals();
      if (this.#state === "connected") this.#tell(globalThis.navigator?.onLine === false ? "offline" : "reconnecting");
    }
  }

  /** @type {(ms: number) => Phase} */
  #wait(ms) {
    const phase = this.#enter("waiting");
    this.#after(ms, () => (this.#postman.inbox.isFull ? this.#wait(100) : this.#ask()));
    return phase;
  }

  /** Connects at once if the client is waiting to do so, unless a node has asked it to wait. */
  #hurry() {
    if (this.#phase.name === "waiting") this.#wait(this.#dialing.delay(0));
  }

  /** The browser is online again, perhaps in another network, where the old connection is dead. */
  #online() {
    const { name } = this.#phase;
    this.#dialing.reset();
    if (name === "waiting") this.#hurry();
    else if (name !== "restoring") this.#reconnect();
    if (this.#state === "offline" || name === "open") this.#tell("reconnecting");
  }

  #hear() {
    this.#heard = now();
    this.#heardAt = Date.now();
  }

  #watchSilence() {
    this.#after(LOOK_EVERY_MS, () => {
      this.#watchSilence();
      this.#checkSilence(0);
    });
  }

  /**
   * Gives up a connection that is silent for too long. A browser shows nothing of a long message until it is complete,
   * so the next connection gets more time.
   * @param {number} sooner By how much the limit is shorter, because a push waits for its acknowledgement.
   */
  #checkSilence(sooner) {
    const { name, wire } = this.#phase;
    const limit = this.#limits.silence;
    // After system sleep, the connection may be dead without any close event.
    const silence = Math.max(now() - this.#heard, Date.now() - this.#heardAt);
    if (name !== "open") return;
    if (silence >= limit.ms - sooner) {
      limit.grow();
      this.#giveUp({ reason: "the node is silent" });
    } else if (silence > HEARTBEAT_S * 1500) wire.beat?.();
  }

  /** @type {(limit: number, before: string | null) => Promise<any>} */
  async #readPage(limit, before) {
    let why = "the client is not connected";
    for (let wait = 100; wait < 5000 && this.#state !== "closed"; wait *= 2) {
      const { name, address } = this.#phase;
      let told = 0;
      if (name === "open") {
        try {
          const url = address({ "X-Exosphere-History": limit, "X-Exosphere-Position": before });
          const { ok, status, text, waitMs } = await fetchText(url, this.#options.credentials);
          if (ok) return JSON.parse(text);
          [why, told] = [(text.trim() || `status ${status}`) + this.#cookieHint(url, status), waitMs];
        } catch (error) {
          why = error.message;
        }
      }
      if (told > STRAGGLER_MS) break;
      // The node may not yet have replicated the session, or messages that the client already has.
      await sleep(Math.max(wait, told));
    }
    throw new Error(`no older messages can be read: ${why}`);
  }

  /** @type {import("./state.js").Read} */
  async #readState(topic, { known, rows }) {
    const phase = this.#phase;
    const url = phase.address({ "X-Exosphere-State": known, "X-Exosphere-Rows": rows, "X-Exosphere-Channel": encodeURIComponent(topic) });
    const unreachable = (/** @type {Error} */ error) => ({ ok: false, status: undefined, isNodes: false, text: error.message, waitMs: 0 });
    const { ok, status, isNodes, text, waitMs } = await fetchText(url, this.#options.credentials).catch(unreachable);
    const loaded = ok && parsed(text);
    // A node's limit is for reads, but that of a proxy is for connections too.
    if (!isNodes && phase === this.#phase) this.#dialing.obey(waitMs);
    // After `renew`, the answer may be for the user before.
    if (Number.isSafeInteger(loaded?.version) && this.#postman.isOpen) return loaded;
    if (status === 403 && isNodes && phase === this.#phase) throw new Refusal(text.trim());
    // The credential of the connection has expired, or the browser has that of another user.
    if ((status === 401 || status === 410) && phase === this.#phase && now() - phase.since > LOOK_EVERY_MS) this.#reconnect();
    const why = ok ? "no node with states has answered" : text.trim().slice(0, 200) || `status ${status}`;
    throw Object.assign(new ConnectionError(`the state of ${topic} cannot be loaded: ${why}${this.#cookieHint(url, status)}; trying again`, { status }), { waitMs });
  }

  /**
   * Returns advice for an error, if a node may have refused a request because the browser withheld its cookies.
   * @type {(url: string, status: number | undefined) => string}
   */
  #cookieHint(url, status) {
    const { host } = partsOf(url);
    const isWithheld = this.#options.credentials === undefined && host !== (globalThis.location?.host ?? host);
    return isWithheld && (status === 401 || status === 410) ? ` (to send cookies to ${host}, set credentials: "include")` : "";
  }

  /** @param {Error} error Reported once. The client keeps trying, because the cause may pass. */
  #complain(error) {
    const isNew = this.#complaint !== error.message;
    this.#complaint = error.message;
    // Later, because the callback may close the client.
    if (isNew) queueMicrotask(() => this.#postman.fail(error));
  }

  #settleRenewals() {
    for (const resolve of this.#renewals.splice(0)) resolve();
  }

  /** @type {(name: "ended" | "closed", why: Error) => void} */
  #end(name, why) {
    this.#phase.wire?.close(1000);
    const phase = this.#enter(name);
    const slot = this.#slot;
    this.#slot = null;
    this.#unlisten();
    this.#settleRenewals();
    this.#postman.close(why);
    slot?.leave();
    if (this.#phase === phase) this.#tell("closed", why);
  }

  /** @type {(state: import("../exosphere.js").State, why?: Error) => void} */
  #tell(state, why) {
    if (this.#state === state) return;
    this.#state = state;
    this.#postman.tell("onState", state, why);
  }
}
