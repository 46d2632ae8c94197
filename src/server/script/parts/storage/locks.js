// Locks among the pages of one origin. A lock ends with its page.

import { listen, now, randomId, sleep } from "../common.js";

// How long a page waits for objections: usually, and if the last holder has not released the lock, because it may be busy.
const ELECTION_MS = 150;
const HOLDER_MS = 3000;

/**
 * Takes a lock among this origin's tabs. Resolves to a release function, or to null if another tab holds it.
 * @param {string} name
 * @param {number} timeoutMs
 * @returns {Promise<(() => void) | null>}
 */
export function tryLock(name, timeoutMs) {
  if (globalThis.navigator?.locks !== undefined) return webLock(name, timeoutMs);
  if (globalThis.BroadcastChannel !== undefined) return electedLock(name, timeoutMs);
  return Promise.resolve(null);
}

/** @type {typeof tryLock} */
function webLock(name, timeoutMs) {
  return new Promise((resolve) => {
    const hold = (/** @type {Lock | null} */ taken) => {
      if (taken === null) return resolve(null);
      return new Promise((release) => resolve(() => release(undefined)));
    };
    const ending = new AbortController();
    // Aborting has no effect once the lock is held.
    if (timeoutMs > 0) setTimeout(() => ending.abort(), timeoutMs);
    const options = timeoutMs > 0 ? { signal: ending.signal } : { ifAvailable: true };
    navigator.locks.request(name, options, hold).catch(() => resolve(null));
  });
}

/** @type {typeof tryLock} Replaces Web Locks, which an insecure origin lacks. */
async function electedLock(name, timeoutMs) {
  const until = now() + timeoutMs;
  for (;;) {
    const release = await election(name);
    if (release !== null || now() >= until) return release;
  }
}

/**
 * Tries once to get a lock. Its holder objects to other candidates. Of two candidates at the same time, the lower id wins.
 * @type {(name: string) => ReturnType<typeof tryLock>}
 */
async function election(name) {
  const channel = new BroadcastChannel(name);
  const candidate = randomId();
  const holderKey = `exosphere.held.${name}`;
  let state = "asking";
  channel.onmessage = ({ data }) => {
    if (data.claim !== undefined && (state === "taken" || candidate < data.claim)) {
      channel.postMessage({ refused: data.claim });
    } else if (data.refused === candidate || (data.claim < candidate && state === "asking")) {
      state = "refused";
    }
  };
  channel.postMessage({ claim: candidate });
  const until = now() + HOLDER_MS;
  do await sleep(ELECTION_MS);
  while (state === "asking" && localStorage.getItem(holderKey) !== null && now() < until);
  if (state !== "asking") {
    channel.close();
    return null;
  }
  state = "taken";
  localStorage.setItem(holderKey, candidate);
  const clearHolder = () => localStorage.getItem(holderKey) === candidate && localStorage.removeItem(holderKey);
  const unlisten = listen(globalThis, { pagehide: clearHolder });
  return () => {
    clearHolder();
    unlisten();
    channel.close();
  };
}
