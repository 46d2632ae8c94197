// Named events and calls. On the wire, both are the text `["name", data]`.

import { fromUtf8, toUtf8 } from "./common.js";
import { parseOrText, writeJson } from "./json.js";

const MAX_CALL_KEY_BYTES = 128;

/**
 * @typedef {object} NamedEvent
 * @property {string} name
 * @property {any} data
 * @property {number} [version] The version of the shared state, if the event is a change.
 *
 * @typedef {(error: any) => undefined} ErrorReporter Reports what a callback has thrown.
 */

/** The listeners that `on` has added to one channel or shared state. */
export class EventListeners {
  /** @type {Set<{ name: string, listener: Function, wait: RemovableWait }>} */
  #all = new Set();
  #onEventWait = new RemovableWait();
  #options;

  /** @param {{ onEvent?: (event: NamedEvent, info: object) => unknown }} options Hooks and shared states receive all events through `onEvent`. */
  constructor(options) {
    this.#options = options;
  }

  get isEmpty() {
    return this.#all.size === 0 && this.#options.onEvent === undefined;
  }

  /** @type {(name: string, listener: Function) => () => void} Returns a function that removes the listener. */
  add(name, listener) {
    checkName(name);
    if (typeof listener !== "function") throw new TypeError(`the listener of "${name}" is not a function`);
    const entry = { name, listener, wait: new RemovableWait() };
    this.#all.add(entry);
    return () => {
      this.#all.delete(entry);
      entry.wait.remove();
    };
  }

  clear() {
    for (const { wait } of this.#all) wait.remove();
    this.#onEventWait.remove();
    this.#all.clear();
    this.#options = {};
  }

  /**
   * Calls the listeners of an event. Returns a promise if a listener does.
   * @type {(event: NamedEvent, info: { id?: string }, fail: ErrorReporter) => Promise<unknown> | undefined}
   */
  emit(event, info, fail) {
    const { name, data, version } = event;
    const fullInfo = version === undefined ? info : { ...info, version };
    const entries = [...this.#all].filter((entry) => entry.name === name);
    /** @type {(wait: RemovableWait, result: unknown) => unknown} Nothing waits for a fleeting event. */
    const follow = (wait, result) => (info.id === undefined ? result : wait.follow(result, fail));
    const onEvent = () => follow(this.#onEventWait, this.#options.onEvent?.(event, fullInfo));
    // A listener may remove a later one.
    const named = entries.map(
      ({ listener, wait }) =>
        () =>
          wait.isRemoved || follow(wait, listener(data, fullInfo)),
    );
    return callEach([onEvent, ...named], [], fail);
  }
}

/** The wait for the latest promise of one callback. It ends when the callback is removed. */
export class RemovableWait {
  isRemoved = false;
  #release = () => {};

  /**
   * Returns a promise if the callback's result is one. `failLate` gets a rejection that comes after the removal.
   * @type {(result: any, failLate: ErrorReporter) => Promise<unknown> | undefined}
   */
  follow(result, failLate) {
    if (typeof result?.then !== "function") return undefined;
    return new Promise((resolve, reject) => {
      result.then(resolve, (/** @type {any} */ error) => (this.isRemoved ? failLate(error) : reject(error)));
      this.#release = () => resolve(undefined);
      if (this.isRemoved) this.#release();
    });
  }

  remove() {
    this.isRemoved = true;
    this.#release();
  }
}

/** @type {(message: unknown) => NamedEvent[]} Returns the event that a message is, or the forms of its change. */
export function readEvents(message) {
  const value = parseOrText(message);
  if (!Number.isSafeInteger(value?.version)) return [eventOf(value)].filter(Boolean);
  return formsOf(value.change).map((event) => ({ ...event, version: value.version }));
}

/** @type {(change: any) => NamedEvent[]} Returns a change as an event, and then the event that replaces that, if it has one. */
export function formsOf(change) {
  return [eventOf(change), eventOf(change?.[2])].filter(Boolean);
}

/** @type {(value: unknown) => NamedEvent | null} */
export function eventOf(value) {
  return Array.isArray(value) && typeof value[0] === "string" ? { name: value[0], data: value[1] ?? null } : null;
}

/** @type {(name: string, data: unknown, key?: string) => string} Returns the text of a call. */
export function writeCall(name, data, key) {
  checkName(name);
  if (key === undefined) return writeJson([name, data]);
  const bytes = toUtf8(typeof key === "string" ? key : "");
  // Half of a surrogate pair does not survive UTF-8.
  if (bytes.length === 0 || bytes.length > MAX_CALL_KEY_BYTES || fromUtf8(bytes) !== key) {
    throw new TypeError(`a call's key is a text of 1 to ${MAX_CALL_KEY_BYTES} bytes`);
  }
  return writeJson([name, data, { key }]);
}

/** @type {(call: string, until: number) => string} Adds a deadline to the text of a call. */
export function addDeadline(call, until) {
  return `${call.slice(0, -1)},{"until":${until}}]`;
}

/**
 * Calls all callbacks, even if one throws. Returns a promise if any of them does.
 * @param {(Function | undefined)[]} callbacks
 * @param {any[]} args
 * @param {ErrorReporter} fail
 * @returns {Promise<unknown> | undefined}
 */
export function callEach(callbacks, args, fail) {
  const waits = callbacks.map((callback) => {
    try {
      return callback?.(...args)?.then?.(null, fail);
    } catch (error) {
      return fail(error);
    }
  });
  return allOf(waits);
}

/** @type {ErrorReporter} */
export function logError(error) {
  return void console.error("exosphere:", error);
}

/** @type {(waits: unknown[]) => Promise<unknown> | undefined} Returns a promise only if there is something to wait for. */
export function allOf(waits) {
  return waits.some(Boolean) ? Promise.all(waits) : undefined;
}

/** @param {unknown} name */
function checkName(name) {
  if (typeof name !== "string") throw new TypeError('a call or an event needs a name, such as "say"');
}
