// Queues whose cost for one item does not depend on their length.

/**
 * Distinct items in the order in which they were added. A `Set` has no neighbors, and finds its first item slowly after
 * many deletions.
 * @template T
 */
export class Queue {
  /** @type {T | undefined} */
  first = undefined;
  /** @type {T | undefined} */
  last = undefined;
  /** @type {Map<T, { before?: T, after?: T }>} */
  #links = new Map();

  get size() {
    return this.#links.size;
  }

  /** @param {T} item */
  add(item) {
    this.#links.set(item, { before: this.last, after: undefined });
    this.#join(this.last, item);
    this.last = item;
  }

  /** @param {T} item It need not be in the queue. */
  delete(item) {
    const link = this.#links.get(item);
    if (this.#links.delete(item)) this.#join(link.before, link.after);
  }

  /** @type {(item: T) => boolean} */
  has(item) {
    return this.#links.has(item);
  }

  /** @type {(item: T) => T | undefined} */
  before(item) {
    return this.#links.get(item).before;
  }

  /** @type {(item: T) => T | undefined} */
  after(item) {
    return this.#links.get(item).after;
  }

  /** @type {(matches: (item: T, at: number) => boolean) => T[]} Returns the items before the first that does not match. */
  leading(matches) {
    const items = [];
    for (let item = this.first; item !== undefined && matches(item, items.length); item = this.after(item))
      items.push(item);
    return items;
  }

  /** @type {(matches: (item: T) => boolean) => T[]} Returns the items after the last that does not match. */
  trailing(matches) {
    const items = [];
    for (let item = this.last; item !== undefined && matches(item); item = this.before(item)) items.push(item);
    return items.reverse();
  }

  [Symbol.iterator]() {
    return this.#links.keys();
  }

  /** @type {(before: T | undefined, after: T | undefined) => void} */
  #join(before, after) {
    if (before === undefined) this.first = after;
    else this.#links.get(before).after = after;
    if (after === undefined) this.last = before;
    else this.#links.get(after).before = before;
  }
}

/**
 * A queue for each key that has items.
 * @template K, T
 * @extends {Map<K, Queue<T>>}
 */
export class Queues extends Map {
  /** @type {(key: K, item: T) => void} */
  add(key, item) {
    if (!this.has(key)) this.set(key, new Queue());
    this.get(key).add(item);
  }

  /** @type {(key: K, item: T) => void} */
  remove(key, item) {
    const queue = this.get(key);
    queue?.delete(item);
    if (queue?.size === 0) this.delete(key);
  }
}
