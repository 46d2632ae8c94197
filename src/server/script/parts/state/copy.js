// One user's copy of a shared state: applies its changes in the order of their versions, and decides what to load when.
// `client/state/follower.rs` has the same rules.
//
// A change or a load may contain one of the page's own changes, which is shown already. Only the handler's answer says
// so. So whatever arrives waits briefly for the answers to the changes that were made before.

import { isObject, now } from "../common.js";
import { writeJson } from "../json.js";
import { OwnChanges } from "./own-changes.js";

// How long an incoming change waits for answers. A load waits until they have come, and so does a change that equals one of the page's own.
const OWN_ANSWER_MS = 1000;
// How long the client waits for a missing change, for further deletions, for further resets, and at most after a failed
// load. Each client waits up to twice that.
const MISSING_CHANGE_MS = 500;
const REFILL_MS = 500;
const RESET_MS = 50;
const LONGEST_RELOAD_MS = 5000;
// How long an answer may be ahead of its change, once the channel has been late. On a congested connection, answers
// overtake changes, and each load would add to the congestion.
const LATE_CHANGE_MS = 10_000;
// How many changes wait for a missing one. Beyond that, a load brings them.
const AHEAD_LIMIT = 10_000;
// How many of the latest changes are remembered, to recognize one that comes again.
const RECENT_CHANGES_LIMIT = 64;
/** The most rows of a window. Beyond that, the oldest ones leave it. */
export const WINDOW_ROWS = 5000;

/**
 * @typedef {{ version: number, state?: any, cursor?: string, start?: number, orders?: Record<string, string>, floor?: string }} Loaded The result of a load. `state` is missing if the client already had this version. Only a map or a table has `orders`, and only a table has `floor`.
 * @typedef {{ version: number, confirmed: any, window: RowWindow, isVersioned: boolean }} SavedCopy
 * @typedef {object} Load
 * @property {number | "none"} known The version for which the node may leave the state out.
 * @property {string} rows
 * @property {boolean} isPage True for an older page.
 * @property {number} count How many rows an older page is to bring.
 * @property {number} version The copy's version when the load began.
 * @property {number} highestVersion The highest known version when the load began.
 * @property {number} start The window's start when the load began.
 */

/** Notices that a version is used a second time, because the state was restored or made again. */
class VersionReuseDetector {
  /** Changes above this version may come after a load that contains them. The next load replaces Infinity. */
  floor = Infinity;
  /** @type {Map<number, string>} */
  #recent = new Map();

  /**
   * Records a change. Returns true if its version was already used for another change.
   * @type {(version: number, text: string, has: number) => boolean}
   */
  isReused(version, text, has) {
    const before = this.#recent.get(version);
    const isOther = before === undefined ? version <= Math.min(has, this.floor) : before !== text;
    if (isOther) {
      this.#recent.clear();
      this.floor = version;
    }
    if (this.#recent.set(version, text).size > RECENT_CHANGES_LIMIT) {
      const [oldest] = this.#recent.keys();
      this.#recent.delete(oldest);
      this.floor = Math.max(this.floor, oldest);
    }
    return isOther;
  }
}

export class StateCopy {
  /** -1 until the first load. */
  version = -1;
  confirmed = undefined;
  window = new RowWindow();
  /** How many older rows are asked for. */
  wantedRows = 0;
  /** True if the node has refused the last older page of this connection. */
  isPagingRefused = false;
  /** True from `restore` until the first load. */
  isRestored = false;
  failures = 0;
  /** @type {number | undefined} When the next load begins. */
  loadAt = 0;
  own = new OwnChanges();
  /** The highest version that the client knows to exist. */
  #highestVersion = -1;
  /** The highest version that the last load for missing changes was to bring. */
  #overdueVersion = -1;
  /** True once a change has arrived that the copy had taken for lost. */
  #hasBeenLate = false;
  /** @type {"none" | "gap" | "reset"} Why the copy needs a load, until that begins. After a reset, no change fits the state. */
  #staleness = "reset";
  /** @type {Load | null} */
  #load = null;
  /** @type {Loaded & { count: number } | null} An older page, until the copy has reached its version. */
  #page = null;
  /** @type {number | undefined} When the rows that the window lacks are loaded. */
  #fillAt = undefined;
  #reuseDetector = new VersionReuseDetector();
  /** @type {Map<number, any>} The changes that wait for an earlier version, by their versions. */
  #ahead = new Map();
  /** @type {{ accept: () => void, until: number, lastOwn?: import("./own-changes.js").OwnChange, entries: number }[]} The messages and loads that wait for the answers to the page's own changes. */
  #arrivals = [];
  /** How many states of a map have arrived, and how many of them `confirmed` has had. */
  #entries = { arrived: 0, accepted: 0 };
  #apply;
  #rows;

