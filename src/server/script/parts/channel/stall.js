// A subscription whose guard keeps failing. All channels share one outbox, so pushes that wait for it block the others.
//
//         the guard fails              3 s after the first request
//   none -----------------> failing -------------------------------> stalled
//     ^                        |                                        |
//     +------------------------+------- the guard decides --------------+

import { now } from "../common.js";

// How long pushes and calls wait for a guard that fails.
const STALL_MS = 3000;

/** Decides when the pushes and calls that wait for one subscription are rejected. */
export class GuardFailures {
  /** True if the node's last outcome was "ask again". Unlike the other fields, this also covers raw guards. */
  isDeferred = false;
  /** @type {{ refusal: import("../errors.js").Refusal, since: number, connectionId: number } | null} */
  #failure = null;
  #isOverdue = false;
  /** The listeners that were notified of this stall. */
  #notified = new WeakSet();
  #timer = undefined;
  #connectionId;
  #onStall;

  /**
   * @param {() => number} connectionId Returns a number that grows with each connection.
   * @param {(refusal: import("../errors.js").Refusal) => void} onStall Called when the time is up, and for each later failure.
   */
  constructor(connectionId, onStall) {
    this.#connectionId = connectionId;
    this.#onStall = onStall;
  }

  get isFailing() {
    return this.#failure !== null;
  }

  /** The error for pushes that would wait for a stalled subscription. Only a failure on this connection counts: offline, calls wait. */
  get refusal() {
    return this.#isOverdue && this.#failure.connectionId === this.#connectionId() ? this.#failure.refusal : undefined;
  }

  /**
   * Handles the outcome "ask again". Only the guard of an `App` gives a code.
   * @param {import("../errors.js").Refusal} refusal
   * @param {number} askedAt
   */
  handleFailure(refusal, askedAt) {
    this.isDeferred = true;
    if (refusal.code === undefined) return;
    const since = this.#failure?.since ?? askedAt;
    this.#failure = { refusal, since, connectionId: this.#connectionId() };
    clearTimeout(this.#timer);
    const left = since + STALL_MS - now();
    if (left > 0) this.#timer = setTimeout(() => this.#expire(), left);
    else this.#expire();
  }

  /** @type {(listener: object) => boolean} Marks a listener as notified of this stall. Returns false if it already was. */
  tryMarkNotified(listener) {
    const isFirst = !this.#notified.has(listener);
    this.#notified.add(listener);
    return isFirst;
  }

  end() {
    clearTimeout(this.#timer);
    this.isDeferred = false;
    this.#failure = null;
    this.#isOverdue = false;
    this.#notified = new WeakSet();
  }

  #expire() {
    this.#isOverdue = true;
    if (this.refusal !== undefined) this.#onStall(this.refusal);
  }
}
