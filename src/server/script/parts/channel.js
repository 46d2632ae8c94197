// One channel: its listeners, and how far they have read. `channels.js` keeps the node in step with all of them.

import { readMessage } from "./common.js";
import { Refusal } from "./errors.js";
import { Marks } from "./inbox.js";

// How many origins of a channel's messages are remembered, and how many pushes may wait until it is open.
const ORIGINS_LIMIT = 256;
const WAITING_LIMIT = 1000;
// How many live messages may wait for a history.
const HELD_LIMIT = 10_000;

/**
 * @typedef {object} Listener The application's side of one call of `subscribe`.
 * @property {import("../exosphere.js").ChannelOptions<any>} options
 * @property {number} history How many older messages it still waits for.
 * @property {any[]} held The live messages that wait for those.
 * @property {Marks | null} had What its history covers.
 * @property {string | null} start Where its next older page ends.
 * @property {import("../exosphere.js").ChannelState} state
 * @property {() => void} resolve
 * @property {(error: Error) => void} reject
 */

export class Channel {
  /** @type {Set<Listener>} */
  listeners = new Set();
  /** False once the session should leave the topic. */
  isWanted = true;
  /** True if an earlier page load had this channel, and this one has not asked for it yet. */
  isDormant = false;
  /** True if the listeners need something that the node was not asked for. */
  isDirty = false;
  /** The session that is in the topic. */
  session = null;
  /** Where the channel began, and the last message of each origin since. */
  position = null;
  last = new Marks([], ORIGINS_LIMIT);
  /** The same for the messages in the inbox. Each new connection repeats those. */
  queued = new Marks([], ORIGINS_LIMIT);
  /** Why the client may not push, and who is present. */
  readonly = undefined;
  presence = null;
  timer = undefined;
  /** True once the node has accepted the channel. Pushes wait for that, or their sender would miss what they lead to. */
  isOpen = false;
  #waiting = [];
  /** How many listeners are being given their history. */
  #replays = 0;
  #postman;
  #release = () => {};

  /**
   * @param {string} name
   * @param {import("./postman.js").Postman} postman
   */
  constructor(name, postman) {
    this.name = name;
    this.#postman = postman;
  }

  /** Returns what the node is asked for. */
  request() {
    const all = [...this.listeners];
    return {
      topic: this.name,
      history: Math.max(0, ...all.map(({ history }) => history)),
      presence: all.some(({ options }) => options.onPresence !== undefined),
      position: this.position,
      seen: this.last.entries().map(([origin, number]) => `${origin.trim()}-${number}`),
    };
  }

