// Channels: further topics on the one connection. `proto/wire/channels.rs` describes what is said.

import { Channel } from "./channel.js";
import { bytesOf, readMessage } from "./common.js";
import { ConnectionError, Refusal } from "./errors.js";
import { Marks } from "./inbox.js";
import { SILENT } from "./outbox.js";

const MAGIC = [255, ...new TextEncoder().encode("exosphere\0")];
// What a push in an envelope contains as text, and how the keys of a node's news begin.
export const ENVELOPE = '"binary":"/2V4b3NwaGVyZQ';
export const NEWS = "ask:0000000000000000.";
export const NO_CHANNELS = "the node is of an earlier version, which has no channels";

// How long a channel outlasts its last listener, so that a component that mounts again costs nothing.
const LINGER_MS = 1000;
// How long the channels of an earlier page load wait for the page to subscribe to them again.
const DORMANT_MS = 3000;
const LONGEST_RETRY_MS = 10_000;
// How many channels are remembered, and to how many one request subscribes.
const CHANNELS_LIMIT = 256;
const REQUEST_LIMIT = 32;
// With more channels than this, none outlasts its last listener.
const LINGERING_LIMIT = 100;

/** The channels of a client. One request at a time tells the node what has changed, so none overtakes another. */
export class Channels {
  /** @type {Map<string, Channel>} */
  #all = new Map();
  #postman;
  #isBusy = false;
  #failures = 0;
  #retry = undefined;
  /** Why the client has ended. */
  #closed = null;

  /** @param {import("./postman.js").Postman} postman */
  constructor(postman) {
    this.#postman = postman;
  }

  /**
   * Returns the channel that a topic of the node belongs to.
   * @param {string} topic
   * @returns {Channel | undefined}
   */
  of(topic) {
    return this.#all.get(topic.startsWith("@user/") ? "@me" : topic);
  }

