// Whose is what a client keeps. Only the node's hello says who the client is, and `renew` is when that may change.

import { now } from "./common.js";

// The key of no user.
const NOBODY = "?";
// Calls of `renew` within this time mean one sign-in, unless a connection has failed in between.
const ONE_SIGN_IN_MS = 3000;

/**
 * @typedef {object} Writer Whoever uses the page from one call of `renew` to the next. Each push names its writer.
 * @property {string} [user] The writer's key. Without one, the writer is whom the next hello names.
 * @property {boolean} [isInSession] True if the writer has the current session.
 * @property {boolean} [wasOffline] True if no node could be reached before one named the writer.
 * @property {number} [since]
 * @property {string} [follows] The user before a writer whom no node has named.
 * @property {Record<string, any>} [parameters] Those of the writer's last attempt.
 * @property {boolean} [isDoubted] True until the node has said whose those parameters are. The writer's pushes wait.
 */

export class Owner {
  /** @type {string | undefined} The user of the session and of all positions. */
  key = undefined;
  /** @type {Writer} The writer of new pushes. */
  writer = { since: now() };
  /** @type {string | undefined} The last user of any tab. A page that loads offline is probably that user's. */
  #presumed = undefined;
  #wasRenewed = false;
  /** @type {Writer["parameters"]} Those of the last hello. */
  #parameters = undefined;

  /**
   * @param {string | undefined} key The user of the stored session.
   * @param {string | undefined} presumed
   */
  restore(key, presumed) {
    this.key ??= key;
    if (!this.#wasRenewed) this.#presumed = presumed;
  }

  /** @type {(writer: Writer) => string | undefined} Returns the key with which a push is stored. */
  keyOf(writer) {
    const { user, isInSession, follows = this.key } = writer;
    if (user === undefined && (isInSession || this.#presumed !== undefined)) return this.#presumed;
    const isUnnamed = user === undefined || writer.follows !== undefined;
    return (isUnnamed && writer.wasOffline && fits(writer, this.#parameters ?? {}) ? follows : user) ?? NOBODY;
  }

  /** @type {(user: string | undefined) => Writer} Returns the writer of a push that was stored with this key. */
  static stored(user) {
    return { user: user ?? NOBODY, isInSession: user === undefined };
  }

  renew() {
    const { writer } = this;
    // No node will ever say who that was.
    if (writer.user === undefined && (writer.wasOffline || writer.isInSession || now() - writer.since > ONE_SIGN_IN_MS)) {
      Object.assign(writer, { user: NOBODY, follows: this.key });
    }
    if (writer.user !== undefined) this.writer = { since: now() };
    this.#presumed = undefined;
    this.#wasRenewed = true;
  }

  forget() {
    this.renew();
    this.key = undefined;
    this.writer.user = NOBODY;
    this.writer = { since: now() };
  }

  handleOffline() {
    this.writer.wasOffline = true;
    this.writer.user ??= this.#presumed;
  }

  /** Handles a 401. Nobody else has signed in, so the user before goes on writing. */
  handleUnauthorized() {
    const { writer } = this;
    if (writer.user !== undefined) return;
    // What a page sends as it loads is for whoever signs in.
    writer.user = this.#wasRenewed ? NOBODY : this.#presumed;
    this.writer = { user: (writer.wasOffline ? undefined : this.#presumed ?? this.key) ?? NOBODY };
  }

  /**
   * Returns whether a hello that does not resume the session names the user whom the page expects.
   * @param {string | undefined} user
   * @param {boolean} hasCookies False if a guest may be a user whose cookie is missing.
   * @returns {boolean}
   */
  expects(user, hasCookies) {
    return user === (this.key ?? user) || (!this.writer.isInSession && (Boolean(user) || hasCookies));
  }

  /**
   * Handles a hello. Returns whether the user has changed, and which writers are that user.
   * @param {string | undefined} user Missing if the application authenticates nobody, or if the node is an old one.
   * @param {boolean} resumed
   * @returns {{ hasChanged: boolean, owns: (writer: Writer) => boolean }}
   */
  greet(user, resumed) {
    const hasChanged = !resumed && user !== undefined && this.key !== undefined && this.key !== user;
    const { parameters } = this.writer;
    const before = this.#parameters;
    this.#parameters = parameters;
    this.key = user ?? this.key;
    this.writer.user ??= user;
    this.writer = { user: user ?? (resumed ? this.key : undefined), isInSession: true, parameters };
    this.#presumed = undefined;
    // One user before and after a writer whom no node has named was probably that writer, too.
    const owns = (/** @type {Writer} */ writer) => {
      const isKnown = user === undefined || (writer.user ?? user) === user || (resumed && writer.isInSession);
      writer.isDoubted = !isKnown && !fits(writer, before) && !fits(writer, parameters);
      return isKnown || writer.follows === user;
    };
    return { hasChanged, owns };
  }
}

/**
 * Returns false if a stored push is known to be another user's.
 * @param {string | undefined} stored
 * @param {string | undefined} key
 * @returns {boolean}
 */
export function mayBeOf(stored, key) {
  return [key, NOBODY, undefined].includes(stored);
}

/** @type {(writer: Writer, known: Writer["parameters"]) => boolean} Returns false if a writer had other parameters, such as another token. */
function fits({ parameters }, known) {
  return JSON.stringify(parameters ?? known) === JSON.stringify(known);
}
