// One interface for all major versions ("generations") of atmosphere.js, and helpers that the drivers share.
//
// All clients run in this process and use one WebSocket class. That class records what no client exposes: the tracking
// ids that the client sent, and the one that the server assigned.

import { once } from "node:events";
import { createRequire } from "node:module";
import net from "node:net";
import { EventSource } from "eventsource";
import * as ws from "ws";

const require = createRequire(import.meta.url);

// Versions up to 4.0.1 share a `window`, which the first one to load creates. They bring an older WebSocket and
// EventSource, which we replace, and an XMLHttpRequest, which we keep. 5.0.45 is loaded after them and uses the global
// classes.
export const legacy = { 2: require("atmosphere.js-2"), 3: require("atmosphere.js-3"), 4: require("atmosphere.js-4") };

/** Loads a separate copy of atmosphere.js, as a new page would. Subscriptions of one copy sometimes share an id. */
export function fresh(generation) {
  const path = require.resolve(`atmosphere.js-${generation}/lib/atmosphere`);
  delete require.cache[path];
  return require(path);
}

class RecordingWebSocket extends ws.WebSocket {
  constructor(url, ...rest) {
    super(url, ...rest);
    const query = new URL(url).searchParams;
    const record = RecordingWebSocket.records.get(query.get("driver"));
    record?.asked.push(query.get("X-Atmosphere-tracking-id"));
    this.once("message", (data) => {
      const handshake = /^\d+\|([A-Za-z0-9_-]{1,128})\|\d+\|X\|$/.exec(data.toString());
      if (handshake) record?.named.push(handshake[1]);
    });
    if (record) record.socket = this;
    this.on("message", () => (this.#isPinged = false));
    this.on("ping", () => (this.#isPinged = true));
  }

  /** Whether a ping came after the last message. */
  #isPinged = false;

  /** Waits until the node has read the pong that acknowledges all messages so far. */
  async acknowledged() {
    await until(() => this.#isPinged, TIMEOUT, "the node pings after the last message");
    // The node reads in order, so it answers this ping only after it has read our pong.
    this.ping();
    await within(TIMEOUT, "the node answers a ping", once(this, "pong"));
  }

  static records = new Map();
}

/** @type {any} */
export const WebSocket = RecordingWebSocket;
globalThis.WebSocket = WebSocket;
globalThis.window.WebSocket = WebSocket;
globalThis.EventSource = EventSource;
globalThis.window.EventSource = EventSource;
// Make all requests asynchronous. 2.3.8 disconnects with a synchronous one, which would block a proxy in this process.
const { XMLHttpRequest } = globalThis.window;
/** @type {any} */ (globalThis.window).XMLHttpRequest = function () {
  const request = new XMLHttpRequest();
  const { open } = request;
  request.open = (method, url) => open.call(request, method, url, true);
  return request;
};
// 3.1.3 and 4.0.1 disconnect with `sendBeacon`, which browsers have and Node lacks.
globalThis.window.navigator.sendBeacon = (url, body) => {
  fetch(url, { method: "POST", body }).catch(() => {});
  return true;
};

export const { atmosphere, logger } = await import("atmosphere.js");
logger.setLevel?.("silent");

export const VERSIONS = { 5: "5.0.45", 4: "4.0.1", 3: "3.1.3", 2: "2.3.8" };

/** The request options that all generations share in these tests. */
const REQUEST = {
  transport: "websocket",
  fallbackTransport: "websocket",
  enableProtocol: true,
  trackMessageLength: true,
  contentType: "application/json",
  reconnect: true,
  reconnectInterval: 50,
  maxReconnectOnClose: 1000,
};

let subscriptions = 0;

/**
 * Subscribes with atmosphere.js of `generation` 5 (5.0.45), 4 (4.0.1), 3 (3.1.3) or 2 (2.3.8), over WebSocket with the
 * protocol and message lengths on, unless `more` says otherwise. For generations 2 to 4, `page` may be a separate copy
 * of the library from `fresh`.
 *
 * `on` may hold `message(text)` and `event(name, detail)`. Resolves once the client is open.
 */
export async function subscribe(generation, url, on = {}, more = {}, page = legacy[generation]) {
  const driver = String(++subscriptions);
  const record = { asked: [], named: [], socket: null };
  RecordingWebSocket.records.set(driver, record);
  const target = new URL(url);
  target.searchParams.set("driver", driver);

  const event = (name, detail) => on.event?.(name, detail);
  const message = (text) => on.message?.(text);
  const request = { ...REQUEST, ...more, url: target.href };
  const opening = generation === 5 ? subscribeFive(request, message, event) : subscribeLegacy(page, request, message, event);
  const client = await within(TIMEOUT, `${VERSIONS[generation]} opens ${url}`, opening);
  return { ...client, record, generation, name: VERSIONS[generation] };
}

async function subscribeFive(request, message, event) {
  let opened;
  const open = new Promise((resolve) => (opened = resolve));
  const subscribing = atmosphere.subscribe(
    request,
    {
      open: () => {
        event("open");
        opened();
      },
      reopen: () => event("reopen"),
      reconnect: () => event("reconnect"),
      close: (response) => event("close", String(response.status)),
      error: (error) => event("error", error.message),
      failureToReconnect: () => event("gave-up"),
      transportFailure: (reason) => event("transport-failure", reason),
      message: (response) => message(response.responseBody),
    },
  );
  let subscription;
  const subscribed = subscribing.then((it) => (subscription = it));
  // Without the protocol, the first poll is answered only by a message, so the open event may not come yet.
  const isParked = request.transport === "long-polling" && !request.enableProtocol;
  await (isParked ? Promise.race([open, subscribed]) : Promise.all([open, subscribed]));
  return { push: (text) => subscription.push(text), close: async () => (await subscribed).close() };
}

async function subscribeLegacy(legacy, request, message, event) {
  let subscription;
  await new Promise((resolve) => {
    subscription = legacy.subscribe({
      maxWebsocketErrorRetries: 1000,
      handleOnlineOffline: false,
      logLevel: "error",
      ...request,
      onOpen: () => {
        event("open");
        resolve(null);
      },
      onReopen: () => event("reopen"),
      onReconnect: () => event("reconnect"),
      onClose: (response) => event("close", String(response.status)),
      onError: (response) => event("error", response.reasonPhrase),
      onFailureToReconnect: () => event("gave-up"),
      onTransportFailure: (reason) => event("transport-failure", reason),
      onClientTimeout: () => event("client-timeout"),
      onMessage: (response) => message(response.responseBody),
    });
  });
  return { push: (text) => subscription.push(text), close: () => subscription.close() };
}

/** Returns a text as a client of `generation` passes it to the application: versions before 5 trim it. */
export function seenBy(generation, text) {
  return generation < 5 ? text.trim() : text;
}

/** Opens a WebSocket without Atmosphere's parameters. Messages collect in `received` as texts, and in `bytes` raw. */
export async function bare(url) {
  const socket = new WebSocket(url.replace(/^http/, "ws"));
  const received = [];
  const bytes = [];
  socket.on("message", (data) => {
    bytes.push(data);
    received.push(data.toString());
  });
  await within(TIMEOUT, `a bare WebSocket opens ${url}`, new Promise((resolve, reject) => {
    socket.on("open", resolve);
    socket.on("error", reject);
  }));
  return { received, bytes, push: (text) => socket.send(text), close: () => socket.close() };
}

/** Publishes by POST. */
export async function post(url, text) {
  const answer = await fetch(url, {
    method: "POST",
    headers: { "Content-Type": "text/plain; charset=utf-8" },
    body: text,
    signal: AbortSignal.timeout(15_000),
  });
  const body = await answer.text();
  check(answer.status === 200, `POST ${url} was answered with ${answer.status} ${body}`);
  check(body === "", `POST ${url} was answered with a body: ${brief(body)}`);
}

/** A TCP proxy on a port of its own, whose connections can be cut and whose target can be changed. */
export async function proxy(port, host = "127.0.0.1") {
  const pairs = new Set();
  const state = { port, open: true, refused: 0 };
  const server = net.createServer((near) => {
    if (!state.open) {
      state.refused += 1;
      near.destroy();
      return;
    }
    const far = net.connect(state.port, host);
    const pair = [near, far];
    pairs.add(pair);
    for (const [from, to] of [[near, far], [far, near]]) {
      from.setNoDelay(true);
      from.on("error", () => {});
      from.on("close", () => {
        to.destroy();
        pairs.delete(pair);
      });
      from.pipe(to);
    }
  });
  const ownPort = await listen(server);
  const cut = () => {
    for (const [near, far] of pairs) {
      // A TCP reset without a close frame, as when a machine crashes.
      near.resetAndDestroy();
      far.resetAndDestroy();
    }
  };
  // Stops forwarding to the client: the server's writes succeed, but never arrive.
  const stall = () => {
    for (const [near, far] of pairs) {
      far.unpipe(near);
      far.pause();
    }
  };
  return {
    port: ownPort,
    connections: () => pairs.size,
    cut,
    stall,
    /** Refuses connections until `admit` is called. */
    refuse: () => (state.open = false),
    admit: () => (state.open = true),
    /** Returns how many connections were refused. */
    refused: () => state.refused,
    target: (next) => (state.port = next),
    close: () => {
      cut();
      server.close();
    },
  };
}

/** Makes a server listen on a free port, and returns the port. */
export async function listen(server) {
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  return server.address().port;
}

/** `url` as it is reached through `proxy`. */
export function through(proxy, url) {
  const target = new URL(url);
  target.hostname = "127.0.0.1";
  target.port = String(proxy.port);
  return target.href;
}

export function check(condition, message) {
  if (!condition) throw new Error(message);
}

/** Waits until `condition` holds. After `ms`, throws an error with the text from `describe`. */
export async function until(condition, ms, describe) {
  const end = performance.now() + ms;
  while (!condition()) {
    if (performance.now() > end) {
      const what = typeof describe === "function" ? describe() : describe;
      throw new Error(`not within ${ms} ms: ${what}`);
    }
    await sleep(5);
  }
}

export function within(ms, what, promise) {
  let timer;
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`not within ${ms} ms: ${what}`)), ms);
  });
  return Promise.race([promise, late]).finally(() => clearTimeout(timer));
}

