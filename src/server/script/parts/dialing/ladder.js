// Chooses the transport: falls back when one fails, and climbs to a better one later.

import { now } from "../common.js";

// A connection that breaks sooner than this counts against its transport, which is left after so many in a row.
export const STABLE_MS = 3000;
const STRIKES = 5;
// How long a client with a worse transport waits before it tries the better ones.
const FIRST_CLIMB_MS = 1000;
const LONGEST_CLIMB_MS = 300_000;

/** @typedef {import("../../exosphere.js").Transport} Transport */

export class Ladder {
  /** The best is first. */
  #transports;
  #by = 0;
  /** The transport with which a connection begins. Better ones hang or are cut, so trying them first takes long. */
  #first = 0;
  /** How many short connections count against the best transport. */
  #strikes = 0;
  #climbMs = FIRST_CLIMB_MS;
  #climbedAt = -Infinity;

  /** @param {Transport[]} transports */
  constructor(transports) {
    this.#transports = transports;
  }

  get transport() {
    return this.#transports[this.#by];
  }

  get hasOneTransport() {
    return this.#transports.length === 1;
  }

  /** The transports that are better than the current one, the best first. */
  get better() {
    return this.#transports.slice(0, this.#by);
  }

  /** How long to wait before the better transports are tried. A new connection does not put that off. */
  get untilClimb() {
    return Math.max(FIRST_CLIMB_MS, this.#climbedAt + this.#climbMs - now());
  }

  /**
   * Goes on to the next transport. Returns false if there is none.
   * @param {boolean} isLasting True if later connections should not begin with the failed one.
   * @returns {boolean}
   */
  descend(isLasting) {
    if (this.#by + 1 === this.#transports.length) return false;
    this.#by += 1;
    if (isLasting) this.#first = this.#by;
    return true;
  }

  /** Begins with the best transport again. A failure that all of them share says nothing about one. */
  startOver() {
    this.#by = this.#first = 0;
  }

  /** Forgets all failures, because the network or the credential is another one. */
  reset() {
    this.startOver();
    this.#trustBest();
  }

  /**
   * Handles the end of a connection.
   * @param {boolean} isBroken False if a node has closed it.
   * @param {number} lastedMs
   */
  lose(isBroken, lastedMs) {
    if (lastedMs < STABLE_MS && isBroken) this.#strike();
    else if (lastedMs >= STABLE_MS && this.#by === 0) this.#trustBest();
    this.#by = this.#first;
  }

  /** Notes that the better transports are tried now. Each time, the next wait is longer. */
  beginClimb() {
    this.#climbedAt = now();
    this.#climbMs = Math.min(LONGEST_CLIMB_MS, this.#climbMs * 4);
  }

  /**
   * Returns whether a transport is worth giving up a connection that works, without a proof that it gets through.
   * @param {Transport} transport
   * @returns {boolean}
   */
  isWorthTrying(transport) {
    return this.#transports.indexOf(transport) >= this.#first || this.#climbMs === LONGEST_CLIMB_MS;
  }

  /** @param {Transport} transport */
  climbTo(transport) {
    this.#by = this.#first = this.#transports.indexOf(transport);
  }

  #strike() {
    if (this.#by === 0) {
      if (++this.#strikes >= STRIKES && this.#transports.length > 1) this.#first = 1;
    } else if (this.#strikes >= STRIKES) {
      // The next transport breaks as well, so the network is to blame.
      this.#first = 0;
      this.#strikes = -2 * STRIKES;
    }
  }

  #trustBest() {
    this.#strikes = 0;
    this.#climbMs = FIRST_CLIMB_MS;
  }
}
