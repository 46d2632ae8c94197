// Chooses the node and the transport of the next attempt, and how long to wait before it.

import { destinationOf, hostNameOf, isCrossOrigin, isLoopback, originOf } from "./address.js";
import { now } from "./common.js";

const FIRST_DELAY_MS = 100;
const LONGEST_DELAY_MS = 5000;
// A connection that breaks sooner than this counts against its transport, which is left after so many in a row.
const STABLE_MS = 3000;
const STRIKES = 5;
// How long a client with a worse transport waits before it tries the better ones.
const FIRST_CLIMB_MS = 1000;
const LONGEST_CLIMB_MS = 300_000;
// How many other nodes a client remembers.
const LEARNED_LIMIT = 16;

/**
 * A round tries each URL by the best transport, then by the next one, and so on. A failure that all of them share says
 * nothing about one, so the next round begins with the best again. The application's URLs come before those that nodes
 * have named.
 */
export class Dialing {
  /** The application's URLs, and those that nodes have named. One that fails goes to the end of its list. */
  #own;
  /** @type {string[]} */
  #learned = [];
  /** True if the application's only URL is that of a node, and not of a balancer. */
  #isDirect = false;
  #url;
  #transports;
  /** The URL and the transport of the last connection. */
  #last = { url: "", by: 0 };
  #by = 0;
  /** The transport with which a connection begins. Better ones hang or are cut, so trying them first takes long. */
  #first = 0;
  /** The URLs that this transport has failed for, and whether an answer has said that no transport would help. */
  #tried = new Set();
  #isShared = false;
  #rounds = 0;
  /** How many connections in a row were short, and how many of them count against the best transport. */
  #shorts = 0;
  #strikes = 0;
  #climbMs = FIRST_CLIMB_MS;
  #climbedAt = -Infinity;
  /** @type {Map<string, number>} When each URL may be tried again, by its `Retry-After`. */
  #notBefore = new Map();

  /**
   * @param {string[]} urls
   * @param {import("../exosphere.js").Transport[]} transports
   */
  constructor(urls, transports) {
    this.#own = urls;
    this.#url = urls[0];
    this.#transports = transports;
  }

  get url() {
    return this.#url;
  }

  get transport() {
    return this.#transports[this.#by];
  }

  get hasOneTransport() {
    return this.#transports.length === 1;
  }

  /** The transports that are better than the current one, the best first. */
  get better() {
    return this.#transports.slice(0, this.#by);
  }

  /** True if a whole round has failed, and the next one has not begun. */
  get hasTriedAll() {
    return this.#rounds > 0 && this.#by === 0 && this.#tried.size === 0;
  }

  /** True if a node has named the URL, and the client's credential may not reach it. Then its refusal says nothing. */
  get isUnproven() {
    return this.#isLearned && this.#url !== this.#last.url;
  }

  /** True if a browser has the same cookies for the URL as for one of the application's. */
  get sharesCookies() {
    return this.#own.some((url) => hostNameOf(url) === hostNameOf(this.#url));
  }

  /** True for a further node on the machine of the page's own node. */
  get isNextDoor() {
    return this.#isLearned && isLoopback(this.#url) && this.sharesCookies && !this.#own.some(isCrossOrigin);
  }

