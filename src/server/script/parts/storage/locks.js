// Locks among the pages of one origin. A lock ends with its page.

import { randomEpoch } from "../common.js";

const ELECTION_MS = 150;

/**
 * Takes a lock among this origin's tabs. Resolves to a release function, or to null if another tab holds it.
 * @param {string} name
 * @param {number} timeoutMs
 * @returns {Promise<(() => void) | null>}
 */
export function lock(name, timeoutMs) {
  if (globalThis.navigator?.locks !== undefined) return webLock(name, timeoutMs);
  if (globalThis.BroadcastChannel !== undefined) return election(name);
  return Promise.resolve(null);
}

/** @type {typeof lock} */
function webLock(name, timeoutMs) {
  return new Promise((resolve) => {
    const hold = (/** @type {Lock | null} */ taken) => {
      if (taken === null) return resolve(null);
      return new Promise((release) => resolve(() => release(undefined)));
    };
    const ending = new AbortController();
    // Aborting has no effect once the lock is held.
    if (timeoutMs > 0) setTimeout(() => ending.abort(), timeoutMs);
    const how = timeoutMs > 0 ? { signal: ending.signal } : { ifAvailable: true };
    navigator.locks.request(name, how, hold).catch(() => resolve(null));
  });
}

/**
 * Replaces Web Locks where there are none. The tab that has the lock objects to other claims. Of two
 * claims at the same time, the lower one wins.
 * @type {(name: string) => ReturnType<typeof lock>}
 */
function election(name) {
  return new Promise((resolve) => {
    const channel = new BroadcastChannel(name);
    const claim = randomEpoch();
    let state = "asking";
    channel.onmessage = ({ data }) => {
      if (data.claim !== undefined && (state === "taken" || claim < data.claim)) {
        channel.postMessage({ refused: data.claim });
      } else if (data.refused === claim || (data.claim < claim && state === "asking")) {
        state = "refused";
      }
    };
    channel.postMessage({ claim });
    setTimeout(() => {
      if (state === "asking") {
        state = "taken";
        resolve(() => channel.close());
      } else {
        channel.close();
        resolve(null);
      }
    }, ELECTION_MS);
  });
}
