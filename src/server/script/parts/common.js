// Shared helpers: message encoding, random ids, events and time.

import { TimeoutError } from "./errors.js";
import { writeJson } from "./json.js";

// The longest frame that a node accepts, in bytes.
const FRAME_LIMIT_BYTES = 1 << 20;
// How much longer a timeout is for each character that is sent. So a network of 4 KB a second is fast enough.
export const MS_PER_CHARACTER = 0.25;
// How much a timeout grows when it first expires, how much at most, and how long the extension lasts.
const FIRST_EXTRA_MS = 15_000;
const LONGEST_EXTRA_MS = 480_000;
const GROWN_FOR_MS = 600_000;
// A transfer that lasts longer than this delays what is behind it. The connection counts as busy for a while after its last piece.
const BACKLOG_MS = 500;
const BUSY_MS = 5000;
const BASE64 = toUtf8("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/");

/** A timeout that grows each time that it expires, so that an operation that is only slow succeeds in the end. */
export class AdaptiveTimeout {
  #ms;
  #extra = 0;
  #until = 0;

  /** @param {number} ms */
  constructor(ms) {
    this.#ms = ms;
  }

  get ms() {
    if (now() > this.#until) this.#extra = 0;
    return this.#ms + this.#extra;
  }

  grow() {
    this.#extra = Math.min(LONGEST_EXTRA_MS, (this.ms - this.#ms) * 2 || FIRST_EXTRA_MS);
    this.#until = now() + GROWN_FOR_MS + this.#extra;
  }

  /** Removes the extension, because the network has turned out not to be slow. */
  reset() {
    this.#extra = 0;
  }
}

/**
 * Detects that the connection is busy with a long frame, or with a backlog of messages. What waits behind those is not late.
 * Busy topics on a fast network do not count, because a mark follows their messages soon.
 */
export class TransferProgress {
  /** When a long transfer has last advanced. */
  at = -Infinity;
  /** @type {number | undefined} */
  #since = undefined;

  get isBusy() {
    return now() - this.at < BUSY_MS;
  }

  advance() {
    this.#since ??= now();
    if (now() - this.#since > BACKLOG_MS) this.at = now();
  }

  finish() {
    this.#since = undefined;
  }
}

/** A promise that nobody has to await. */
export class Deferred {
  /** @type {(value?: any) => void} */
  resolve;
  /** @type {(why: Error) => void} */
  reject;
  /** @type {Promise<void>} */
  promise = new Promise((resolve, reject) => Object.assign(this, { resolve, reject }));

