// Answers the questions that the server asks a device. `message/question.rs` describes the two rounds.

import { now, randomId, setLongTimeout } from "./common.js";
import { parseOrText } from "./json.js";

// How many tickets and how many answers are remembered. At the limit, the oldest is forgotten.
const REMEMBERED_QUESTIONS = 4096;

/**
 * @typedef {{ run: (data: any, info: import("../exosphere.js").QuestionInfo) => unknown, isActive: () => boolean }} AnswerFunction
 * @typedef {{ ticket: string, id: string, withinMs: number, data: any, withdrawn?: boolean }} SecondRound
 * @typedef {{ run: AnswerFunction["run"], at: number, atWallClock: number, isUsed?: boolean }} Ticket An offer that was accepted.
 * @typedef {{ id: string, answer: Promise<unknown>, aborting: AbortController }} BegunQuestion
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

  /** @returns {string[]} Aborts all open questions, because the page or its session ends. Returns the ids for replies. */
  abandon() {
    const open = [...this.#open];
    for (const [ticket] of open) this.#abort(ticket, "the question can no longer be answered");
    return open.map(([, { askId }]) => askId);
  }

  /** @type {(name: string) => unknown} */
  #accept(name) {
    const known = this.#functions.get(name);
    if (!known?.isActive()) return "unknown";
    const ticket = randomId();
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
    // A node that has died withdraws nothing.
    const timer = setLongTimeout(() => this.#abort(ticket, "the question's time is over"), withinMs);
    timer.unref?.();
    try {
      const answer = (await begun.answer) ?? null;
      return this.#open.has(ticket) ? { answer } : undefined;
    } catch (error) {
      if (this.#open.has(ticket)) throw error;
      return undefined;
    } finally {
      clearTimeout(timer);
      this.#open.delete(ticket);
    }
  }

  /** @type {(ticket: string, why: string) => void} Ends a second round. Its function goes on if a later run has asked again. */
  #abort(ticket, why) {
    const begun = this.#open.get(ticket)?.begun;
    this.#open.delete(ticket);
    if ([...this.#open.values()].every((other) => other.begun !== begun))
      begun?.aborting.abort(new DOMException(why, "AbortError"));
  }
}

/** @type {<T>(latest: Map<string, T>, key: string, value: T) => void} */
function rememberLatest(latest, key, value) {
  const [oldest] = latest.set(key, value).keys();
  if (latest.size > REMEMBERED_QUESTIONS) latest.delete(oldest);
}
