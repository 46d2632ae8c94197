// Answers the node's marks. A mark is confirmed for a topic once the listeners have had all that came before it.

import { Deferred } from "../common.js";

// How long a mark waits for listeners. Then it is confirmed for the other topics, and the node pauses theirs.
const MARK_WAIT_MS = 100;
// How many topics a confirmation can leave out.
export const EXCEPT_LIMIT = 128;

/** Confirms the latest mark of a connection. Each frame replaces those before it, so a POST needs only the last. */
export class Confirmer {
  /** @type {{ number: number, isOverdue: boolean, sent?: string } | null} The mark, until it is fully confirmed. */
  #mark = null;
  /** @type {string[]} The topics that the last confirmation has left out. No mark waits for them again. */
  #behind = [];
  #timer = undefined;
  /** @type {Deferred | undefined} */
  #answered = undefined;
  #owedTopics;
  #send;

  /**
   * @param {() => string[]} owedTopics Returns the topics with undelivered frames from before the mark.
   * @param {(text: string) => void} send
   */
  constructor(owedTopics, send) {
    this.#owedTopics = owedTopics;
    this.#send = send;
  }

  /** The number of the mark that listeners hold up, if any. */
  get openMark() {
    return this.#mark?.number;
  }

  /** Resolves once the mark has had its first confirmation, or is forgotten. */
  get answered() {
    return this.#answered?.promise;
  }

  /** The topics that the node was last asked to pause. */
  get paused() {
    return pausable(this.#behind);
  }

  /** @param {number} number */
  handleMark(number) {
    this.forgetMark();
    this.#mark = { number, isOverdue: false };
    this.#answered = new Deferred();
  }

  forgetMark() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    this.#mark = null;
    this.#answered?.resolve();
  }

  /** Sends the confirmation that is due, if any. */
  advance() {
    const mark = this.#mark;
    if (mark === null) return;
    const owed = this.#owedTopics();
    if (!mark.isOverdue && owed.some((topic) => !this.#behind.includes(topic))) {
      this.#timer ??= setTimeout(() => {
        mark.isOverdue = true;
        this.advance();
      }, MARK_WAIT_MS);
      return;
    }
    this.#behind = owed;
    if (owed.length === 0) this.forgetMark();
    const text = JSON.stringify(confirmationOf(mark.number, owed));
    if (text !== mark.sent) this.#send(text);
    mark.sent = text;
    this.#answered.resolve();
  }
}

/** @type {(mark: number, owed: string[]) => object} A partial confirmation has 0 in place of its mark. */
function confirmationOf(mark, owed) {
  if (owed.length === 0) return { confirm: mark };
  const except = pausable(owed);
  return except.length === owed.length ? { confirm: 0, mark, except } : { confirm: 0, except };
}

/** @type {(topics: string[]) => string[]} Leaves out the session's own topic, which carries all channels' answers. */
function pausable(topics) {
  return topics.filter((topic) => !topic.startsWith("~")).slice(0, EXCEPT_LIMIT);
}
