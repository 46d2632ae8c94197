// The errors that an application can tell apart.

/** The node, a guard or a handler has refused something, or the handler has failed. */
export class Refusal extends Error {
  name = /** @type {const} */ ("Refusal");

  /**
   * @param {string} [message]
   * @param {ErrorOptions & { temporary?: boolean }} [options] `temporary` is true if trying again may help.
   */
  constructor(message, options) {
    super(message, options);
    this.temporary = options?.temporary === true;
  }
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
   * @param {{ status?: number, code?: number }} [facts] The HTTP status, or the close code.
   */
  constructor(message, facts = {}) {
    super(message);
    this.status = facts.status;
    this.code = facts.code;
  }
}