  /**
   * Hands a message or a gap to the listeners. All later ones wait for the promise, if this returns one.
   * @param {any} frame
   * @returns {Promise<unknown> | undefined}
   */
  handle(frame) {
    if (!this.isWanted) return undefined;
    if (this.isDormant || this.#replays > 0) {
      return new Promise((resolve) => (this.#release = () => resolve(undefined))).then(() => this.handle(frame));
    }
    if (frame.gap !== undefined) {
      this.position = frame.to;
    } else if (!this.last.advance({ id: frame.id, topic: "" }) || !this.#postman.seen.isFirst(frame)) return undefined;
    const waits = [...this.listeners].map((listener) => {
      if (listener.history === 0) return this.#giveLive(listener, frame);
      // Not in the inbox: the node's answer must get through however much comes before it.
      if (listener.held.length < HELD_LIMIT) listener.held.push(frame);
      return undefined;
    });
    return waits.some(Boolean) ? Promise.all(waits) : undefined;
  }

  /** @type {(listener: Listener, frame: any) => Promise<unknown> | undefined} */
  #giveLive(listener, frame) {
    if (!this.listeners.has(listener)) return undefined;
    if (frame.gap !== undefined) return this.call(listener, "onGap", { topic: this.name, from: frame.from, to: frame.to });
    return (listener.had?.advance({ id: frame.id, topic: "" }) ?? true) ? this.#give(listener, frame) : undefined;
  }

  /** @param {(why?: Error) => void} send Called once the channel is open, or with the reason why it will not be. */
  whenOpen(send) {
    if (this.isOpen) send();
    else if (this.#waiting.length < WAITING_LIMIT) this.#waiting.push(send);
    else send(new Error(`${WAITING_LIMIT} pushes wait for the channel; try again later`));
  }

  /** @param {Error} [why] Why the pushes that wait are rejected. Without it, they are sent. */
  flush(why) {
    for (const send of this.#waiting.splice(0)) send(why);
  }

  /** Lets a message that waits look again whether it may go on. */
  release() {
    this.#release();
  }

  /**
   * Gives a listener its history. Then it is subscribed.
   * @param {Listener} listener
   * @param {any} page
   * @param {string} position
   */
  async begin(listener, page, position) {
    listener.start ??= position;
    if (listener.history > 0 && listener.held.length >= HELD_LIMIT) {
      // Some live messages were not kept, so it needs a later history.
      listener.held = [];
      this.isDirty = true;
      return;
    }
    if (listener.history > 0) {
      const frames = page.messages.slice(-listener.history);
      listener.history = 0;
      this.#replays += 1;
      listener.start = page.start;
      listener.had = new Marks([], ORIGINS_LIMIT);
      for (const id of page.next) listener.had.advance({ id: id.replace(/\d+$/, (next) => next - 1), topic: "" });
      for (const frame of frames) {
        listener.had.advance({ id: frame.id, topic: "" });
        if (this.listeners.has(listener)) await this.#give(listener, frame, true);
      }
      for (const frame of listener.held.splice(0)) await this.#giveLive(listener, frame);
      this.#replays -= 1;
      this.release();
    }
    if (this.listeners.has(listener)) this.setState(listener, "subscribed");
    listener.resolve();
  }

  /**
   * Ends the channel for all of its listeners.
   * @param {Error} why
   */
  end(why) {
    const all = [...this.listeners];
    this.listeners.clear();
    Object.assign(this, { isWanted: false, isDormant: false, isOpen: false, position: null, presence: null });
    clearTimeout(this.timer);
    this.flush(why);
    this.release();
    for (const listener of all) {
      listener.reject(why);
      if (why instanceof Refusal && listener.options.onState === undefined) this.#fail(listener, why);
      this.setState(listener, why instanceof Refusal ? "refused" : "closed", why);
    }
  }

  /**
   * @param {Listener} listener
   * @param {import("../exosphere.js").ChannelState} state
   * @param {Error} [why]
   */
  setState(listener, state, why) {
    if (listener.state === state) return;
    listener.state = state;
    this.call(listener, "onState", state, why);
  }

  /** @param {Error} error Something that does not end the channel. */
  fail(error) {
    for (const listener of [...this.listeners]) this.#fail(listener, error);
  }

  /**
   * Calls one callback of each listener.
   * @param {string} name
   * @param {...any} args
   * @returns {undefined}
   */
  tell(name, ...args) {
    for (const listener of [...this.listeners]) this.call(listener, name, ...args);
  }

  /**
   * Calls a callback of one listener. Returns a promise if that does.
   * @param {Listener} listener
   * @param {string} name
   * @param {...any} args
   * @returns {Promise<unknown> | undefined}
   */
  call(listener, name, ...args) {
    try {
      return listener.options[name]?.(...args)?.then?.(null, (error) => this.#fail(listener, error));
    } catch (error) {
      return this.#fail(listener, error);
    }
  }

  /** @type {(listener: Listener, frame: any, history?: boolean) => Promise<unknown> | undefined} */
  #give(listener, frame, history = false) {
    try {
      const message = this.#postman.decode(readMessage(frame));
      return this.call(listener, "onMessage", message, { id: frame.id, topic: this.name, cause: frame.cause, history });
    } catch (error) {
      return this.#fail(listener, error);
    }
  }

  /** @type {(listener: Listener, error: any) => undefined} */
  #fail({ options }, error) {
    try {
      if (options.onError === undefined) this.#postman.fail(error);
      else options.onError(error);
    } catch (again) {
      console.error("exosphere:", again);
    }
  }
}