  /** @type {import("../exosphere.js").Client<any, any>["subscribe"]} */
  subscribe(name, options = {}) {
    if (typeof name !== "string") throw new TypeError("the name of a channel is a path, such as /project/7, or @me");
    const history = checkLimit(options.history ?? 0, 0);
    const channel = this.#open(name);
    // A history takes the place of what an earlier page load has missed.
    if (history > 0 && channel.listeners.size === 0) channel.position = null;
    /** @type {import("./channel.js").Listener} */
    const listener = { options, history, held: [], had: null, start: null, state: "subscribing", resolve: null, reject: null };
    /** @type {Promise<void>} */
    const ready = new Promise((resolve, reject) => Object.assign(listener, { resolve, reject }));
    ready.catch(() => {});
    clearTimeout(channel.timer);
    // What was dropped meanwhile may come again.
    if (!channel.isWanted) channel.queued = new Marks();
    channel.listeners.add(listener);
    Object.assign(channel, { isWanted: true, isDormant: false, isDirty: true });
    channel.release();
    if (this.#closed === null) this.sync();
    else queueMicrotask(() => channel.end(this.#closed));
    const postman = this.#postman;
    const wrap = (message) => {
      const { isText, bytes } = bytesOf(postman.encode(message));
      return seal(`${isText ? "t" : "b"}${name}\n`, bytes);
    };
    const write = (send) => quiet(new Promise((resolve, reject) => {
      if (!channel.listeners.has(listener)) throw new Refusal(`the channel ${name} is ${listener.state}`);
      channel.whenOpen((why) => {
        try {
          if (why !== undefined) throw why;
          if (postman.lacksChannels) throw new ConnectionError(NO_CHANNELS);
          if (channel.readonly !== undefined) throw new Refusal(channel.readonly);
          resolve(send());
        } catch (error) {
          reject(error);
        }
      });
    }));
    return {
      topic: name,
      ready,
      get state() {
        return listener.state;
      },
      get presence() {
        return channel.presence;
      },
      push: (message) => write(() => postman.outbox.push(wrap(message), undefined, message)),
      ask: (message, how) => write(() => postman.ask(wrap(message), how)),
      pushFleeting: (message) => listener.state === "subscribed" && !postman.lacksChannels && postman.pushFleeting(wrap(message)),
      history: async ({ limit = 50, before } = {}) => {
        await ready;
        const [outcome] = await this.#ask({ subscribe: [{ topic: name, history: checkLimit(limit, 1), before: before ?? listener.start }] }, 30_000);
        if (outcome.error !== undefined) throw new Refusal(outcome.error);
        if (outcome.refused !== undefined) channel.fail(new Refusal(outcome.refused));
        const { messages, start, older } = outcome.history;
        if (before === undefined) listener.start = start;
        return { messages: messages.map((frame) => ({ message: postman.decode(readMessage(frame)), id: frame.id, topic: name })), start, older };
      },
      unsubscribe: () => this.#remove(channel, listener),
    };
  }

  /** Tells the node what has changed, soon. Also to be called after each hello. */
  sync() {
    if (this.#isBusy) return;
    this.#isBusy = true;
    clearTimeout(this.#retry);
    // Later, so that the channels of a page share a request.
    queueMicrotask(() => this.#request());
  }

  /** @param {any[]} outcomes What the node says of channels without being asked. */
  handleNews(outcomes) {
    for (const { topic, error, refused } of outcomes) {
      if (error === undefined) this.of(topic)?.fail(new Refusal(refused));
      else this.of(topic)?.end(new Refusal(error));
    }
    this.sync();
  }

  /** @param {Error} why */
  close(why) {
    this.#closed = why;
    clearTimeout(this.#retry);
    for (const channel of this.#all.values()) channel.end(why);
  }

  /** Returns what the next page load needs to continue. */
  saved() {
    const kept = [...this.#all.values()].filter(({ position, session }) => position !== null || session !== null);
    return kept.map(({ name, session, position, last }) => ({ name, session, position, last: last.entries() }));
  }

  /** @param {ReturnType<Channels["saved"]>} saved */
  restore(saved = []) {
    for (const { name, session, position, last } of saved) {
      const channel = this.#open(name);
      channel.session = session;
      if (![...channel.listeners].some(({ history }) => history > 0)) Object.assign(channel, { position, last: new Marks(last) });
      if (channel.listeners.size > 0) continue;
      channel.isDormant = true;
      this.#leaveIn(channel, DORMANT_MS);
    }
  }

  /** @type {(name: string) => Channel} */
  #open(name) {
    if (!this.#all.has(name)) {
      const unused = [...this.#all.values()].find(({ isWanted, session }) => !isWanted && session === null);
      if (this.#all.size >= CHANNELS_LIMIT) this.#all.delete(unused?.name);
      this.#all.set(name, new Channel(name, this.#postman));
    }
    return this.#all.get(name);
  }

  /** @type {(channel: Channel, listener: import("./channel.js").Listener) => void} */
  #remove(channel, listener) {
    if (!channel.listeners.delete(listener)) return;
    listener.state = "closed";
    listener.resolve();
    channel.release();
    if (channel.listeners.size > 0) return;
    // What was pushed before is sent all the same.
    channel.flush();
    this.#leaveIn(channel, LINGER_MS);
  }

  /** @type {(channel: Channel, ms: number) => void} */
  #leaveIn(channel, ms) {
    channel.timer = setTimeout(() => {
      this.#leave(channel);
      this.sync();
    }, ms);
    channel.timer.unref?.();
  }

  /** @param {Channel} channel */
  #leave(channel) {
    clearTimeout(channel.timer);
    // A page that subscribes to a dormant channel later continues where the earlier one has stopped.
    if (!channel.isDormant) channel.position = null;
    Object.assign(channel, { isWanted: false, isDormant: false, isOpen: false, presence: null });
    channel.release();
  }

  async #request() {
    const { session, isOpen, lacksChannels } = this.#postman;
    const all = [...this.#all.values()];
    const joining = all.filter((channel) => channel.listeners.size > 0 && (channel.isDirty || channel.session !== session)).slice(0, REQUEST_LIMIT);
    // Near the limit of a session, channels that only linger make room.
    if (all.filter(({ isWanted }) => isWanted).length > LINGERING_LIMIT) {
      for (const channel of all) if (channel.isWanted && !channel.isDormant && channel.listeners.size === 0) this.#leave(channel);
    }
    const leaving = all.filter((channel) => !channel.isWanted && channel.session !== null).slice(0, 128);
    if (!isOpen || lacksChannels || joining.length + leaving.length === 0) {
      this.#isBusy = false;
      if (isOpen && lacksChannels) joining.forEach((channel) => this.#putOff(channel));
      return;
    }
    const asked = joining.map((channel) => ({ channel, listeners: [...channel.listeners], wanted: channel.request() }));
    for (const channel of joining) {
      channel.isDirty = false;
      if (channel.session !== session) for (const listener of [...channel.listeners]) channel.setState(listener, "subscribing");
    }
    let isDone = true;
    try {
      const outcomes = await this.#ask({ subscribe: asked.map(({ wanted }) => wanted), unsubscribe: leaving.map(({ name }) => name) }, Infinity);
      for (const channel of leaving) channel.session = null;
      for (const [at, outcome] of outcomes.entries()) isDone = this.#settle(asked[at], outcome) && isDone;
    } catch {
      // The session has ended, or its node is an old one.
      for (const channel of joining) channel.isDirty = true;
      isDone = false;
    }
    this.#postman.save();
    this.#isBusy = false;
    this.#failures = isDone ? 0 : this.#failures + 1;
    if (isDone) this.sync();
    else if (this.#closed === null) this.#retry = setTimeout(() => this.sync(), Math.min(LONGEST_RETRY_MS, 50 * 2 ** this.#failures));
  }

  /** @param {Channel} channel A channel that an old node cannot open. It waits for another node. */
  #putOff(channel) {
    channel.flush();
    channel.fail(new ConnectionError(NO_CHANNELS));
  }

  /**
   * Applies the node's answer about one channel. Returns false if the client should wait before it asks again.
   * @param {{ channel: Channel, listeners: import("./channel.js").Listener[], wanted: any }} asked
   * @param {any} outcome
   * @returns {boolean}
   */
  #settle({ channel, listeners, wanted }, { error, again, position, kept, readonly, refused, history }) {
    if (again) channel.isDirty = true;
    if (again && position === undefined) {
      if (error !== undefined && this.#failures === 3) channel.fail(new ConnectionError(`${channel.name}: ${error}; trying again`));
      return error === undefined;
    }
    if (error !== undefined) {
      channel.end(new Refusal(error));
      return true;
    }
    const { session } = this.#postman;
    if (wanted.position !== null && channel.session !== session && !kept) {
      this.#postman.inbox.put({ gap: channel.name, from: wanted.position, to: position });
    }
    Object.assign(channel, { session, readonly, isOpen: channel.isWanted });
    channel.flush();
    if (channel.isWanted) channel.position ??= position;
    if (refused !== undefined) channel.fail(new Refusal(refused));
    for (const listener of listeners) channel.begin(listener, history, position);
    return true;
  }

  /** @type {(request: object, timeout: number) => Promise<any[]>} */
  async #ask(request, timeout) {
    if (this.#postman.lacksChannels) throw new ConnectionError(NO_CHANNELS);
    return JSON.parse(await this.#postman.questions.ask(seal(`r${JSON.stringify(request)}`), timeout, SILENT));
  }
}

/** @type {(head: string, body?: Uint8Array) => Uint8Array} */
function seal(head, body = new Uint8Array()) {
  const text = new TextEncoder().encode(head);
  const envelope = new Uint8Array(MAGIC.length + text.length + body.length);
  envelope.set(MAGIC);
  envelope.set(text, MAGIC.length);
  envelope.set(body, MAGIC.length + text.length);
  return envelope;
}

/** @type {(limit: number, least: number) => number} */
function checkLimit(limit, least) {
  if (!Number.isInteger(limit) || limit < least || limit > 1000) throw new RangeError(`a history has ${least} to 1000 messages`);
  return limit;
}

/** @type {<T>(promise: Promise<T>) => Promise<T>} */
function quiet(promise) {
  // An application that ignores the promise learns of failures by its callbacks.
  promise.catch(() => {});
  return promise;
}
