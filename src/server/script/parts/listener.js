// One reader of a channel: a call of `subscribe`, or the client's own callbacks. Listeners do not affect each other's messages.
//
//           the node agrees          a new session, or `renew`
//   new ---------------------> open <=========================> behind
//                               |        the node agrees           ^
//   any --- refused, or the client ends ---> ended --- `renew` ----+
//   any --- unsubscribe ---> gone
//
// An ended listener that had not begun is new again, and so is each listener of another user.
// An ended listener first drains: it gets the events that have reached the page, and only then reports its end.

import { Deferred, pageSize, readMessage } from "./common.js";
import { ConnectionError, gapError, isMissingChannel, Refusal, TimeoutError } from "./errors.js";
import { allOf, callEach, EventListeners, logError, readEvents } from "./events.js";
import { DuplicateFilter } from "./inbox.js";
import { writeJson } from "./json.js";
import { CALLBACK_LIMIT_MS, ListenerQueue } from "./listener/queue.js";

// How long one promise of the application may delay `ready`, for which it may itself be waiting, and the channel's end.
const READY_PATIENCE_MS = 250;
const END_PATIENCE_MS = 5000;

/**
 * @typedef {object} Bookmark Where a listener has stopped, so that it or another one can go on there.
 * @property {import("./channel.js").ReadOffset | null} offset
 * @property {DuplicateFilter} duplicates
 * @property {string | null} start
 * @property {any[]} queue
 * @property {boolean} [hasAllHistory]
 */

