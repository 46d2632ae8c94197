// Decides whether a client stays at a learned node that has not resumed its session.

import { isCrossOrigin, partsOf } from "../address.js";
import { now } from "../common.js";
import { ConnectionError } from "../errors.js";

// How long a client waits for its own URLs before it gives up a session whose cookie does not reach other nodes.
const BOUND_FOR_MS = 2500;
const COOKIE_ADVICE = 'If it uses a cookie: that reaches another host only with a Domain, and with credentials: "include"';

export class Recognition {
  /** True if only requests with the browser's cookie find the session. */
  #isBound = false;
  #lostAt = 0;
  #dialing;
  #owner;
  #outage;

  /**
   * @param {import("../dialing.js").Dialing} dialing
   * @param {import("../owner.js").Owner} owner
   * @param {import("../errors.js").Outage} outage
   */
  constructor(dialing, owner, outage) {
    this.#dialing = dialing;
    this.#owner = owner;
    this.#outage = outage;
  }

  /** Handles the end of a connection. */
  handleLoss() {
    this.#lostAt = now();
  }

  /** Handles a 401 of a learned node. */
  handleUnauthorized() {
    this.#advise({ status: 401 });
  }

  /** @type {(hello: { resumed: boolean, user?: string, bound?: boolean, cluster?: { id?: string } }) => boolean} */
  admits({ resumed, user, bound = false, cluster }) {
    const { url, nodes, isUnproven } = this.#dialing;
    // A newer node of another cluster would have refused the request.
    const mayBeStranger = nodes.clusterAt(url) !== undefined && cluster?.id === undefined && !user;
    // The user may have changed in another tab. A node of this cluster with the same cookies knows that as well as an own one.
    const isSignedIn = Boolean(user) && cluster?.id !== undefined && nodes.sharesCookies(url);
    const isUnknown = isUnproven && !isSignedIn && !this.#owner.expects(user, nodes.sharesCookies(url));
    const lacksCookie = isUnproven && this.#isBound && !bound;
    if (!resumed && (isUnknown || lacksCookie)) this.#advise({});
    if (!resumed && (mayBeStranger || isUnknown || (lacksCookie && now() - this.#lostAt < BOUND_FOR_MS))) return false;
    this.#isBound = bound;
    return true;
  }

  /** @param {{ status?: number }} facts */
  #advise(facts) {
    const { url } = this.#dialing;
    // Only pages have cookies.
    if (isCrossOrigin(url)) this.#outage.report(new ConnectionError(`${partsOf(url).host} does not recognize the client. ${COOKIE_ADVICE}`, facts));
  }
}
