// The acknowledged protocol (postman), on any connection. `proto/wire/postman.rs` describes the frames.

import { Channels, ENVELOPE, NEWS, NO_CHANNELS } from "./channels.js";
import { bodyOf, isTooLong, randomEpoch, readMessage } from "./common.js";
import { ConnectionError } from "./errors.js";
import { Inbox, Marks, Seen } from "./inbox.js";
import { isNamed, Outbox, Questions, refusal, SILENT } from "./outbox.js";

export const VERSION = 1;

const ANSWER_LIMIT_MS = 30_000;
const OLD_NODE = "the node is of an earlier version, which answers no questions";

/**
 * The protocol, independent of the connection. `wire.send(text, key)` returns whether there is a
 * connection. `key` is the key of a push.
 */
export class Postman {
  session = null;
  node = null;
  /** The position that was last confirmed to the node. */
  position = null;
  /** The first position received in this session. History pages end here by default. */
  liveSince = null;
  /** The people in the topic, as last passed to `onPresence`. */
  presence = null;
  /** The principals whose presence the application watches. Undefined means everybody. */
  watched;
  /** Counts connections. Frames received on an earlier connection cannot be confirmed. */
  connection = 0;
  isOpen = false;
  /** Whether the node is of a version without channels. */
  lacksChannels = false;
  /** The callbacks that were added later, by the name of their option. */
  #listeners = new Map();
  #options;
  #wire;
  #store = null;
  #isDirty = false;
  /** Whether the node is of an earlier version, whose handler would see questions and answers as ordinary messages. */
  #isOldNode = false;

