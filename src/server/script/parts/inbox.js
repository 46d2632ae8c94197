// Incoming messages: a queue for each channel, and duplicate detection.

import { setRecent } from "./common.js";
import { EXCEPT_LIMIT } from "./inbox/confirmer.js";

// How many frames, and how many characters, may wait for one channel. At the limit, the channel drops what else the
// connection brings, and does not confirm it. Once it has caught up, a new connection brings that again.
const LANE_LIMIT = 10_000;
const LANE_LENGTH_LIMIT = 1 << 24;
// How many pairs of a topic and an origin are remembered, and how many causes.
const ORIGINS_LIMIT = 4096;
const CAUSES_LIMIT = 16384;
// How many causes are kept across a reload. They are written after each message.
const CAUSES_KEPT = 64;
// Two messages with one key are the same only if they were published within this time. Then the key may be used again.
const DUPLICATE_WINDOW_MS = 595_000;

/**
 * @typedef {import("./channel.js").Channel} Recipient
 * @typedef {{ frame: any, segment: import("./channel.js").Segment }} Arrival A frame, and its channel's segment then.
 */

/** Queues messages and gaps until the application has had them. No channel waits for another. */
export class Inbox {
  /** @type {Map<Recipient, Lane>} The channels that are behind. */
  #lanes = new Map();
  #onProgress;
  isPaused = false;

  /** @param {() => void} onProgress Called when a channel has caught up, or has to wait. */
  constructor(onProgress) {
    this.#onProgress = onProgress;
  }

  /** True if the application has had all frames. */
  get isIdle() {
    return this.#lanes.size === 0;
  }

