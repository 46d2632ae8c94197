// Shares the few connections that a browser has to a host among its tabs.

import { listen, now, randomEpoch, sleep } from "./common.js";

// How many tabs may listen to a host at once. A browser's other two connections are for pushes, and for
// everything else that a page loads.
const LISTENERS_LIMIT = 4;
// When tabs must take turns: the length of a turn, the cutoff if the node has not answered, and the longest
// wait for a turn. The wait is bounded because a node gives up on a client that sends no request for 10 s.
export const TURN_S = 1;
const LONGEST_TURN_MS = 1500;
const LONGEST_WAIT_MS = 8000;
// How long a node may wait for its peers before it resumes a session.
const RESUMING_MS = 3000;
// How long a new tab waits for the others to report, and after how long a silent tab counts as closed.
const ANSWERS_MS = 50;
const GONE_AFTER_MS = 70_000;
// While one tab waits, all that run report at least this often. The others lose their turns.
const REPORT_MS = 500;
const FROZEN_AFTER_MS = 1900;

/**
 * Schedules the tabs of an origin so that they take turns listening to a host.
 *
 * Over HTTP/1.1 a browser has six connections to a host, for all tabs together, and each tab that
 * listens keeps one busy. So only a few tabs listen at once, and the one that has waited longest is next.
 * The tabs report to each other whether they listen or wait. These reports may be late: then one tab too
 * many listens for a moment, or one too few.
 */
export class Turns {
  #id = randomEpoch();
  #channel;
  #others = new Map();
  #isListening = false;
  /** Since when this tab has been listening or waiting. A new tab is first. */
  #since = 0;
  #begin = null;
  #end = null;
  #saidAt = -Infinity;
  #isOver = false;
  #unlisten;

  /** Returns the scheduler for a host, or null if connections are not scarce or tabs cannot reach each other. */
  static at(host) {
    if (globalThis.BroadcastChannel === undefined || globalThis.location === undefined) return null;
    /** @type {any[]} */
    const [page] = performance.getEntriesByType?.("navigation") ?? [];
    const isShared = /^h[23]/.test(page?.nextHopProtocol) && host === location.host;
    if (isShared) return null;
    try {
      return new Turns(host);
    } catch {
      // Firefox throws if it may not store anything.
      return null;
    }
  }

  constructor(host) {
    this.#channel = new BroadcastChannel(`exosphere turns ${host}`);
    this.#channel.onmessage = ({ data }) => this.#hear(data);
    this.#unlisten = listen(globalThis, { pagehide: () => this.#say({ isGone: true }) });
  }

  /** Whether there are more tabs than may listen at once. */
  get isScarce() {
    return this.#others.size >= LISTENERS_LIMIT;
  }

  /** Waits until this tab may listen. Calls `end` when it is another tab's turn. */
  async take(end) {
    const isNew = this.#end === null;
    const began = now();
    this.#end = end;
    this.#isListening = false;
    if (!isNew) this.#since = Date.now();
    this.#say({ isNew });
    if (isNew) await sleep(ANSWERS_MS);
    await new Promise((resolve) => {
      const again = setInterval(() => {
        this.#say();
        for (const other of this.#others.values()) other.isFrozen = now() - other.heard > FROZEN_AFTER_MS;
        if (this.#isOver || now() - began > LONGEST_WAIT_MS) this.#begin();
        else this.#look();
      }, TURN_S * 1000);
      this.#begin = () => {
        clearInterval(again);
        this.#begin = null;
        this.#isListening = true;
        this.#since = Date.now();
        this.#say();
        resolve(null);
      };
      this.#look();
    });
  }

  /** Extends this tab's turn by one request that resumes its session. */
  extend() {
    this.#since = Date.now() + RESUMING_MS;
  }

  leave() {
    this.#say({ isGone: true });
    this.#isOver = true;
    this.#channel.close();
    this.#unlisten();
    this.#begin?.();
  }

  #say(more = {}) {
    this.#saidAt = now();
    if (!this.#isOver) this.#channel.postMessage({ id: this.#id, isListening: this.#isListening, since: this.#since, ...more });
  }

  #hear(told) {
    this.#others.set(told.id, { ...told, heard: now() });
    for (const [id, { isGone, heard }] of this.#others) {
      if (isGone || now() - heard > GONE_AFTER_MS) this.#others.delete(id);
    }
    if (told.isNew || (!told.isListening && now() - this.#saidAt > REPORT_MS)) this.#say();
    this.#look();
  }

  /** Begins or ends this tab's turn if it is time. */
  #look() {
    const others = [...this.#others.values()].filter(({ isFrozen }) => !isFrozen);
    if (this.#begin !== null) {
      const isBefore = ({ id, since }) => since < this.#since || (since === this.#since && id < this.#id);
      const before = others.filter((other) => other.isListening || isBefore(other));
      if (before.length < LISTENERS_LIMIT) this.#begin();
    } else if (this.#isListening && Date.now() - this.#since >= LONGEST_TURN_MS) {
      if (others.some(({ isListening }) => !isListening)) this.#end();
    }
  }
}
