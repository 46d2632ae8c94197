// Decides which of the waiting pushes may be on their way.
//
// A push waits only for the earlier pushes of its queues, which `backlog.js` has. A node stops reading once a session
// has too many open pushes, so the backlog of a slow channel stays here.

import { byPlace } from "./backlog.js";

// How many pushes are sent before the first is acknowledged.
const WINDOW = 32;
// How many unanswered calls one channel may have at the node, and all channels together. A node accepts 256.
const USUAL_ROOM = {
  window: WINDOW,
  channel: { calls: 32, length: 1 << 18 },
  all: { calls: 96, length: 1 << 20 },
};
// The same for a page that is left, and would lose what it keeps back.
const LAST_ROOM = {
  window: 192,
  channel: { calls: 192, length: 3 << 20 },
  all: { calls: 192, length: 3 << 20 },
};

/**
 * @typedef {object} WindowHooks
 * @property {(push: any) => boolean} isSent Returns true if the push was sent on this connection.
 * @property {(push: any) => boolean} isCall Returns true if the push has an order only within its channel.
 * @property {(push: any) => boolean} awaitsChannel Returns true until the node has decided the push's subscription.
 */

export class SendWindow {
  /** True while calls have their last chance. They then wait neither for answers nor for subscriptions. */
  isLast = false;
  /** @type {any[]} The pushes that may be on their way, oldest first. */
  pushes = [];
  #places = new CallPlaces();
  #hooks;

  /** @param {WindowHooks} hooks */
  constructor(hooks) {
    this.#hooks = hooks;
  }

  /** @type {(push: any, backlog: import("./backlog.js").Backlog) => void} Its channel then has the last turn. */
  handleSent(push, { channels }) {
    if (this.#needsPlace(push)) this.#places.add(push);
    const queue = channels.get(push.topic);
    if (channels.delete(push.topic)) channels.set(push.topic, queue);
  }

  /** @type {(keys?: string[]) => boolean} Frees the places of these calls, or all. Returns false for none. */
  tryFree(keys = this.#places.keys) {
    return keys.filter((key) => this.#places.tryDelete(key)).length > 0;
  }

  /** @param {import("./backlog.js").Backlog} backlog Updates `pushes`. */
  choose(backlog) {
    const room = this.isLast ? LAST_ROOM : USUAL_ROOM;
    const sent = this.pushes.filter((push) => this.#hooks.isSent(push) && !push.overtakes && backlog.has(push));
    const admitted = sent.length < room.window ? this.#admit(backlog, room, room.window - sent.length) : [];
    this.pushes = [...sent, ...admitted, ...backlog.overtaking.leading((_, at) => at < WINDOW)].sort(byPlace);
  }

  /**
   * Returns further pushes that have room. The queues take turns, and each ends at its first push that must wait.
   * @type {(backlog: import("./backlog.js").Backlog, room: typeof USUAL_ROOM, free: number) => any[]}
   */
  #admit({ channels, raw }, room, free) {
    const { isSent, isCall, awaitsChannel } = this.#hooks;
    const admitted = [];
    const reserved = [];
    const passed = new Set([undefined]);
    const due = [];
    let rawCount = 0;
    for (const { first } of channels.values()) due.push(first);
    for (let at = 0; at < due.length && admitted.length < free; at++) {
      const push = due[at];
      if (passed.has(push)) continue;
      const channel = channels.get(push.topic);
      const isRaw = raw.has(push);
      if (isRaw && !(passed.has(raw.before(push)) && passed.has(channel.before(push)))) continue;
      if (!isSent(push)) {
        if ((isRaw && rawCount >= WINDOW) || (!(this.isLast && isCall(push)) && awaitsChannel(push))) continue;
        if (this.#needsPlace(push)) {
          if (!this.#places.fits(push, room)) continue;
          this.#places.add(push);
          reserved.push(push.key);
        }
        admitted.push(push);
      }
      passed.add(push);
      due.push(channel.after(push));
      if (isRaw) due.push(raw.after(push));
      rawCount += Number(isRaw);
    }
    // A call keeps its place only once it is sent.
    this.tryFree(reserved);
    return admitted;
  }

  /** @type {(push: any) => boolean} */
  #needsPlace(push) {
    return this.#hooks.isCall(push) && !push.isAnswered && !this.#places.has(push.key);
  }
}

/** The calls that are sent and not answered. */
class CallPlaces {
  /** @type {Map<string, { topic: string, length: number }>} */
  #byKey = new Map();
  /** @type {Map<string, CallLoad>} */
  #channels = new Map();
  #all = new CallLoad();

  get keys() {
    return [...this.#byKey.keys()];
  }

  /** @param {any} call */
  add({ key, topic, text: { length } }) {
    this.#byKey.set(key, { topic, length });
    if (!this.#channels.has(topic)) this.#channels.set(topic, new CallLoad());
    for (const load of [this.#channels.get(topic), this.#all]) load.add(1, length);
  }

  /** @type {(key: string) => boolean} */
  tryDelete(key) {
    const { topic, length } = this.#byKey.get(key) ?? {};
    if (!this.#byKey.delete(key)) return false;
    for (const load of [this.#channels.get(topic), this.#all]) load.add(-1, -length);
    if (this.#channels.get(topic).calls === 0) this.#channels.delete(topic);
    return true;
  }

  /** @type {(key: string) => boolean} */
  has(key) {
    return this.#byKey.has(key);
  }

  /** @type {(call: any, room: typeof USUAL_ROOM) => boolean} The first call of a channel always fits. */
  fits({ topic, text: { length } }, room) {
    const load = this.#channels.get(topic);
    return load === undefined || (load.fits(length, room.channel) && this.#all.fits(length, room.all));
  }
}

/** A number of unanswered calls, and the length of their frames. */
class CallLoad {
  calls = 0;
  length = 0;

  /** @type {(calls: number, length: number) => void} */
  add(calls, length) {
    this.calls += calls;
    this.length += length;
  }

  /** @type {(length: number, limit: { calls: number, length: number }) => boolean} */
  fits(length, limit) {
    return this.calls < limit.calls && this.length + length <= limit.length;
  }
}
