// A subscription whose guard keeps failing. All channels share one queue, so what waits for it holds up the others.
//
//         the guard fails              3 s after the first request
//   none -----------------> failing -------------------------------> stalled
//     ^                        |                                        |
//     +------------------------+------- the guard decides --------------+

import { now } from "../common.js";

// How long pushes and calls wait for a guard that fails.
const STALL_MS = 3000;

/** Decides when the pushes and calls that wait for one subscription are rejected. */
export class Stall {
  /** True if the node's last answer was to ask again. Unlike the rest, this holds for raw guards too. */
  isPutOff = false;
  /** @type {{ refusal: import("../errors.js").Refusal, since: number, connection: number } | null} */
  #failure = null;
  #isOverdue = false;
  /** Those who know of this stall. */
  #told = new WeakSet();
  #timer = undefined;
  #connection;
  #onStall;

  /**
   * @param {() => number} connection Counts the client's connections.
   * @param {(refusal: import("../errors.js").Refusal) => void} onStall Called when the time is up, and for each later failure.
   */
  constructor(connection, onStall) {
    this.#connection = connection;
    this.#onStall = onStall;
  }

  get isFailing() {
    return this.#failure !== null;
  }

  /** Why nothing may wait for the subscription. Only a failure on this connection counts: offline, calls wait. */
  get refusal() {
    return this.#isOverdue && this.#failure.connection === this.#connection() ? this.#failure.refusal : undefined;
  }

  /**
   * Handles the node's answer to ask again. Only the guard of an `App` gives a code.
   * @param {import("../errors.js").Refusal} refusal
   * @param {number} askedAt
   */
  handleFailure(refusal, askedAt) {
    this.isPutOff = true;
    if (refusal.code === undefined) return;
    const since = this.#failure?.since ?? askedAt;
    this.#failure = { refusal, since, connection: this.#connection() };
    clearTimeout(this.#timer);
    const left = since + STALL_MS - now();
    if (left > 0) this.#timer = setTimeout(() => this.#expire(), left);
    else this.#expire();
  }

  /** @type {(listener: object) => boolean} Returns true once for each listener and stall. */
  isNewsTo(listener) {
    const isNews = !this.#told.has(listener);
    this.#told.add(listener);
    return isNews;
  }

  end() {
    clearTimeout(this.#timer);
    this.isPutOff = false;
    this.#failure = null;
    this.#isOverdue = false;
    this.#told = new WeakSet();
  }

  #expire() {
    this.#isOverdue = true;
    if (this.refusal !== undefined) this.#onStall(this.refusal);
  }
}
