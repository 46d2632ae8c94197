// The state that a page shows: the confirmed one, with the page's pending changes on top.
//
// A new change runs one reducer. But each confirmed change moves the base, and all pending ones must run again. With many
// of them, that happens at pauses, so that it takes only a share of the page's time.

import { now } from "../common.js";

// So many pending changes always run again at once.
const FEW_CHANGES = 8;
// The pause after running them again, as a multiple of the time that it took.
const PAUSE_FACTOR = 8;

export class OptimisticState {
  version = -1;
  confirmed = undefined;
  state = undefined;
  /** Rises whenever those fields are set. */
  revision = 0;
  /** How many pending changes `state` has, and the number of the last one. */
  #count = 0;
  #last = 0;
  #pausedUntil = 0;

  /**
   * Catches up with a copy. Returns when to call this again, if it has put some of that off.
   * @param {import("./copy.js").StateCopy} copy
   * @param {(state: any, pending: import("./own-changes.js").OwnChange) => any} apply
   * @returns {number}
   */
  update({ version, confirmed, own: { pending, newest } }, apply) {
    if (version < 0) return Infinity;
    const added = pending.trailing(({ number }) => number > this.#last);
    const isOutdated =
      version !== this.version || confirmed !== this.confirmed || pending.size - added.length < this.#count;
    this.#last = newest?.number ?? 0;
    if (!isOutdated || (pending.size > FEW_CHANGES && now() < this.#pausedUntil)) {
      if (added.length > 0) this.#add(added, apply);
      return isOutdated ? this.#pausedUntil : Infinity;
    }
    const began = now();
    Object.assign(this, { version, confirmed, state: confirmed });
    this.#count = 0;
    this.#add([...pending], apply);
    this.#pausedUntil = now() + PAUSE_FACTOR * (now() - began);
    return Infinity;
  }

  /** @type {(changes: import("./own-changes.js").OwnChange[], apply: (state: any, pending: any) => any) => void} */
  #add(changes, apply) {
    this.#count += changes.length;
    this.revision += 1;
    for (const pending of changes) this.state = apply(this.state, pending);
  }
}
