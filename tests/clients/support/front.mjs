// The site of a page that records what its client reports, and the tabs that show that page.

import { execFileSync } from "node:child_process";
import http from "node:http";
import net from "node:net";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { listen } from "./clients.mjs";
import { eventually } from "./processes.mjs";

/** The page's query has the arguments of `connect`, and the topic to which it subscribes. With `call`, that is a channel of an `App`. */
const PAGE = `<!doctype html>
<title>A page</title>
<link rel="icon" href="data:,">
<script src="/exosphere.js"></script>
<script>
  const { url, topic, options, token, call } = JSON.parse(decodeURIComponent(location.search.slice(1)));
  const seen = { load: Math.random(), messages: [], states: [], gaps: 0, errors: [], isSubscribed: false };
  const client = exosphere.connect(url, {
    ...options,
    json: true,
    parameters: () => token,
    onState: (state) => seen.states.push({ state, at: Date.now() }),
    onError: (error) => seen.errors.push({ message: error.message, at: Date.now() }),
  });
  const onMessage = (message) => void seen.messages.push((call ? message[1] : message).text);
  const channel = client.subscribe(topic, { onMessage, onGap: () => seen.gaps++ });
  channel.ready.then(() => (seen.isSubscribed = true));
  window.push = (message) => void (call ? channel.call(call, message) : channel.push(message)).catch(() => {});
  window.look = () => {
    const { state, transport, session, node, nodes, pending } = client;
    return JSON.stringify({ ...seen, state, transport, session, node, nodes, pending });
  };
</script>`;

/** Serves the page, and passes all other requests on to a node. */
export class Front {
  port = 0;
  /** The port of that node. */
  target = 0;
  #isCut = false;
  /** @type {Set<{ destroy(): unknown }>} What is being passed on. */
  #passing = new Set();

  /** @param {string} [script] The folder of another version of exosphere.js. */
  static async start(script = fileURLToPath(new URL("../../../src/server/script", import.meta.url))) {
    const front = new Front();
    const files = {
      "/page": ["text/html", PAGE],
      "/empty": ["text/html", '<!doctype html><title>No script</title><link rel="icon" href="data:,">'],
      "/exosphere.js": ["text/javascript", execFileSync(process.execPath, [join(script, "join.mjs")])],
    };
    const server = http.createServer((request, response) => {
      const [type, body] = files[request.url.split("?")[0]] ?? [];
      if (body === undefined) front.#pass(request, response);
      else response.writeHead(200, { "Content-Type": type }).end(body);
    });
    server.on("upgrade", (request, socket) => front.#upgrade(request, socket));
    server.keepAliveTimeout = 0;
    front.port = await listen(server);
    return front;
  }

  /** From now on, nothing reaches the node. The page still loads. */
  cut() {
    this.#isCut = true;
    for (const passing of this.#passing) passing.destroy();
  }

  mend() {
    this.#isCut = false;
  }

  /** @type {(request: http.IncomingMessage, response: http.ServerResponse) => void} */
  #pass(request, response) {
    const { method, url: path, headers } = request;
    if (!this.#admit(response)) return;
    const far = http.request({ host: "127.0.0.1", port: this.target, method, path, headers, agent: false }, (answer) => {
      response.writeHead(answer.statusCode, answer.headers).flushHeaders();
      answer.on("error", () => response.destroy()).pipe(response);
    });
    far.on("error", () => response.destroy());
    // As a network does, this delivers a request whose sender has gone: the last one of a page.
    response.on("close", () => far.end(() => far.socket.end()));
    request.pipe(far);
  }

  /** @type {(request: http.IncomingMessage, near: import("node:stream").Duplex) => void} */
  #upgrade({ url, rawHeaders }, near) {
    if (!this.#admit(near)) return;
    const far = net.connect({ host: "127.0.0.1", port: this.target, noDelay: true });
    far.write(`GET ${url} HTTP/1.1\r\n${rawHeaders.map((text, at) => text + (at % 2 ? "\r\n" : ": ")).join("")}\r\n`);
    far.on("error", () => near.destroy()).pipe(near);
    near.on("error", () => {}).on("close", () => far.end()).pipe(far);
  }

  /** @type {(passing: import("node:stream").Writable) => boolean} */
  #admit(passing) {
    this.#passing.add(passing);
    passing.on("close", () => this.#passing.delete(passing));
    if (this.#isCut) passing.destroy();
    return !this.#isCut;
  }
}

/**
 * @typedef {object} Seen What a page has recorded since it was loaded, and the properties of its client.
 * @property {number} load Names this load of the page.
 * @property {string[]} messages
 * @property {{ state: string, at: number }[]} states
 * @property {{ message: string, at: number }[]} errors
 * @property {number} gaps
 * @property {boolean} isSubscribed
 * @property {string} state
 * @property {string} transport
 * @property {string} session
 * @property {string} node
 * @property {number} nodes
 * @property {number} pending
 *
 * @typedef {Pick<import("./browsers.mjs").Tab, "evaluate">} Tab
 */

/** @type {(origin: string, how: { url: string, topic: string, options?: object, token?: object, call?: string }) => string} */
export function pageAt(origin, how) {
  return `${origin}/page?${encodeURIComponent(JSON.stringify(how))}`;
}

/** @type {(tab: Tab, message: unknown) => Promise<void>} */
export function push(tab, message) {
  return tab.evaluate(`push(${JSON.stringify(message)})`);
}

/** @type {(tab: Tab, what: string, condition: (seen: Seen) => boolean) => Promise<Seen>} Waits until a condition holds in a tab. */
export async function seenIn(tab, what, condition) {
  let text = "";
  let seen;
  await eventually(what, async () => {
    // The tab may be between two pages.
    text = await tab.evaluate("look()").catch((error) => error.message);
    seen = text.startsWith("{") ? JSON.parse(text) : null;
    return seen !== null && condition(seen);
  }).catch((error) => {
    throw new Error(`${error.message}; the page has ${text}`);
  });
  return seen;
}

/** @type {(tab: Tab, since: number) => Promise<number>} Waits until a page has connected again, and returns how long that took. */
export async function backAfter(tab, since) {
  const isBack = ({ state, at }) => state === "connected" && at >= since;
  const { states } = await seenIn(tab, "the page is back", (seen) => seen.states.some(isBack));
  return states.find(isBack).at - since;
}