  /** True if a channel has room again for the frames that it has dropped. */
  get needsRepeat() {
    return [...this.#lanes.values()].some((lane) => lane.hasDropped && lane.size === 0);
  }

  /** The topics of the channels that have not had all frames before the last mark. */
  get owedTopics() {
    return [...this.#lanes.values()].flatMap(({ owed, topics }) => (owed > 0 ? [...topics] : []));
  }

  /** @type {(topic: string) => boolean} */
  isBehindIn(topic) {
    return [...this.#lanes.values()].some(({ topics }) => topics.has(topic));
  }

  /** @type {(channel: Recipient) => boolean} */
  isOwed(channel) {
    return this.#lanes.get(channel)?.owed > 0;
  }

  /** @type {(channel: Recipient) => boolean} */
  hasDropped(channel) {
    return this.#lanes.get(channel)?.hasDropped ?? false;
  }

  /** @type {(channel: Recipient, frame: any) => void} */
  put(channel, frame) {
    const lane = this.#laneOf(channel);
    lane.offer({ frame, segment: channel.segment });
    this.#deliverQueued(channel, lane);
  }

  /** @type {(channel: Recipient, frames: any[]) => void} Queues frames that came for another channel at first. */
  forward(channel, frames) {
    if (frames.length === 0) return;
    const lane = this.#laneOf(channel);
    for (const frame of frames) lane.offer({ frame, segment: channel.segment });
    // They may have come before the mark.
    lane.handleMark();
    this.#deliverQueued(channel, lane);
  }

  /** @type {(channel: Recipient, isWanted: (arrival: Arrival) => boolean) => Arrival[]} Removes waiting frames. */
  take(channel, isWanted) {
    return this.#lanes.get(channel)?.take(isWanted) ?? [];
  }

  handleMark() {
    for (const lane of this.#lanes.values()) lane.handleMark();
  }

  /** Handles the end of a connection. The next one repeats all that was not confirmed. */
  handleLoss() {
    for (const [channel, lane] of this.#lanes) {
      lane.hasDropped = false;
      if (lane.size === 0) this.#lanes.delete(channel);
    }
  }

  /** Stops delivery to the application until the user is known. */
  pause() {
    this.isPaused = true;
  }

  resume() {
    this.isPaused = false;
    for (const [channel, lane] of [...this.#lanes]) this.#deliverQueued(channel, lane);
  }

  clear() {
    this.#lanes.clear();
  }

  /** @type {(channel: Recipient) => Lane} */
  #laneOf(channel) {
    if (!this.#lanes.has(channel)) this.#lanes.set(channel, new Lane());
    return this.#lanes.get(channel);
  }

  /** @type {(channel: Recipient, lane: Lane) => void} */
  #deliverQueued(channel, lane) {
    if (lane.isBusy) return;
    const isCurrent = () => this.#lanes.get(channel) === lane;
    while (isCurrent() && lane.size > 0 && !lane.isBusy && !this.isPaused) {
      const { frame, segment } = lane.begin();
      const waits = channel.handle(frame, segment);
      if (waits === undefined) lane.finish();
      waits?.then(() => {
        lane.finish();
        this.#deliverQueued(channel, lane);
      });
    }
    if (isCurrent() && lane.size === 0 && !lane.hasDropped) this.#lanes.delete(channel);
    this.#onProgress();
  }
}

/** The frames that wait for one channel. */
class Lane {
  /** @type {Set<string>} The topics of its frames. Only the client's own path has many. */
  topics = new Set();
  /** How many of its frames came before the last mark. Infinite if one of those was dropped. */
  owed = 0;
  /** True while the channel's listeners have a frame. */
  isBusy = false;
  hasDropped = false;
  /** @type {Map<unknown, Arrival>} In order, and by key, because each new connection repeats what waits here. */
  #waiting = new Map();
  #length = 0;

  get size() {
    return this.#waiting.size + Number(this.isBusy);
  }

  /** @param {Arrival} arrival */
  offer(arrival) {
    const { frame } = arrival;
    const key = frame.id === undefined ? frame : `${frame.id} ${frame.topic}`;
    if (this.#waiting.has(key)) return;
    if (this.topics.size <= EXCEPT_LIMIT) this.topics.add(frame.topic ?? frame.gap);
    this.hasDropped ||= this.size >= LANE_LIMIT || this.#length >= LANE_LENGTH_LIMIT;
    if (this.hasDropped) return;
    this.#waiting.set(key, arrival);
    this.#length += lengthOf(frame);
  }

  handleMark() {
    this.owed = this.hasDropped ? Infinity : this.size;
  }

  /** @returns {Arrival} */
  begin() {
    this.isBusy = true;
    return this.#remove(this.#waiting.keys().next().value);
  }

  finish() {
    this.isBusy = false;
    this.owed = Math.max(0, this.owed - 1);
  }

  /** @type {(isWanted: (arrival: Arrival) => boolean) => Arrival[]} */
  take(isWanted) {
    return [...this.#waiting].filter(([, arrival]) => isWanted(arrival)).map(([key]) => this.#remove(key));
  }

  /** @type {(key: unknown) => Arrival} */
  #remove(key) {
    const arrival = this.#waiting.get(key);
    this.#waiting.delete(key);
    this.#length -= lengthOf(arrival.frame);
    return arrival;
  }
}

/** @type {(frame: { message?: string, binary?: string }) => number} */
function lengthOf({ message, binary }) {
  return (message ?? binary)?.length ?? 0;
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
  /** @type {Map<string, Cause>} The latest of those. A page with `persist` reads them after each message. */
  #latestCauses;
  /** For each topic and origin, the number of the first message received live. All later ones arrive live too. */
  #live = new Map();
  /** @type {Map<string, string>} For each topic that keeps its last value, the sort key of the latest one. */
  #values = new Map();

  constructor(progress = [], causes = []) {
    this.#progress = new OriginProgress(progress);
    this.#causes = new Map(causes.map((cause) => [cause[0], cause]));
    this.#latestCauses = new Map(this.#causes);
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
    for (const id of ids)
      this.#progress.tryAdvance({ id: id.replace(/\d+$/, (next) => String(Number(next) - 1)), topic });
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
    /** @type {Cause} */
    const kept = later >= DUPLICATE_WINDOW_MS ? [cause, id, keyed] : first;
    setRecent(this.#causes, cause, kept, CAUSES_LIMIT);
    setRecent(this.#latestCauses, cause, kept, CAUSES_KEPT);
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
    return [...this.#latestCauses.values()];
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
