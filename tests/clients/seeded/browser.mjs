// A browser in virtual time. Each page load runs the real script, and React, with globals of its own.

import { getEventListeners } from "node:events";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { bundle } from "../support/processes.mjs";
import { items, Storage } from "./storage.mjs";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const GLOBALS = ["globalThis", "window", "document", "location", "navigator", "console", "setTimeout", "clearTimeout", "setInterval", "clearInterval", "setImmediate", "MessageChannel", "BroadcastChannel", "performance", "Date", "Math", "crypto", "WebSocket", "fetch", "localStorage", "sessionStorage", "indexedDB", "IDBKeyRange", "reportError", "process"];

/** The name of the compiled script in stack traces and in coverage. */
export const SCRIPT_NAME = "page-script.js";

/** Makes each text differ, so that V8 does not reuse code that it has compiled without counters. */
let compilations = 0;

/** Compiles the script in a folder. Returns a function that runs it with a page's globals, with or without React. */
export async function compile(folder) {
  const at = (name) => resolve(ROOT, folder, name);
  const alias = { exosphere: at("exosphere.mjs"), "exosphere/react": at("react.mjs"), react: "react-19", "react-dom": "react-dom-19" };
  const load = async (code) => {
    const text = await bundle(code, { alias, format: "iife", globalName: "loaded", define: { "process.env.NODE_ENV": '"development"' } });
    return new Function(...GLOBALS, `${text}; return loaded; // ${(compilations += 1)}\n//# sourceURL=${SCRIPT_NAME}`);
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
  /** False for an insecure origin. */
  hasLocks = true;
  /** How far the wall clock is ahead. */
  calendarShiftMs = 0;
  #channels = new Set();
  #world;

  /** @param {{ clock: import("./clock.mjs").Clock, dice: import("./clock.mjs").Dice, line: import("./line.mjs").Line, script: Function }} world */
  constructor(world) {
    this.#world = world;
    this.storage = new Storage(world.clock);
  }

  /** Returns a new tab: what outlasts a reload. */
  openTab() {
    return items();
  }

  /** Loads a page in a tab. `watcher` sees its attempts, statuses, frames and uncaught errors. */
  load(tab, watcher, hasReact) {
    const { clock, dice, line, script } = this.#world;
    let isGone = false;
    /** What waits while the page is frozen. */
    let frozen = null;
    const run = (act) => (frozen === null ? isGone || act() : frozen.push(act));
    const later = (act, ms) => {
      // A timer can still be cancelled while it waits for the page.
      const timer = clock.after(ms, () => run(() => timer.act !== null && act()));
      return timer;
    };
    const { drop, cut, ...network } = line.connect({ ...watcher, run, cookie: () => this.cookie });
    const events = new EventTarget();
    const fire = (name, fields = {}) => events.dispatchEvent(Object.assign(new Event(name), fields));
    const { locks, releaseLocks, leave, ...stores } = this.storage.connect(later, (key) => fire("storage", { key }), () => isGone);
    const element = { nodeType: 1, tagName: "MAIN", addEventListener() {}, removeEventListener() {}, ownerDocument: null };
    element.ownerDocument = { ...element, nodeType: 9, defaultView: { document: {}, HTMLIFrameElement: class {} } };
    const calendarShift = () => this.calendarShiftMs;
    const globals = {
      ...network,
      BroadcastChannel: this.hasBroadcasts ? this.#channelClass(later) : undefined,
      ReadableStream,
      TextDecoder,
      location: { href: "http://site/", host: "site" },
      navigator: { userAgent: "", locks: this.hasLocks ? locks : undefined },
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
      Date: class extends Date { static now = () => clock.now + calendarShift(); },
      Math: Object.create(Math, { random: { value: () => dice.roll() } }),
      crypto: { getRandomValues: (bytes) => bytes.map(() => dice.below(256)) },
      ...stores,
      sessionStorage: tab,
      addEventListener: events.addEventListener.bind(events),
      removeEventListener: events.removeEventListener.bind(events),
      HTMLIFrameElement: class {},
    };
    Object.assign(globals, { globalThis: globals, window: globals });
    const unload = (hasCrashed = false) => {
      if (!hasCrashed) fire("pagehide");
      isGone = true;
      drop();
      leave();
    };
    const freeze = () => (frozen ??= []);
    const thaw = () => {
      const waiting = frozen;
      frozen = null;
      for (const act of waiting) clock.after(0, () => run(act));
    };
    // As WebKit does it for the Back button.
    const cache = () => (fire("pagehide", { persisted: true }), freeze(), cut(), releaseLocks());
    const restore = () => (thaw(), fire("pageshow", { persisted: true }));
    const listen = globals.addEventListener;
    const unloadListeners = () => getEventListeners(events, "beforeunload").length;
    /** Acts as a listener of an event does, which finds that event in `window.event`. */
    const during = (type, act) => (Reflect.set(globals, "event", { type }), act(), Reflect.deleteProperty(globals, "event"));
    return { loaded: script(globals, hasReact), element, later, listen, unloadListeners, during, cut, fire, unload, freeze, thaw, cache, restore };
  }

  #channelClass(later) {
    const all = this.#channels;
    return class {
      /** A message waits for the page of its receiver. */
      later = later;

      constructor(name) {
        this.name = name;
        all.add(this);
      }

      postMessage(data) {
        for (const other of all) if (other !== this && other.name === this.name) other.later(() => all.has(other) && other.onmessage({ data }), 1);
      }

      close() {
        all.delete(this);
      }
    };
  }
}
