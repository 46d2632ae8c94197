// What keeps a call from beginning once the page has given it up: a deadline, a signal and a withdrawal.

import { listen, now } from "../common.js";
import { Refusal } from "../errors.js";

// How many calls one request withdraws.
const WITHDRAWALS_LIMIT = 128;

/** Estimates the node's calendar, because the page's own may be wrong. */
export class NodeClock {
  /** @type {{ time: number, at: number } | null} Null until the first hello. */
  #reading = null;

  /** The node's time in ms. The wall clock may jump ahead, so it is not used: after system sleep, a deadline is rather too early. */
  get time() {
    const { time, at } = this.#reading;
    return time + now() - at;
  }

  /** @param {number} time */
  set(time) {
    this.#reading = { time, at: now() };
  }

  /** @param {number | undefined} time The time in a refusal. That may be old, so it only sets the clock forward. */
  correct(time) {
    if (time > this.time) this.set(time);
  }
}

/** The signals of open questions. Each has one listener, because Node.js warns about more than ten. */
export class WatchedSignals {
  /** @type {Map<AbortSignal, { keys: Set<string>, unlisten: () => void }>} */
  #all = new Map();
  #onAbort;

  /** @param {(keys: string[], reason: any) => void} onAbort */
  constructor(onAbort) {
    this.#onAbort = onAbort;
  }

  /** @type {(signal: AbortSignal, key: string) => void} */
  add(signal, key) {
    const keys = this.#all.get(signal)?.keys ?? new Set();
    const abort = () => this.#onAbort([...keys], abortReason(signal));
    if (keys.size === 0) this.#all.set(signal, { keys, unlisten: listen(signal, { abort }) });
    keys.add(key);
  }

  /** @type {(signal: AbortSignal, key: string) => void} */
  remove(signal, key) {
    const watched = this.#all.get(signal);
    watched.keys.delete(key);
    if (watched.keys.size > 0) return;
    watched.unlisten();
    this.#all.delete(signal);
  }
}

/** @type {(signal: AbortSignal) => any} Returns why a signal was aborted. Older browsers do not say. */
export function abortReason(/** @type {any} */ { reason }) {
  return reason === undefined ? Object.assign(new Error("the call was aborted"), { name: "AbortError" }) : reason;
}

/** Asks the node to withdraw calls, until it answers or the session ends. One request is in flight. */
export class Withdrawals {
  /** @type {Set<string>} */
  #keys = new Set();
  #isBusy = false;
  #ask;
  #onDone;

  /**
   * @param {(keys: string[]) => Promise<unknown>} ask
   * @param {(keys: string[]) => void} onDone
   */
  constructor(ask, onDone) {
    this.#ask = ask;
    this.#onDone = onDone;
  }

  /** @param {string} key */
  add(key) {
    this.#keys.add(key);
    if (this.#isBusy) return;
    this.#isBusy = true;
    // Later, so that the calls of one signal share a request.
    queueMicrotask(() => this.#askForAll());
  }

  /** Ends these withdrawals, or all. */
  finish(keys = [...this.#keys]) {
    for (const key of keys) this.#keys.delete(key);
    this.#onDone(keys);
  }

  async #askForAll() {
    while (this.#keys.size > 0) {
      const keys = [...this.#keys].slice(0, WITHDRAWALS_LIMIT);
      const isAnswered = await this.#ask(keys).then(
        () => true,
        (error) => error instanceof Refusal,
      );
      if (isAnswered) this.finish(keys);
    }
    this.#isBusy = false;
  }
}
