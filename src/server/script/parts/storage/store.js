// What the browser keeps in one tab store: the position of a page in localStorage, and its pushes in IndexedDB.
//
// A write to localStorage is complete when the call returns. IndexedDB may lose what a page writes just before the user
// leaves it. So localStorage has each change of the pushes as well, until IndexedDB has confirmed it.

import { isObject, randomId } from "../common.js";
import { parseOrText } from "../json.js";

/**
 * @typedef {object} SavedPush
 * @property {string} key
 * @property {string} text The frame.
 * @property {string} [user]
 * @property {string} [topic] Its channel.
 * @property {string} [path] The path of its client. Most builds of 0.1.0 have saved none.
 * @property {{ topic: string, text: string }} [change]
 * @property {number} [time] When the user has written it. Most builds of 0.1.0 have saved none.
 * @property {string} [sentIn] The last session in which it was sent.
 * @property {string[]} [was] The sessions before that one.
 * @property {number} [order] Its place in the tab store.
 */

/** All tab stores of one `persist` name. */
export class StorageNamespace {
  /** @type {(error: any) => void} */
  onError = () => {};

  /**
   * @param {string} name
   * @param {import("./database.js").Database} database
   */
  constructor(name, database) {
    this.name = name;
    this.database = database;
  }

  /** The key of the user whom a node last named to any tab. */
  get user() {
    return localStorage.getItem(`exosphere.user.${this.name}`) ?? undefined;
  }

  /** The tab store that was last saved. Most builds of 0.1.0 have numbered theirs, and used the first. */
  get latest() {
    return localStorage.getItem(`exosphere.latest.${this.name}`) ?? "0";
  }

  /** @param {string | undefined} key */
  setUser(key) {
    this.trySet(`exosphere.user.${this.name}`, key);
  }

  /** @param {string} id */
  setLatest(id) {
    if (this.latest !== id) this.trySet(`exosphere.latest.${this.name}`, id);
  }

  /** @type {(name: string, text: string | undefined) => boolean} Sets or removes an item. Reports a failure, and then returns false. */
  trySet(name, text) {
    try {
      if (text === undefined) localStorage.removeItem(name);
      else localStorage.setItem(name, text);
      return true;
    } catch (error) {
      this.onError(error);
      return false;
    }
  }

  /** @returns {string[]} The tab stores that have a position. */
  withPosition() {
    return this.items("at").map(({ id }) => id);
  }

