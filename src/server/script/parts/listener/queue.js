// What one listener has yet to get: its history, and the frames that its channel has handed over.

import { Deferred } from "../common.js";

// After how long a promise of the application is reported.
export const CALLBACK_LIMIT_MS = 60_000;

/**
 * @typedef {object} QueueHooks
 * @property {() => boolean} mayDeliver
 * @property {(item: any) => Promise<unknown> | undefined} deliver If it returns a promise, the next item waits.
 * @property {() => void} onStuck Called when a promise has taken `CALLBACK_LIMIT_MS`.
 */

/** Delivers items one at a time. */
export class ListenerQueue {
  /** @type {any[]} */
  items = [];
  /** @type {{ timer?: any } | null} The delivery that the next item waits for. */
  #current = null;
  /** @type {Deferred | null} */
  #emptied = null;
  /** @type {Set<{ act: () => void, patienceMs: number, timer?: any }>} The open calls of `afterQueued`. */
  #steps = new Set();
  #hooks;

  /** @param {QueueHooks} hooks */
  constructor(hooks) {
    this.#hooks = hooks;
  }

  get isBusy() {
    return this.#current !== null;
  }

  /** @type {(items: any[]) => Promise<unknown> | undefined} Returns a promise unless all is delivered at once. */
  put(items) {
    this.items.push(...items);
    this.#deliverQueued();
    return this.isBusy || this.items.length > 0 ? (this.#emptied ??= new Deferred()).promise : undefined;
  }

  /**
   * Calls `act` once the items so far are delivered, or one of them has taken `patienceMs`.
   * @type {(patienceMs: number, act: () => void) => void}
   */
  afterQueued(patienceMs, act) {
    const step = { act, patienceMs };
    this.#steps.add(step);
    if (this.isBusy) this.#restartTimer(step);
    this.put([{ step }]);
  }

  /** Stops waiting for the application, and settles the promise of `put`. The items stay. */
  release() {
    clearTimeout(this.#current?.timer);
    for (const { timer } of this.#steps) clearTimeout(timer);
    this.#steps.clear();
    this.#current = null;
    this.#emptied?.resolve();
    this.#emptied = null;
  }

  #deliverQueued() {
    while (!this.isBusy && this.items.length > 0 && this.#hooks.mayDeliver()) {
      const item = this.items.shift();
      const current = (this.#current = {});
      const waits = item.step === undefined ? this.#hooks.deliver(item) : this.#take(item.step);
      // The callback may have removed its own listener.
      if (this.#current !== current) return;
      if (waits === undefined) this.#current = null;
      else this.#await(waits);
    }
    if (!this.isBusy && this.items.length === 0) this.release();
  }

  /** @param {Promise<unknown>} waits */
  async #await(waits) {
    const current = this.#current;
    current.timer = setTimeout(this.#hooks.onStuck, CALLBACK_LIMIT_MS);
    current.timer.unref?.();
    for (const step of this.#steps) this.#restartTimer(step);
    await waits;
    clearTimeout(current.timer);
    if (this.#current !== current) return;
    this.#current = null;
    this.#deliverQueued();
  }

  /** @param {any} step */
  #restartTimer(step) {
    clearTimeout(step.timer);
    step.timer = setTimeout(() => this.#take(step), step.patienceMs);
  }

  /** @type {(step: any) => undefined} */
  #take(step) {
    clearTimeout(step.timer);
    if (this.#steps.delete(step)) step.act();
  }
}