export class Listener {
  /** @type {"new" | "behind" | "open" | "ended" | "gone"} */
  phase = "new";
  /** @type {import("../exosphere.js").ChannelState} The state that was last reported to the application. */
  state = "subscribing";
  /** @type {Error | undefined} The error with which the listener last ended. */
  why = undefined;
  /** True if it last ended because the node lacks its channel. Further nodes that lack it are not reported. */
  #wasMissing = false;
  /** @type {import("./channel.js").ReadOffset | null} Where the listener has stopped, while it is not in its channel. */
  offset = null;
  duplicates = new DuplicateFilter();
  /** @type {string | null} The position at which the next older page of history ends. */
  start = null;
  /** @type {import("../exosphere.js").Presence | null} */
  presence = null;
  ready = new Deferred();
  /** @type {Promise<unknown>} The last call of `history`. */
  paging = Promise.resolve();
  /** True if the topic had nothing before the history with which the listener began. */
  hasAllHistory = false;
  /** @type {Deferred | null} Set while the listener drains. */
  draining = null;
  #queue = new ListenerQueue({
    mayDeliver: () => (this.#isAdmitted || this.phase === "behind") && !this.#postman.inbox.isPaused,
    deliver: (item) => this.#deliver(item),
    onStuck: () => {
      const what = this.name === null ? "the messages of the client's own path" : `the channel ${this.name}`;
      this.fail(new TimeoutError(`a listener's promise has held up ${what} for ${CALLBACK_LIMIT_MS} ms`));
    },
  });

  /** @type {import("../exosphere.js").Person[]} The last list of people. Later calls may have had only a count. */
  #people = [];
  #postman;

  /**
   * @param {import("./postman.js").Postman} postman
   * @param {string | null} name The channel's name, or null for the client's own path.
   * @param {any} options
   */
  constructor(postman, name, options) {
    this.#postman = postman;
    this.name = name;
    this.options = options;
    this.events = new EventListeners(options);
    /** @type {number} */
    this.history = pageSize(options.history ?? 0, 0);
  }

  /** @param {Bookmark} bookmark */
  continueAt({ offset, duplicates, start, queue, hasAllHistory = false }) {
    Object.assign(this, { offset, duplicates, start, hasAllHistory });
    this.#queue.items = queue;
  }

  /** @returns {Bookmark} */
  bookmark() {
    const { offset, duplicates, start, hasAllHistory } = this;
    return { offset, duplicates, start, hasAllHistory, queue: this.#queue.items };
  }

  /** Forgets all that the listener has received, because the client has another user. */
  reset() {
    this.release();
    this.continueAt({ offset: null, duplicates: new DuplicateFilter(), start: null, queue: [] });
    this.presence = null;
    this.#people = [];
  }

  /**
   * Begins with a page of history, or else at `position`, and goes on with the messages that have come meanwhile.
   * @param {any} page
   * @param {string} position
   * @param {any[]} held
   */
  begin(page, position, held) {
    const older =
      this.history > 0 ? page.messages.map((/** @type {any} */ frame) => ({ ...frame, history: true })) : [];
    if (this.history > 0 && page.gap) older.push({ gap: this.name, from: page.start, to: position });
    this.hasAllHistory = this.history > 0 && page.older !== "kept";
    this.start ??= this.history > 0 ? page.start : position;
    // The page covers a gap before its end, so this listener does not report that gap.
    this.#queue.items.push(
      ...older,
      { next: page?.next ?? [] },
      ...held.filter(({ gap }) => gap === undefined || page === undefined),
    );
  }

  /**
   * Handles the node's acceptance. The listener counts as subscribed once its queue is delivered, or is stuck.
   *
   * A node sends a topic's last value only to a session that joins without a position. Any other new listener has asked
   * for a page of history, and takes the value from that. Older values that are still on their way then count as duplicates.
   * @param {any} page
   */
  open(page) {
    const latest = page?.messages.at(-1);
    if (latest?.value) this.#queue.items.push({ ...latest, isLastValue: true }, { next: page.next });
    this.phase = "open";
    this.#queue.afterQueued(READY_PATIENCE_MS, () => {
      if (!this.#isAdmitted) return;
      this.ready.resolve();
      this.setState("subscribed");
    });
  }

  /**
   * Queues and delivers frames. Returns a promise if the application is not done yet.
   * @type {(...frames: any[]) => Promise<unknown> | undefined}
   */
  enqueue(...frames) {
    const waits = this.#queue.put(frames);
    // A callback may have removed the listener.
    return ["gone", "ended"].includes(this.phase) ? undefined : waits;
  }

  /** Goes on with the queue although the channel is about to end. A stuck listener is given up. */
  drain() {
    if (!this.#queue.isBusy || this.draining !== null) return;
    const draining = (this.draining = new Deferred());
    this.#postman.draining.add(this);
    this.#queue.afterQueued(END_PATIENCE_MS, () => this.draining === draining && this.release());
  }

  /** Ends the draining. Undelivered items stay, for the case that the listener is subscribed again. */
  stopDraining() {
    this.#postman.draining.delete(this);
    this.draining?.resolve();
    this.draining = null;
  }

  /** Stops waiting for the application, so that the channel goes on. */
  release() {
    this.stopDraining();
    this.#queue.release();
    // The path has no phase in which items could stay.
    if (this.name === null) this.#queue.items = [];
  }

  /**
   * Reads the next older page that has something new.
   * @param {(before: string | null) => Promise<any>} read
   * @param {string | null} before
   * @returns {Promise<import("../exosphere.js").History<any> & { events?: object[] }>}
   */
  async readOlder(read, before) {
    const { duplicates } = this;
    let hasGap = false;
    for (;;) {
      const { messages, start, older, gap, topic } = await read(before);
      if (duplicates !== this.duplicates) throw new ConnectionError("the client is another user now");
      // Not to `onGap`, which may read the history again, and so would never end.
      if (gap && !hasGap) this.fail(gapError(this.name ?? topic));
      hasGap ||= gap === true;
      const frames = messages
        .map((/** @type {any} */ frame) => this.#withTopic(frame))
        .filter((/** @type {any} */ frame) => duplicates.isOlder(frame));
      const decoded = frames.flatMap(
        (/** @type {any} */ frame) =>
          this.#decode(frame, (message) => ({ message, id: frame.id, topic: frame.topic, order: frame.order })) ?? [],
      );
      const page = { messages: decoded, start, older, hasGap };
      if (decoded.length > 0 || older !== "kept" || start === before)
        return this.name === null ? page : { ...page, events: eventsOf(frames) };
      before = start;
    }
  }

  /**
   * @param {import("../exosphere.js").Presence} presence
   * @param {(person: import("../exosphere.js").Person) => boolean} isWatched
   */
  handlePresence(presence, isWatched = () => true) {
    // Each new connection repeats the presence, and so does each node that a poll reaches.
    if (writeJson(presence) === writeJson(this.presence)) return;
    const before = this.#people.filter(isWatched);
    const { people } = presence;
    const [joined, left] = people === null ? [[], []] : [missingFrom(before, people), missingFrom(people, before)];
    this.presence = presence;
    this.#people = people ?? before;
    this.emit("onPresence", { ...presence, joined, left });
  }

  /**
   * Delivers a fleeting message.
   * @param {any} frame
   */
  handleFleeting(frame) {
    const info = { topic: this.name ?? frame.fleeting, ...(frame.sender && { from: frame.sender }) };
    this.#decode(frame, (message) => this.emit("onFleeting", message, info));
    this.#emitEvent(frame, info);
  }

  /**
   * Reports that the guard keeps failing.
   * @param {Refusal} refusal
   */
  reportStall(refusal) {
    if (this.options.onStall === undefined) this.fail(refusal);
    else this.emit("onStall", refusal);
  }

  /**
   * Reports a gap to `onGap`, or else as an error. A hook repairs its lists first, in `beforeGap`.
   * @type {(gap: import("../exosphere.js").Gap) => Promise<unknown> | undefined}
   */
  reportGap(gap) {
    this.options.beforeGap?.();
    return this.has("onGap") ? this.emit("onGap", gap) : this.fail(gapError(gap.topic));
  }

  /** @type {(name: string) => boolean} Returns whether the application has passed this callback. */
  has(name) {
    return this.#callbacks(name).some(Boolean);
  }

  /** @param {Error} why */
  end(why) {
    const isRefused = why instanceof Refusal;
    const isRepeat = this.#wasMissing && isMissingChannel(why);
    this.#wasMissing = isMissingChannel(why);
    this.ready.reject(why);
    if (isRefused && !isRepeat && this.options.onState === undefined) this.fail(why);
    this.setState(isRefused ? "refused" : "closed", why);
  }

  /** @type {(report: () => void) => void} Reports the end after the draining, unless the listener is back by then. */
  afterDraining(report) {
    const { why } = this;
    const finish = () => {
      if (this.phase !== "ended" || this.why !== why) return;
      this.release();
      report();
    };
    if (this.draining === null) finish();
    else this.draining.promise.then(finish);
  }

  leave() {
    this.phase = "gone";
    this.state = "closed";
    this.events.clear();
    this.release();
    this.ready.resolve();
  }

  /** @type {(state: import("../exosphere.js").ChannelState, why?: Error) => void} */
  setState(state, why) {
    if (this.state === state || this.phase === "gone") return;
    if (state === "subscribing") this.ready = new Deferred();
    if (state === "subscribed") this.#wasMissing = false;
    this.state = state;
    this.emit("onState", state, why);
  }

  /** @type {(name: string, ...args: any[]) => Promise<unknown> | undefined} Calls a callback, and reports what it throws. */
  emit(name, ...args) {
    return this.#call(name, args);
  }

  /** @type {(error: any, pushed?: string | Uint8Array) => undefined} */
  fail(error, pushed) {
    if (this.options.onError === undefined) return this.#postman.fail(error, pushed);
    return void callEach([() => this.options.onError(error, pushed)], [], logError);
  }

  get #isAdmitted() {
    return this.phase === "open" || this.draining !== null;
  }

  /** @type {(item: any) => Promise<unknown> | undefined} */
  #deliver(item) {
    if (item.gap !== undefined) {
      const topic = this.name ?? item.gap;
      this.duplicates.forgetValue(topic);
      return this.reportGap({ topic, from: item.from, to: item.to });
    }
    if (item.pause) return Promise.resolve();
    if (item.next !== undefined) return void this.duplicates.skipTo(item.next, this.name);
    const frame = this.#withTopic(item);
    const { id, topic, cause, order, history = false } = frame;
    // An earlier page load may have had the last value, so its id does not make it a duplicate.
    const isNew = frame.isLastValue ? this.duplicates.isLatest(frame) : this.duplicates.isNew(frame);
    if (!isNew && this.duplicates.hasOtherData(frame)) {
      this.#postman.channels.reportOtherData(topic);
      return this.reportGap({ topic, from: "", to: "" });
    }
    if (!isNew || (this.name === null && this.#postman.tryAnswer(frame))) return undefined;
    const info = { id, topic, cause, order, ...(this.name !== null && { history }) };
    const waits = this.#decode(frame, (message, raw) => this.#call("onMessage", [message, info], raw));
    return this.events.isEmpty ? waits : allOf([waits, this.#emitEvent(frame, info)]);
  }

  /** @type {(frame: any, info: object) => Promise<unknown> | undefined} */
  #emitEvent({ message }, info) {
    const events = this.events.isEmpty ? [] : readEvents(message);
    return allOf(events.map((event) => this.events.emit(event, info, (error) => this.fail(error))));
  }

  /** @type {(frame: any) => any} Returns a frame with the topic by which the application knows it. */
  #withTopic(frame) {
    return this.name === null ? frame : { ...frame, topic: this.name };
  }

  /**
   * Decodes a frame's message, and passes it to `use`. Reports what either throws.
   * @type {(frame: any, use: (message: any, raw: any) => any) => any}
   */
  #decode(frame, use) {
    // The second argument of a channel's `onError` means a push.
    const raw = readMessage(frame);
    const shown = this.name === null ? raw : undefined;
    try {
      return use(this.options.isRaw ? raw : this.#postman.decode(raw), shown);
    } catch (error) {
      return this.fail(error, shown);
    }
  }

  /** @type {(name: string, args: any[], raw?: any) => Promise<unknown> | undefined} */
  #call(name, args, raw) {
    return callEach(this.#callbacks(name), args, (error) => this.fail(error, raw));
  }

  /** @type {(name: string) => (Function | undefined)[]} */
  #callbacks(name) {
    return this.name === null ? this.#postman.callbacks(name) : [this.options[name]?.bind(this.options)];
  }
}

/** @type {(frames: any[]) => object[]} Returns the events among the messages of a page. */
function eventsOf(frames) {
  return frames.flatMap((frame) =>
    readEvents(frame.message).map((event) => ({ ...event, id: frame.id, order: frame.order })),
  );
}

/**
 * Returns the people in `all` who are not in `some`.
 * @type {(some: import("../exosphere.js").Person[], all: import("../exosphere.js").Person[]) => import("../exosphere.js").Person[]}
 */
function missingFrom(some, all) {
  const keyOf = (/** @type {import("../exosphere.js").Person} */ { principal, guest }) =>
    principal === undefined ? `guest ${guest}` : `user ${principal}`;
  const known = new Set(some.map(keyOf));
  return all.filter((person) => !known.has(keyOf(person)));
}
