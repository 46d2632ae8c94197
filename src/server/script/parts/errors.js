// The errors that an application can tell apart, and why a client is not connected.

// How many causes of one outage are remembered. Beyond that, they are reported again.
const REPORTED_LIMIT = 64;

/** How informative each kind of failure is about an outage. The highest rank is shown. */
export const RANK = { lost: 0, unreachable: 1, learnedNodeRefuses: 2, refused: 3, singleUseCredential: 4 };

/** The node, a guard or a handler has refused something, or the handler has failed. */
export class Refusal extends Error {
  name = /** @type {const} */ ("Refusal");

  /**
   * @param {string} [message]
   * @param {ErrorOptions & { temporary?: boolean, code?: string, data?: any, status?: number }} [options]
   * `temporary` is true if trying again may help.
   */
  constructor(message, options) {
    super(message, options);
    this.temporary = options?.temporary === true;
    this.code = options?.code;
    this.data = options?.data;
    this.status = options?.status;
  }
}

/** @type {(reason: string, details?: { temporary?: boolean, code?: string, data?: any }) => Refusal} Reads a refusal from a node's frame. */
export function readRefusal(reason, { temporary, code, data } = {}) {
  return new Refusal(reason, { temporary, code: code ?? (temporary ? "unavailable" : "refused"), data });
}

/** @type {(error: any) => boolean} Returns true for the refusal of a node that lacks a channel. Another may have it. */
export function isMissingChannel(error) {
  return error?.code === "not_found" && error.message === "there is no such channel";
}

/** @type {(topic: string) => Error} Returns the error for a gap that no `onGap` handles. */
export function gapError(topic) {
  const error = new Error(`events of ${topic} may be lost: load your data again, for example in \`onGap\``);
  return Object.assign(error, { code: "gap", topic });
}

/** No answer came in time. */
export class TimeoutError extends Error {
  name = /** @type {const} */ ("TimeoutError");
}

/** A connection was refused or has ended. */
export class ConnectionError extends Error {
  name = /** @type {const} */ ("ConnectionError");

  /**
   * @param {string} message
   * @param {{ status?: number, code?: number }} [details] The HTTP status, or the close code.
   */
  constructor(message, details = {}) {
    super(message);
    this.status = details.status;
    this.code = details.code;
  }
}

/** Tracks why a client is not connected. Reports each cause once: the client keeps trying, because the cause may pass. */
export class Outage {
  /** @type {Error | null} */
  error = null;
  /** How many rounds of attempts have failed. */
  #rounds = 0;
  /** The `RANK` of `error`. */
  #rank = -1;
  /** @type {{ error: Error, rank: number } | null} The failure of this round with the highest rank. */
  #best = null;
  /** @type {Error | null} Why a learned node has failed. It is reported after `error`. */
  learnedNodeError = null;
  #reported = new Set();
  #fail;

  /** @param {(error: Error) => void} fail */
  constructor(fail) {
    this.#fail = fail;
  }

  /**
   * Records a failure. One with a lower rank than `error` replaces it only at the end of its round.
   * @type {(error: Error, rank: number) => void}
   */
  record(error, rank) {
    if (rank <= (this.#best?.rank ?? -1)) return;
    this.#best = { error, rank };
    if (rank >= this.#rank) this.#showBest();
  }

  /**
   * Ends a round of attempts. Reports the outage once more than `quietRounds` have failed.
   * @param {number} quietRounds
   */
  endRound(quietRounds) {
    if (this.#best !== null) this.#showBest();
    this.#best = null;
    if (++this.#rounds <= quietRounds) return;
    this.report(this.error);
    if (this.learnedNodeError !== null) this.report(this.learnedNodeError);
  }

  /** @param {Error} error */
  report(error) {
    // Later, because the callback may close the client.
    if (!this.#reported.has(error.message)) queueMicrotask(() => this.#fail(error));
    if (this.#reported.size >= REPORTED_LIMIT) this.#reported.clear();
    this.#reported.add(error.message);
  }

  end() {
    this.error = this.learnedNodeError = null;
    this.#rounds = 0;
    this.#rank = -1;
    this.#best = null;
    this.#reported.clear();
  }

  #showBest() {
    const { error, rank } = this.#best;
    this.#rank = rank;
    if (error.message !== this.error?.message) this.error = error;
  }
}
