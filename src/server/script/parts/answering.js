// Answers the questions that the server asks a device. `message/question.rs` describes the two rounds.

import { now, randomId, setLongTimeout } from "./common.js";
import { parseOrText } from "./json.js";

// How many tickets and how many answers are remembered. At the limit, the oldest is forgotten.
const REMEMBERED_QUESTIONS = 4096;
// How often a page with an open question asks whether the asking node is still there.
const CHECK_ASKER_MS = 5000;
// Marks the error with which `useQuestion` gives up a question that it no longer shows.
const ABANDONED_MARK = Symbol.for("exosphere.abandoned");
// Pages that were used longer ago are equally far from their person.
const LONGEST_IDLE_MS = 3_600_000;

/**
 * @typedef {{ run: (data: any, info: import("../exosphere.js").QuestionInfo) => unknown, isActive: () => boolean }} AnswerFunction
 * @typedef {{ ticket: string, id: string, withinMs: number, data: any, withdrawn?: boolean }} SecondRound
 * @typedef {{ run: AnswerFunction["run"], at: number, atWallClock: number, isUsed?: boolean }} Ticket An offer that was accepted.
 * @typedef {{ id: string, answer: Promise<unknown>, aborting: AbortController }} BegunQuestion
 */

/**
 * @typedef {object} AnsweringHooks
 * @property {(node: string) => Promise<boolean>} isLost False also if no node could be asked.
 * @property {(askId: string) => void} onAbandoned Tells the asker that no answer will come.
 */

/** A client's functions for questions, and what it has promised and answered. */
export class Answering {
  /** @type {Map<string, AnswerFunction>} */
  #functions = new Map();
  /** @type {Map<string, Ticket>} */
  #tickets = new Map();
  /** @type {Map<string, BegunQuestion>} By their ids without the checksums. */
  #begun = new Map();
  /** @type {Map<string, { askId: string, begun: BegunQuestion }>} The second rounds for whose answers a node waits, by their tickets. */
  #open = new Map();
  #usedAt = now();
  #hooks;

  /** @param {AnsweringHooks} hooks */
  constructor(hooks) {
    this.#hooks = hooks;
  }

  /** Notes that this page has called the server, so that its person is likely to look at it. */
  handleCall() {
    this.#usedAt = now();
  }

