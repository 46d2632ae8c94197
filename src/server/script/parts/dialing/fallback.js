// Chooses the transport: falls back when one fails, and upgrades to a better one later.

import { now } from "../common.js";

// A connection that breaks sooner than this counts against its transport. After this many in a row, the client falls back.
export const STABLE_MS = 3000;
const SHORT_CONNECTIONS_LIMIT = 5;
// How long a client with a fallback transport waits before it tries the better ones: at first, and at most.
const FIRST_UPGRADE_MS = 1000;
const LONGEST_UPGRADE_MS = 300_000;

/** @typedef {import("../../exosphere.js").Transport} Transport */

export class TransportFallback {
  /** The available transports, the best first. */
  #transports;
  /** The index of the transport in use. */
  #current = 0;
  /** The index of the transport that each reconnect begins with. Better ones hang or break, so trying them first is slow. */
  #first = 0;
  /** How many short connections count against the best transport. */
  #shortConnections = 0;
  #upgradeIntervalMs = FIRST_UPGRADE_MS;
  #upgradeTriedAt = -Infinity;

  /** @param {Transport[]} transports */
  constructor(transports) {
    this.#transports = transports;
  }

  get transport() {
    return this.#transports[this.#current];
  }

  get hasOneTransport() {
    return this.#transports.length === 1;
  }

  /** The transports that are better than the current one, the best first. */
  get better() {
    return this.#transports.slice(0, this.#current);
  }

  /** How long to wait before the better transports are tried. A reconnect does not restart that wait. */
  get upgradeDelayMs() {
    return Math.max(FIRST_UPGRADE_MS, this.#upgradeTriedAt + this.#upgradeIntervalMs - now());
  }

  /**
   * Switches to the next transport. Returns false if there is none.
   * @param {boolean} isLasting True if later connections should not begin with the failed one.
   * @returns {boolean}
   */
  tryFallBack(isLasting) {
    if (this.#current + 1 === this.#transports.length) return false;
    this.#current += 1;
    if (isLasting) this.#first = this.#current;
    return true;
  }

  /** Starts over with the best transport. If all have failed, the transport was not the cause. */
  startOver() {
    this.#current = this.#first = 0;
  }

  /** Forgets all failures, because the network or the credential has changed. */
  reset() {
    this.startOver();
    this.#clearFailures();
  }

  /**
   * Handles the end of a connection.
   * @param {boolean} isBroken False if a node has closed it.
   * @param {number} lastedMs
   */
  handleLoss(isBroken, lastedMs) {
    if (lastedMs < STABLE_MS && isBroken) this.#countShortConnection();
    else if (lastedMs >= STABLE_MS && this.#current === 0) this.#clearFailures();
    this.#current = this.#first;
  }

  /** Records that the better transports are tried now, and lengthens the next wait. */
  beginUpgrade() {
    this.#upgradeTriedAt = now();
    this.#upgradeIntervalMs = Math.min(LONGEST_UPGRADE_MS, this.#upgradeIntervalMs * 4);
  }

  /**
   * Returns true if the client should drop a working connection to try a transport that it cannot probe.
   * @param {Transport} transport
   * @returns {boolean}
   */
  isWorthTrying(transport) {
    return this.#transports.indexOf(transport) >= this.#first || this.#upgradeIntervalMs === LONGEST_UPGRADE_MS;
  }

  /** @param {Transport} transport */
  upgradeTo(transport) {
    this.#current = this.#first = this.#transports.indexOf(transport);
  }

  #countShortConnection() {
    if (this.#current === 0) {
      if (++this.#shortConnections >= SHORT_CONNECTIONS_LIMIT && this.#transports.length > 1) this.#first = 1;
    } else if (this.#shortConnections >= SHORT_CONNECTIONS_LIMIT) {
      // The next transport breaks as well, so the network is to blame.
      this.#first = 0;
      this.#shortConnections = -2 * SHORT_CONNECTIONS_LIMIT;
    }
  }

  #clearFailures() {
    this.#shortConnections = 0;
    this.#upgradeIntervalMs = FIRST_UPGRADE_MS;
  }
}
