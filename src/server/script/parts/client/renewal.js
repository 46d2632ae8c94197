// Renews a client's credential before it expires, and resolves the promises of `renew`.

import { Deferred, now } from "../common.js";

// How much later a credential must expire than the one that it replaces.
const MIN_EXTENSION_MS = 1000;

export class Renewal {
  /** The expiry of the last credential that was renewed. */
  #renewedExpiry = -Infinity;
  #finished = new Deferred();

  /**
   * Calls `renew` shortly before the credential expires, if the phase lasts that long.
   * @param {import("./phase.js").Phase} phase
   * @param {number | undefined} leftMs The time until the credential expires, if it does.
   * @param {() => void} renew
   */
  plan(phase, leftMs, renew) {
    const expires = now() + leftMs;
    // If renewing did not extend the expiry, further renewals would only reconnect in a loop.
    if (leftMs === undefined || expires < this.#renewedExpiry + MIN_EXTENSION_MS) return;
    phase.after(leftMs * (0.8 + Math.random() / 10), () => {
      this.#renewedExpiry = expires;
      renew();
    });
  }

  /** @type {() => Promise<void>} Waits for the next call of `finish`. */
  wait() {
    return this.#finished.promise;
  }

  /** Resolves the promises of `wait`, because the client has connected or has failed to. */
  finish() {
    this.#finished.resolve();
    this.#finished = new Deferred();
  }
}
