// A client with its own connections: it chooses a node and a transport, and reconnects.

import { listen, now, sleep } from "./common.js";
import { ConnectionError } from "./errors.js";
import { Postman, VERSION, viewed } from "./postman.js";
import { Slot } from "./storage.js";
import { TRANSPORTS } from "./transports.js";

const FIRST_DELAY_MS = 100;
const LONGEST_DELAY_MS = 5000;
const CONNECT_LIMIT_MS = 5000;
// How often the client must fail to reach all nodes before it leaves a transport that has worked.
const ROUNDS_UNTIL_BLOCKED = 4;
// The heartbeat interval that the client requests, and how long a node may be silent.
const HEARTBEAT_S = 25;
const SILENCE_LIMIT_MS = 65_000;
const LOOK_EVERY_MS = 5000;
// How much later a credential must expire than the one that it replaces, and the longest time that a
// browser's timer can wait.
const LATER_MS = 1000;
const LONGEST_TIMER_MS = 2 ** 31 - 1;

// Close codes after which the client does not reconnect, and the one that means that another connection
// has taken the session over.
const FINAL = [1000, 1002, 1003, 1007, 1008, 1009, 4403];
const SUPERSEDED = 4409;

// What `on` accepts.
const EVENTS = ["message", "state", "error", "gap", "presence", "fleeting", "move"];

export class Client {
  #options;
  #urls;
  #transports;
  #postman;
  #wire = null;
  /** @type {import("../exosphere.js").State} */
  #state = "connecting";
  #at = 0;
  /** The URL to which a node last redirected this client. It need not be among `#urls`. */
  #elsewhere = null;
  #by = 0;
  // The best transport that has worked.
  #best = null;
  #failures = 0;
  #retry = null;
  #limit = null;
  #look = null;
  /** When the node last sent data: by the monotonic clock, and by the wall clock, which runs during system sleep. */
  #heard = 0;
  #heardAt = 0;
  /** The last error that was reported since the last connection. */
  #complaint = null;
  #slot = null;
  #unlisten = () => {};
  /** The query parameters that the application supplied for the current connection. */
  #parameters = {};
  /** The timer that renews the credential, and the expiry time of the last credential that it replaced. */
  #renewal = null;
  #renewed = -Infinity;
  /** The presence watch list that the last connection requested, as `viewed` encodes it. */
  #viewed = null;

  constructor(urls, options) {
    this.#options = options;
    this.#urls = [urls].flat().map(toHttpUrl);
    if (this.#urls.length === 0) throw new TypeError("there is no URL to connect to");
    const all = Object.keys(TRANSPORTS);
    const asked = options.transports ?? all;
    const unknown = asked.find((name) => !all.includes(name));
    if (unknown !== undefined) throw new TypeError(`there is no transport "${unknown}", only ${all.join(", ")}`);
    this.#transports = asked.filter((name) => TRANSPORTS[name].isThere());
    if (this.#transports.length === 0) throw new TypeError("there is no transport to connect by");
    this.#postman = new Postman(options, {
      send: (text, key) => this.#wire?.send(text, key) ?? false,
      onHello: (expired, series, expires) => this.#open(expired, series, expires),
      onClose: (code, reason) => this.#lost(code, reason),
      onDoubt: (since) => this.#heard < since && this.#abandon(),
    });
    if (options.persist === undefined) this.#begin();
    else this.#restore(options.persist);
  }

  /** Sends a message to the handler. Resolves when it is stored: `{ key, level, nodes }`. */
  push(message) {
    return this.#postman.push(message);
  }

  /** Sends a message to the handler. Resolves with its answer. */
  ask(message, options) {
    return this.#postman.ask(message, options);
  }

  /** Sends a message that is neither stored nor sent again. Returns whether there is a connection. */
  pushFleeting(message) {
    return this.#postman.pushFleeting(message);
  }

  /** @type {import("../exosphere.js").Client<any, any>["subscribe"]} */
  subscribe(topic, options) {
    return this.#postman.channels.subscribe(topic, options);
  }

