// Nodes of `tests/external/push_site.rs`, a busy room, and pages that time their pushes.

import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { sleep, TIMEOUT, within } from "./clients.mjs";
import { eventually, start } from "./processes.mjs";

const { connect } = await import("../../../src/server/script/exosphere.mjs");

/** The room has five messages a second. */
const MESSAGE_EVERY_MS = 200;

export class Site {
  /** @type {Awaited<ReturnType<Site["addNode"]>>[]} */
  nodes = [];
  /** @type {{ text: string, node: number, at: number }[]} Each run of a handler. */
  runs = [];
  /** How many messages the room has had. Each is its number. */
  said = 0;
  #cluster = randomUUID();
  #program;

  /** @param {string} program */
  constructor(program) {
    this.#program = program;
  }

  /**
   * @param {Record<string, string>} variables
   * @returns {Promise<{ child: import("node:child_process").ChildProcess, url: string, port: number }>}
   */
  async addNode(variables = {}) {
    const node = this.nodes.length;
    const child = start(this.#program, [], { variables: { EXOSPHERE_CLUSTER: this.#cluster, EXOSPHERE_BIND: "127.0.0.1:0", ...variables } });
    const lines = createInterface({ input: child.stdout });
    const [line] = await within(TIMEOUT, "a node listens", once(lines, "line"));
    lines.on("line", (text) => this.runs.push({ text, node, at: performance.now() }));
    const url = line.replace("listening ", "");
    this.nodes.push({ child, url, port: Number(new URL(url).port) });
    return this.nodes[node];
  }

  /** Returns whether each node is linked to all others. */
  async isLinked() {
    const counts = await Promise.all(this.nodes.map(async ({ url }) => (await fetch(`${url}/linked`)).json()));
    return counts.every((count) => count === this.nodes.length - 1);
  }

  untilLinked() {
    return eventually("the nodes are linked", () => this.isLinked());
  }

  /**
   * Lets a node publish to the room, until the returned function is called.
   * @param {number} node
   * @returns {() => Promise<void>}
   */
  talk(node) {
    let isOver = false;
    const talk = async () => {
      while (!isOver) {
        const said = fetch(`${this.nodes[node].url}/say`, { method: "POST", body: String(this.said) });
        this.said += 1;
        await Promise.all([said, sleep(MESSAGE_EVERY_MS)]);
      }
    };
    const talking = talk();
    return () => {
      isOver = true;
      return talking;
    };
  }

  stop() {
    for (const { child } of this.nodes) child.kill("SIGKILL");
  }
}

/** @typedef {{ text: string, madeAt: number, acknowledgedAt?: number, echoedAt?: number }} Push */

/** A client of `exosphere.js` in the room. */
export class Page {
  /** @type {Push[]} */
  pushes = [];
  /** @type {number[]} The messages of the room. */
  heard = [];
  /** @type {string[]} Gaps, lost sessions and rejected pushes. */
  losses = [];

  /**
   * @param {string} url
   * @param {any} transport
   * @param {string} name
   */
  constructor(url, transport, name) {
    this.transport = transport;
    this.name = name;
    const onGap = ({ topic }) => void this.losses.push(`a gap in ${topic}`);
    this.client = connect(`${url}/live`, {
      transports: [transport],
      onMessage: (text) => {
        this.pushes.find((push) => push.text === text).echoedAt ??= performance.now();
      },
      onState: (state) => {
        if (state === "expired" || state === "superseded") this.losses.push(`its session is ${state}`);
      },
      // The client tries again after each of these errors.
      onError: () => {},
      onGap,
    });
    this.room = this.client.subscribe("/room", { onMessage: (text) => void this.heard.push(Number(text)), onGap });
  }

  /** Pushes to the path and to the room in turn. */
  push() {
    /** @type {Push} */
    const push = { text: `${this.name} ${this.pushes.length}`, madeAt: performance.now() };
    const target = this.pushes.length % 2 === 0 ? this.client : this.room;
    this.pushes.push(push);
    target.push(push.text).then(
      () => (push.acknowledgedAt = performance.now()),
      (error) => this.losses.push(`"${push.text}" is rejected: ${error.message}`),
    );
  }

  /** Pushes about once a second, until the returned function is called. */
  keepPushing() {
    const again = (ms) => setTimeout(() => {
      this.push();
      timer = again(800 + 400 * Math.random());
    }, ms);
    let timer = again(1000 * Math.random());
    return () => clearTimeout(timer);
  }

  /** True if each push is acknowledged, and has come back. */
  get isDone() {
    return this.pushes.every(({ acknowledgedAt, echoedAt }) => acknowledgedAt !== undefined && echoedAt !== undefined);
  }
}
