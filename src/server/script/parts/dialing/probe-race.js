// Finds a node that answers, so that no attempt waits for the timeout of another (as in RFC 8305).
//
// Only one attempt may take the session, so only probes race: cheap requests without credentials. They are sent in waves,
// while an attempt is unanswered and between two rounds. A node that answers a probe wins, and gets the next attempt.

import { withQuery } from "../address.js";
import { now, setLongTimeout } from "../common.js";
import { request } from "../http.js";
import { parseOrText } from "../json.js";

// How long an attempt may be unanswered before the first wave. Jitter adds up to half of that.
const HEAD_START_MS = 1000;
const WAVE_MS = 3000;
// The longest time between two probes of a wave, and between its first and its last.
const STAGGER_MS = 250;
const SPREAD_MS = 1500;
const HTTP_PROBE_TIMEOUT_MS = 2 * WAVE_MS;
// The least time that an attempt gets at a URL whose node is ready. A balancer may have sent it to a frozen node, a
// proxy may drop it, and Firefox delays WebSockets to an address that has failed.
const MIN_ATTEMPT_MS = 2000;
// An attempt takes more round trips than a probe.
const ROUND_TRIPS = 3;

/**
 * @typedef {{ url: string, since: number, waves: number, isRefused: boolean }} Attempt `isRefused` is true once a probe of its URL has failed.
 *
 * @typedef {object} Winner
 * @property {string} url
 * @property {number} at The earliest time at which it may replace the current attempt.
 * @property {boolean} blamesTransport True if the attempt's own URL has answered the first wave. The transport may then be blocked.
 */

export class ProbeRace {
  /** @type {Attempt | null} */
  #attempt = null;
  /** @type {Winner | null} */
  #winner = null;
  /** @type {string[]} The URLs that this wave has yet to probe. */
  #queue = [];
  /** @type {Set<AbortController>} */
  #probes = new Set();
  #timers = { wave: undefined, stagger: undefined, win: undefined };
  #lastWaveAt = -Infinity;
  /** @type {Map<string, number>} How often each URL has won since the last connection. */
  #wins = new Map();
  /** How long the last successful attempt took. */
  #lastConnectMs = 0;
  #dialer;
  #onWin;
  #onSilence;

  /**
   * @param {import("../dialing.js").Dialer} dialer
   * @param {(url: string, blamesTransport: boolean) => void} onWin
   * @param {() => void} onSilence Called if a probe of one of the application's URLs times out, and no node has answered.
   */
  constructor(dialer, onWin, onSilence) {
    this.#dialer = dialer;
    this.#onWin = onWin;
    this.#onSilence = onSilence;
  }

  /**
   * Plans the first wave of probes for an attempt that starts now.
   * @param {string} url
   */
  handleAttempt(url) {
    this.#attempt = { url, since: now(), waves: 0, isRefused: false };
    this.#planWave(HEAD_START_MS * (1 + Math.random() / 2));
    this.#setWinner(this.#winner?.url === url ? null : this.#winner);
  }

