// The storage of a browser in virtual time: localStorage, IndexedDB and Web Locks, shared by its pages.

export class Storage {
  /** @type {(text: string) => unknown} Sees each value that a page stores. */
  onWrite = () => {};
  #clock;
  #local = items();
  /** @type {Map<string, { key: [string, number], value: any }>} */
  #records = new Map();
  #connections = new Set();
  #locks = new Set();
  /** For each page, what tells it of a change in localStorage. */
  #listeners = new Set();

  constructor(clock) {
    this.#clock = clock;
  }

  /** All that is stored, as text. */
  get text() {
    return JSON.stringify([this.#local, [...this.#records.values()]]);
  }

  /** All that is stored, as `restore` takes it. */
  get contents() {
    return { localStorage: { ...this.#local }, indexedDB: [...this.#records.values()] };
  }

  /** @param {Storage["contents"]} contents */
  restore({ localStorage, indexedDB }) {
    Object.assign(this.#local, localStorage);
    for (const record of indexedDB) this.#records.set(String(record.key), record);
  }

  /** Closes each connection to IndexedDB, as a phone does in the background. */
  closeDatabase() {
    this.#connections.clear();
  }

  /** Returns what a page sees, and what happens when it goes. `later` runs code in the page. */
  connect(later, onChange, isGone) {
    const held = new Set();
    const listener = (key) => later(() => onChange(key), 1);
    const local = this.#local;
    const setItem = (key, value) => {
      this.onWrite(String(value));
      local[key] = value;
      for (const other of this.#listeners) if (other !== listener) other(key);
    };
    const releaseLocks = () => {
      for (const { name } of held) this.#locks.delete(name);
      held.clear();
    };
    this.#listeners.add(listener);
    return {
      localStorage: new Proxy(local, { get: (_, name) => (name === "setItem" ? setItem : local[name]) }),
      indexedDB: { open: () => this.#open(later, isGone) },
      IDBKeyRange: { bound: (lower, upper) => ({ lower, upper }) },
      locks: this.#lockManager(held, later),
      releaseLocks,
      leave: () => (releaseLocks(), this.#listeners.delete(listener)),
    };
  }

  #lockManager(held, later) {
    const request = async (name, { ifAvailable, signal }, hold) => {
      const own = { name };
      await new Promise((resolve) => later(resolve, 1));
      while (this.#locks.has(name)) {
        if (ifAvailable) return hold(null);
        if (signal.aborted) throw new Error("aborted");
        await new Promise((resolve) => later(resolve, 100));
      }
      this.#locks.add(name);
      held.add(own);
      await hold(name);
      return held.delete(own) && this.#locks.delete(name);
    };
    return { request };
  }

  #open(later, isGone) {
    const connection = { close: () => this.#connections.delete(connection), transaction: () => this.#transaction(connection, later, isGone) };
    const opening = { result: connection, onsuccess: null };
    later(() => (this.#connections.add(connection), opening.onsuccess?.()), 1);
    return opening;
  }

  /** Transactions run in the order of their creation. One of a page that has gone meanwhile is lost. */
  #transaction(connection, later, isGone) {
    if (!this.#connections.has(connection)) throw new DOMException("the database connection is closing", "InvalidStateError");
    const all = this.#records;
    const within = ({ lower, upper }) => [...all.values()].filter(({ key }) => compare(lower, key) <= 0 && compare(key, upper) <= 0);
    const requests = [];
    const request = (run) => {
      requests.push({ run });
      return requests.at(-1);
    };
    const pushes = {
      getAllKeys: (range) => request(() => within(range).map(({ key }) => key)),
      getAll: (range) => request(() => within(range).map(({ value }) => value)),
      put: (value, key) => {
        this.onWrite(JSON.stringify([key, value]));
        return request(() => all.set(String(key), { key, value: structuredClone(value) }));
      },
      delete: (what) => request(() => (Array.isArray(what) ? [{ key: what }] : within(what)).forEach(({ key }) => all.delete(String(key)))),
    };
    const transaction = { objectStore: () => pushes, oncomplete: null, onabort: null };
    this.#clock.after(2, () => {
      if (isGone()) return;
      const isOpen = this.#connections.has(connection);
      for (const made of requests) Object.assign(made, isOpen ? { result: made.run() } : { error: new Error("aborted") });
      later(() => {
        for (const made of requests) made[isOpen ? "onsuccess" : "onerror"]?.();
        transaction[isOpen ? "oncomplete" : "onabort"]?.();
      }, 0);
    });
    return transaction;
  }
}

/** Returns an empty localStorage or sessionStorage. */
export function items() {
  const methods = {
    getItem: (name) => own[name] ?? null,
    setItem: (name, value) => (own[name] = value),
    removeItem: (name) => delete own[name],
  };
  const own = Object.create(methods);
  return own;
}

function compare(one, other) {
  const at = one.findIndex((part, index) => index < other.length && part !== other[index]);
  if (at < 0) return one.length - other.length;
  return one[at] < other[at] ? -1 : 1;
}