  /** @returns {Promise<string[]>} The tab stores that may have pushes. */
  async withPushes() {
    const unconfirmed = this.items("push").map(({ id }) => id);
    const confirmed = (await this.database.keys(this.#range)).map(([scopedId]) => scopedId.slice(this.name.length + 1));
    return [...new Set([...unconfirmed, ...confirmed])].filter((id) => /^\w+$/.test(id));
  }

  /** Removes what all pages have saved. */
  clear() {
    for (const kind of ["at", "push", "gone"]) for (const { item } of this.items(kind)) localStorage.removeItem(item);
    this.database.write((pushes) => pushes.delete(this.#range)).catch((error) => this.onError(error));
  }

  /** @type {(kind: string) => { item: string, id: string, order: number }[]} Lists one kind of items in localStorage. */
  items(kind) {
    const prefix = `exosphere.${kind}.${this.name} `;
    return Object.keys(localStorage).flatMap((item) => {
      const [, id, order] =
        (item.startsWith(prefix) && /^([0-9a-f]+)(?:\.(\d+))?$/.exec(item.slice(prefix.length))) || [];
      return id === undefined ? [] : [{ item, id, order: Number(order) }];
    });
  }

  get #range() {
    return IDBKeyRange.bound([`${this.name} 0`], [`${this.name} g`]);
  }
}

/** One tab store. Only the page that has its lock may use it. */
export class TabStore {
  /** Called if another page has taken this store over, because it considered this page closed. */
  onTakenOver = () => {};
  /** True from a failed write to IndexedDB until one succeeds. A push then does not count as saved. */
  isFailing = false;
  #page = randomId();
  #order = 0;
  /** @type {Map<number, { push: SavedPush | null }>} The changes that IndexedDB has not confirmed. Null removes a push. */
  #unconfirmed = new Map();
  #scopedId;

  /**
   * @param {StorageNamespace} namespace
   * @param {string} id
   */
  constructor(namespace, id) {
    this.namespace = namespace;
    this.id = id;
    this.#scopedId = `${namespace.name} ${id}`;
    /** The position as this page has found it, and as it has last written it. */
    this.found = this.written = localStorage.getItem(this.#name);
  }

  /** @returns {any} What the page before has saved, if anything. */
  get state() {
    const state = parseOrText(this.found);
    return isObject(state) ? state : undefined;
  }

  /** True if another page has written to the tab store. A sign-out or the user may also have emptied it, which is no takeover. */
  get isTakenOver() {
    return ![this.written, null].includes(localStorage.getItem(this.#name));
  }

  /** @returns {Promise<SavedPush[]>} The pushes, in the order in which the user has written them. */
  async load() {
    const mine = (/** @type {string} */ kind) => this.namespace.items(kind).filter(({ id }) => id === this.id);
    const { keys, values } = await this.namespace.database.read(
      IDBKeyRange.bound([this.#scopedId, 0], [this.#scopedId, Infinity]),
    );
    const changes = [
      ...mine("push").map(({ item, order }) => [order, JSON.parse(localStorage.getItem(item))]),
      ...mine("gone").map(({ order }) => [order, null]),
    ];
    const found = new Map(values.map((push, index) => [keys[index][1], push]));
    for (const [order, push] of changes) {
      found.set(order, push);
      this.#change(order, push);
    }
    const orders = [...found.keys()].sort((a, b) => a - b);
    this.#order = (orders.at(-1) ?? 0) + 1;
    // A push without a time does not say whether it was sent. It may have been, in the last session.
    const presumed = { time: 0, sentIn: this.state?.session ?? undefined };
    const pushes = orders.filter((order) => found.get(order) !== null).map((order) => ({ ...found.get(order), order }));
    return pushes.map((push) => (push.time === undefined ? { ...push, ...presumed } : push)).sort(byTime);
  }

  /** @param {object} state */
  save(state) {
    if (this.#mayWrite()) this.namespace.setLatest(this.id);
    this.sign(state);
  }

  /**
   * Writes the position with this page's id, so that an earlier page of this store notices the takeover.
   * @param {object} state
   */
  sign(state) {
    const text = JSON.stringify({ ...state, page: this.#page, savedAt: Date.now() });
    if (!this.isTakenOver && this.namespace.trySet(this.#name, text)) this.written = text;
  }

  /** @type {(push: SavedPush, order?: number) => number | undefined} Stores a push in its old place, or in a new one, which it returns. */
  put(push, order) {
    if (!this.#mayWrite()) return order;
    const assigned = order ?? this.#order++;
    this.#change(assigned, push);
    return assigned;
  }

  /** @param {number[]} orders */
  remove(orders) {
    if (!this.#mayWrite()) return;
    for (const order of orders) this.#change(order, null);
  }

  removePosition() {
    if (!this.isTakenOver) localStorage.removeItem(this.#name);
  }

  /** Removes what all pages have saved. */
  clearAll() {
    this.#unconfirmed.clear();
    this.namespace.clear();
  }

  get #name() {
    return `exosphere.at.${this.#scopedId}`;
  }

  /**
   * Returns true unless the store was taken over. In that case, also schedules `onTakenOver`.
   * @returns {boolean}
   */
  #mayWrite() {
    const { isTakenOver } = this;
    if (isTakenOver) queueMicrotask(this.onTakenOver);
    return !isTakenOver;
  }

  /** @type {(order: number, push: SavedPush | null) => Promise<void>} Writes or removes a push: at once in localStorage, and then in IndexedDB. */
  async #change(order, push) {
    const change = { push };
    const [kept, gone] = ["push", "gone"].map((kind) => `exosphere.${kind}.${this.#scopedId}.${order}`);
    const isLatest = () => this.#unconfirmed.get(order) === change;
    this.#unconfirmed.set(order, change);
    localStorage.removeItem(kept);
    try {
      localStorage.setItem(push === null ? gone : kept, JSON.stringify(push));
    } catch {
      // There is no space left. IndexedDB has more.
    }
    try {
      const key = [this.#scopedId, order];
      await this.namespace.database.write(
        (pushes) => isLatest() && (push === null ? pushes.delete(key) : pushes.put(push, key)),
      );
      this.isFailing = false;
      if (isLatest()) localStorage.removeItem(push === null ? gone : kept);
    } catch (error) {
      const wasFailing = this.isFailing;
      this.isFailing = true;
      if (!wasFailing) this.namespace.onError(error);
    }
    if (isLatest()) this.#unconfirmed.delete(order);
  }
}

/**
 * A tab store without a position, in localStorage alone. It holds a page's pushes until the page has its own tab store.
 * If the page closes first, other pages adopt them like the pushes of any closed page.
 */
export class StagingStore {
  id = randomId();
  /** Always false, because `put` itself fails. */
  isFailing = false;
  #order = 0;
  #namespace;

  /** @param {StorageNamespace} namespace */
  constructor(namespace) {
    this.#namespace = namespace;
  }

  /** @type {TabStore["put"]} Stores a push, and returns its place. Returns undefined if there is no space. */
  put(push, order = this.#order++) {
    return this.#namespace.trySet(this.#nameOf(order), JSON.stringify(push)) ? order : undefined;
  }

  /** @param {number[]} orders */
  remove(orders) {
    for (const order of orders) localStorage.removeItem(this.#nameOf(order));
  }

  /** @type {(order: number) => boolean} Returns false once another page has adopted the push. */
  has(order) {
    return localStorage.getItem(this.#nameOf(order)) !== null;
  }

  /** @type {(order: number) => string} */
  #nameOf(order) {
    return `exosphere.push.${this.#namespace.name} ${this.id}.${order}`;
  }
}

/** @type {(one: { time?: number }, other: { time?: number }) => number} */
export function byTime(one, other) {
  return one.time - other.time;
}
