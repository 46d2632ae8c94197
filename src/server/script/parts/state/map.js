// One user's copy of a map. `client/state/map_copy.rs` has the same rules.
//
// Of each key, the write with the highest order wins, in whatever order events and loads arrive. A load contains all
// that the client had received when it began, so it replaces those writes.
//
// A table is followed in the same way, with two more rules. The writes of a transaction are merged together. And a load
// contains all writes up to its floor, so those are ignored.

import { Deferred, now } from "../common.js";
import { eventOf } from "../events.js";

// The least time between two states, for each key. A state is a whole copy, so a large one comes less often.
const PAUSE_PER_KEY_MS = 0.01;
// So many new keys of one state are put into their places one by one. For more, it is faster to sort all.
const FEW_KEYS = 64;

/** @typedef {{ key: string, order: string, value?: any, isRecent: boolean }} MapWrite A removal has no value. A recent write has arrived since the last load began. */

export class MapCopy {
  /** False until a load has shown that the state is a map. */
  isLoaded = false;
  /** @type {Map<string, MapWrite>} The entries, and the removals since the last checksum. */
  #writes = new Map();
  /** @type {MapWrite[]} The same writes. They are in the order of their keys, unless `#inserted` is beyond `FEW_KEYS`. */
  #sorted = [];
  /** How many new keys since the last state did not belong at the end. */
  #inserted = 0;
  /** @type {MapWrite[]} The writes that wait for the last one of their transaction. */
  #held = [];
  /** The order up to which the latest load contains all writes. It is empty unless that load was of a table. */
  #floor = "";
  /**
   * How far a table has recovered from a gap. The writes after a gap may be only the end of a transaction. So they are
   * dropped until a load begins, and not shown until it ends.
   * @type {"whole" | "awaitsLoad" | "loading"}
   */
  #recovery = "whole";
  #isChanged = false;
  #pausedUntil = 0;
  /** @type {Deferred | null} */
  #showing = null;

  /** When the changed entries are due to be shown. */
  get stateDueAt() {
    return this.isLoaded && this.#isChanged && this.#recovery === "whole" ? this.#pausedUntil : Infinity;
  }

  /** @returns {Promise<void> | undefined} Resolves once the entries that have changed so far are shown. */
  untilShown() {
    return this.stateDueAt === Infinity ? undefined : (this.#showing ??= new Deferred()).promise;
  }

  /** Lets those go on who wait for changed entries. */
  release() {
    this.#showing?.resolve();
    this.#showing = null;
  }

  /** @type {(message: unknown) => boolean} Returns false unless the message is a write or a removal. */
  tryHandleEvent(message) {
    const { name, data } = eventOf(message) ?? {};
    if (!["map:set", "map:remove"].includes(name) || typeof data?.order !== "string") return false;
    if (this.#recovery === "awaitsLoad" || data.order <= this.#floor) return true;
    const write = { key: data.key, order: data.order, value: data.value, isRecent: true };
    if (data.more === true) this.#held.push(write);
    else this.#endTransaction(write);
    return true;
  }

  /** Drops the held writes after a gap or a reset. A load must follow, and a table shows nothing new until then. */
  handleGap() {
    const mayBeTable = !this.isLoaded || this.#floor !== "" || this.#held.length > 0 || this.#recovery === "loading";
    this.#held = [];
    if (!mayBeTable) return;
    this.#recovery = "awaitsLoad";
    this.release();
  }

  beginLoad() {
    if (this.#recovery === "awaitsLoad") this.#recovery = "loading";
    for (const write of this.#writes.values()) write.isRecent = false;
  }

  /** @param {import("./copy.js").Loaded} loaded A deploy may have turned the state into a map, or back. */
  handleLoaded({ state, orders, floor = "" }) {
    const before = this.#writes;
    if (state === undefined) return;
    this.isLoaded = orders !== undefined;
    if (this.#recovery === "loading") this.#recovery = "whole";
    this.#floor = floor;
    this.#held = this.#held.filter(({ order }) => order > floor);
    this.release();
    this.#writes = new Map();
    this.#sorted = [];
    for (const key in orders) {
      const order = orders[key];
      const known = before.get(key);
      // A value that has not changed stays the same object, so that a page need not draw it again.
      this.#add({ key, order, value: known?.order === order ? known.value : state[key], isRecent: false });
    }
    for (const write of before.values()) if (write.isRecent && write.order > floor) this.#merge(write);
  }

  /**
   * Returns false if the entries lack the node's checksum. If they have it, forgets the removals. Ignores a checksum
   * that arrives within a transaction.
   * @type {(checksum: number) => boolean}
   */
  tryConfirm(checksum) {
    if (this.#held.length > 0) return true;
    let own = 0;
    for (const { order, value } of this.#writes.values()) if (value !== undefined) own ^= hashOfOrder(order);
    if (own >>> 0 !== checksum) return false;
    for (const [key, { value }] of this.#writes) if (value === undefined) this.#writes.delete(key);
    this.#sorted = this.#sorted.filter(({ value }) => value !== undefined);
    return true;
  }

  /** @returns {Record<string, any>} The entries in the order of their keys. They count as shown now. */
  takeState() {
    if (this.#inserted > FEW_KEYS) this.#sorted.sort((one, other) => (one.key < other.key ? -1 : 1));
    this.#inserted = 0;
    this.#isChanged = false;
    this.release();
    this.#pausedUntil = now() + Math.floor(PAUSE_PER_KEY_MS * this.#sorted.length);
    // An object without a prototype fills faster, and takes the key "__proto__" like any other.
    const state = Object.create(null);
    for (const { key, value } of this.#sorted) if (value !== undefined) state[key] = value;
    return Object.setPrototypeOf(state, Object.prototype);
  }

  /** @param {MapWrite} last Merges the held writes and the last one. */
  #endTransaction(last) {
    // After a reconnect, an earlier transaction may come again. Its last write does not end the held one.
    if (last.order < this.#held[0]?.order && this.#writes.get(last.key)?.order >= last.order) return;
    for (const write of this.#held.splice(0)) this.#merge(write);
    this.#merge(last);
  }

  /** @param {MapWrite} write */
  #merge(write) {
    const known = this.#writes.get(write.key);
    if (known?.order >= write.order) return;
    if (known === undefined) this.#add(write);
    else Object.assign(known, write);
    this.#isChanged = true;
  }

  /** @param {MapWrite} write The first one of its key. */
  #add(write) {
    const sorted = this.#sorted;
    if (sorted.at(-1)?.key > write.key && ++this.#inserted <= FEW_KEYS)
      sorted.splice(placeOf(write.key, sorted), 0, write);
    else sorted.push(write);
    this.#writes.set(write.key, write);
  }
}

/** @type {(key: string, sorted: MapWrite[]) => number} Returns how many writes have a lower key. */
function placeOf(key, sorted) {
  let low = 0;
  for (let high = sorted.length; low < high;) {
    const middle = (low + high) >>> 1;
    if (sorted[middle].key < key) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** @type {(order: string) => number} FNV-1a. */
function hashOfOrder(order) {
  let hash = 0x811c9dc5;
  for (let at = 0; at < order.length; at++) hash = Math.imul(hash ^ order.charCodeAt(at), 0x01000193);
  return hash;
}
