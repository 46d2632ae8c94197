// Chooses the node and the transport of the next attempt, and how long to wait before it.

import { isCrossOrigin, isLoopback } from "./address.js";
import { STABLE_MS, TransportFallback } from "./dialing/fallback.js";
import { Nodes } from "./dialing/nodes.js";

const FIRST_DELAY_MS = 100;
const LONGEST_DELAY_MS = 4000;

/**
 * A round tries each URL by the best transport, then by the next one, and so on. It begins with the favorite: the node
 * of the last connection, the target of a drain, or the winner of a `ProbeRace`. Then come the application's URLs.
 *
 * Other learned nodes get one attempt in the first round, while their addresses are fresh, unless their probes are silent.
 * Later they must win a race.
 */
export class Dialer {
  nodes;
  fallback;
  /** The URL of the current attempt or connection. */
  url;
  /** @type {{ url: string, transport: import("../exosphere.js").Transport } | null} The last connection. */
  last = null;
  /** True if a whole round has failed, and the next one has not begun. */
  hasTriedAll = false;
  /** @type {string | null} */
  #preferred = null;
  /** The URLs that this transport has failed for, and whether an answer has said that no transport would help. */
  #tried = new Set();
  #skipsOtherTransports = false;
  /** @type {Set<string>} The URLs whose probes have had no answer since the last connection. */
  #unresponsive = new Set();
  #triesLearned = true;
  /** True if the last attempt has failed for the client's credential. Other nodes do not help against that. */
  #isCredentialRejected = false;
  #failedRounds = 0;
  /** How many connections in a row were short. */
  #shortConnections = 0;

  /**
   * @param {string[]} urls
   * @param {import("../exosphere.js").Transport[]} transports
   * @param {boolean} discovers
   */
  constructor(urls, transports, discovers) {
    this.nodes = new Nodes(urls, discovers);
    this.fallback = new TransportFallback(transports);
    this.url = urls[0];
  }

  /** True if a node has named the URL, and the client's credential may not reach it. Then its refusal says nothing. */
  get isUnverified() {
    return !this.nodes.isOwn(this.url) && this.url !== this.last?.url;
  }

  /** True for a further node on the machine of the page's own node. */
  get isLocalPeer() {
    const { nodes, url } = this;
    return !nodes.isOwn(url) && isLoopback(url) && nodes.sharesCookies(url) && !nodes.own.some(isCrossOrigin);
  }

  /** Notes that a node has accepted the client. */
  handleConnected() {
    this.last = { url: this.url, transport: this.fallback.transport };
    this.#resetRounds(this.url);
  }