  /** @type {import("../exosphere.js").Client<any, any>["on"]} */
  on(event, listener) {
    if (!EVENTS.includes(event)) throw new TypeError(`there is no event "${event}", only ${EVENTS.join(", ")}`);
    const remove = this.#postman.listen(`on${event[0].toUpperCase()}${event.slice(1)}`, listener);
    if (this.#state === "connected" && this.#viewed === null && this.#wanted !== null) this.renew();
    return remove;
  }

  /** Whose presence the application wants to see, as `viewed` encodes it. Null for nobody's. */
  get #wanted() {
    return this.#postman.callbacks("onPresence").length > 0 ? viewed(this.#postman.watched) : null;
  }

  /** Reads older messages of the topic: those that do not come by `onMessage`. */
  async history({ limit = 50, before = this.#postman.liveSince } = {}) {
    if (!Number.isInteger(limit) || limit < 1 || limit > 1000) throw new RangeError("limit must be a number of messages, from 1 to 1000");
    for (;;) {
      const { messages, start, older } = await this.#readPage(limit, before);
      const joined = this.#postman.joinHistory(messages);
      if (joined.length > 0 || older !== "kept") return { messages: joined, start, older };
      // The application has all of this page already.
      before = start;
    }
  }

  async #readPage(limit, before) {
    let why = "the client is not connected";
    for (let wait = FIRST_DELAY_MS; wait < LONGEST_DELAY_MS && this.#state !== "closed"; wait *= 2) {
      if (this.session !== null && this.#state === "connected") {
        const url = this.#address(this.#candidates[this.#at], { "X-Exosphere-History": limit });
        if (before === null) url.searchParams.delete("X-Exosphere-Position");
        else url.searchParams.set("X-Exosphere-Position", before);
        try {
          const answer = await fetch(url, { cache: "no-store", credentials: this.#options.credentials ?? "same-origin" });
          if (answer.ok) return await answer.json();
          why = await answer.text();
        } catch (error) {
          why = error.message;
        }
      }
      // The node may not yet have replicated the session, or messages that the client already has.
      await sleep(wait);
    }
    throw new Error(`no older messages can be read: ${why}`);
  }

  /** Connects again at once, with a new credential. The session continues. */
  async renew() {
    if (this.#state === "unauthorized") return this.#hurry();
    // The old connection goes on until the application has the new credential.
    if (!(await this.#ask()) || this.#state !== "connected") return;
    this.#wire.close();
    this.#postman.lost();
    clearTimeout(this.#limit);
    this.#dial();
  }

  /** Restricts `onPresence` to these people from now on. */
  watch(people) {
    this.#postman.watched = people;
    return this.renew();
  }

  /** Ends the session. Rejects the pushes that are not acknowledged. */
  close() {
    this.#end(new ConnectionError("the client was closed"));
  }

  get state() {
    return this.#state;
  }

  /** The transport of the current connection, or of the current attempt. */
  get transport() {
    return this.#transports[this.#by];
  }

  get session() {
    return this.#postman.session;
  }

  get node() {
    return this.#postman.node;
  }

  /** How many pushes are not acknowledged. */
  get pending() {
    return this.#postman.outbox.pushes.length;
  }

  /** The people in the topic, as last passed to `onPresence`, or null. */
  get presence() {
    return this.#postman.presence;
  }

  async #restore(name) {
    try {
      this.#slot = await Slot.take(name);
      if (this.#slot !== null) await this.#postman.restore(this.#slot.store);
    } catch (error) {
      this.#postman.fail(error);
    }
    if (this.#state === "closed") this.#slot?.leave();
    else this.#begin();
  }

  #begin() {
    this.#look = setInterval(() => this.#checkSilence(), LOOK_EVERY_MS);
    this.#look.unref?.();
    this.#unlisten = listen(globalThis, {
      online: () => this.#online(),
      offline: () => this.#state === "reconnecting" && this.#tell("offline"),
      pageshow: () => this.#hurry(),
      pagehide: (event) => this.#hide(event),
      visibilitychange: () => this.#hurry(),
    });
    this.#connect();
  }

  async #connect() {
    this.#retry = null;
    const isReady = this.#options.parameters === undefined || (await this.#ask());
    if (this.#state === "closed") return;
    if (isReady) return this.#dial();
    this.#failures += 1;
    this.#schedule();
  }

  /** Asks the application for the parameters of the next connection. Returns whether it has them. */
  async #ask() {
    try {
      this.#parameters = (await this.#options.parameters?.()) ?? {};
      return true;
    } catch (error) {
      this.#postman.fail(error);
      return false;
    }
  }

  #dial() {
    const url = this.#candidates[this.#at];
    this.#viewed = this.#wanted;
    this.#hear();
    this.#limit = setTimeout(() => this.#abandon(), CONNECT_LIMIT_MS);
    const hooks = {
      heard: () => this.#hear(),
      receive: (text) => this.#receive(text),
      lost: (code, reason) => this.#lost(code, reason),
      refused: (answer, status, isLost) => {
        const error = this.#complain(`${new URL(url).pathname} is answered with ${answer}`, status);
        if (status === 401 && isLost) this.#tell("unauthorized", error);
      },
      credentials: this.#options.credentials,
    };
    try {
      this.#wire = TRANSPORTS[this.transport].open((more) => this.#address(url, more), hooks);
    } catch (error) {
      // A browser throws for a WebSocket that the page may not open.
      this.#complain(`${this.transport} cannot be opened: ${error.message}`);
      this.#comeBack(false);
    }
  }

  #address(base, more) {
    const { session, position } = this.#postman;
    const url = new URL(base);
    const query = {
      ...this.#parameters,
      "X-Exosphere-Postman": VERSION,
      "X-Atmosphere-tracking-id": session ?? "0",
      "X-Heartbeat-Server": HEARTBEAT_S,
      ...(position !== null && { "X-Exosphere-Position": position }),
      ...(this.#wanted !== null && { "X-Exosphere-Presence": this.#wanted }),
      ...more,
    };
    for (const name in query) url.searchParams.set(name, query[name]);
    return url;
  }

  #receive(text) {
    try {
      this.#postman.receive(text);
    } catch (error) {
      this.#postman.fail(error);
      this.#abandon();
      return;
    }
    if (this.#postman.inbox.isFull) this.#abandon(true);
  }

  #open(expired, series, expires) {
    this.#wire.join(series);
    this.#planRenewal(expires);
    clearTimeout(this.#limit);
    this.#failures = 0;
    this.#complaint = null;
    this.#best = Math.min(this.#best ?? this.#by, this.#by);
    if (expired) this.#postman.tell("onState", "expired");
    this.#tell("connected");
    // The application has called `watch` since this connection began.
    if (this.#wanted !== null && this.#viewed !== this.#wanted) this.renew();
  }

  /** Renews the credential some time before it expires in `left` ms. */
  #planRenewal(left) {
    clearTimeout(this.#renewal);
    const expires = now() + left;
    // If renewing did not extend the expiry, further renewals would only reconnect in a loop.
    if (left === undefined || expires < this.#renewed + LATER_MS) return;
    const wait = Math.min(LONGEST_TIMER_MS, left * (0.8 + Math.random() / 10));
    this.#renewal = setTimeout(() => {
      this.#renewed = expires;
      this.renew();
    }, wait);
  }

  #lost(code, reason) {
    this.#wire?.close();
    if (FINAL.includes(code)) {
      const why = new ConnectionError(reason || `closed with ${code}`, { code, status: code === 4403 ? 403 : undefined });
      if (this.#postman.callbacks("onState").length === 0) this.#postman.fail(why);
      this.#end(why);
      return;
    }
    // The other connection keeps the session. Otherwise both would take it from each other for ever.
    if (code === SUPERSEDED) {
      this.#postman.forgetSession();
      this.#postman.tell("onState", "superseded");
    }
    this.#comeBack(code !== 1001, code === 1001 ? this.#destination(reason) : null);
  }

  /** Returns the URL of the same path on the node named in a close reason, or null. */
  #destination(reason) {
    const origin = /^go to (https?:\/\/\S+)$/.exec(reason ?? "")?.[1];
    if (origin === undefined) return null;
    const url = new URL(this.#candidates[this.#at]);
    try {
      const { protocol, host } = new URL(origin);
      // A page that uses TLS may not connect without it.
      if (url.protocol === "https:" && protocol !== "https:") return null;
      return `${protocol}//${host}${url.pathname}${url.search}`;
    } catch {
      return null;
    }
  }

  /** The URLs to try. */
  get #candidates() {
    return this.#elsewhere === null ? this.#urls : [...this.#urls, this.#elsewhere];
  }

  /** Gives up a connection without waiting for its close, which may never come. */
  #abandon(sameFirst = false) {
    if (this.#wire === null) return;
    this.#wire.close();
    this.#comeBack(sameFirst);
  }

  /** Reconnects: to the same node first if perhaps only the connection was lost. */
  #comeBack(sameFirst, elsewhere = null) {
    this.#wire = null;
    clearTimeout(this.#limit);
    const was = this.#state;
    if (was === "connected" && elsewhere !== null) {
      this.#elsewhere = elsewhere;
      this.#at = this.#urls.length;
    } else if (was !== "connected" || !sameFirst) {
      this.#at = (this.#at + 1) % this.#candidates.length;
      if (was !== "connected") this.#failures += 1;
    }
    this.#choose(was === "connected");
    this.#postman.lost();
    this.#schedule();
    if (was === "connected") this.#tell(globalThis.navigator?.onLine === false ? "offline" : "reconnecting");
  }

  /** Chooses the transport for the next attempt: the next one if no node could be reached. */
  #choose(wasConnected) {
    const rounds = this.#failures / this.#candidates.length;
    const patience = this.#best === null ? 1 : ROUNDS_UNTIL_BLOCKED;
    if (wasConnected) this.#by = this.#best;
    else if (Number.isInteger(rounds) && rounds >= patience) this.#by = (this.#by + 1) % this.#transports.length;
  }

