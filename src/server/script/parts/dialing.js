// Chooses the node and the transport of the next attempt, and how long to wait before it.

import { isCrossOrigin, isLoopback } from "./address.js";
import { Ladder, STABLE_MS } from "./dialing/ladder.js";
import { Nodes } from "./dialing/nodes.js";

const FIRST_DELAY_MS = 100;
const LONGEST_DELAY_MS = 4000;

/**
 * A round tries each URL by the best transport, then by the next one, and so on. It begins with the favorite: the node
 * of the last connection, the target of a drain, or the winner of a `Race`. Then come the application's URLs.
 *
 * Other learned nodes get one attempt in the first round, while their addresses are fresh, unless their probes are silent.
 * Later they must win a race.
 */
export class Dialing {
  nodes;
  ladder;
  /** The URL of the current attempt or connection. */
  url;
  /** @type {{ url: string, transport: import("../exosphere.js").Transport } | null} The last connection. */
  last = null;
  /** True if a whole round has failed, and the next one has not begun. */
  hasTriedAll = false;
  /** @type {string | null} */
  #favorite = null;
  /** The URLs that this transport has failed for, and whether an answer has said that no transport would help. */
  #tried = new Set();
  #isShared = false;
  /** @type {Set<string>} The URLs whose probes have had no answer since the last connection. */
  #silent = new Set();
  #roams = true;
  /** True if the last attempt has failed for the client's credential. Other nodes do not help against that. */
  #isUnwelcome = false;
  #rounds = 0;
  /** How many connections in a row were short. */
  #shorts = 0;

  /**
   * @param {string[]} urls
   * @param {import("../exosphere.js").Transport[]} transports
   * @param {boolean} discovers
   */
  constructor(urls, transports, discovers) {
    this.nodes = new Nodes(urls, discovers);
    this.ladder = new Ladder(transports);
    this.url = urls[0];
  }

  /** True if a node has named the URL, and the client's credential may not reach it. Then its refusal says nothing. */
  get isUnproven() {
    return !this.nodes.isOwn(this.url) && this.url !== this.last?.url;
  }

  /** True for a further node on the machine of the page's own node. */
  get isNextDoor() {
    const { nodes, url } = this;
    return !nodes.isOwn(url) && isLoopback(url) && nodes.sharesCookies(url) && !nodes.own.some(isCrossOrigin);
  }

  /** Notes that a node has accepted the client. */
  succeed() {
    this.last = { url: this.url, transport: this.ladder.transport };
    this.#beginAnew(this.url);
  }

  /**
   * Handles an attempt that has failed. Returns the delay before the next one.
   * @param {import("./transports.js").Loss} loss
   * @returns {number}
   */
  fail({ isLate, isShared, isClients, status, waitMs, origin }) {
    const { nodes, url, isUnproven } = this;
    this.obey(waitMs, status);
    this.#isUnwelcome = Boolean(isClients) && !isUnproven;
    if (this.#isUnwelcome) this.#roams = false;
    this.#isShared ||= !isUnproven && (isShared || waitMs > 0);
    this.#favorite = nodes.learnTarget(url, origin) ?? this.#favorite;
    this.#tried.add(url);
    nodes.putLast(url);
    this.hasTriedAll = false;
    if (this.#candidates.some((other) => nodes.waitOf(other) === 0)) return this.delay(FIRST_DELAY_MS / 2);
    this.hasTriedAll = this.#isShared || !this.ladder.descend(isLate || status === 501);
    this.#beginPass();
    if (!this.hasTriedAll) return this.delay(0);
    this.ladder.startOver();
    this.#favorite = null;
    this.#roams = false;
    return this.delay(FIRST_DELAY_MS * 2 ** ++this.#rounds);
  }

  /**
   * Handles the end of a connection. Returns the delay before the next attempt.
   * @param {import("./transports.js").Loss} loss
   * @param {number} lastedMs
   * @returns {number}
   */
  lose({ code, status, waitMs, origin }, lastedMs) {
    const isBroken = code === undefined;
    this.obey(waitMs, status);
    this.ladder.lose(isBroken, lastedMs);
    this.#shorts = lastedMs < STABLE_MS ? this.#shorts + 1 : 0;
    if (code === 1001) {
      this.#favorite = this.nodes.learnTarget(this.url, origin);
      this.nodes.putLast(this.url);
    }
    const delay = FIRST_DELAY_MS * 2 ** Math.max(0, this.#shorts - 2);
    return this.delay(isBroken ? Math.min(1000, delay) : delay);
  }

  /** @param {string} url Notes that a probe has timed out. One that fails otherwise may only lack a credential. */
  handleSilence(url) {
    this.#silent.add(url);
  }

  /**
   * Makes the winner of a race the next URL.
   * @param {string} url
   * @param {boolean} blamesTransport
   */
  goTo(url, blamesTransport) {
    if (url !== this.url) this.nodes.putLast(this.url);
    if (blamesTransport && this.ladder.descend(true)) this.#beginPass();
    this.#tried.delete(url);
    this.url = this.#favorite = url;
  }

  /**
   * Begins with the best transport again, because the network or the credential is another one.
   * @param {string | null} favorite
   */
  reset(favorite) {
    this.ladder.reset();
    this.#beginAnew(favorite);
    this.url = favorite ?? this.nodes.own[0];
  }

  /**
   * Chooses the next URL. Returns how long to wait for about `ms`, and until that URL may be tried.
   * @param {number} ms
   * @returns {number}
   */
  delay(ms) {
    const { nodes } = this;
    // A probe may have ruled out the last URL that was left.
    if (this.#candidates.length === 0) this.#beginPass();
    this.url = this.#candidates.reduce((best, url) => (nodes.waitOf(url) < nodes.waitOf(best) ? url : best));
    return nodes.waitOf(this.url) * (1 + Math.random() / 10) + Math.min(LONGEST_DELAY_MS, ms) * (0.5 + Math.random() / 2);
  }

  /** @type {(waitMs?: number, status?: number) => void} Leaves the current URL alone for so long. A rate limit is no reason to roam. */
  obey(waitMs, status) {
    const isLimited = status === 429 && !this.isUnproven;
    this.nodes.leaveAlone([this.url, ...(isLimited ? this.nodes.learned : [])], waitMs);
  }

  /**
   * Returns the URLs to probe. Between two rounds, the application's need none: each round tries them.
   * @param {boolean} isDialing
   * @returns {string[]}
   */
  racers(isDialing) {
    const { nodes } = this;
    const urls = [...(isDialing ? [this.url, ...nodes.own] : []), ...(this.#isUnwelcome ? [] : nodes.learned)];
    return [...new Set(urls)].filter((url) => nodes.waitOf(url) === 0);
  }

  /** The URLs that are left for this transport, in their order. */
  get #candidates() {
    const { nodes } = this;
    const roams = this.#roams && this.ladder.transport === this.last?.transport;
    const urls = [this.#favorite, ...nodes.own, ...(roams ? nodes.learned.filter((url) => !this.#silent.has(url)) : [])];
    return urls.filter((url) => url !== null && !this.#tried.has(url));
  }

  /** @param {string | null} favorite */
  #beginAnew(favorite) {
    this.#favorite = favorite;
    this.#rounds = 0;
    this.#roams = true;
    this.#silent.clear();
    this.#isUnwelcome = this.hasTriedAll = false;
    this.#beginPass();
  }

  #beginPass() {
    this.#tried.clear();
    this.#isShared = false;
  }
}
