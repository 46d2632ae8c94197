// A seeded run in which one page calls several channels at once. Their handlers and guards wait, the page gives calls
// up and reloads, and its line breaks. The rules:
//
// - apart: on a healthy line, a channel that waits for nothing subscribes and answers within a second.
// - order: the calls of a channel begin in the order in which the page has made them.
// - once: no call runs twice. Each one runs, unless it was rejected or had a timeout.
// - deadline: no call begins after its timeout, or after its withdrawal could reach the node.

import { Browser } from "./browser.mjs";
import { Clock, Dice } from "./clock.mjs";
import { Cluster } from "./cluster.mjs";
import { Line } from "./line.mjs";

const STEPS = 25;
const BUSY = ["/project/a", "/project/b", "/project/c"];
/** How long the page may take to connect again, and a withdrawal to reach the node. */
const RECONNECT_MS = 8000;
const WITHDRAWAL_MS = 700;

export class Rush {
  clock = new Clock();
  failures = new Map();
  steps = [];
  #calls = [];
  #probes = [];
  /** When the line has broken, or the page was loaded. */
  #faults = [];
  #reloads = 0;
  #controller = new AbortController();
  #page;

  /**
   * @param {number} seed
   * @param {Function} script
   */
  constructor(seed, script) {
    const { clock } = this;
    const dice = (this.dice = new Dice(seed));
    this.cluster = Object.assign(new Cluster(clock, dice), { isApp: true });
    this.line = new Line(clock, this.cluster);
    this.browser = Object.assign(new Browser({ clock, dice, line: this.line, script }), { cookie: "ana" });
    this.tab = this.browser.openTab();
    this.transport = dice.pick(["websocket", "sse", "long-polling"]);
    for (const topic of BUSY) this.cluster.slowHandlers.set(topic, dice.pick([20, 300, 4000, 40_000]));
    this.cluster.slowGuards.set(BUSY[2], dice.pick([0, 2700]));
  }

  async live() {
    const { clock, cluster, dice } = this;
    const actions = {
      calls: () => this.#callMany(dice.pick(BUSY), dice.pick([1, 1, 3, 3, 10, 40, dice.chance(0.2) ? 300 : 1])),
      probe: () => this.#probe(),
      abort: () => {
        this.#controller.abort();
        this.#controller = new AbortController();
      },
      fault: () => {
        this.#faults.push(clock.now);
        // A page does not know the calls that earlier ones have left at the node, so many reloads would fill that.
        if (dice.chance(0.5) && this.#reloads++ === 0) return this.#load();
        this.line.set("down");
        return this.line.set(null);
      },
    };
    this.#load();
    await clock.pass(4000);
    for (const topic of BUSY) this.#callMany(topic, 3);
    for (let step = 0; step < STEPS; step += 1) {
      await clock.pass(dice.pick([0, 15, 200, 1500, 6000]));
      const name = dice.pick(["calls", "calls", "calls", "calls", "probe", "probe", "probe", "abort", "fault"]);
      this.steps.push({ text: `${clock.now} ${name}` });
      actions[name]();
    }
    await clock.pass(2000);
    cluster.slowHandlers.clear();
    await clock.pass(120_000);
    this.#checkRuns();
    this.#checkTimes();
  }

  /** @type {(rule: string, how: string) => void} */
  broken(rule, how) {
    if (!this.failures.has(rule)) this.failures.set(rule, `${how}, by ${this.transport}`);
  }

  #load() {
    this.#page?.unload();
    this.#controller = new AbortController();
    const ignore = () => {};
    const watcher = { onAttempt: ignore, onStatus: ignore, onFrames: ignore, onConsole: ignore };
    const { loaded, unload } = this.browser.load(this.tab, watcher, false);
    const onError = (error, text) => {
      if (text === undefined) return this.broken("recovery", error.stack);
      return Object.assign(this.#calls[JSON.parse(text)[1]] ?? {}, { error, settledAt: this.clock.now });
    };
    const client = loaded.connect("/live", { persist: "page", transports: [this.transport], onError });
    this.#page = { client, unload, rooms: new Map(BUSY.map((topic) => [topic, client.subscribe(topic)])) };
  }

  /** @type {(topic: string, count: number) => void} */
  #callMany(topic, count) {
    const { clock, dice } = this;
    for (let made = 0; made < count; made += 1) {
      const options = dice.pick([{}, {}, { timeout: dice.pick([500, 5000]) }, { signal: this.#controller.signal }]);
      const call = { topic, page: this.#page, until: clock.now + (options.timeout ?? Infinity) };
      const settle = (error) => Object.assign(call, { error, settledAt: clock.now });
      this.#page.rooms.get(topic).call("echo", this.#calls.push(call) - 1, options).then(() => settle(), settle);
    }
  }

  #probe() {
    const probe = { at: this.clock.now, ms: Infinity };
    const room = this.#page.client.subscribe(`/project/idle${this.#probes.push(probe)}`);
    room.call("ping").then(() => (probe.ms = this.clock.now - probe.at), () => {});
  }

  get #runs() {
    return this.cluster.begun.filter(({ topic }) => BUSY.includes(topic));
  }

  #checkRuns() {
    const last = {};
    const begun = new Set();
    for (const { topic, data } of this.#runs) {
      if (begun.has(data)) this.broken("once", `call ${data} runs twice`);
      else if (data < last[topic]) this.broken("order", `call ${data} begins after ${last[topic]}`);
      last[topic] = data;
      begun.add(data);
    }
    for (const [number, { page, until, error, settledAt }] of this.#calls.entries()) {
      if (page === this.#page && settledAt === undefined) this.broken("outcome", `call ${number} is never settled`);
      const mayBeLost = error !== undefined || (settledAt === undefined && until < Infinity);
      if (!begun.has(number) && !mayBeLost) this.broken("once", `call ${number} never runs`);
    }
  }

  #checkTimes() {
    const isHealthy = (at) => !this.#faults.some((fault) => fault > at - RECONNECT_MS && fault <= at + 1000);
    for (const { at, ms } of this.#probes) {
      if (isHealthy(at) && ms >= 1000) this.broken("apart", `an idle channel takes ${ms} ms at ${at}`);
    }
    for (const { data, at } of this.#runs) {
      const { until, error, settledAt } = this.#calls[data];
      const abortedBy = isHealthy(settledAt) ? settledAt + WITHDRAWAL_MS : Infinity;
      const latest = Math.min(until, { TimeoutError: settledAt, AbortError: abortedBy }[error?.name] ?? Infinity);
      if (at > latest) this.broken("deadline", `call ${data} begins ${at - latest} ms late`);
    }
    if (this.cluster.overlaps === 0) this.broken("apart", "no two channels have ever overlapped");
  }
}
