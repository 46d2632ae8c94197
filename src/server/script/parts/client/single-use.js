// Notices a credential that nodes accept only once, such as a single-use ticket. Without a WebSocket, a connection is
// many requests with one credential. The first one then gets in, and the next one gets 401, again and again.

import { STABLE_MS } from "../dialing/fallback.js";

// After how many such connections in a row the page is told.
const SINGLE_USE_AFTER = 3;

export class SingleUseDetector {
  /** How many connections in a row have soon ended with 401. */
  #refused = 0;

  /** True if the page has been told. A new connection by requests then counts only once it has lasted. */
  get isDetected() {
    return this.#refused >= SINGLE_USE_AFTER;
  }

  /** Handles a credential that has served a further request, or a connection that needs none. */
  handleAccepted() {
    this.#refused = 0;
  }

  /**
   * Handles the end of a connection. Returns the loss, with what the page must know.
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
