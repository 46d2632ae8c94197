// Decides whether a client stays at a learned node that has not resumed its session.

import { isCrossOrigin, partsOf } from "../address.js";
import { now } from "../common.js";
import { ConnectionError } from "../errors.js";

// How long a client retries the application's URLs before it gives up a session whose cookie does not reach other nodes.
const BOUND_SESSION_WAIT_MS = 2500;
const COOKIE_ADVICE = 'To send cookies to it, give them a Domain, and set credentials: "include"';

export class IdentityCheck {
  /** True if only requests with the browser's cookie find the session. */
  #isCookieBound = false;
  #lostAt = 0;
  #dialer;
  #currentUser;
  #outage;

  /**
   * @param {import("../dialing.js").Dialer} dialer
   * @param {import("../current-user.js").CurrentUser} currentUser
   * @param {import("../errors.js").Outage} outage
   */
  constructor(dialer, currentUser, outage) {
    this.#dialer = dialer;
    this.#currentUser = currentUser;
    this.#outage = outage;
  }

  /** Records when the connection ended. */
  handleLoss() {
    this.#lostAt = now();
  }

  /** Handles a 401 of a learned node. */
  handleUnauthorized() {
    this.#reportMissingCookie({ status: 401 });
  }

  /**
   * Returns true if the client may stay at the node of this hello. Reports a cookie that may be missing.
   * @type {(hello: { resumed: boolean, user?: string, bound?: boolean }) => boolean}
   */
  tryAccept({ resumed, user, bound = false }) {
    const { url, nodes, isUnverified } = this.#dialer;
    // The user may have changed in another tab. A node of this cluster that gets the same cookies is trusted to report that.
    const isSignedIn = Boolean(user) && nodes.sharesCookies(url);
    const isUnknown = isUnverified && !isSignedIn && !this.#currentUser.expects(user, nodes.sharesCookies(url));
    const lacksCookie = isUnverified && this.#isCookieBound && !bound;
    if (!resumed && (isUnknown || lacksCookie)) this.#reportMissingCookie({});
    if (!resumed && (isUnknown || (lacksCookie && now() - this.#lostAt < BOUND_SESSION_WAIT_MS))) return false;
    this.#isCookieBound = bound;
    return true;
  }

  /**
   * Reports that the cookie may not reach the current URL.
   * @param {{ status?: number }} details
   */
  #reportMissingCookie(details) {
    const { url } = this.#dialer;
    // Only pages have cookies.
    if (isCrossOrigin(url))
      this.#outage.report(
        new ConnectionError(`${partsOf(url).host} does not recognize the client. ${COOKIE_ADVICE}`, details),
      );
  }
}
