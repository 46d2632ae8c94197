// Answers the questions that the server asks a device. `message/question.rs` describes the two rounds.

import { now, randomId } from "./common.js";
import { parseOrText } from "./json.js";

// How many tickets and how many answers are remembered. At the limit, the oldest is forgotten.
const REMEMBERED_QUESTIONS = 4096;

/**
 * @typedef {{ run: (data: any, info: { id: string }) => unknown, isActive: () => boolean }} AnswerFunction
 * @typedef {{ ticket: string, id: string, withinMs: number, data: any }} SecondRound
 */

/** A client's functions for questions, and what it has promised and answered. */
export class Answering {
  /** @type {Map<string, AnswerFunction>} */
  #functions = new Map();
  /** @type {Map<string, { run: AnswerFunction["run"], at: number, atWallClock: number }>} The offers that were accepted. */
  #tickets = new Map();
  /** @type {Map<string, { id: string, answer: Promise<unknown> }>} The questions that have begun, by their ids without the checksums. */
  #begun = new Map();

  /** @type {(name: string, added: AnswerFunction) => () => void} Sets the function of a question. Returns one that removes it. */
  add(name, added) {
    if (typeof name !== "string" || typeof added.run !== "function")
      throw new TypeError('`answer` needs a name and a function, such as ("stop", (data) => ...)');
    this.#functions.set(name, added);
    return () => void (this.#functions.get(name) === added && this.#functions.delete(name));
  }

  /**
   * Handles a message, if it is a round of a question. The promise has the reply, or undefined if there is none.
   * @type {(message: unknown) => Promise<unknown> | undefined}
   */
  reply(message) {
    const { "exosphere:offer": offer, "exosphere:begin": begin } = parseOrText(message) ?? {};
    if (offer !== undefined) return Promise.resolve(this.#accept(offer));
    return begin === undefined ? undefined : this.#begin(begin);
  }

  /** @type {(name: string) => unknown} */
  #accept(name) {
    const known = this.#functions.get(name);
    if (!known?.isActive()) return "unknown";
    const ticket = randomId();
    rememberLatest(this.#tickets, ticket, { run: known.run, at: now(), atWallClock: Date.now() });
    return { ticket };
  }

  /** @type {(round: SecondRound) => Promise<unknown>} Runs the function if it is still in time. */
  async #begin({ ticket, id, withinMs, data }) {
    const accepted = this.#tickets.get(ticket);
    // An earlier page load may have used the ticket.
    if (!this.#tickets.delete(ticket)) return undefined;
    const { run, at, atWallClock } = accepted;
    const place = id.slice(0, id.lastIndexOf("."));
    if (!this.#begun.has(place)) {
      // The monotonic clock may stop while the system sleeps, and the wall clock may go back.
      if (Math.max(now() - at, Date.now() - atWallClock) >= withinMs) return "late";
      rememberLatest(this.#begun, place, { id, answer: new Promise((resolve) => resolve(run(data, { id }))) });
    }
    const begun = this.#begun.get(place);
    return begun.id === id ? { answer: (await begun.answer) ?? null } : "otherData";
  }
}

/** @type {<T>(latest: Map<string, T>, key: string, value: T) => void} */
function rememberLatest(latest, key, value) {
  const [oldest] = latest.set(key, value).keys();
  if (latest.size > REMEMBERED_QUESTIONS) latest.delete(oldest);
}