  constructor(options, wire) {
    this.#options = options;
    this.#wire = wire;
    this.watched = options.watch;
    this.seen = new Seen();
    this.done = new Marks();
    this.outbox = new Outbox(options, {
      send: (text, key) => this.isOpen && wire.send(text, key),
      doubt: (since) => this.isOpen && wire.onDoubt?.(since),
      tell: (name, push) => push.message !== SILENT && this.tell(name, push),
    });
    this.questions = new Questions(this.outbox);
    this.channels = new Channels(this);
    this.inbox = new Inbox((item) => this.#handle(item), () => this.#rest());
  }

  push(message) {
    return this.outbox.push(this.encode(message), undefined, message);
  }

  /**
   * Adds a callback beside that of an option. Returns a function that removes it.
   * @param {string} name
   * @param {Function} callback
   * @returns {() => void}
   */
  listen(name, callback) {
    // A wrapper, so that the same callback can be added twice.
    const own = (...args) => callback(...args);
    this.#listeners.set(name, [...(this.#listeners.get(name) ?? []), own]);
    return () => void this.#listeners.set(name, this.#listeners.get(name).filter((other) => other !== own));
  }

  /** @type {(name: string) => Function[]} */
  callbacks(name) {
    return [this.#options[name]?.bind(this.#options), ...(this.#listeners.get(name) ?? [])].filter(Boolean);
  }

  /** @type {(message: any) => any} */
  encode(message) {
    return this.#options.json && typeof message === "string" ? JSON.stringify(message) : message;
  }

  /** @type {(message: any) => any} */
  decode(message) {
    return this.#options.json && typeof message === "string" ? JSON.parse(message) : message;
  }

  ask(message, { timeout = ANSWER_LIMIT_MS } = {}) {
    if (this.#isOldNode) return refusal(new Error(OLD_NODE));
    return this.questions.ask(this.encode(message), timeout, message).then((answer) => this.decode(answer));
  }

  /** Sends a message once, without retries. Returns whether there is a connection. */
  pushFleeting(message) {
    // Nodes of earlier versions treat a fleeting message as a push, so it needs a unique key.
    const id = `fleeting ${randomEpoch()}`;
    const text = JSON.stringify({ id, fleeting: true, ...bodyOf(this.encode(message)) });
    if (isTooLong(text)) throw new RangeError("the message is longer than a node accepts");
    return this.isOpen && this.#wire.send(text, null);
  }

  /** Handles a frame from a node. Throws if the text is not a frame. */
  receive(text) {
    const frame = JSON.parse(text);
    if (frame.hello !== undefined) this.#greet(frame);
    else if (frame.id !== undefined) {
      const channel = this.channels.of(frame.topic);
      if (channel === undefined) {
        if (this.seen.isNew(frame)) this.inbox.put({ message: readMessage(frame), frame });
      } else if (channel.isWanted && channel.queued.advance(frame)) this.inbox.put({ channel, frame });
    } else if (frame.fleeting !== undefined) this.#flit(frame);
    else if (frame.mark !== undefined) this.inbox.put({ ...frame, connection: this.connection });
    else if (frame.gap !== undefined) this.inbox.put(frame);
    else if (frame.presence !== undefined) this.#see(frame);
    else if (frame.ack !== undefined) this.outbox.acknowledge(frame);
    else if (frame.refused !== undefined) this.outbox.refuse(frame);
    else if (frame.answer?.startsWith(NEWS)) this.channels.handleNews(JSON.parse(frame.message));
    else if (frame.answer !== undefined) this.questions.receive(frame);
    else if (frame.close !== undefined) this.#wire.onClose?.(frame.close, frame.reason);
    // Later versions may send other frames. This one ignores them.
  }

  /** The connection is lost. */
  lost() {
    this.isOpen = false;
    this.connection += 1;
  }

  /** Returns the messages of a history page, except those that the application gets through `onMessage`. */
  joinHistory(frames) {
    const older = frames.filter((frame) => this.seen.isOlder(frame));
    return older.map((frame) => ({ message: this.decode(readMessage(frame)), id: frame.id, topic: frame.topic }));
  }

  /** Another connection has taken the session over. */
  forgetSession() {
    this.#beginAgain();
    this.session = null;
    this.position = null;
    this.save();
  }

  close(why) {
    this.lost();
    this.channels.close(why);
    this.questions.fail(why);
    this.outbox.close(why);
    this.inbox.close();
    this.#store?.clear();
    this.#store = null;
  }

  /** Resumes from the state that the previous page load stored, and persists all changes from now on. */
  async restore(store) {
    const { state, pushes } = await store.load();
    if (state !== undefined) {
      const { session, node, position, done, causes } = state;
      Object.assign(this, { session, node, position });
      this.done = new Marks(done);
      this.seen = new Seen(done, causes);
      this.channels.restore(state.channels);
    }
    this.#store = store;
    store.onError = (error) => this.fail(error);
    this.outbox.restore(pushes, store);
  }

  fail(error, message) {
    const callbacks = this.callbacks("onError");
    if (callbacks.length === 0) console.error("exosphere:", error);
    for (const callback of callbacks) callback(error, message);
  }

  #greet({ hello, session, node, resumed, series, expires, answers, channels }) {
    if (hello !== VERSION) throw new Error(`the node speaks version ${hello} of postman`);
    const expired = this.session !== null && !resumed;
    const from = this.node;
    if (expired) {
      this.position = null;
      this.#beginAgain();
    }
    Object.assign(this, { session, node });
    this.connection += 1;
    this.lacksChannels = channels !== true;
    // The handler of an earlier version would take an envelope for a message to the client's own path.
    this.isOpen = false;
    if (this.lacksChannels) this.outbox.reject(ENVELOPE, new ConnectionError(NO_CHANNELS));
    this.isOpen = true;
    this.save();
    this.#isOldNode = answers !== true;
    if (this.#isOldNode) {
      this.questions.fail(new Error(OLD_NODE));
      this.outbox.forget(isNamed);
    } else if (expired) this.questions.fail(new Error("the session ended before an answer came"), true);
    // Waiting pushes are sent before those that the application makes when it learns of the connection.
    this.outbox.transmit(this.connection);
    this.channels.sync();
    this.#wire.onHello?.(expired, series, expires);
    if (expired && this.#wire.onHello === undefined) this.tell("onState", "expired");
    if (from !== null && from !== node) this.tell("onMove", { from, to: node });
  }

  /** A new session misses what was published before it began. */
  #beginAgain() {
    this.liveSince = null;
    this.seen.beginAgain();
  }

  /** Calls `onPresence`. Only the latest state matters, so presence bypasses the message queue. */
  #see({ presence: topic, count, people = null, error }) {
    if (error !== undefined) {
      this.fail(new Error(error));
      return;
    }
    const channel = this.channels.of(topic);
    if (channel?.isWanted === false) return;
    const owner = channel ?? this;
    let before = owner.presence?.people ?? [];
    if (this.watched !== undefined && channel === undefined) {
      // Nodes of earlier versions ignore the watch list. For a large topic they send only a total, which is
      // of no use here.
      if (people === null) return;
      // The watch list may have changed since the last call.
      const isWatched = ({ principal }) => this.watched.includes(principal);
      before = before.filter(isWatched);
      people = people.filter(isWatched);
      count = people.length;
    }
    const lacking = (some, all) => all.filter((one) => !some.some((other) => nameOf(other) === nameOf(one)));
    const [joined, left] = people === null ? [[], []] : [lacking(before, people), lacking(people, before)];
    owner.presence = { topic, count, people };
    owner.tell("onPresence", { ...owner.presence, joined, left });
  }

  /** @param {any} frame A fleeting message. */
  #flit(frame) {
    const channel = this.channels.of(frame.fleeting);
    try {
      (channel ?? this).tell("onFleeting", this.decode(readMessage(frame)), { topic: channel?.name ?? frame.fleeting });
    } catch (error) {
      this.fail(error, frame.message);
    }
  }

