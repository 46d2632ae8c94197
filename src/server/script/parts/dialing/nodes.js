// The URLs that a client knows: the application's own, and those that nodes have named.

import { destinationOf, hostNameOf, isLoopback, originOf } from "../address.js";
import { now } from "../common.js";

// How many other nodes a client remembers.
const LEARNED_LIMIT = 16;

export class Nodes {
  /** @type {string[]} A URL that fails goes to the end of its list. */
  own;
  /** @type {string[]} */
  learned = [];
  /** @type {string | undefined} The cluster that has named the learned URLs. A node of an earlier version has no id. */
  #clusterId = undefined;
  #discovers;
  /** @type {Map<string, number>} When each URL may be tried again, by its `Retry-After`. */
  #notBefore = new Map();

  /**
   * @param {string[]} urls
   * @param {boolean} discovers
   */
  constructor(urls, discovers) {
    this.own = [...urls];
    this.#discovers = discovers;
  }

  /**
   * Replaces the learned URLs.
   * @param {string} source The URL of the node that names them.
   * @param {{ urls: string[], id?: string }} cluster
   */
  learn(source, { urls, id }) {
    const named = urls.map((origin) => this.#urlAt(source, origin));
    const others = named.filter((url) => url !== null && !this.isOwn(url) && (isLoopback(source) || !isLoopback(url)));
    // The clients of a dead node spread over the others.
    others.push(...others.splice(0, Math.random() * others.length));
    this.learned = others.slice(0, LEARNED_LIMIT);
    // During an upgrade, an older node of the same cluster may be the teller.
    if (id !== undefined || this.isOwn(source)) this.#clusterId = id;
  }

  /**
   * Remembers the node to which another one sends the client. Returns its URL, or null if the client may not go there.
   * @param {string} source
   * @param {string | undefined} origin
   * @returns {string | null}
   */
  learnTarget(source, origin) {
    const url = this.#urlAt(source, origin);
    if (url !== null && !this.isOwn(url)) this.learned = [...new Set([url, ...this.learned])].slice(0, LEARNED_LIMIT);
    return url;
  }

  /** @param {string} url */
  putLast(url) {
    const list = this.isOwn(url) ? this.own : this.learned;
    if (list.includes(url)) list.push(...list.splice(list.indexOf(url), 1));
  }

  /**
   * Leaves URLs alone for so long.
   * @param {string[]} urls
   * @param {number | undefined} waitMs
   */
  setRetryAfter(urls, waitMs) {
    if (!(waitMs > 0)) return;
    for (const url of urls) this.#notBefore.set(url, now() + waitMs);
  }

  /** Forgets each `Retry-After`, because it was meant for another credential. */
  clearRetryAfter() {
    this.#notBefore.clear();
  }

  /** @type {(url: string) => number} Returns how long a URL must still be left alone. */
  retryAfterOf(url) {
    return Math.max(0, (this.#notBefore.get(url) ?? 0) - now());
  }

  /** @type {(url: string) => boolean} */
  isOwn(url) {
    return this.own.includes(url);
  }

  /** @type {(url: string) => string | undefined} Returns the cluster that must be at a URL. Addresses are used again. */
  clusterAt(url) {
    return this.isOwn(url) ? undefined : this.#clusterId;
  }

  /** @type {(url: string) => boolean} Returns whether a browser has the same cookies for a URL as for an own one. */
  sharesCookies(url) {
    return this.own.some((own) => hostNameOf(own) === hostNameOf(url));
  }

  /**
   * Returns the client's URL at a node that another one has named, or null if the client may not go there.
   * @param {string} source
   * @param {string | undefined} origin
   * @returns {string | null}
   */
  #urlAt(source, origin) {
    const url = destinationOf(source, origin);
    if (url === null) return null;
    return this.own.find((own) => originOf(own) === originOf(url)) ?? (this.#discovers ? url : null);
  }
}
