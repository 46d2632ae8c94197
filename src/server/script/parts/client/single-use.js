// Notices a credential that nodes accept only once, such as a single-use ticket. Without a WebSocket, a connection is
// many requests with one credential. The first request is then accepted and the next gets 401, on every connection.

import { STABLE_MS } from "../dialing/fallback.js";

// After this many such connections in a row, the application gets an error.
const SINGLE_USE_AFTER = 3;

export class SingleUseDetector {
  /** How many connections in a row have ended early with 401. */
  #refused = 0;

  /** True if the credential counts as single-use. A new HTTP connection is then reported only once it has lasted. */
  get isDetected() {
    return this.#refused >= SINGLE_USE_AFTER;
  }

  /** Resets the count, because the credential has served a second request, or the connection needs only one. */
  handleAccepted() {
    this.#refused = 0;
  }

  /**
   * Counts the end of a connection. Returns the loss, with an explanation and a delay if the credential is single-use.
   * @param {import("../transports.js").ConnectionLoss} loss
   * @param {number} lastedMs
   * @returns {import("../transports.js").ConnectionLoss}
   */
  handleLoss(loss, lastedMs) {
    this.#refused = loss.status === 401 && lastedMs < STABLE_MS ? this.#refused + 1 : 0;
    if (!this.isDetected) return loss;
    const why = "the node accepts each credential only once, but without a WebSocket, one must serve many requests";
    return { ...loss, why, refusal: undefined, waitMs: STABLE_MS };
  }
}
