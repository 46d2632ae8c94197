// Notices that an open connection has died without an event.
//
// A node sends a heartbeat now and then. When there is reason for doubt, the client does not wait for that: it sends a
// test, which is a request that the node answers on the connection.

import { AdaptiveTimeout, now } from "../common.js";

// The heartbeat interval that the client requests.
export const HEARTBEAT_S = 25;
// After this silence, the heartbeat is overdue, and the client tests the connection.
const OVERDUE_MS = HEARTBEAT_S * 1000 + 3000;
// How long a connection may be silent that cannot be tested.
const SILENCE_TIMEOUT_MS = 65_000;
export const CHECK_EVERY_MS = 5000;
// How long after a push the client tests a connection that has brought nothing.
export const TEST_AFTER_MS = 3000;
const TEST_TIMEOUT_MS = 5000;

/**
 * @typedef {object} LivenessHooks
 * @property {() => Promise<unknown> | undefined} test Returns the answer, unless the connection cannot be tested.
 * @property {() => number} idleMs Returns how long ago a long transfer has last held up the line.
 * @property {() => void} sendHeartbeat Shows the node that the client is there.
 * @property {() => void} onSilent
 */

export class Liveness {
  /** It grows, because on a very slow line one piece of a long message looks like silence. */
  #silenceTimeout = new AdaptiveTimeout(SILENCE_TIMEOUT_MS);
  /** When the connection has last brought data: by the monotonic clock, and by the wall clock, which runs during system sleep. */
  #dataAt = 0;
  #dataAtWallClock = 0;
  /** When a node has last answered anything. A POST has a connection of its own. */
  #answeredAt = 0;
  #isOpen = false;
  #checkTimer = undefined;
  /** The timer of a doubt, until data arrives. */
  #testTimer = undefined;
  #hooks;

  /** @param {LivenessHooks} hooks */
  constructor(hooks) {
    this.#hooks = hooks;
  }

  start() {
    this.#isOpen = true;
    this.#check();
  }

  /** Tests a connection whose limit has grown. A prompt answer shows that the one before was dead, and not slow. */
  resetTimeoutIfFast() {
    const began = now();
    if (!this.#isOpen || this.#extraMs === 0) return;
    this.#hooks.test()?.then(() => now() - began < TEST_TIMEOUT_MS && this.#silenceTimeout.reset(), () => {});
  }

  stop() {
    this.#isOpen = false;
    clearTimeout(this.#checkTimer);
    this.#cancelTest();
  }

  /** Notes that the connection has brought data. */
  handleData() {
    this.#dataAt = this.#answeredAt = now();
    this.#dataAtWallClock = Date.now();
    this.#cancelTest();
  }

  handlePosted() {
    this.#answeredAt = now();
  }

  /** @param {number} since Handles a push that was sent then, and is not acknowledged. */
  handleLatePush(since) {
    if (this.#isOpen && this.#answeredAt < since && now() - this.#answeredAt >= this.#extraMs) this.#timeOut();
  }

  /** @param {number} ms Tests the connection unless it brings data within this time. */
  scheduleTest(ms) {
    if (!this.#isOpen || this.#testTimer !== undefined) return;
    this.#testTimer = setTimeout(() => {
      const answer = this.#hooks.test();
      if (answer === undefined) this.#cancelTest();
      else this.#awaitData(now());
      answer?.catch(() => {});
    }, ms);
  }

  /** Tests the connection: at once, unless it has just brought data. */
  test() {
    this.scheduleTest(this.#silenceMs > TEST_AFTER_MS ? 0 : TEST_AFTER_MS);
  }

  /** @type {(since: number) => boolean} */
  hasAnswerSince(since) {
    return this.#answeredAt > since;
  }

  /** After system sleep, the connection may be dead without any close event. */
  get #silenceMs() {
    return Math.max(now() - this.#dataAt, Date.now() - this.#dataAtWallClock);
  }

  get #extraMs() {
    return this.#silenceTimeout.ms - SILENCE_TIMEOUT_MS;
  }

  /** @param {number} since When the test was sent. */
  #awaitData(since) {
    // A line that brings the answer to a POST is not slow.
    const mayBeSlow = this.#answeredAt < since;
    const left = TEST_TIMEOUT_MS + (mayBeSlow ? this.#extraMs : 0) - Math.min(now() - since, this.#hooks.idleMs());
    if (left > 0) this.#testTimer = setTimeout(() => this.#awaitData(since), Math.min(Math.ceil(left), TEST_TIMEOUT_MS));
    else if (mayBeSlow) this.#timeOut();
    else this.#hooks.onSilent();
  }

  #check() {
    const left = Math.ceil(this.#silenceTimeout.ms - this.#silenceMs);
    const untilOverdue = Math.ceil(OVERDUE_MS - this.#silenceMs);
    if (this.#silenceMs > HEARTBEAT_S * 1500) this.#hooks.sendHeartbeat();
    if (untilOverdue <= 0) this.scheduleTest(0);
    if (left > 0) this.#checkTimer = setTimeout(() => this.#check(), Math.min(left, CHECK_EVERY_MS, untilOverdue > 0 ? untilOverdue : Infinity));
    else this.#timeOut();
  }

  #cancelTest() {
    clearTimeout(this.#testTimer);
    this.#testTimer = undefined;
  }

  #timeOut() {
    this.#silenceTimeout.grow();
    this.#hooks.onSilent();
  }
}