  /**
   * Handles a failed attempt. Probing continues only if the round is over.
   * @param {boolean} isRoundOver
   */
  handleFailure(isRoundOver) {
    const failed = this.#attempt?.url;
    this.#attempt = null;
    clearTimeout(this.#timers.wave);
    if (isRoundOver) this.#planWave(this.#lastWaveAt + WAVE_MS - now());
    this.#setWinner(this.#winner?.url === failed ? null : this.#winner);
  }

  /** Handles an attempt that has led to a connection. */
  handleConnected() {
    this.#lastConnectMs = now() - this.#attempt.since;
    this.#wins.clear();
    this.#lastWaveAt = -Infinity;
    this.stop();
  }

  stop() {
    this.#attempt = null;
    this.#stopProbing();
  }

  #stopProbing() {
    this.#winner = null;
    this.#queue = [];
    for (const timer of Object.values(this.#timers)) clearTimeout(timer);
    for (const probe of this.#probes) probe.abort();
  }

  /** @param {number} ms */
  #planWave(ms) {
    clearTimeout(this.#timers.wave);
    this.#timers.wave = setTimeout(() => this.#startWave(), Math.max(0, ms));
  }

  /** Begins to probe all URLs, and plans the next wave. */
  #startWave() {
    this.#lastWaveAt = now();
    this.#planWave(WAVE_MS);
    if (this.#attempt !== null) this.#attempt.waves += 1;
    this.#queue = this.#dialer.probeTargets(this.#attempt !== null);
    this.#probeNext(Math.min(STAGGER_MS, SPREAD_MS / this.#queue.length));
    // With one probe for each attempt, round robin over two nodes would give every attempt to the frozen one.
    if (this.#wins.get(this.#attempt?.url) % 2 === 1) this.#probe(this.#attempt.url);
  }

  /**
   * Probes the next URL of the wave. The one after it follows in `staggerMs`, or as soon as this probe fails.
   * @param {number} staggerMs
   */
  async #probeNext(staggerMs) {
    clearTimeout(this.#timers.stagger);
    const url = this.#queue.shift();
    if (url === undefined) return;
    this.#timers.stagger = setTimeout(() => this.#probeNext(staggerMs), staggerMs);
    const began = now();
    const isFirstWave = this.#attempt?.waves === 1;
    const verdict = await this.#probe(url);
    if (url === this.#attempt?.url) this.#attempt.isRefused = verdict === "failed";
    if (verdict === "failed") this.#probeNext(staggerMs);
    else if (verdict !== "given up")
      this.#handleProbeAnswer(url, verdict, now() + ROUND_TRIPS * (now() - began), isFirstWave);
  }

  /**
   * Sends one probe. "alive" means that the URL answers, but not as a node that is ready.
   * @type {(url: string) => Promise<"ready" | "alive" | "failed" | "given up">}
   */
  async #probe(url) {
    const { nodes } = this.#dialer;
    const controller = new AbortController();
    const timer = setTimeout(() => {
      this.#dialer.handleProbeTimeout(url);
      if (nodes.isOwn(url) && this.#winner === null) this.#onSilence();
      controller.abort();
    }, HTTP_PROBE_TIMEOUT_MS);
    // The application's query may have a token.
    const probe = withQuery(url.split("?")[0], {
      "X-Exosphere-Postman": "probe",
      "X-Exosphere-Cluster-Id": nodes.clusterAt(url),
    });
    this.#probes.add(controller);
    const { status, text, waitMs } = await request(probe, {
      credentials: "omit",
      signal: controller.signal,
    });
    this.#probes.delete(controller);
    clearTimeout(timer);
    if (controller.signal.aborted) return "given up";
    nodes.setRetryAfter([url], waitMs);
    const body = parseOrText(text);
    if (body?.cluster !== undefined) return body.busy ? "alive" : "ready";
    // A proxy may demand a credential.
    const isAlive = nodes.isOwn(url) && status < 500 && status !== 429;
    return isAlive ? "alive" : "failed";
  }

  /**
   * Handles the answer to a probe.
   * @param {string} url
   * @param {"ready" | "alive"} verdict
   * @param {number} at The earliest time at which the URL may replace the current attempt.
   * @param {boolean} isFirstWave
   */
  #handleProbeAnswer(url, verdict, at, isFirstWave) {
    const isAttemptUrl = url === this.#attempt?.url;
    this.#queue = [];
    // The node may be working on the attempt, and another one would only add to that.
    if (isAttemptUrl && verdict === "alive" && isFirstWave) this.#stopProbing();
    else if (this.#winner === null || (isAttemptUrl && this.#winner.url !== url))
      this.#setWinner({ url, at, blamesTransport: isAttemptUrl && isFirstWave });
  }

  /**
   * Sets the winner, and plans the switch to it for when the current attempt has had its time.
   * @param {Winner | null} winner
   */
  #setWinner(winner) {
    clearTimeout(this.#timers.win);
    this.#winner = winner;
    if (winner === null) return;
    const { url, at, blamesTransport } = winner;
    const wins = this.#wins.get(url) ?? 0;
    // The grace period doubles with repeated wins, so that an attempt that is only slow succeeds in the end.
    const graceMs =
      (blamesTransport ? Math.max(MIN_ATTEMPT_MS, 2 * this.#lastConnectMs) : HEAD_START_MS) *
      2 ** Math.max(0, wins - 1);
    const attempt = this.#attempt;
    const left = attempt === null ? 0 : Math.max(attempt.isRefused ? 0 : at, attempt.since + graceMs) - now();
    const win = () => {
      if (this.#winner !== winner || this.#attempt !== attempt) return;
      if (attempt !== null) this.#wins.set(url, wins + 1);
      this.stop();
      this.#onWin(url, blamesTransport);
    };
    // A hidden page waits a second for the shortest timer.
    if (left > 0) this.#timers.win = setLongTimeout(win, left);
    else queueMicrotask(win);
  }
}
