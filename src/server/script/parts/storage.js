// Decides what a page continues, and what it sends for pages that are closed.
//
// Each open page has a slot in the browser's storage, and holds its lock.
//
// - A position belongs to a tab. A reload continues it. A new tab starts fresh, unless no other page is open: then it
//   continues the page that was used last.
// - A push belongs to its user. Any page of that user adopts what it finds in a slot whose lock is free. A push to a
//   client's own path waits for a client of that path.

import { listen, randomEpoch } from "./common.js";
import { mayBeOf } from "./owner.js";
import { Database } from "./storage/database.js";
import { lock } from "./storage/locks.js";
import { byTime, Draft, Shelf, Store } from "./storage/store.js";

// How long a reloaded page waits for the previous page load to release its lock.
const RELOAD_TIMEOUT_MS = 1000;
// How often a page looks at other slots while those have pushes. One must be free twice, as its tab may be reloading.
const SEARCH_EVERY_MS = 1500;
// How many positions of closed pages are kept, for tabs that the user opens again.
const CLOSED_LIMIT = 16;

/** @typedef {import("./storage/store.js").SavedPush} SavedPush */

/** The slot of this page. */
export class Slot {
  /** @type {Promise<unknown>} A page may replace its client at once, and the second one must find the slot of the first. */
  static #taking = Promise.resolve();
  static #database = new Database();
  /** @type {Set<string>} The hints that the clients of this page use. Several clients of one name each have their own. */
  static #hints = new Set();
  shelf;
  draft;
  /** The topic of the client's path. */
  path;
  isLeft = false;
  /** @type {Store} */
  store;
  /** @type {SavedPush[]} What earlier pages have left. */
  pushes = [];
  #hint;
  #release = () => {};
  /** @type {Promise<(() => void) | null>} */
  #draftLock;
  #unlisten = () => {};
  #timer = undefined;
  /** @type {Set<string>} The other slots that were free at the last look. */
  #free = new Set();
  /** @type {{ user: () => string | undefined, adopt: (pushes: SavedPush[]) => void } | null} */
  #page = null;

