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
const PAUSE_PER_KEY_MS = 0.005;

/** @typedef {{ order: string, value?: any, isRecent: boolean }} MapWrite A removal has no value. A recent write has arrived since the last load began. */

export class MapCopy {
  /** False until a load has shown that the state is a map. */
  isLoaded = false;
  /** @type {Map<string, MapWrite>} The entries, and the removals since the last checksum. */
  #writes = new Map();
  /** @type {[string, MapWrite][]} The writes that wait for the last one of their transaction. */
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
    const write = { order: data.order, value: data.value, isRecent: true };
    if (data.more === true) this.#held.push([data.key, write]);
    else this.#endTransaction(data.key, write);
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
    this.#held = this.#held.filter(([, { order }]) => order > floor);
    this.release();
    this.#writes = new Map();
    for (const [key, order] of Object.entries(orders ?? {})) {
      // A value that has not changed stays the same object, so that a page need not draw it again.
      const { value } = before.get(key)?.order === order ? before.get(key) : { value: state[key] };
      this.#writes.set(key, { order, value, isRecent: false });
    }
    for (const [key, write] of before) if (write.isRecent && write.order > floor) this.#merge(key, write);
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
    return true;
  }

  /** @returns {Record<string, any>} The entries in the order of their keys. They count as shown now. */
  takeState() {
    const entries = [...this.#writes.keys()].sort().map((key) => [key, this.#writes.get(key).value]);
    this.#isChanged = false;
    this.release();
    this.#pausedUntil = now() + Math.floor(PAUSE_PER_KEY_MS * entries.length);
    return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
  }

  /** @type {(key: string, last: MapWrite) => void} Merges the held writes and the last one. */
  #endTransaction(key, last) {
    // After a reconnect, an earlier transaction may come again. Its last write does not end the held one.
    if (last.order < this.#held[0]?.[1].order && this.#writes.get(key)?.order >= last.order) return;
    for (const [heldKey, write] of this.#held.splice(0)) this.#merge(heldKey, write);
    this.#merge(key, last);
  }

  /** @type {(key: string, write: MapWrite) => void} */
  #merge(key, write) {
    if (this.#writes.get(key)?.order >= write.order) return;
    this.#writes.set(key, write);
    this.#isChanged = true;
  }
}

/** @type {(order: string) => number} FNV-1a. */
function hashOfOrder(order) {
  let hash = 0x811c9dc5;
  for (let at = 0; at < order.length; at++) hash = Math.imul(hash ^ order.charCodeAt(at), 0x01000193);
  return hash;
}