  /** Hands an item to the application. Returns a promise if `onMessage` returns one. */
  #handle(item) {
    if (item.mark !== undefined) {
      if (item.position !== undefined) {
        this.position = item.position;
        this.liveSince ??= item.position;
      }
      this.save();
      if (item.connection === this.connection) this.#wire.send(JSON.stringify({ confirm: item.mark }));
      return undefined;
    }
    const channel = item.channel ?? (item.gap === undefined ? undefined : this.channels.of(item.gap));
    if (channel !== undefined) {
      this.#isDirty = true;
      return channel.handle(item.frame ?? item)?.then(() => (this.#isDirty = true));
    }
    if (item.gap !== undefined) {
      this.tell("onGap", { topic: item.gap, from: item.from, to: item.to });
      return undefined;
    }
    const { message, frame } = item;
    const { id, topic, cause, ask } = frame;
    const finish = () => {
      this.done.advance(frame);
      this.#isDirty = true;
    };
    if (ask !== undefined && this.#options.onQuestion !== undefined) {
      // The next message does not wait for the answer, which may need input from the user.
      this.#answer(ask, message);
      finish();
      return undefined;
    }
    try {
      const value = this.decode(message);
      // A callback that throws must not keep the message from the others.
      const waits = this.callbacks("onMessage").map((callback) => this.#call(callback, [value, { id, topic, cause }], message));
      if (waits.some((said) => typeof said?.then === "function")) {
        return Promise.all(waits).then(finish, (error) => {
          finish();
          this.fail(error, message);
        });
      }
    } catch (error) {
      this.fail(error, message);
    }
    finish();
    return undefined;
  }

  /** Lets the application answer a question. If it throws, the question is refused. */
  async #answer(id, question) {
    let key = `answer:${id}`;
    let said;
    try {
      said = this.encode((await this.#options.onQuestion(this.decode(question))) ?? "");
    } catch (error) {
      [key, said] = [`refusal:${id}`, String(error?.message ?? error)];
    }
    if (!this.#isOldNode) this.outbox.push(said, key).catch((error) => this.fail(error, question));
  }

  /** Saves the progress. Called when the inbox is empty or is waiting for the application. */
  #rest() {
    if (this.#isDirty) this.save();
  }

  save() {
    this.#isDirty = false;
    if (this.#store === null) return;
    const { session, node, position } = this;
    const [done, causes] = [this.done.entries(), this.seen.causes()];
    this.#store.save({ session, node, position, done, causes, channels: this.channels.saved() });
  }

  tell(name, ...args) {
    for (const callback of this.callbacks(name)) this.#call(callback, args);
  }

  /** @type {(callback: Function, args: any[], message?: any) => any} */
  #call(callback, args, message) {
    try {
      return callback(...args);
    } catch (error) {
      return this.fail(error, message);
    }
  }
}

/** Encodes a watch list for `X-Exosphere-Presence`: the principals as ASCII JSON, or "1" for everybody. */
export function viewed(people) {
  const escape = (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return people === undefined ? "1" : JSON.stringify(people).replace(/[^ -~]/g, escape);
}

function nameOf({ principal, guest }) {
  return principal === undefined ? `guest ${guest}` : `principal ${principal}`;
}