  /**
   * Handles an attempt that has failed. Returns the delay before the next one.
   * @param {import("./transports.js").ConnectionLoss} loss
   * @returns {number}
   */
  handleFailure({ isTimeout, affectsAllTransports, isClientError, status, waitMs, origin }) {
    const { nodes, url, isUnverified } = this;
    this.applyRetryAfter(waitMs, status);
    this.#isCredentialRejected = Boolean(isClientError) && !isUnverified;
    if (this.#isCredentialRejected) this.#triesLearned = false;
    this.#skipsOtherTransports ||= !isUnverified && (affectsAllTransports || waitMs > 0);
    this.#preferred = nodes.learnTarget(url, origin) ?? this.#preferred;
    this.#tried.add(url);
    nodes.putLast(url);
    this.hasTriedAll = false;
    if (this.#candidates.some((other) => nodes.retryAfterOf(other) === 0)) return this.chooseNext(FIRST_DELAY_MS / 2);
    this.hasTriedAll = this.#skipsOtherTransports || !this.fallback.tryFallBack(isTimeout || status === 501);
    this.#resetTried();
    if (!this.hasTriedAll) return this.chooseNext(0);
    this.fallback.startOver();
    this.#preferred = null;
    this.#triesLearned = false;
    return this.chooseNext(FIRST_DELAY_MS * 2 ** ++this.#failedRounds);
  }

  /**
   * Handles the end of a connection. Returns the delay before the next attempt.
   * @param {import("./transports.js").ConnectionLoss} loss
   * @param {number} lastedMs
   * @returns {number}
   */
  handleLoss({ code, status, waitMs, origin }, lastedMs) {
    const isBroken = code === undefined;
    this.applyRetryAfter(waitMs, status);
    this.fallback.handleLoss(isBroken, lastedMs);
    this.#shortConnections = lastedMs < STABLE_MS ? this.#shortConnections + 1 : 0;
    if (code === 1001) {
      this.#preferred = this.nodes.learnTarget(this.url, origin);
      this.nodes.putLast(this.url);
    }
    const backoffMs = FIRST_DELAY_MS * 2 ** Math.max(0, this.#shortConnections - 2);
    return this.chooseNext(isBroken ? Math.min(1000, backoffMs) : backoffMs);
  }

  /** @param {string} url Notes that a probe has timed out. One that fails otherwise may only lack a credential. */
  handleProbeTimeout(url) {
    this.#unresponsive.add(url);
  }

  /**
   * Makes the winner of a race the next URL.
   * @param {string} url
   * @param {boolean} blamesTransport
   */
  switchTo(url, blamesTransport) {
    if (url !== this.url) this.nodes.putLast(this.url);
    if (blamesTransport && this.fallback.tryFallBack(true)) this.#resetTried();
    this.#tried.delete(url);
    this.url = this.#preferred = url;
  }

  /**
   * Begins with the best transport again, because the network or the credential is another one.
   * @param {string | null} preferred
   */
  reset(preferred) {
    this.fallback.reset();
    this.#resetRounds(preferred);
    this.url = preferred ?? this.nodes.own[0];
  }

  /**
   * Chooses the next URL. Returns how long to wait for about `ms`, and until that URL may be tried.
   * @param {number} ms
   * @returns {number}
   */
  chooseNext(ms) {
    const { nodes } = this;
    // A probe may have ruled out the last URL that was left.
    if (this.#candidates.length === 0) this.#resetTried();
    this.url = this.#candidates.reduce((best, url) => (nodes.retryAfterOf(url) < nodes.retryAfterOf(best) ? url : best));
    return nodes.retryAfterOf(this.url) * (1 + Math.random() / 10) + Math.min(LONGEST_DELAY_MS, ms) * (0.5 + Math.random() / 2);
  }

  /** @type {(waitMs?: number, status?: number) => void} Leaves the current URL alone for so long. A rate limit is no reason to roam. */
  applyRetryAfter(waitMs, status) {
    const isLimited = status === 429 && !this.isUnverified;
    this.nodes.setRetryAfter([this.url, ...(isLimited ? this.nodes.learned : [])], waitMs);
  }

  /**
   * Returns the URLs to probe. Between two rounds, the application's need none: each round tries them.
   * @param {boolean} isDialing
   * @returns {string[]}
   */
  probeTargets(isDialing) {
    const { nodes } = this;
    const urls = [...(isDialing ? [this.url, ...nodes.own] : []), ...(this.#isCredentialRejected ? [] : nodes.learned)];
    return [...new Set(urls)].filter((url) => nodes.retryAfterOf(url) === 0);
  }

  /** The URLs that are left for this transport, in their order. */
  get #candidates() {
    const { nodes } = this;
    const triesLearned = this.#triesLearned && this.fallback.transport === this.last?.transport;
    const urls = [this.#preferred, ...nodes.own, ...(triesLearned ? nodes.learned.filter((url) => !this.#unresponsive.has(url)) : [])];
    return urls.filter((url) => url !== null && !this.#tried.has(url));
  }

  /** @param {string | null} preferred */
  #resetRounds(preferred) {
    this.#preferred = preferred;
    this.#failedRounds = 0;
    this.#triesLearned = true;
    this.#unresponsive.clear();
    this.#isCredentialRejected = this.hasTriedAll = false;
    this.#resetTried();
  }

  #resetTried() {
    this.#tried.clear();
    this.#skipsOtherTransports = false;
  }
}