  /** @type {(name: string, added: AnswerFunction) => () => void} Sets the function of a question. Returns one that removes it. */
  add(name, added) {
    if (typeof name !== "string" || typeof added.run !== "function")
      throw new TypeError('`answer` needs a name and a function, such as ("stop", (data) => ...)');
    this.#functions.set(name, added);
    return () => void (this.#functions.get(name) === added && this.#functions.delete(name));
  }

  /**
   * Handles a message, if it is a round of a question. The promise has the reply, or undefined if there is none.
   * @type {(message: unknown, askId: string) => Promise<unknown> | undefined}
   */
  reply(message, askId) {
    const { "exosphere:offer": offer, "exosphere:begin": begin } = parseOrText(message) ?? {};
    if (offer !== undefined) return Promise.resolve(this.#accept(offer));
    return begin === undefined ? undefined : this.#begin(begin, askId);
  }

  /** Aborts all open questions, and tells their askers, because the page or its login ends. */
  abandon() {
    for (const ticket of [...this.#open.keys()]) this.#giveUp(ticket, "the question can no longer be answered");
  }

  /** Aborts all open questions, because their session has ended. */
  handleSessionEnd() {
    for (const ticket of [...this.#open.keys()]) this.#abort(ticket, "the session has ended");
  }

  /** @type {(name: string) => unknown} */
  #accept(name) {
    const known = this.#functions.get(name);
    if (!known?.isActive()) return "unknown";
    const ticket = `${randomId()}@${distanceOfPerson(now() - this.#usedAt)}`;
    rememberLatest(this.#tickets, ticket, { run: known.run, at: now(), atWallClock: Date.now() });
    return { ticket };
  }

  /** @type {(round: SecondRound, askId: string) => Promise<unknown>} Runs the function if it is still in time. */
  async #begin({ ticket, id, withinMs, data, withdrawn }, askId) {
    if (withdrawn) return void this.#abort(ticket, "the question was withdrawn");
    const accepted = this.#tickets.get(ticket);
    if (accepted?.isUsed || this.#open.has(ticket)) return undefined;
    // An earlier page load has made the ticket, and may have used it.
    if (accepted === undefined) return "abandoned";
    accepted.isUsed = true;
    const { run, at, atWallClock } = accepted;
    const place = id.slice(0, id.lastIndexOf("."));
    if (!this.#begun.has(place)) {
      // The monotonic clock may stop while the system sleeps, and the wall clock may go back.
      if (Math.max(now() - at, Date.now() - atWallClock) >= withinMs) return "late";
      const aborting = new AbortController();
      const answer = new Promise((resolve) => resolve(run(data, { id, signal: aborting.signal })));
      rememberLatest(this.#begun, place, { id, answer, aborting });
    }
    const begun = this.#begun.get(place);
    if (begun.id !== id) return "otherData";
    this.#open.set(ticket, { askId, begun });
    const timer = setLongTimeout(() => this.#abort(ticket, "the question's time is over"), withinMs);
    timer.unref?.();
    const stopWatching = this.#watchAsker(ticket, askId);
    try {
      const answer = (await begun.answer) ?? null;
      return this.#open.has(ticket) ? { answer } : undefined;
    } catch (error) {
      if (!this.#open.has(ticket)) return undefined;
      if (begun.aborting.signal.aborted || error?.[ABANDONED_MARK]) return "abandoned";
      throw error;
    } finally {
      stopWatching();
      clearTimeout(timer);
      this.#open.delete(ticket);
    }
  }

  /**
   * Gives a question up once its node was lost at two checks in a row, because a dead node withdraws nothing. By then, a
   * second run of a handler has asked again. Returns a function that ends the checks.
   * @type {(ticket: string, askId: string) => () => void}
   */
  #watchAsker(ticket, askId) {
    /** @type {any} */
    let timer;
    const checkLater = (/** @type {boolean} */ wasLost) => {
      if (!this.#open.has(ticket)) return;
      timer = setTimeout(async () => {
        const isLost = await this.#hooks.isLost(askId.split(".")[0]);
        if (isLost && wasLost) this.#giveUp(ticket, "the node that has asked is gone");
        checkLater(isLost);
      }, CHECK_ASKER_MS);
      timer.unref?.();
    };
    checkLater(false);
    return () => clearTimeout(timer);
  }

  /** @type {(ticket: string, why: string) => void} */
  #giveUp(ticket, why) {
    const askId = this.#open.get(ticket)?.askId;
    this.#abort(ticket, why);
    if (askId !== undefined) this.#hooks.onAbandoned(askId);
  }

  /** @type {(ticket: string, why: string) => void} Ends a second round. Its function goes on if a later run has asked again. */
  #abort(ticket, why) {
    const begun = this.#open.get(ticket)?.begun;
    this.#open.delete(ticket);
    if ([...this.#open.values()].every((other) => other.begun !== begun))
      begun?.aborting.abort(new DOMException(why, "AbortError"));
  }
}

/** @type {(idleMs: number) => number} Ranks a user's pages: first by focus, then by visibility, then by their last call. */
function distanceOfPerson(idleMs) {
  const page = globalThis.document;
  if (page?.hasFocus === undefined) return 0;
  const group = page.hidden ? 2 : Number(!page.hasFocus());
  return group * LONGEST_IDLE_MS + Math.min(Math.floor(idleMs) + 1, LONGEST_IDLE_MS);
}

/** @type {<T>(latest: Map<string, T>, key: string, value: T) => void} */
function rememberLatest(latest, key, value) {
  const [oldest] = latest.set(key, value).keys();
  if (latest.size > REMEMBERED_QUESTIONS) latest.delete(oldest);
}
