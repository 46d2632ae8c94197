// Notices that an open connection has died without an event.
//
// A node sends a heartbeat now and then. When there is reason for doubt, the client does not wait for that: it sends a
// test, which is a request that the node answers on the connection.

import { Limit, now } from "../common.js";

// The heartbeat interval that the client requests.
export const HEARTBEAT_S = 25;
// After this silence, the heartbeat is overdue, and the client tests the connection.
const OVERDUE_MS = HEARTBEAT_S * 1000 + 3000;
// How long a connection may be silent that cannot be tested.
const SILENCE_LIMIT_MS = 65_000;
export const LOOK_EVERY_MS = 5000;
// How long after a push the client tests a connection that has brought nothing.
export const TEST_AFTER_MS = 3000;
const TEST_LIMIT_MS = 5000;

/**
 * @typedef {object} PulseHooks
 * @property {() => Promise<unknown> | undefined} test Returns the answer, unless the connection cannot be tested.
 * @property {() => number} idleMs Returns how long ago a long transfer has last held up the line.
 * @property {() => void} beat Shows the node that the client is there.
 * @property {() => void} onSilent
 */

export class Pulse {
  /** It grows, because on a very slow line one piece of a long message looks like silence. */
  #limit = new Limit(SILENCE_LIMIT_MS);
  /** When the connection has last brought data: by the monotonic clock, and by the wall clock, which runs during system sleep. */
  #read = 0;
  #readAt = 0;
  /** When a node has last answered anything. A POST has a connection of its own. */
  #heard = 0;
  #isOpen = false;
  #watch = undefined;
  /** The timer of a doubt, until data arrives. */
  #doubt = undefined;
  #hooks;

  /** @param {PulseHooks} hooks */
  constructor(hooks) {
    this.#hooks = hooks;
  }

  start() {
    this.#isOpen = true;
    this.#look();
  }

  /** Tests a connection whose limit has grown. A prompt answer shows that the one before was dead, and not slow. */
  measure() {
    const began = now();
    if (!this.#isOpen || this.#extraMs === 0) return;
    this.#hooks.test()?.then(() => now() - began < TEST_LIMIT_MS && this.#limit.reset(), () => {});
  }

  stop() {
    this.#isOpen = false;
    clearTimeout(this.#watch);
    this.#endDoubt();
  }

  /** Notes that the connection has brought data. */
  handleData() {
    this.#read = this.#heard = now();
    this.#readAt = Date.now();
    this.#endDoubt();
  }

  handlePosted() {
    this.#heard = now();
  }

  /** @param {number} since Handles a push that was sent then, and is not acknowledged. */
  handleLatePush(since) {
    if (this.#isOpen && this.#heard < since && now() - this.#heard >= this.#extraMs) this.#giveUp();
  }

  /** @param {number} ms Tests the connection unless it brings data within this time. */
  doubt(ms) {
    if (!this.#isOpen || this.#doubt !== undefined) return;
    this.#doubt = setTimeout(() => {
      const answer = this.#hooks.test();
      if (answer === undefined) this.#endDoubt();
      else this.#awaitData(now());
      answer?.catch(() => {});
    }, ms);
  }

  /** Tests the connection: at once, unless it has just brought data. */
  test() {
    this.doubt(this.#silenceMs > TEST_AFTER_MS ? 0 : TEST_AFTER_MS);
  }

  /** @type {(since: number) => boolean} */
  hasHeardSince(since) {
    return this.#heard > since;
  }

  /** After system sleep, the connection may be dead without any close event. */
  get #silenceMs() {
    return Math.max(now() - this.#read, Date.now() - this.#readAt);
  }

  get #extraMs() {
    return this.#limit.ms - SILENCE_LIMIT_MS;
  }

  /** @param {number} since When the test was sent. */
  #awaitData(since) {
    // A line that brings the answer to a POST is not slow.
    const mayBeSlow = this.#heard < since;
    const left = TEST_LIMIT_MS + (mayBeSlow ? this.#extraMs : 0) - Math.min(now() - since, this.#hooks.idleMs());
    if (left > 0) this.#doubt = setTimeout(() => this.#awaitData(since), Math.min(Math.ceil(left), TEST_LIMIT_MS));
    else if (mayBeSlow) this.#giveUp();
    else this.#hooks.onSilent();
  }

  #look() {
    const left = Math.ceil(this.#limit.ms - this.#silenceMs);
    const untilOverdue = Math.ceil(OVERDUE_MS - this.#silenceMs);
    if (this.#silenceMs > HEARTBEAT_S * 1500) this.#hooks.beat();
    if (untilOverdue <= 0) this.doubt(0);
    if (left > 0) this.#watch = setTimeout(() => this.#look(), Math.min(left, LOOK_EVERY_MS, untilOverdue > 0 ? untilOverdue : Infinity));
    else this.#giveUp();
  }

  #endDoubt() {
    clearTimeout(this.#doubt);
    this.#doubt = undefined;
  }

  #giveUp() {
    this.#limit.grow();
    this.#hooks.onSilent();
  }
}
