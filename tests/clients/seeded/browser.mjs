// A browser in virtual time. Each page load runs the real script, and React, with globals of its own.

import { fileURLToPath } from "node:url";
import { bundle } from "../support/processes.mjs";

const GLOBALS = ["globalThis", "window", "document", "location", "navigator", "console", "setTimeout", "clearTimeout", "setInterval", "clearInterval", "setImmediate", "MessageChannel", "BroadcastChannel", "performance", "Date", "Math", "crypto", "WebSocket", "fetch", "localStorage", "sessionStorage", "indexedDB", "IDBKeyRange", "reportError", "process"];

/** Compiles the script in a folder. Returns a function that runs it with a page's globals, with or without React. */
export async function compile(folder) {
  const at = (name) => fileURLToPath(new URL(`../../../${folder}/${name}`, import.meta.url));
  const alias = { exosphere: at("exosphere.mjs"), "exosphere/react": at("react.mjs"), react: "react-19", "react-dom": "react-dom-19" };
  const load = async (code) => {
    const text = await bundle(code, { alias, format: "iife", globalName: "loaded", define: { "process.env.NODE_ENV": '"development"' } });
    return new Function(...GLOBALS, `${text}; return loaded;`);
  };
  const plain = await load('export * from "exosphere";');
  const react = await load('export * from "exosphere/react"; export * as React from "react"; export { createRoot } from "react-dom/client"; export { flushSync } from "react-dom";');
  return (globals, hasReact) => (hasReact ? react : plain)(...GLOBALS.map((name) => globals[name]));
}

export class Browser {
  /** The value of the cookie that names the user. */
  cookie = undefined;
  /** Whether tabs can reach each other, and so take turns. */
  hasBroadcasts = false;
  #channels = new Set();
  #world;
  #local = storage();
  #database = new Map();
  #locks = new Set();

  /** @param {{ clock: import("./clock.mjs").Clock, dice: import("./clock.mjs").Dice, line: import("./line.mjs").Line, script: Function }} world */
  constructor(world) {
    this.#world = world;
  }

  /** Returns a new tab: what outlasts a reload. */
  openTab() {
    return storage();
  }

  /** Loads a page in a tab. `watcher` sees its attempts, statuses, frames and uncaught errors. */
  load(tab, watcher, hasReact) {
    const { clock, dice, line, script } = this.#world;
    let isGone = false;
    const later = (act, ms) => clock.after(ms, () => isGone || act());
    const { drop, ...network } = line.connect({ ...watcher, cookie: () => this.cookie });
    const events = new EventTarget();
    const held = new Set();
    const element = { nodeType: 1, tagName: "MAIN", addEventListener() {}, removeEventListener() {}, ownerDocument: null };
    element.ownerDocument = { ...element, nodeType: 9, defaultView: { document: {}, HTMLIFrameElement: class {} } };
    const globals = {
      ...network,
      BroadcastChannel: this.hasBroadcasts ? this.#channelClass(later) : undefined,
      ReadableStream,
      TextDecoder,
      location: { href: "http://site/", host: "site" },
      navigator: { userAgent: "", locks: this.#lockManager(held, later) },
      console: { error: (...said) => watcher.onConsole(said), warn() {}, info() {}, log() {} },
      reportError: (error) => watcher.onConsole([error]),
      setTimeout: later,
      clearTimeout: (timer) => clock.cancel(timer),
      setInterval: (act, ms) => {
        const interval = { act: () => (later(() => interval.act?.(), ms), act()) };
        later(() => interval.act?.(), ms);
        return interval;
      },
      clearInterval: (interval) => clock.cancel(interval),
      performance: { now: () => clock.now },
      Date: class extends Date { static now = () => clock.now; },
      Math: Object.create(Math, { random: { value: () => dice.roll() } }),
      crypto: { getRandomValues: (bytes) => bytes.map(() => dice.below(256)) },
      localStorage: this.#local,
      sessionStorage: tab,
      indexedDB: this.#indexedDB(later),
      IDBKeyRange: { bound: ([slot]) => ({ slot }) },
      addEventListener: events.addEventListener.bind(events),
      removeEventListener: events.removeEventListener.bind(events),
      HTMLIFrameElement: class {},
    };
    Object.assign(globals, { globalThis: globals, window: globals });
    const unload = () => {
      events.dispatchEvent(new Event("pagehide"));
      isGone = true;
      drop();
      for (const name of held) this.#locks.delete(name);
    };
    return { loaded: script(globals, hasReact), element, unload, later, fire: (name) => events.dispatchEvent(new Event(name)) };
  }

  #channelClass(later) {
    const all = this.#channels;
    return class {
      constructor(name) {
        this.name = name;
        all.add(this);
      }

      postMessage(data) {
        for (const other of all) if (other !== this && other.name === this.name) later(() => all.has(other) && other.onmessage({ data }), 1);
      }

      close() {
        all.delete(this);
      }
    };
  }

  #lockManager(held, later) {
    const request = async (name, { ifAvailable, signal }, hold) => {
      await new Promise((resolve) => later(resolve, 1));
      while (this.#locks.has(name)) {
        if (ifAvailable) return hold(null);
        if (signal.aborted) throw new Error("aborted");
        await new Promise((resolve) => later(resolve, 100));
      }
      this.#locks.add(name);
      held.add(name);
      await hold(name);
      held.delete(name);
      return this.#locks.delete(name);
    };
    return { request };
  }

  #indexedDB(later) {
    const all = this.#database;
    const request = (result) => {
      const made = { result, onsuccess: null };
      later(() => made.onsuccess?.(), 1);
      return made;
    };
    const inSlot = ({ slot }) => [...all.values()].filter(({ key }) => key[0] === slot);
    const transaction = () => {
      const changes = [];
      const made = {
        oncomplete: null,
        objectStore: () => ({
          getAllKeys: (range) => request(inSlot(range).map(({ key }) => key)),
          getAll: (range) => request(inSlot(range).map(({ value }) => value)),
          put: (value, key) => all.set(String(key), { key, value: structuredClone(value) }),
          delete: (what) => changes.push(...(Array.isArray(what) ? [what] : inSlot(what).map(({ key }) => key))),
        }),
        commit: () => changes.forEach((key) => all.delete(String(key))),
      };
      later(() => made.oncomplete?.(), 2);
      return made;
    };
    return { open: () => request({ transaction }) };
  }
}

function storage() {
  const methods = {
    getItem: (name) => items[name] ?? null,
    setItem: (name, value) => (items[name] = value),
    removeItem: (name) => delete items[name],
  };
  const items = Object.create(methods);
  return items;
}
