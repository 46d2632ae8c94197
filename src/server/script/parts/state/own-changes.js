// The changes that a page has made, until the confirmed state contains them or never will.
//
// An answered change first waits for the states of a map that came before its answer, and then for its version.

import { now } from "../common.js";
import { writeJson } from "../json.js";
import { Queue, Queues } from "../queue.js";

/**
 * @typedef {object} OwnChange
 * @property {any} change
 * @property {string} text
 * @property {number} number
 * @property {number} entriesNeeded The highest `entriesBefore` of it and all earlier ones. Infinite until all are answered.
 * @property {number} [version] The version in its answer, or -1 for none.
 * @property {number} [entriesBefore] How many states of a map came before its answer.
 * @property {number} [expectedBy] Until then, its version causes no load.
 * @property {boolean} [wasTried] True once its reducer has run.
 */

export class OwnChanges {
  /** @type {Queue<OwnChange>} */
  pending = new Queue();
  /** @type {OwnChange | undefined} The last one that the page has made. It need not be pending. */
  newest = undefined;
  /** @type {Queues<string, OwnChange>} */
  #byText = new Queues();
  /** @type {Queue<OwnChange>} The first one without an answer, and all later ones. */
  #unclear = new Queue();
  /** @type {Queue<OwnChange>} */
  #awaitingEntries = new Queue();
  /** @type {OwnChange[]} The lowest version first. */
  #awaitingVersion = [];
  /** @type {Queue<OwnChange>} Those with `expectedBy`. */
  #expected = new Queue();
  #entriesNeeded = 0;
  /** The highest known version at the last `settle`. */
  #highestVersion = -1;

  /** When the next expected change is overdue. */
  get dueAt() {
    return this.#expected.first?.expectedBy ?? Infinity;
  }

  /** @type {(change: any) => OwnChange} */
  add(change) {
    const own = { change, text: writeJson(change), number: (this.newest?.number ?? 0) + 1, entriesNeeded: Infinity };
    this.pending.add(own);
    this.#byText.add(own.text, own);
    this.#unclear.add(own);
    return (this.newest = own);
  }

  /** @type {(own: OwnChange, answer: Pick<OwnChange, "version" | "entriesBefore" | "expectedBy">) => void} */
  handleAnswer(own, answer) {
    this.#awaitingEntries.add(Object.assign(own, answer));
    if (own.expectedBy !== undefined) this.#expected.add(own);
    for (const clear of this.#unclear.leading(({ version }) => version !== undefined)) {
      this.#unclear.delete(clear);
      clear.entriesNeeded = this.#entriesNeeded = Math.max(this.#entriesNeeded, clear.entriesBefore);
    }
  }

  /** @returns {number} Stops expecting the changes that are overdue. Returns their highest version, or -1. */
  takeOverdue() {
    let highest = -1;
    for (const own of this.#expected.leading(({ expectedBy }) => expectedBy <= now())) {
      this.#expected.delete(own);
      highest = Math.max(highest, own.version);
    }
    return highest;
  }

  /**
   * Drops the changes that are confirmed, or that a load has not found.
   * @param {{ version: number, highestVersion: number, entries: number }} copy `entries` counts the states of a map that it has had.
   */
  settle({ version, highestVersion, entries }) {
    const isAwaited = (/** @type {OwnChange} */ own) =>
      version < own.version && (own.version <= highestVersion || this.#expected.has(own));
    const waiting = this.#awaitingVersion;
    // A load that lowers the highest version may affect any of them.
    const unsure = highestVersion < this.#highestVersion ? waiting.splice(0) : [];
    this.#highestVersion = highestVersion;
    while (waiting[0]?.version <= version) this.#drop(waiting.shift());
    for (const own of [...unsure, ...this.#awaitingEntries.leading(({ entriesBefore }) => entriesBefore <= entries)]) {
      this.#awaitingEntries.delete(own);
      let at = waiting.length;
      while (isAwaited(own) && waiting[at - 1]?.version > own.version) at -= 1;
      if (isAwaited(own)) waiting.splice(at, 0, own);
      else this.#drop(own);
    }
  }

  /** @type {(text: string) => boolean} */
  hasText(text) {
    return this.#byText.has(text);
  }

  /** @param {OwnChange} own */
  #drop(own) {
    this.pending.delete(own);
    this.#byText.remove(own.text, own);
    this.#expected.delete(own);
  }
}