  /**
   * @param {(state: any, change: any) => any} apply If it throws, a load brings the change.
   * @param {number} rows How many rows the window of a list has at least.
   */
  constructor(apply, rows) {
    this.#apply = apply;
    this.#rows = rows;
  }

  /** How many older rows the window can take. */
  get room() {
    return this.window.hasOlder ? WINDOW_ROWS - this.confirmed.length : 0;
  }

  get isLoading() {
    return this.#load !== null;
  }

  /** How many rows the window lacks that a load can bring. */
  get missingRows() {
    return this.window.hasOlder && !this.isPagingRefused ? Math.max(0, this.#rows - this.confirmed.length) : 0;
  }

  /** @returns {SavedCopy | undefined} What a later copy can show until its first load. */
  save() {
    const { version, confirmed, window } = this;
    // As after a gap, a list is loaded in any case. The version of a map is always 0.
    const isVersioned = version > 0 && window.cursor === undefined && !this.#isHeld;
    return version < 0 ? undefined : { version, confirmed, window, isVersioned };
  }

  /** @param {SavedCopy} saved */
  restore({ isVersioned, ...saved }) {
    Object.assign(this, saved, { isRestored: true });
    if (isVersioned) this.#staleness = "gap";
  }

  /**
   * Sets how many rows the window has at least.
   * @param {number} rows
   */
  fillTo(rows) {
    if (rows > this.#rows) this.#loadRowsNow();
    this.#rows = rows;
  }

  /**
   * Asks for this many older rows.
   * @param {number} rows
   */
  pageBack(rows) {
    this.wantedRows = Math.max(this.wantedRows, rows);
    this.#loadRowsNow();
  }

  /**
   * Shows a change of the page. Returns a function that takes the version in its answer, or -1 for none.
   * @type {(change: any) => (version: number) => void}
   */
  addOwnChange(change) {
    const before = this.version;
    const own = this.own.add(change);
    return (version) => {
      const expectedBy = this.#hasBeenLate ? now() + LATE_CHANGE_MS : undefined;
      this.own.handleAnswer(own, { version, entriesBefore: this.#entries.arrived, expectedBy });
      if (!this.#hasBeenLate) this.#highestVersion = Math.max(this.#highestVersion, version);
      if (version >= 0 && version < before) this.#reset();
    };
  }

  /** @param {{ version: number, change?: any, reset?: boolean }} message */
  handleMessage({ version, change, reset }) {
    const text = writeJson(change);
    if (change !== undefined && version <= this.#overdueVersion) this.#hasBeenLate = true;
    this.#queueArrival(this.own.hasText(text) ? Infinity : OWN_ANSWER_MS, () => {
      this.#highestVersion = Math.max(this.#highestVersion, version);
      if (reset === true) {
        this.#reuseDetector = new VersionReuseDetector();
        this.#reset();
      } else if (change === undefined) {
        this.#reuseDetector.floor = Math.max(this.#reuseDetector.floor, version);
        if (version < this.version) this.#markGap();
      } else {
        if (this.#reuseDetector.isReused(version, text, this.version)) this.#reset();
        if ((version > this.version || this.#isHeld) && this.#ahead.size < AHEAD_LIMIT)
          this.#ahead.set(version, change);
      }
    });
  }

  /** @param {Record<string, any>} entries The new state of a map, which has no versions. */
  handleEntries(entries) {
    this.#entries.arrived += 1;
    this.#queueArrival(OWN_ANSWER_MS, () => {
      this.confirmed = entries;
      this.#entries.accepted += 1;
    });
  }

  handleGap() {
    this.#queueArrival(0, () => {
      this.#reuseDetector = new VersionReuseDetector();
      // A list may have been made again, up to the same version. Its window is small enough to load in any case.
      if (this.window.cursor === undefined) this.#markGap();
      else this.#reset();
    });
  }

  /** Loads the whole state again, whatever its version is. The user may see it differently now, or a map may be stale. */
  reload() {
    this.#queueArrival(0, () => this.#reset());
  }

  /** Retries a failed load soon, because a new connection may have another node or credential. */
  handleOpen() {
    this.isPagingRefused = false;
    if (this.failures > 0) this.loadAt = now() + MISSING_CHANGE_MS * Math.random();
  }

  /**
   * Begins a load. The caller must then call `handleLoaded` or `handleFailure`.
   * @returns {Load}
   */
  beginLoad() {
    const {
      version,
      window: { start },
    } = this;
    const isPage = !this.#isStale;
    const count = Math.max(this.wantedRows, this.missingRows);
    const rows = isPage
      ? `,${previousCursor(start)},${count}`
      : `${this.window.hasOlder ? start : ""},,${version < 0 ? this.#rows : WINDOW_ROWS}`;
    this.#load = {
      known: isPage || this.#staleness === "reset" ? "none" : version,
      rows,
      isPage,
      count,
      version,
      highestVersion: this.#highestVersion,
      start,
    };
    if (!isPage) this.#overdueVersion = this.#staleness === "none" ? this.#highestVersion : -1;
    this.#fillAt = undefined;
    this.#staleness = "none";
    return this.#load;
  }

  /** @param {Loaded} loaded */
  handleLoaded(loaded) {
    this.#queueArrival(Infinity, () => {
      const load = this.#load;
      this.#load = null;
      this.failures = 0;
      if (!load.isPage) this.#acceptState(loaded, load);
      else if (loaded.version < this.version || loaded.cursor !== this.window.cursor) this.#reset();
      else if (load.start === this.window.start) {
        this.#page = { ...loaded, count: load.count };
        this.#highestVersion = Math.max(this.#highestVersion, loaded.version);
      }
    });
  }

