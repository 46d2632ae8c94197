// Finds a node that answers, so that no attempt waits for the timeout of another (as in RFC 8305).
//
// Only one attempt may take the session. So what races are probes: cheap requests without credentials. They run in laps,
// while an attempt is silent and between two rounds. A node that answers one overtakes the attempt.

import { withQuery } from "../address.js";
import { now, parsed } from "../common.js";
import { request } from "../http.js";

// How long an attempt is silent before the first lap, and up to half as much again.
const HEAD_START_MS = 1000;
const LAP_MS = 3000;
// The longest time between two probes of a lap, and between its first and its last.
const STAGGER_MS = 250;
const SPREAD_MS = 1500;
const PROBE_LIFE_MS = 2 * LAP_MS;
// How long an attempt may at least take at a URL whose node is ready. A balancer may have sent it to a frozen node, a
// proxy may swallow it, and Firefox delays WebSockets to an address that has failed.
const PATIENCE_MS = 2000;
// An attempt takes more round trips than a probe.
const ROUND_TRIPS = 3;

/**
 * @typedef {{ url: string, since: number, laps: number, isRefused: boolean }} Attempt `isRefused` is true once a probe of its URL has failed.
 *
 * @typedef {object} Winner
 * @property {string} url
 * @property {number} at When it may overtake at the earliest.
 * @property {boolean} wasThere True if the attempt's own URL has answered at once. Then its transport may be to blame.
 */

export class Race {
  /** @type {Attempt | null} */
  #attempt = null;
  /** @type {Winner | null} */
  #winner = null;
  /** @type {string[]} The URLs that this lap has yet to probe. */
  #queue = [];
  /** @type {Set<AbortController>} */
  #probes = new Set();
  #timers = { lap: undefined, stagger: undefined, win: undefined };
  #lappedAt = -Infinity;
  /** @type {Map<string, number>} How often each URL has won since the last connection. */
  #wins = new Map();
  /** How long the attempt for the last connection has taken. */
  #tookMs = 0;
  #dialing;
  #win;
  #onSilence;

  /**
   * @param {import("../dialing.js").Dialing} dialing
   * @param {(url: string, blamesTransport: boolean) => void} win
   * @param {() => void} onSilence Called if a probe of one of the application's URLs times out, and no node has answered.
   */
  constructor(dialing, win, onSilence) {
    this.#dialing = dialing;
    this.#win = win;
    this.#onSilence = onSilence;
  }

  /** @param {string} url Handles the start of an attempt. */
  accompany(url) {
    this.#attempt = { url, since: now(), laps: 0, isRefused: false };
    this.#planLap(HEAD_START_MS * (1 + Math.random() / 2));
    this.#setWinner(this.#winner?.url === url ? null : this.#winner);
  }

