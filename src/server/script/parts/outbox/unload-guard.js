// Lets the browser ask the user before it unloads a page that would lose pushes.

import { listen } from "../common.js";

/** Listens to `beforeunload` only while there are such pushes, because that keeps a page out of some browsers' back/forward cache. */
export class UnloadGuard {
  #unsaved = new Set();
  /** @type {(() => void) | null} */
  #unlisten = null;

  /** @param {object} push A push that is neither acknowledged nor saved. */
  add(push) {
    this.#unsaved.add(push);
    this.#unlisten ??= listen(globalThis, { beforeunload: askBeforeUnload });
  }

  /** @param {object} push */
  delete(push) {
    if (!this.#unsaved.delete(push) || this.#unsaved.size > 0) return;
    this.#unlisten();
    this.#unlisten = null;
  }
}

/** @param {BeforeUnloadEvent} event */
function askBeforeUnload(event) {
  event.preventDefault();
  // Chrome and Edge before 119 ask only if this is set.
  event.returnValue = true;
}