  constructor() {
    this.promise.catch(() => {});
  }
}

/** @type {(message: any) => string} Returns the field of a frame that carries a message. */
export function writeBody(message) {
  const bytes = binaryOf(message);
  if (bytes !== null) return `"binary":"${toBase64(bytes)}"`;
  const json = writeMessage(message);
  // A node takes the value null for a missing field.
  return `"message":${json === "null" ? '"null"' : json}`;
}

/** @type {(message: any) => number} Returns how many characters a message adds to its frame. */
export function bodyLength(message) {
  const bytes = binaryOf(message);
  return bytes === null ? writeMessage(message).length : base64Length(bytes);
}

/** @type {(message: any) => string} Returns the JSON of a message. Throws if it has none. */
export function writeMessage(message) {
  const json = writeJson(message);
  if (json === undefined) throw new TypeError("a message is text, bytes, or JSON");
  return json;
}

/** @type {(message: any) => Uint8Array | null} Returns the bytes of a binary message, or null for any other. */
export function binaryOf(message) {
  if (message instanceof ArrayBuffer) return new Uint8Array(message);
  return ArrayBuffer.isView(message) ? new Uint8Array(message.buffer, message.byteOffset, message.byteLength) : null;
}

/** @type {(limit: number, least: number) => number} Caps the size of a page of history. Throws if it is invalid. */
export function pageSize(limit, least) {
  const size = limit > 1000 ? 1000 : limit;
  if (!Number.isInteger(size) || size < least) throw new RangeError(`a history has ${least} to 1000 messages`);
  return size;
}

/** @type {(value: unknown) => boolean} */
export function isObject(value) {
  return typeof value === "object" && value !== null;
}

export function isTooLong(text) {
  // A character has at most three bytes.
  if (3 * text.length <= FRAME_LIMIT_BYTES) return false;
  return text.length > FRAME_LIMIT_BYTES || toUtf8(text).length > FRAME_LIMIT_BYTES;
}

export function readMessage({ message, binary }) {
  return binary === undefined ? message : fromBase64(binary);
}

/** @type {(text: string) => Uint8Array} Encodes text as UTF-8, also in Jest's jsdom, which has no `TextEncoder`. */
export function toUtf8(text) {
  if (typeof TextEncoder !== "undefined") return new TextEncoder().encode(text);
  const letters = encodeURIComponent(text).replace(/%(..)/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
  return Uint8Array.from(letters, (letter) => letter.charCodeAt(0));
}

/** @type {(bytes: Uint8Array) => string} */
export function fromUtf8(bytes) {
  if (typeof TextDecoder !== "undefined") return new TextDecoder().decode(bytes);
  return decodeURIComponent(Array.from(bytes, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join(""));
}

/** @type {(bytes: Uint8Array) => string} `btoa` needs the bytes as a string, and making that takes several times as long. */
function toBase64(bytes) {
  const letters = new Uint8Array(base64Length(bytes));
  for (let from = 0, to = 0; from < bytes.length; from += 3, to += 4) {
    const bits = (bytes[from] << 16) | (bytes[from + 1] << 8) | bytes[from + 2];
    letters[to] = BASE64[bits >> 18];
    letters[to + 1] = BASE64[(bits >> 12) & 63];
    letters[to + 2] = BASE64[(bits >> 6) & 63];
    letters[to + 3] = BASE64[bits & 63];
  }
  return fromUtf8(letters.fill("=".charCodeAt(0), Math.ceil((4 * bytes.length) / 3)));
}

/** @type {(bytes: Uint8Array) => number} */
function base64Length(bytes) {
  return 4 * Math.ceil(bytes.length / 3);
}

/** @type {(text: string) => Uint8Array} */
function fromBase64(text) {
  const letters = atob(text);
  const bytes = new Uint8Array(letters.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = letters.charCodeAt(at);
  return bytes;
}

/** Returns 64 random bits as hex, such as the run id that prefixes push keys. */
export function randomId() {
  // They are no secret, so a runtime without `crypto` will do.
  const empty = new Uint8Array(8);
  const bytes = globalThis.crypto?.getRandomValues?.(empty) ?? empty.map(() => Math.random() * 256);
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** @type {<K, V>(map: Map<K, V>, key: K, value: V, limit: number) => void} Sets an entry. Beyond `limit`, evicts the one that was set longest ago. */
export function setRecent(map, key, value, limit) {
  map.delete(key);
  map.set(key, value);
  if (map.size > limit) map.delete(map.keys().next().value);
}

export function listen(target, listeners) {
  const pairs = Object.entries(listeners);
  for (const [name, listener] of pairs) target.addEventListener?.(name, listener);
  return () => pairs.forEach(([name, listener]) => target.removeEventListener?.(name, listener));
}

/** @type {(callback: () => void, ms: number) => any} Sets a timer. `setTimeout` alone fires at once for a very long delay, such as Infinity. */
export function setLongTimeout(callback, ms) {
  return setTimeout(callback, Math.min(ms, 2 ** 31 - 1));
}

export function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/**
 * Waits for a value, or rejects with a `TimeoutError` that names `what`.
 * @template T
 * @param {T | Promise<T>} value
 * @param {number} ms
 * @param {string} what
 * @param {any[]} [timers] Gets the timer, so that the caller can cancel it.
 * @returns {Promise<T>}
 */
export function withTimeout(value, ms, what, timers = []) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new TimeoutError(`${what} took longer than ${ms} ms`)), ms);
    timers.push(timer);
    Promise.resolve(value)
      .then(resolve, reject)
      .then(() => clearTimeout(timer));
  });
}

export function now() {
  return performance.now();
}
