// Chooses the node and the transport of the next attempt, and how long to wait before it.

import { now } from "./common.js";

const FIRST_DELAY_MS = 100;
const LONGEST_DELAY_MS = 5000;
// A connection that breaks sooner than this counts against its transport, which is left after so many in a row.
const STABLE_MS = 3000;
const STRIKES = 5;
// How long a client with a worse transport waits before it tries the better ones.
const FIRST_CLIMB_MS = 1000;
const LONGEST_CLIMB_MS = 300_000;

/**
 * A round tries each URL by the best transport, then by the next one, and so on. A failure that all of them share says
 * nothing about one, so the next round begins with the best again.
 */
export class Dialing {
  #urls;
  #transports;
  /** How many of the URLs are the application's. One to which a node has sent the client may follow. */
  #listed;
  #at = 0;
  #by = 0;
  /** The transport with which a connection begins. Better ones hang or are cut, so trying them first takes long. */
  #first = 0;
  /** How many URLs this transport has failed for, and whether an answer has said that no transport would help. */
  #tried = 0;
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
    this.#urls = urls;
    this.#listed = urls.length;
    this.#transports = transports;
  }

  get url() {
    return this.#urls[this.#at];
  }

  get transport() {
    return this.#transports[this.#by];
  }

  /** The transports that are better than the current one, the best first. */
  get better() {
    return this.#transports.slice(0, this.#by);
  }

  /** True if a whole round has failed, and the next one has not begun. */
  get hasTriedAll() {
    return this.#rounds > 0 && this.#by === 0 && this.#tried === 0;
  }

  /**
   * Handles an attempt that has failed. Returns the delay before the next one.
   * @param {import("./transports.js").Loss} loss
   * @returns {number}
   */
  fail({ isLate, isShared, status, waitMs }) {
    this.obey(waitMs);
    this.#isShared ||= isShared || waitMs > 0;
    this.#at = (this.#at + 1) % this.#urls.length;
    if (++this.#tried < this.#urls.length) return this.delay(FIRST_DELAY_MS / 2);
    const isOver = this.#isShared || this.#by + 1 === this.#transports.length;
    this.#begin(isOver ? 0 : this.#by + 1);
    if (isOver || isLate || status === 501) this.#first = this.#by;
    return this.delay(isOver ? FIRST_DELAY_MS * 2 ** ++this.#rounds : 0);
  }

  /**
   * Handles the end of a connection. Returns the delay before the next attempt.
   * @param {import("./transports.js").Loss} loss
   * @param {number} lastedMs
   * @param {string | null} elsewhere The URL to which the node has sent the client.
   * @returns {number}
   */
  lose({ code, waitMs }, lastedMs, elsewhere) {
    const isBroken = code === undefined;
    this.obey(waitMs);
    this.#rounds = 0;
    this.#shorts = lastedMs < STABLE_MS ? this.#shorts + 1 : 0;
    if (this.#shorts > 0 && isBroken) this.#strike();
    else if (this.#shorts === 0 && this.#by === 0) this.#trustBest();
    this.#begin(this.#first);
    if (elsewhere !== null) this.#urls = [...this.#urls.slice(0, this.#listed), elsewhere];
    if (code === 1001) this.#at = elsewhere === null ? (this.#at + 1) % this.#urls.length : this.#listed;
    const delay = FIRST_DELAY_MS * 2 ** Math.max(0, this.#shorts - 2);
    return this.delay(isBroken ? Math.min(1000, delay) : delay);
  }

  /** Begins with the best transport again, because the network or the credential is another one. */
  reset() {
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
    const left = this.#urls.map((url) => Math.max(0, (this.#notBefore.get(url) ?? 0) - now()));
    if (left[this.#at] > 0) this.#at = left.indexOf(Math.min(...left));
    return left[this.#at] * (1 + Math.random() / 10) + Math.min(LONGEST_DELAY_MS, ms) * (0.5 + Math.random() / 2);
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
    this.#tried = 0;
    this.#isShared = false;
  }

  /** @param {number | undefined} waitMs Leaves the current URL alone for so long. */
  obey(waitMs) {
    if (waitMs > 0) this.#notBefore.set(this.url, now() + waitMs);
  }
}