  #schedule() {
    const rounds = Math.floor(this.#failures / this.#candidates.length);
    const delay = Math.min(LONGEST_DELAY_MS, FIRST_DELAY_MS * 2 ** Math.min(rounds, 10));
    this.#retry = setTimeout(() => {
      if (this.#postman.inbox.isFull) this.#schedule();
      else this.#connect();
    }, delay * (0.5 + Math.random() / 2));
  }

  /** Reconnects at once if the client is waiting to do so. */
  #hurry() {
    if (this.#retry === null || this.#postman.inbox.isFull) return;
    clearTimeout(this.#retry);
    this.#connect();
  }

  /** The browser is online again, perhaps in another network, where the old connection is dead. */
  #online() {
    if (this.#state === "offline") this.#tell("reconnecting");
    if (this.#state === "connected") this.#abandon(true);
    this.#hurry();
  }

  #hide({ persisted }) {
    // End the session: its id is not persisted, so no later page load could resume it.
    if (!persisted && this.#slot === null) this.#wire?.close(1000);
  }

  #hear() {
    this.#heard = now();
    this.#heardAt = Date.now();
  }

  #checkSilence() {
    // After system sleep, the connection may be dead without any close event.
    const silence = Math.max(now() - this.#heard, Date.now() - this.#heardAt);
    if (this.#wire !== null && silence > SILENCE_LIMIT_MS) this.#abandon(true);
  }

  /** Reports a probable developer mistake once. The client keeps retrying, because the route may be added later. */
  #complain(text, status) {
    const error = new ConnectionError(`${text}; trying again`, { status });
    if (this.#complaint !== text) this.#postman.fail(error);
    this.#complaint = text;
    return error;
  }

  #end(why) {
    if (this.#state === "closed") return;
    const wire = this.#wire;
    this.#wire = null;
    for (const timer of [this.#retry, this.#limit, this.#renewal]) clearTimeout(timer);
    clearInterval(this.#look);
    this.#unlisten();
    this.#retry = null;
    this.#postman.close(why);
    wire?.close(1000);
    this.#slot?.leave();
    this.#tell("closed", why);
  }

  #tell(state, why) {
    if (this.#state === state) return;
    this.#state = state;
    this.#postman.tell("onState", state, why);
  }
}

function toHttpUrl(url) {
  if (url === undefined || url === null) throw new TypeError("there is no URL to connect to");
  const absolute = new URL(url, globalThis.location?.href);
  absolute.protocol = absolute.protocol.replace(/^ws/, "http");
  absolute.hash = "";
  return absolute.href;
}
