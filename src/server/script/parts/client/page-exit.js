// Finds the last moment of a page that the user leaves, after the application's listeners have made their calls.
//
// Listeners run in the order in which they were added, and no timer follows them. A visible page gets `pagehide` and
// `visibilitychange`, in either order, so the first event adds a listener for the second. A hidden page gets only
// `pagehide`, so that listener is added again from time to time.

import { listen } from "../common.js";

export class PageExit {
  #unlisten = () => {};
  /** Set from `pagehide` until the last moment. It fires only if the page lives on, and stays visible. */
  #timer = undefined;
  #onExit;

  /** @param {(mayReturn: boolean) => void} onExit */
  constructor(onExit) {
    this.#onExit = onExit;
  }

  start() {
    this.stop();
    this.#unlisten = listen(globalThis, { pagehide: ({ persisted }) => this.#handlePageHide(persisted) });
  }

  /** Moves behind the listeners that the application has added since. */
  moveLast() {
    if (this.#timer === undefined && globalThis.document?.hidden !== false) this.start();
  }

  stop() {
    this.#unlisten();
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  /** @param {boolean} mayReturn */
  #handlePageHide(mayReturn) {
    if (globalThis.document?.hidden !== false) {
      this.#onExit(mayReturn);
      return;
    }
    const exit = () => {
      this.start();
      this.#onExit(mayReturn);
    };
    this.stop();
    this.#unlisten = listen(globalThis, { visibilitychange: exit });
    this.#timer = setTimeout(exit);
  }
}