  /**
   * Plans a retry of a failed load. The first few failures are not lasting, because a node may just have died or be
   * busy, unless it asks for a long wait.
   * @type {(waitMs: number) => { isLasting: boolean }}
   */
  handleFailure(waitMs) {
    const { isPage, known } = this.#load;
    const backoffMs = Math.min(LONGEST_RELOAD_MS, 100 * 2 ** this.failures++);
    this.#load = null;
    if (!isPage && this.#staleness !== "reset") this.#staleness = known === "none" ? "reset" : "gap";
    this.loadAt = now() + Math.max(waitMs, backoffMs) * (1 + Math.random());
    return { isLasting: backoffMs > MISSING_CHANGE_MS || waitMs > LONGEST_RELOAD_MS };
  }

  /**
   * Keeps only this many of the newest rows, and cancels the request for older ones.
   * @param {number} rows
   */
  shrink(rows) {
    this.confirmed = this.window.trim(this.confirmed, rows);
    this.#page = null;
    this.wantedRows = 0;
  }

  /**
   * Applies the arrivals and changes that are due, and plans the next load. Returns when the next arrival or late change is due.
   * @returns {number}
   */
  advance() {
    const arrivals = this.#arrivals;
    this.#applyAhead();
    for (let clear = this.#countClearArrivals(); clear > 0 || arrivals[0]?.until <= now(); clear--) {
      arrivals.shift().accept();
      this.#applyAhead();
    }
    // The page's overdue changes count as missing.
    this.#highestVersion = Math.max(this.#highestVersion, this.own.takeOverdue());
    this.own.settle({ version: this.version, highestVersion: this.#highestVersion, entries: this.#entries.accepted });
    this.wantedRows = Math.min(this.wantedRows, this.room);
    this.#planLoad();
    return Math.min(this.own.dueAt, arrivals[0]?.until ?? Infinity);
  }

  /**
   * Returns how many arrivals lead to a state of which it is clear which of the page's changes it contains. What a change
   * has written to a map is in some state before its answer, so only the last of those is sure to have it.
   * @returns {number}
   */
  #countClearArrivals() {
    let clear = 0;
    for (const [at, { lastOwn, entries }] of this.#arrivals.entries()) {
      const needed = lastOwn?.entriesNeeded ?? 0;
      if (needed === Infinity) break;
      if (needed <= entries) clear = at + 1;
    }
    return clear;
  }

  #planLoad() {
    const after = (/** @type {number} */ ms) => now() + ms * (1 + Math.random());
    // All followers of a list see a deletion at once, so each waits for a random time.
    this.#fillAt = this.missingRows > 0 ? (this.#fillAt ?? after(REFILL_MS)) : undefined;
    if (this.#load !== null) this.loadAt = undefined;
    else if (this.#isStale) this.loadAt ??= after(this.#staleness === "reset" ? RESET_MS : MISSING_CHANGE_MS);
    else if (this.wantedRows > 0) this.loadAt ??= now();
    else this.loadAt = this.missingRows > 0 ? (this.loadAt ?? this.#fillAt) : undefined;
  }

  /** Loads older rows without waiting for further deletions, because a follower waits for them. */
  #loadRowsNow() {
    this.#fillAt = now();
    if (!this.#isStale && this.failures === 0) this.loadAt = undefined;
  }

  /** True while changes must wait: for a state that they fit, or for an older page, which must join the window at its own version. */
  get #isHeld() {
    return this.#staleness === "reset" || this.#load?.known === "none";
  }

  get #isStale() {
    return this.#staleness !== "none" || this.#highestVersion > this.version;
  }

  /** @type {(waitMs: number, accept: () => void) => void} */
  #queueArrival(waitMs, accept) {
    this.#arrivals.push({ accept, until: now() + waitMs, lastOwn: this.own.newest, entries: this.#entries.arrived });
  }

  #markGap() {
    if (this.#staleness === "none") this.#staleness = "gap";
  }

  #reset() {
    // A load that waits for a missing change need not wait any longer.
    if (this.#staleness !== "reset" && this.failures === 0) this.loadAt = undefined;
    this.#staleness = "reset";
    this.#ahead.clear();
  }

  /** @type {(loaded: Loaded, load: Load) => void} */
  #acceptState(loaded, load) {
    const hasGoneBack = loaded.version < load.version;
    this.isRestored = false;
    if (hasGoneBack) this.#reuseDetector = new VersionReuseDetector();
    if ("state" in loaded && (load.known === "none" || hasGoneBack || loaded.version > this.version)) {
      this.confirmed = this.window.replace(this.confirmed, loaded, load.start);
      this.version = loaded.version;
      this.#page = null;
      this.#fillAt = now();
    }
    if (this.#reuseDetector.floor === Infinity) this.#reuseDetector.floor = this.version;
    this.#applyAhead();
    // The load contains all that was committed before it began, so a higher version that was known then was wrong.
    // What a map has sent meanwhile was a checksum.
    if (this.#highestVersion === load.highestVersion || "orders" in loaded) this.#highestVersion = this.version;
    for (const ahead of this.#ahead.keys())
      if (ahead <= this.version || ahead > this.#highestVersion) this.#ahead.delete(ahead);
  }

  #applyAhead() {
    while (!this.#isHeld) {
      if (this.#page?.version === this.version) {
        this.confirmed = this.window.trim(this.window.prepend(this.confirmed, this.#page), WINDOW_ROWS);
        this.wantedRows = Math.max(0, this.wantedRows - this.#page.count);
        this.isPagingRefused = false;
        this.#page = null;
      }
      if (!this.#ahead.has(this.version + 1)) break;
      const change = this.#ahead.get(this.version + 1);
      const { start } = this.window;
      this.#ahead.delete(this.version + 1);
      try {
        this.confirmed = this.window.trim(this.#apply(this.confirmed, change), WINDOW_ROWS);
      } catch {
        break;
      }
      this.version += 1;
      if (start !== this.window.start) this.#page = null;
      if (this.#staleness === "none" && this.failures === 0) this.loadAt = undefined;
    }
  }
}

/** The window of a long list: all rows from one cursor to the newest row. Any other state passes through unchanged. */
class RowWindow {
  /** @type {string | undefined} The field that orders the rows, if the state is a list. */
  cursor = undefined;
  /** The lowest cursor that belongs to the window. */
  start = -Infinity;

  get hasOlder() {
    return this.start > -Infinity;
  }

  /** @type {(rows: any, most: number) => any} Returns the newest rows that belong to the window. */
  trim(rows, most) {
    if (this.cursor === undefined) return rows;
    if (rows.length > most) this.start = laterCursor(this.start, rows[rows.length - most][this.cursor]);
    const kept = rows.filter((/** @type {any} */ row) => !(row[this.cursor] < this.start));
    return kept.length === rows.length ? rows : kept;
  }

  /** @type {(rows: any[], page: Loaded) => any[]} */
  prepend(rows, { state, start = -Infinity }) {
    this.start = start;
    return [...state, ...rows];
  }

  /**
   * Returns a loaded state. Rows that have not changed stay the same objects, so that a page need not draw them again.
   * @param {any} before
   * @param {Loaded} loaded
   * @param {number} asked The start when the load began. The window may have shrunk since.
   */
  replace(before, { state, cursor, start = -Infinity }, asked) {
    const old = new Map(
      this.cursor === undefined ? [] : before.map((/** @type {any} */ row) => [row[this.cursor], row]),
    );
    this.start = asked === this.start || cursor === undefined ? start : laterCursor(start, this.start);
    this.cursor = cursor;
    if (cursor === undefined) return state;
    return this.trim(
      state.map((/** @type {any} */ row) => (isSameJson(row, old.get(row[cursor])) ? old.get(row[cursor]) : row)),
      WINDOW_ROWS,
    );
  }
}

/** @type {(one: any, other: any) => any} A cursor beyond 2^53 is a `BigInt`, which `Math.max` does not take. */
function laterCursor(one, other) {
  return one > other ? one : other;
}

/** @type {(cursor: number | bigint) => number | bigint} */
function previousCursor(cursor) {
  return typeof cursor === "bigint" ? cursor - BigInt(1) : cursor - 1;
}

/** The rows of a list that one follower wants. The window has those of all its followers. */
export class RowDemand {
  #isPaging = false;
  /** The size of a page, and how many rows the follower wants at first. */
  #rows = 0;
  /** How many of the newest rows it wants. */
  #newest = 0;
  /** The cursor to which the follower has paged back. With a count, new rows would push out those that the user is reading. */
  #from = Infinity;

  /** @param {number} rows */
  constructor(rows) {
    this.resize(rows);
  }

  get rows() {
    return this.#rows;
  }

  /** The number of rows below which the window is filled again. */
  get minRows() {
    return Math.min(this.#rows, this.#newest);
  }

  /** @param {number} rows */
  resize(rows) {
    this.#rows = rows;
    this.#newest = rows;
  }

  /** @param {number} total How many rows the window will have. */
  beginPage(total) {
    this.#isPaging = true;
    this.#newest = Math.max(this.#newest, Math.min(this.#rows, total));
  }

  /**
   * Ends paging, and keeps the rows from the window's new `start`.
   * @param {number} start
   */
  endPage(start) {
    if (this.#isPaging) this.#from = start;
    this.#isPaging = false;
  }

  /** @param {number} rows */
  shrink(rows) {
    this.#isPaging = false;
    this.#newest = rows;
    this.#from = Infinity;
  }

  /** @type {(copy: StateCopy) => number} Returns how many of the newest rows must stay. */
  rowsToKeep({ confirmed, window: { cursor } }) {
    if (this.#isPaging) return Infinity;
    const paged = cursor === undefined ? [] : confirmed.filter((/** @type {any} */ row) => row[cursor] >= this.#from);
    return Math.max(this.#newest, paged.length);
  }
}

/** @type {(rows: number) => number} */
export function checkRows(rows) {
  if (!Number.isInteger(rows) || rows < 1 || rows > WINDOW_ROWS)
    throw new RangeError(`a window has 1 to ${WINDOW_ROWS} rows`);
  return rows;
}

/** @type {(loaded: any, shown: any) => boolean} Returns true if two values are equal, except for a `pending: false` that a reducer has added. */
function isSameJson(loaded, shown) {
  if (!isObject(loaded) || !isObject(shown)) return loaded === shown;
  if (Array.isArray(loaded) !== Array.isArray(shown) || (Array.isArray(loaded) && loaded.length !== shown.length))
    return false;
  return Object.keys({ ...loaded, ...shown }).every(
    (key) => isSameJson(loaded[key], shown[key]) || (key === "pending" && !(key in loaded) && !shown[key]),
  );
}
