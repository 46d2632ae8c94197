// Connects what a client keeps to a slot in the browser's storage, if the application has asked for `persist`.

import { TimeoutError } from "../errors.js";
import { Slot } from "../storage.js";

const STORAGE_LIMIT_S = 10;

export class Keeper {
  /** @type {Slot | null} */
  slot = null;
  #postman;
  #onTakenOver;

  /**
   * @param {import("../postman.js").Postman} postman
   * @param {() => void} onTakenOver
   */
  constructor(postman, onTakenOver) {
    this.#postman = postman;
    this.#onTakenOver = onTakenOver;
  }

  /**
   * Takes a slot, in place of the one that the page may have had. After a failure, the client goes on without one.
   * @param {string} name
   * @param {string} path
   * @returns {Promise<void>}
   */
  async take(name, path) {
    const postman = this.#postman;
    let slot = null;
    postman.detach();
    this.leave();
    try {
      this.slot = slot = new Slot(name, path);
      postman.awaitSlot(slot);
      const isOpen = await inTime(slot.take());
      // The user may have left the page, and a callback may close the client.
      if (isOpen && !slot.isLeft) postman.endDraft(slot);
      if (slot.isLeft) return;
      if (isOpen) {
        slot.store.onTakenOver = () => this.slot === slot && this.#onTakenOver();
        postman.restore(slot);
      } else this.leave();
    } catch (error) {
      if (this.slot === slot) this.leave();
      postman.fail(error);
    }
  }

  leave() {
    const { slot } = this;
    if (slot === null) return;
    this.slot = null;
    slot.leave();
    this.#postman.endDraft(slot);
  }
}

/** @type {(taking: Promise<boolean>) => Promise<boolean>} Counts single seconds, so that the time does not run while the page is frozen. */
function inTime(taking) {
  return new Promise((resolve, reject) => {
    let seconds = 0;
    const timer = setInterval(() => {
      if (++seconds < STORAGE_LIMIT_S) return;
      clearInterval(timer);
      reject(new TimeoutError(`the browser's storage took longer than ${STORAGE_LIMIT_S * 1000} ms`));
    }, 1000);
    taking.then(resolve, reject).then(() => clearInterval(timer));
  });
}
