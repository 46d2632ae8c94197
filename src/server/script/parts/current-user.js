// Tracks which user a client's session and pushes belong to. Only a node's hello names the user, who may change at `renew`.

import { now } from "./common.js";
import { writeJson } from "./json.js";

// A key that matches no user.
const NOBODY = "?";
// Calls of `renew` within this time mean one sign-in, unless a connection has failed in between.
const ONE_SIGN_IN_MS = 3000;

/** @type {Login} */
export const NO_LOGIN = { parameters: {} };

/**
 * @typedef {{ parameters: Record<string, any>, token?: string }} Login What the application gives for an attempt.
 *
 * @typedef {object} Author The person who uses the page from one call of `renew` to the next. Each push has an author.
 * @property {string} [user] The author's user key. If it is missing, the next hello supplies it.
 * @property {boolean} [isInSession] True if the author has the current session.
 * @property {boolean} [wasOffline] True if no node could be reached before one named the author.
 * @property {number} [since] When the author began to use the page.
 * @property {string} [previousUser] The user before this author, if no node has ever named the author.
 * @property {Login} [login] The login of the author's last attempt.
 * @property {boolean} [isUnverified] True until the node has confirmed that this login is the session's user's. The author's pushes wait.
 */

export class CurrentUser {
  /** @type {string | undefined} The user of the session and of all positions. */
  key = undefined;
  /** @type {Author} The author of new pushes. */
  author = { since: now() };
  /** @type {string | undefined} The last user of any tab. A page that loads offline probably has the same user. */
  #presumed = undefined;
  #wasRenewed = false;
  /** @type {Author["login"]} The login of the connection that got the last hello. */
  #login = undefined;

  /**
   * @param {string | undefined} key The user of the stored session.
   * @param {string | undefined} presumed
   */
  restore(key, presumed) {
    this.key ??= key;
    if (!this.#wasRenewed) this.#presumed = presumed;
  }

  /** @type {(author: Author) => string | undefined} Returns the key with which a push is stored. */
  keyOf(author) {
    const { user, isInSession, previousUser = this.key } = author;
    if (user === undefined && (isInSession || this.#presumed !== undefined)) return this.#presumed;
    const isUnnamed = user === undefined || author.previousUser !== undefined;
    return (
      (isUnnamed && author.wasOffline && hasSameLogin(author, this.#login ?? NO_LOGIN) ? previousUser : user) ?? NOBODY
    );
  }

  /** @type {(user: string | undefined) => Author} Returns the author of a push that was stored with this key. */
  static authorOfStored(user) {
    return { user: user ?? NOBODY, isInSession: user === undefined };
  }

  /** Begins a new author, because the user may have changed. */
  renew() {
    const { author } = this;
    // No node will ever name the previous author.
    if (
      author.user === undefined &&
      (author.wasOffline || author.isInSession || now() - author.since > ONE_SIGN_IN_MS)
    ) {
      Object.assign(author, { user: NOBODY, previousUser: this.key });
    }
    if (author.user !== undefined) this.author = { since: now() };
    this.#presumed = undefined;
    this.#wasRenewed = true;
  }

  forget() {
    this.renew();
    this.key = undefined;
    this.author.user = NOBODY;
    this.author = { since: now() };
  }

  handleOffline() {
    this.author.wasOffline = true;
    this.author.user ??= this.#presumed;
  }

  /** Handles a 401. No other user has signed in, so new pushes still belong to the previous one. */
  handleUnauthorized() {
    const { author } = this;
    if (author.user !== undefined) return;
    // The pushes that a page makes while it loads belong to the user who signs in next.
    author.user = this.#wasRenewed ? NOBODY : this.#presumed;
    this.author = { user: (author.wasOffline ? undefined : (this.#presumed ?? this.key)) ?? NOBODY };
  }

  /**
   * Returns whether a hello that does not resume the session names the user whom the page expects.
   * @param {string | undefined} user
   * @param {boolean} hasCookies False if a guest may be a user whose cookie is missing.
   * @returns {boolean}
   */
  expects(user, hasCookies) {
    return user === (this.key ?? user) || (!this.author.isInSession && (Boolean(user) || hasCookies));
  }

  /**
   * Handles a hello. Returns whether the user has changed, and which authors are that user.
   * @param {string | undefined} user Missing if the application authenticates nobody.
   * @param {boolean} resumed
   * @returns {{ hasChanged: boolean, isCurrentUser: (author: Author) => boolean }}
   */
  handleHello(user, resumed) {
    const hasChanged = !resumed && user !== undefined && this.key !== undefined && this.key !== user;
    const { login } = this.author;
    const before = this.#login;
    this.#login = login;
    this.key = user ?? this.key;
    this.author.user ??= user;
    this.author = { user: user ?? (resumed ? this.key : undefined), isInSession: true, login };
    this.#presumed = undefined;
    // If the same user comes before and after an author whom no node has named, that author was probably this user.
    const isCurrentUser = (/** @type {Author} */ author) => {
      const isKnown = user === undefined || (author.user ?? user) === user || (resumed && author.isInSession);
      author.isUnverified = !isKnown && !hasSameLogin(author, before) && !hasSameLogin(author, login);
      return isKnown || author.previousUser === user;
    };
    return { hasChanged, isCurrentUser };
  }
}

/**
 * Returns false if a stored push is known to be another user's.
 * @param {string | undefined} authorOfStored
 * @param {string | undefined} key
 * @returns {boolean}
 */
export function mayBelongTo(authorOfStored, key) {
  return [key, NOBODY, undefined].includes(authorOfStored);
}

/** @type {(author: Author, known: Author["login"]) => boolean} Returns false if an author had other parameters or another token. */
function hasSameLogin({ login }, known) {
  return writeJson(login ?? known) === writeJson(known);
}