  /**
   * @param {string} name
   * @param {string} path
   */
  constructor(name, path) {
    if (globalThis.localStorage === undefined) throw new TypeError("`persist` is for pages: there is no localStorage here");
    this.shelf = new Shelf(name, Slot.#database);
    this.draft = new Draft(this.shelf);
    this.#draftLock = lock(`exosphere ${name} ${this.draft.id}`, 0).catch(() => null);
    this.path = path;
    this.#hint = `exosphere.slot.${name}`;
    while (Slot.#hints.has(this.#hint)) this.#hint += "+";
    Slot.#hints.add(this.#hint);
  }

  /** @returns {Promise<boolean>} Chooses a slot, and reads it. False if the browser has no locks, or the page has left meanwhile. */
  take() {
    const taking = Slot.#taking.then(() => !this.isLeft && this.#open()).finally(() => this.isLeft && this.#release());
    Slot.#taking = taking.catch(() => {});
    return taking;
  }

  /**
   * Adopts the pushes of pages that close from now on.
   * @param {() => string | undefined} user Returns the key of this page's user.
   * @param {(pushes: SavedPush[]) => void} adopt
   */
  watch(user, adopt) {
    const isPush = (/** @type {StorageEvent} */ { key }) => key?.startsWith(`exosphere.push.${this.shelf.name} `);
    this.#releaseDraft();
    this.#page = { user, adopt };
    this.#unlisten = listen(globalThis, { storage: (/** @type {StorageEvent} */ event) => isPush(event) && this.search(), visibilitychange: () => this.search() });
    this.search();
  }

  /** Looks for the pushes of closed pages soon. */
  search() {
    if (this.#page === null) return;
    this.#timer ??= setTimeout(() => {
      this.#timer = undefined;
      // Writes report a storage that fails.
      this.#searchNow().catch(() => {});
    }, SEARCH_EVERY_MS);
  }

  leave() {
    if (!this.isLeft) Slot.#hints.delete(this.#hint);
    this.isLeft = true;
    this.#page = null;
    clearTimeout(this.#timer);
    this.#unlisten();
    this.#release();
    this.#releaseDraft();
  }

  async #releaseDraft() {
    (await this.#draftLock)?.();
  }

  /** @returns {Promise<boolean>} */
  async #open() {
    const { shelf } = this;
    const had = recall(this.#hint);
    // A duplicated tab remembers the original tab's slot, but cannot lock it.
    const isReload = had !== null && (await this.#occupy(had, RELOAD_TIMEOUT_MS));
    const isAlone = !isReload && (await this.#tidy());
    const continues = isReload || (isAlone && shelf.withPosition().includes(shelf.latest) && (await this.#occupy(shelf.latest, RELOAD_TIMEOUT_MS)));
    if (!continues && !(await this.#occupy(randomEpoch(), 0))) return false;
    const { store } = this;
    remember(this.#hint, store.id);
    store.sign(store.state ?? {});
    const found = await store.load();
    this.pushes = found.filter((push) => this.#canSend(push));
    // The tab has gone on to another path. This slot's lock must not keep those pushes from their own clients.
    const others = found.filter((push) => !this.#canSend(push));
    if (others.length > 0) move(others, store, new Store(shelf, randomEpoch()));
    // The only page also takes the pushes of other users, so that it reports and removes them.
    const isTaken = (/** @type {SavedPush} */ push) => isAlone || mayBeOf(push.user, store.state?.user ?? shelf.user);
    const ids = (await shelf.withPushes()).filter((id) => id !== store.id && id !== this.draft.id);
    await Promise.all(ids.map((id) => this.#withFree(id, () => this.#adopt(id, isTaken, (pushes) => this.pushes.push(...pushes)))));
    this.pushes.sort(byTime);
    return true;
  }

  /** @type {(id: string, timeoutMs: number) => Promise<boolean>} Makes a slot this page's, if it is free. */
  async #occupy(id, timeoutMs) {
    const release = await lock(`exosphere ${this.shelf.name} ${id}`, timeoutMs);
    if (release === null) return false;
    this.#release = release;
    this.store = new Store(this.shelf, id);
    return true;
  }

  /** @returns {Promise<boolean>} Removes the oldest positions of closed pages. Returns whether no other page is open. */
  async #tidy() {
    const stores = this.shelf.withPosition().map((id) => new Store(this.shelf, id));
    const areFree = await Promise.all(stores.map(({ id }) => this.#withFree(id, () => {})));
    const closed = stores.filter((_, at) => areFree[at]).sort((one, other) => (other.state?.savedAt ?? 0) - (one.state?.savedAt ?? 0));
    for (const store of closed.slice(CLOSED_LIMIT)) store.removePosition();
    return closed.length === stores.length;
  }

  async #searchNow() {
    const wereFree = this.#free;
    const isTaken = (/** @type {SavedPush} */ push) => this.#page !== null && mayBeOf(push.user, this.#page.user());
    this.#free = new Set();
    for (const id of await this.shelf.withPushes()) {
      if (id === this.store.id) continue;
      const isFree = await this.#withFree(id, () => wereFree.has(id) && this.#adopt(id, isTaken, (pushes) => this.#page.adopt(pushes)));
      if (isFree) this.#free.add(id);
      if (!isFree || !wereFree.has(id)) this.search();
    }
  }

  /** @type {(id: string, work: () => unknown) => Promise<boolean>} Holds the lock of another slot during `work`. Returns false if its page is open. */
  async #withFree(id, work) {
    const release = await lock(`exosphere ${this.shelf.name} ${id}`, 0);
    if (release === null) return false;
    try {
      await work();
      return true;
    } finally {
      release();
    }
  }

  /**
   * Moves pushes of a closed page into this slot.
   * @param {string} id
   * @param {(push: SavedPush) => boolean} isTaken
   * @param {(pushes: SavedPush[]) => void} use
   */
  async #adopt(id, isTaken, use) {
    const other = new Store(this.shelf, id);
    const taken = (await other.load()).filter((push) => this.#canSend(push) && isTaken(push));
    if (taken.length === 0 || this.isLeft || this.store.isTakenOver) return;
    if (other.state !== undefined) other.sign(other.state);
    use(move(taken, other, this.store));
  }

  /** @type {(push: SavedPush) => boolean} Any client can push to a channel. */
  #canSend({ topic, path = this.path }) {
    return topic !== undefined || path === this.path;
  }
}

/** @type {(pushes: SavedPush[], from: Store, to: Store) => SavedPush[]} Returns the pushes with their new places. */
function move(pushes, from, to) {
  const moved = pushes.map((push) => ({ ...push, order: to.keep(push) }));
  from.drop(pushes.map(({ order }) => order));
  return moved;
}

/** @type {(key: string) => string | null} Storage may be forbidden. Then the tab remembers nothing. */
function recall(key) {
  try {
    return sessionStorage.getItem(key);
  } catch {
    return null;
  }
}

/** @type {(key: string, value: string) => void} */
function remember(key, value) {
  try {
    sessionStorage.setItem(key, value);
  } catch {
    // Storage is forbidden.
  }
}