  get #isLearned() {
    return !this.#own.includes(this.#url);
  }

  /** @param {string[]} origins The public URLs of the nodes. They replace those that were learned before. */
  learn(origins) {
    const urls = origins.map((origin) => this.#at(origin)).filter((url) => url !== null && !this.#own.includes(url) && (isLoopback(this.#url) || !isLoopback(url)));
    this.#isDirect = this.#own.length === 1 && origins.some((origin) => this.#at(origin) === this.#own[0]);
    // The clients of a dead node spread over the others.
    urls.push(...urls.splice(0, Math.random() * urls.length));
    this.#learned = urls.slice(0, LEARNED_LIMIT);
    this.succeed();
  }

  /** Notes that a node has accepted the client. */
  succeed() {
    this.#last = { url: this.#url, by: this.#by };
    if (this.#isLearned) this.#prefer(this.#url);
  }

  /**
   * Handles an attempt that has failed. Returns the delay before the next one.
   * @param {import("./transports.js").Loss} loss
   * @returns {number}
   */
  fail({ isLate, isShared, isClients, status, waitMs, origin }) {
    const { isUnproven } = this;
    // Other nodes do not help against a bad credential. And many that hang must not keep the client from its own.
    const mayRoam = !(isClients && !isUnproven) && !(isLate && this.#isLearned);
    const waitsToRoam = mayRoam && this.#learned.length > 0 && this.#by < this.#last.by;
    this.obey(waitMs, status);
    this.#isShared ||= !isUnproven && !waitsToRoam && (isShared || waitMs > 0);
    this.#tried.add(this.#url);
    this.#putLast();
    this.#prefer(this.#at(origin));
    const next = [...this.#own, ...(mayRoam && !waitsToRoam ? this.#learned : [])].find((url) => !this.#tried.has(url) && this.#waitOf(url) === 0);
    this.#url = next ?? this.#own[0];
    if (next !== undefined) return this.delay(FIRST_DELAY_MS / 2);
    const isOver = this.#isShared || this.#by + 1 === this.#transports.length;
    this.#begin(isOver ? 0 : this.#by + 1);
    if (isOver || isLate || status === 501) this.#first = this.#by;
    return this.delay(isOver ? FIRST_DELAY_MS * 2 ** ++this.#rounds : 0);
  }

  /**
   * Handles the end of a connection. Returns the delay before the next attempt.
   * @param {import("./transports.js").Loss} loss
   * @param {number} lastedMs
   * @returns {number}
   */
  lose({ code, status, waitMs, origin, isLate }, lastedMs) {
    const isBroken = code === undefined;
    this.obey(waitMs, status);
    this.#rounds = 0;
    this.#shorts = lastedMs < STABLE_MS ? this.#shorts + 1 : 0;
    if (this.#shorts > 0 && isBroken) this.#strike();
    else if (this.#shorts === 0 && this.#by === 0) this.#trustBest();
    this.#begin(this.#first);
    if (code === 1001 || isLate) this.#putLast();
    const isOwnSilent = isLate && this.#isDirect && !this.#isLearned;
    this.#url = this.#at(origin) ?? (isOwnSilent ? this.#learned[0] : null) ?? this.#own[0];
    const delay = FIRST_DELAY_MS * 2 ** Math.max(0, this.#shorts - 2);
    return this.delay(isBroken ? Math.min(1000, delay) : delay);
  }

  /** Begins with the application's URL and the best transport again, because the network or the credential is another one. */
  reset() {
    this.#url = this.#own[0];
    this.#begin((this.#first = this.#rounds = 0));
    this.#trustBest();
  }

  /** Forgets each `Retry-After`, because it was meant for another credential. */
  forgetWaits() {
    this.#notBefore.clear();
  }

  /**
   * Returns how long to wait for about `ms`, and until a URL may be tried. Goes on to that URL.
   * @param {number} ms
   * @returns {number}
   */
  delay(ms) {
    for (const url of [...this.#own, ...this.#learned]) if (this.#waitOf(url) < this.#waitOf(this.#url)) this.#url = url;
    this.#prefer(this.#url);
    return this.#waitOf(this.#url) * (1 + Math.random() / 10) + Math.min(LONGEST_DELAY_MS, ms) * (0.5 + Math.random() / 2);
  }

  /** How long to wait before the better transports are tried. A new connection does not put that off. */
  get untilClimb() {
    return Math.max(FIRST_CLIMB_MS, this.#climbedAt + this.#climbMs - now());
  }

  /** Notes that the better transports are tried now. Each time, the next wait is longer. */
  beginClimb() {
    this.#climbedAt = now();
    this.#climbMs = Math.min(LONGEST_CLIMB_MS, this.#climbMs * 4);
  }

  /**
   * Returns whether a transport is worth giving up a connection that works, without a proof that it gets through.
   * @param {import("../exosphere.js").Transport} transport
   * @returns {boolean}
   */
  isWorthTrying(transport) {
    return this.#transports.indexOf(transport) >= this.#first || this.#climbMs === LONGEST_CLIMB_MS;
  }

  /** @param {import("../exosphere.js").Transport} transport */
  climbTo(transport) {
    this.#begin((this.#first = this.#transports.indexOf(transport)));
  }

  #strike() {
    if (this.#by === 0) {
      if (++this.#strikes >= STRIKES && this.#transports.length > 1) this.#first = 1;
    } else if (this.#strikes >= STRIKES) {
      // The next transport breaks as well, so the network is to blame.
      this.#first = 0;
      this.#strikes = -2 * STRIKES;
    }
  }

  #trustBest() {
    this.#strikes = 0;
    this.#climbMs = FIRST_CLIMB_MS;
  }

  /** @param {number} by */
  #begin(by) {
    this.#by = by;
    this.#tried.clear();
    this.#isShared = false;
  }

  /** @type {(origin: string | undefined) => string | null} Returns the client's URL at a node, if it may go there. */
  #at(origin) {
    const url = destinationOf(this.#url, origin);
    return url && (this.#own.find((own) => originOf(own) === originOf(url)) ?? url);
  }

  /** @param {string | null} url Becomes the first of its list. */
  #prefer(url) {
    if (this.#own.includes(url)) this.#own = [...new Set([url, ...this.#own])];
    else if (url !== null) this.#learned = [...new Set([url, ...this.#learned])].slice(0, LEARNED_LIMIT);
  }

  #putLast() {
    const list = this.#isLearned ? this.#learned : this.#own;
    list.push(...list.splice(list.indexOf(this.#url), 1));
  }

  /** @type {(url: string) => number} */
  #waitOf(url) {
    return Math.max(0, (this.#notBefore.get(url) ?? 0) - now());
  }

  /** @type {(waitMs?: number, status?: number) => void} Leaves the current URL alone for so long. A rate limit is no reason to roam. */
  obey(waitMs, status) {
    const until = now() + waitMs;
    for (const url of [this.#url, ...(status === 429 && !this.isUnproven ? this.#learned : [])]) if (waitMs > 0) this.#notBefore.set(url, until);
  }
}
