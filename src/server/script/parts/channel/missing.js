// A channel that a node does not have. Its name may be misspelt, or a deploy may be adding it.

import { setRecent } from "../common.js";

// How many nodes are remembered.
const REFUSING_NODES_LIMIT = 64;
// The pauses before the client asks again, if it does not know which node has refused.
const FIRST_RECHECK_MS = 500;
const LONGEST_RECHECK_MS = 10_000;

/** Decides when the client subscribes again to a channel that was refused as missing: once at each node. */
export class MissingChannel {
  /** @type {Map<string, boolean>} */
  #refusedBy = new Map();
  #pauseMs = FIRST_RECHECK_MS;
  #timer = undefined;
  #node;
  #resubscribe;

  /**
   * @param {() => string | null} node Returns the client's node, if it is connected.
   * @param {() => void} resubscribe
   */
  constructor(node, resubscribe) {
    this.#node = node;
    this.#resubscribe = resubscribe;
  }

  /** @param {string | null} node Null if unknown: a node also delivers the refusals of the session's earlier nodes. */
  handleRefusal(node) {
    this.stop();
    if (node !== null) {
      setRecent(this.#refusedBy, node, true, REFUSING_NODES_LIMIT);
      return;
    }
    this.#timer = setTimeout(() => {
      this.stop();
      this.check();
    }, this.#pauseMs);
    this.#timer.unref?.();
    this.#pauseMs = Math.min(LONGEST_RECHECK_MS, 2 * this.#pauseMs);
  }

  /** Subscribes again if the client's node has not refused the channel yet. */
  check() {
    const node = this.#node();
    if (node !== null && this.#timer === undefined && !this.#refusedBy.has(node)) this.#resubscribe();
  }

  stop() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }
}
