// The processes and clients of one measurement, which all end with it.

import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once as onceEmitted } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "../../src/server/script/exosphere.mjs";
import { once, repeat } from "./meter.mjs";

/**
 * @typedef {object} Program A process that takes the jobs of `site/jobs.rs` or `site/client.rs`.
 * @property {number} pid
 * @property {(job: string, details: object) => Promise<void>} run
 *
 * @typedef {Program & { url: string, grpc: string, console: string, axum: string, cluster: string, peers: string }} Site
 * @typedef {import("../../src/server/script/exosphere.js").Client} Client
 */

/** Loads an npm package of `tests/clients`. */
export const require = createRequire(new URL("../../tests/clients/", import.meta.url));

/** The secret of the clusters, and the token of their consoles. */
export const TOKEN = randomUUID();

export class Scene {
  /** @type {Promise<{ site: Site, owner: Scene }> | undefined} The last one ends when this process closes its input. */
  static #spare;
  /** @type {number[]} */
  servers = [];
  /** @type {number[]} */
  clients = [];
  #program;
  #stack = new AsyncDisposableStack();

  /** @param {string} program The path of `wide-site`. */
  constructor(program) {
    this.#program = program;
  }

  /** @type {(options?: object) => Promise<Site>} Starts a node with the `Options` of `site/main.rs`, by default in a new cluster. */
  async site(options = {}) {
    const { site, owner } = await (Object.values(options).some(Boolean) ? this.#startNode(options) : this.#takeSpare());
    this.defer(() => owner[Symbol.asyncDispose]());
    this.servers.push(site.pid);
    return site;
  }

  /** @type {(nodes: number) => Promise<Site[]>} Starts a cluster, and waits until its nodes have met. */
  async cluster(nodes) {
    const first = await this.site();
    const sites = [first, ...(await many(nodes - 1, () => this.site({ cluster: first.cluster, seed: first.peers })))];
    for (const site of nodes > 1 ? sites : []) {
      const page = this.page(site);
      await this.until(() => page.nodes === nodes);
      page.close();
    }
    return sites;
  }

  /** @type {(site: Site, topics: string[]) => Promise<Program>} Starts a process with one Rust client for each topic. */
  async rust(site, topics) {
    const rust = await this.talkTo(this.#program, ["client"]);
    this.clients.push(rust.pid);
    await rust.run("join", { url: `${site.url.replace("http", "ws")}/live`, topics });
    return rust;
  }

  /** @type {(site: Site, options?: object) => Client} Connects the script, by default as a new user over a WebSocket. */
  page(site, options = {}) {
    const page = connect(`${site.url}/live`, { token: randomUUID(), transports: ["websocket"], onError() {}, ...options });
    this.defer(() => page.close());
    return page;
  }

  /** @type {(program: string, args: string[]) => Promise<any>} Starts a `Program`, and adds what its first line says. */
  async talkTo(program, args) {
    const child = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] });
    await this.adopt(child, "SIGKILL");
    const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
    const answer = async () => {
      const { error, ...rest } = JSON.parse((await lines.next()).value ?? '{ "error": "a process has ended" }');
      if (error) throw new Error(error);
      return rest;
    };
    const run = (/** @type {string} */ job, /** @type {object} */ details) => {
      child.stdin.write(`${JSON.stringify({ job, ...details })}\n`);
      return answer();
    };
    return { pid: child.pid, run, ...(await answer()) };
  }

  /** @type {(child: import("node:child_process").ChildProcess, signal: NodeJS.Signals) => Promise<void>} Ends it with the scene. */
  async adopt(child, signal) {
    await onceEmitted(child, "spawn");
    const exited = onceEmitted(child, "exit");
    this.defer(() => child.kill(signal) && exited);
  }

  /** @returns {string} A new temporary folder. */
  folder() {
    const folder = mkdtempSync(join(tmpdir(), "exosphere-wide-"));
    this.defer(() => rmSync(folder, { recursive: true, force: true }));
    return folder;
  }

  /** @type {(cleanUp: () => any) => void} Runs it at the end. A measurement that has timed out stops here. */
  defer(cleanUp) {
    if (this.#stack.disposed) cleanUp();
    this.#stack.defer(cleanUp);
  }

  /** @type {(condition: () => unknown) => Promise<void>} */
  async until(condition) {
    while (!(await condition())) {
      if (this.#stack.disposed) throw new Error("the scene has ended");
      await sleep(10);
    }
  }

  /** @type {(operation: () => Promise<unknown>, options?: Parameters<typeof repeat>[2]) => ReturnType<typeof repeat>} */
  repeat(operation, options) {
    return repeat(this, operation, options);
  }

  /** @type {(work: () => Promise<number>) => ReturnType<typeof once>} */
  once(work) {
    return once(this, work);
  }

  [Symbol.asyncDispose]() {
    return this.#stack.disposeAsync();
  }

  /** A lone node first waits for peers, which would take a third of a run. So each scene starts the next one's node. */
  #takeSpare() {
    const spare = Scene.#spare ?? this.#startNode({});
    Scene.#spare = this.#startNode({});
    return spare;
  }

  /** @type {(options: object) => Promise<{ site: Site, owner: Scene }>} */
  async #startNode(options) {
    const owner = new Scene(this.#program);
    const all = { cluster: `wide-${randomUUID()}`, token: TOKEN, ...options };
    return { site: { ...all, ...(await owner.talkTo(this.#program, ["node", JSON.stringify(all)])) }, owner };
  }
}

/** Counts what clients hear, and lets an operation wait for it without polling. */
export class Tally {
  count = 0;
  #expected = 0;
  #wake = () => {};

  add = () => {
    this.count += 1;
    if (this.count === this.#expected) this.#wake();
  };

  /** @type {(more: number, cause: () => unknown) => Promise<unknown>} Runs `cause`, and waits for so many more. */
  expect(more, cause) {
    this.#expected = this.count + more;
    return Promise.all([new Promise((resolve) => (this.#wake = () => resolve(null))), cause()]);
  }
}

/** @type {(bytes: number) => string} */
export const text = (bytes) => "The quick brown fox jumps over the lazy dog. ".repeat(bytes / 45 + 1).slice(0, bytes);

/** @type {<T>(count: number, make: (index: number) => T) => Promise<Awaited<T>[]>} Makes all at once. */
export const many = (count, make) => Promise.all(Array.from({ length: count }, (_, index) => make(index)));

/** @type {(url: string, body?: unknown) => Promise<string>} Gets a URL, or posts JSON to it, and returns the answer. */
export async function request(url, body) {
  const headers = { Authorization: `Bearer ${TOKEN}`, "Content-Type": "application/json" };
  const response = await fetch(url, body === undefined ? { headers } : { headers, method: "POST", body: JSON.stringify(body) });
  const answer = await response.text();
  if (!response.ok) throw new Error(`${response.status} ${answer.slice(0, 100)}`);
  return answer;
}

/** @type {(page: Client, topic: string, onSaid?: () => void, options?: object) => Promise<import("../../src/server/script/exosphere.js").Channel>} */
export async function subscribe(page, topic, onSaid = () => {}, options = {}) {
  const channel = page.subscribe(topic, options);
  channel.on("said", onSaid);
  await channel.ready;
  return channel;
}