export function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

export function brief(text) {
  const shown = JSON.stringify(text);
  return shown.length > 120 ? `${shown.slice(0, 117)}... (${text.length} units)` : shown;
}

/** How long to wait for what normally takes almost no time: a busy machine needs longer. */
export const TIMEOUT = 60_000;

/** Splits the command line into positional arguments (`alone`) and `--name value` options (`named`). */
export function readArguments(usage, least) {
  const alone = [];
  const named = {};
  const given = process.argv.slice(2);
  while (given.length > 0) {
    const next = given.shift();
    if (next.startsWith("--")) named[next.slice(2)] = given.shift();
    else alone.push(next);
  }
  if (alone.length < least || "help" in named) {
    process.stderr.write(`usage: node ${usage}\n`);
    process.exit(2);
  }
  return { alone, named };
}

/**
 * Runs a driver, prints its result as one line of JSON, and exits with 0. If the driver throws or is not done after
 * `ms`, prints `{"ok":false,"error":...}`, writes the error to stderr, and exits with 1.
 */
export async function run(ms, driver) {
  const fail = (error) => {
    const message = error instanceof Error ? error.message : String(error);
    process.stderr.write(`FAILED: ${error instanceof Error ? error.stack : message}\n`);
    finish({ ok: false, error: message, ...error?.detail }, 1);
  };
  process.on("uncaughtException", fail);
  process.on("unhandledRejection", fail);
  setTimeout(() => fail(new Error(`the driver was not done after ${ms} ms`)), ms).unref();
  try {
    finish({ ok: true, ...(await driver()) }, 0);
  } catch (error) {
    fail(error);
  }
}

let finished = false;

function finish(result, code) {
  if (finished) return;
  finished = true;
  process.stdout.write(`${JSON.stringify(result)}\n`, () => process.exit(code));
}

/**
 * Returns the keyed events of one writer without repeats, if there are at most two. A killed node may have emitted the
 * writer's last two events only to its own clients, and another node then handles them again.
 */
export function withoutRepeatsOfAKill(events) {
  const once = [...new Set(events)];
  return events.length - once.length <= 2 ? once : events;
}