  /** @param {boolean} isRoundOver Handles an attempt that has failed. */
  fail(isRoundOver) {
    const failed = this.#attempt?.url;
    this.#attempt = null;
    clearTimeout(this.#timers.lap);
    if (isRoundOver) this.#planLap(this.#lappedAt + LAP_MS - now());
    this.#setWinner(this.#winner?.url === failed ? null : this.#winner);
  }

  /** Handles an attempt that has led to a connection. */
  succeed() {
    this.#tookMs = now() - this.#attempt.since;
    this.#wins.clear();
    this.#lappedAt = -Infinity;
    this.stop();
  }

  stop() {
    this.#attempt = null;
    this.#endLaps();
  }

  #endLaps() {
    this.#winner = null;
    this.#queue = [];
    for (const timer of Object.values(this.#timers)) clearTimeout(timer);
    for (const probe of this.#probes) probe.abort();
  }

  /** @param {number} ms */
  #planLap(ms) {
    clearTimeout(this.#timers.lap);
    this.#timers.lap = setTimeout(() => this.#lap(), Math.max(0, ms));
  }

  #lap() {
    this.#lappedAt = now();
    this.#planLap(LAP_MS);
    if (this.#attempt !== null) this.#attempt.laps += 1;
    this.#queue = this.#dialing.racers(this.#attempt !== null);
    this.#probeNext(Math.min(STAGGER_MS, SPREAD_MS / this.#queue.length));
    // With one probe for each attempt, round robin over two nodes would give every attempt to the frozen one.
    if (this.#wins.get(this.#attempt?.url) % 2 === 1) this.#probe(this.#attempt.url);
  }

  /** @param {number} staggerMs */
  async #probeNext(staggerMs) {
    clearTimeout(this.#timers.stagger);
    const url = this.#queue.shift();
    if (url === undefined) return;
    this.#timers.stagger = setTimeout(() => this.#probeNext(staggerMs), staggerMs);
    const began = now();
    const isFirstLap = this.#attempt?.laps === 1;
    const verdict = await this.#probe(url);
    if (url === this.#attempt?.url) this.#attempt.isRefused = verdict === "failed";
    if (verdict === "failed") this.#probeNext(staggerMs);
    else if (verdict !== "given up") this.#hear(url, verdict, now() + ROUND_TRIPS * (now() - began), isFirstLap);
  }

  /** @type {(url: string) => Promise<"ready" | "alive" | "failed" | "given up">} */
  async #probe(url) {
    const { nodes } = this.#dialing;
    const ending = new AbortController();
    const timer = setTimeout(() => {
      this.#dialing.handleSilence(url);
      if (nodes.isOwn(url) && this.#winner === null) this.#onSilence();
      ending.abort();
    }, PROBE_LIFE_MS);
    // The application's query may have a token.
    const probe = withQuery(url.split("?")[0], { "X-Exosphere-Postman": "probe", "X-Exosphere-Cluster-Id": nodes.clusterAt(url) });
    this.#probes.add(ending);
    const { status, text, isNodes, waitMs } = await request(probe, { credentials: "omit", signal: ending.signal });
    this.#probes.delete(ending);
    clearTimeout(timer);
    if (ending.signal.aborted) return "given up";
    nodes.leaveAlone([url], waitMs);
    const said = parsed(text);
    if (said?.cluster !== undefined) return said.busy ? "alive" : "ready";
    // A node of an earlier version knows no probe, and a proxy may want a credential.
    const isAlive = (isNodes && status === 501) || (nodes.isOwn(url) && status < 500 && status !== 429);
    return isAlive ? "alive" : "failed";
  }

  /**
   * Handles the answer to a probe.
   * @param {string} url
   * @param {"ready" | "alive"} verdict
   * @param {number} at
   * @param {boolean} isFirstLap
   */
  #hear(url, verdict, at, isFirstLap) {
    const isAttempts = url === this.#attempt?.url;
    this.#queue = [];
    // The node may be working on the attempt, and another one would only add to that.
    if (isAttempts && verdict === "alive" && isFirstLap) this.#endLaps();
    else if (this.#winner === null || (isAttempts && this.#winner.url !== url)) this.#setWinner({ url, at, wasThere: isAttempts && isFirstLap });
  }

  /** @param {Winner | null} winner */
  #setWinner(winner) {
    clearTimeout(this.#timers.win);
    this.#winner = winner;
    if (winner === null) return;
    const { url, at, wasThere } = winner;
    const wins = this.#wins.get(url) ?? 0;
    // What is only slow must succeed in the end.
    const patience = (wasThere ? Math.max(PATIENCE_MS, 2 * this.#tookMs) : HEAD_START_MS) * 2 ** Math.max(0, wins - 1);
    const attempt = this.#attempt;
    const left = attempt === null ? 0 : Math.max(attempt.isRefused ? 0 : at, attempt.since + patience) - now();
    const win = () => {
      if (this.#winner !== winner || this.#attempt !== attempt) return;
      if (attempt !== null) this.#wins.set(url, wins + 1);
      this.stop();
      this.#win(url, wasThere);
    };
    // A hidden page waits a second for the shortest timer.
    if (left > 0) this.#timers.win = setTimeout(win, Math.min(left, 2 ** 31 - 1));
    else queueMicrotask(win);
  }
}
