// Incoming messages: the queue for the application, and duplicate detection.

import { setRecent } from "./common.js";

// How many messages may wait for the application. At the limit the client disconnects until the
// application has received them: the node sends again what was not confirmed.
const INBOX_LIMIT = 10_000;
// How many pairs of a topic and an origin are remembered, and how many causes.
const ORIGINS_LIMIT = 4096;
const CAUSES_LIMIT = 16384;
// How many causes are kept across a reload. They are written after each message.
const CAUSES_KEPT = 64;
// Two messages with one key are the same only if they were published within this time. Then the key may be used again.
const DUPLICATE_WINDOW_MS = 595_000;

/** Queues incoming items, in order, until the application has received them. */
export class Inbox {
  /** @type {{ item: any, key: string | undefined }[]} */
  #items = [];
  /** The keys of the items. Each new connection repeats the messages that wait here. */
  #keys = new Set();
  #handle;
  #onIdle;
  #isBusy = false;
  isPaused = false;

  /**
   * @param {(item: any) => Promise<unknown> | undefined} handle If it returns a promise, the next item waits for that.
   * @param {() => void} onIdle Called when the queue has become empty, or has to wait.
   */
  constructor(handle, onIdle) {
    this.#handle = handle;
    this.#onIdle = onIdle;
  }

  /** A paused inbox is never full, because only a connection ends the pause. */
  get isFull() {
    return this.#items.length >= INBOX_LIMIT && !this.isPaused;
  }

  /** True if the application has all items. */
  get isIdle() {
    return this.#items.length === 0 && !this.#isBusy;
  }

  /** @type {(item: any, key?: string) => void} */
  put(item, key) {
    if (key !== undefined && this.#keys.has(key)) return;
    this.#keys.add(key);
    this.#items.push({ item, key });
    if (!this.#isBusy) this.#deliverQueued();
  }

  /** Stops delivery to the application until the user is known. */
  pause() {
    this.isPaused = true;
  }

  resume() {
    this.isPaused = false;
    if (!this.#isBusy) this.#deliverQueued();
  }

  clear() {
    this.#items.length = 0;
    this.#keys.clear();
  }

  #deliverQueued() {
    this.#isBusy = true;
    while (this.#items.length > 0 && !this.isPaused) {
      const { item, key } = this.#items.shift();
      this.#keys.delete(key);
      const waits = this.#handle(item);
      if (waits !== undefined) {
        this.#onIdle();
        waits.then(() => this.#deliverQueued());
        return;
      }
    }
    this.#isBusy = false;
    this.#onIdle();
  }
}

/** The number of the last message for each topic and origin. The messages of one origin arrive in order. */
export class OriginProgress {
  #progress = new Map();

  constructor(entries = []) {
    this.include(entries);
  }

  /** @param {[string, number][]} entries */
  include(entries) {
    for (const [name, number] of entries) this.#progress.set(name, number);
  }

  /** Records a message. Returns false if it is not newer than the last one of its topic and origin. */
  tryAdvance(frame) {
    const { name, number } = splitId(frame);
    if (number <= (this.#progress.get(name) ?? -1)) return false;
    setRecent(this.#progress, name, number, ORIGINS_LIMIT);
    return true;
  }

  entries() {
    return [...this.#progress];
  }
}

/** @typedef {[name: string, id: string, keyed?: number | null, checksum?: number]} Cause A cause, and its first message. That has a time if the cause is a key. */

/** Detects duplicate messages. */
export class DuplicateFilter {
  #progress;
  /** @type {Map<string, Cause>} */
  #causes;
  /** For each topic and origin, the number of the first message received live. All later ones arrive live too. */
  #live = new Map();
  /** @type {Map<string, string>} For each topic that keeps its last value, the sort key of the latest one. */
  #values = new Map();

  constructor(progress = [], causes = []) {
    this.#progress = new OriginProgress(progress);
    this.#causes = new Map(causes.map((cause) => [cause[0], cause]));
  }

  isNew(frame) {
    if (!this.#progress.tryAdvance(frame)) return false;
    const { name, number } = splitId(frame);
    if (!this.#live.has(name)) setRecent(this.#live, name, number, ORIGINS_LIMIT);
    return this.isFirst(frame) && this.isLatest(frame);
  }

  /**
   * Forgets a topic's latest value. After a gap, the nodes may have lost it, and give lower sort keys to newer ones.
   * @param {string} topic
   */
  forgetValue(topic) {
    this.#values.delete(topic);
  }

  /**
   * Returns whether a history page should include this message, because it is not delivered live. If a live
   * copy is still in flight, that copy will count as a duplicate.
   */
  isOlder(frame) {
    const { name, number } = splitId(frame);
    if (number >= (this.#live.get(name) ?? Infinity)) return false;
    this.#progress.tryAdvance(frame);
    return this.isFirst(frame);
  }

  /** @type {(ids: string[], topic: string) => void} Treats all messages before these ids as duplicates. */
  skipTo(ids, topic) {
    for (const id of ids) this.#progress.tryAdvance({ id: id.replace(/\d+$/, (next) => String(Number(next) - 1)), topic });
  }

  resetLive() {
    this.#live.clear();
  }

  /** Returns whether a message is the first one with its cause. */
  isFirst({ cause, id, keyed = undefined, message = "", binary = "" }) {
    if (cause === undefined) return true;
    // A message is published twice if a node was taken for dead by mistake. Only the first one counts.
    const first = this.#causes.get(cause) ?? [cause, id, keyed, checksum(message + binary)];
    const later = (keyed ?? NaN) - (first[2] ?? NaN);
    setRecent(this.#causes, cause, later >= DUPLICATE_WINDOW_MS ? [cause, id, keyed] : first, CAUSES_LIMIT);
    return first[1] === id || Math.abs(later) >= DUPLICATE_WINDOW_MS;
  }

  /**
   * Returns whether another run of a handler has published other data in the place of this message.
   * @type {(frame: { cause?: string, keyed?: number, message?: string, binary?: string }) => boolean}
   */
  hasOtherData({ cause, keyed, message = "", binary = "" }) {
    const first = this.#causes.get(cause)?.[3];
    return keyed === undefined && first !== undefined && first !== checksum(message + binary);
  }

  /** Returns the latest causes, to be saved for the next page load. */
  causes() {
    return [...this.#causes.values()].slice(-CAUSES_KEPT);
  }

  /** @type {(frame: { topic: string, order?: string, value?: boolean }) => boolean} Returns false for a value that is known, or that a later one has overtaken. */
  isLatest({ topic, order, value }) {
    if (!value) return true;
    if (order <= this.#values.get(topic)) return false;
    setRecent(this.#values, topic, order, ORIGINS_LIMIT);
    return true;
  }
}

/** @type {(text: string) => number} Returns the FNV-1a hash of a text. */
function checksum(text) {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at += 1) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return hash;
}

/** Splits a message's id into a key for its topic and origin, and its sequence number. */
function splitId({ id, topic }) {
  const dash = id.indexOf("-");
  return { name: `${id.slice(0, dash)} ${topic}`, number: Number(id.slice(dash + 1)) };
}
