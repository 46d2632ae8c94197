// Connects a client's position and pushes to the browser's storage, if the application has set `persist`.

import { TimeoutError } from "../errors.js";
import { TabStorage } from "../storage.js";

const STORAGE_TIMEOUT_S = 10;

export class Persistence {
  /** @type {TabStorage | null} */
  storage = null;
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
   * Acquires a tab store, in place of the one that the page may have had. After a failure, the client continues without one.
   * @param {string} name
   * @param {string} path
   * @returns {Promise<void>}
   */
  async acquire(name, path) {
    const postman = this.#postman;
    let storage = null;
    postman.detach();
    this.release();
    try {
      this.storage = storage = new TabStorage(name, path);
      postman.awaitStorage(storage);
      const isOpen = await withStorageTimeout(storage.tryAcquire());
      // The user may have left the page, and a callback may close the client.
      if (isOpen && !storage.isReleased) postman.endStaging(storage);
      if (storage.isReleased) return;
      if (isOpen) {
        storage.store.onTakenOver = () => this.storage === storage && this.#onTakenOver();
        postman.restore(storage);
      } else this.release();
    } catch (error) {
      if (this.storage === storage) this.release();
      postman.fail(error);
    }
  }

  release() {
    const { storage } = this;
    if (storage === null) return;
    this.storage = null;
    storage.release();
    this.#postman.endStaging(storage);
  }
}

/**
 * Rejects if the storage takes too long. Counts single seconds, so that time in a frozen page does not count.
 * @type {(acquiring: Promise<boolean>) => Promise<boolean>}
 */
function withStorageTimeout(acquiring) {
  return new Promise((resolve, reject) => {
    let seconds = 0;
    const timer = setInterval(() => {
      if (++seconds < STORAGE_TIMEOUT_S) return;
      clearInterval(timer);
      reject(new TimeoutError(`the browser's storage took longer than ${STORAGE_TIMEOUT_S * 1000} ms`));
    }, 1000);
    acquiring.then(resolve, reject).then(() => clearInterval(timer));
  });
}
