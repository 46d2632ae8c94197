// The URLs that a client knows: the application's own, and those that it has learned from nodes.

import { destinationOf, hostNameOf, isLoopback, originOf } from "../address.js";
import { now } from "../common.js";

// How many other nodes a client remembers.
const LEARNED_LIMIT = 16;

export class Nodes {
  /** @type {string[]} The application's URLs. A URL that fails moves to the end of its list. */
  own;
  /** @type {string[]} The URLs that nodes have named. */
  learned = [];
  /** @type {string | undefined} The cluster that has named the learned URLs. */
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
   * @param {{ urls: string[], id: string }} cluster
   */
  learn(source, { urls, id }) {
    const named = urls.map((origin) => this.#urlAt(source, origin));
    const others = named.filter((url) => url !== null && !this.isOwn(url) && (isLoopback(source) || !isLoopback(url)));
    // Rotate the list at random, so that the clients of a dead node spread over the others.
    others.push(...others.splice(0, Math.random() * others.length));
    this.learned = others.slice(0, LEARNED_LIMIT);
    this.#clusterId = id;
  }

  /**
   * Remembers the node to which `source` redirects the client. Returns its URL, or null if the client may not go there.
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
   * Blocks these URLs for `waitMs`.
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

  /** @type {(url: string) => number} Returns the ms that remain of a URL's `Retry-After`. */
  retryAfterOf(url) {
    return Math.max(0, (this.#notBefore.get(url) ?? 0) - now());
  }

  /** @type {(url: string) => boolean} */
  isOwn(url) {
    return this.own.includes(url);
  }

  /** @type {(url: string) => string | undefined} Returns the cluster id to expect at a learned URL, whose address another cluster may reuse. */
  clusterAt(url) {
    return this.isOwn(url) ? undefined : this.#clusterId;
  }

  /** @type {(url: string) => boolean} Returns true if a browser sends the same cookies to this URL as to one of the application's. */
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
