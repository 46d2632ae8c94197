// The third part of a seeded run: listeners wait, hang and are removed, while connections break and the page reloads.
//
// The rules:
// - apart: a channel whose listener does not wait gets each event within a second, and a node that can pause topics
//   has its confirmation soon.
// - confirmed: an event is confirmed only after its listener has finished it, or was removed.
// - once: a page load gets a channel's events once and in order. The next one goes on at the first unfinished event.
// - last: the events that have reached the page come before the end of their channel.

import { event } from "./app.mjs";
import { Browser } from "./browser.mjs";
import { Clock, Dice } from "./clock.mjs";
import { Cluster } from "./cluster.mjs";
import { Line } from "./line.mjs";

const STEPS = 30;
const TIDY = "/project/tidy";
const TOPICS = [TIDY, "/project/a", "/project/b"];

export class Untidy {
  clock = new Clock();
  /** The first failure of each rule. */
  failures = new Map();
  steps = [];
  /** For each channel, how many events its listener has begun and finished, and how long the next ones may take. */
  #rooms = TOPICS.map((topic) => ({ topic, begun: 0, finished: 0, waits: [0], replaceListener: () => {} }));
  #page;
  #overlaps = 0;
  /** The last confirmed frame of the tidy channel. */
  #lastTidy;

  constructor(seed, script) {
    const dice = (this.dice = new Dice(seed));
    this.transport = dice.pick(["websocket", "sse", "long-polling"]);
    this.cluster = Object.assign(new Cluster(this.clock, dice), { isApp: true });
    this.cluster.onConfirmed = (frame) => this.#checkConfirmed(frame);
    this.line = new Line(this.clock, this.cluster);
    this.browser = Object.assign(new Browser({ clock: this.clock, dice, line: this.line, script }), { cookie: "ana" });
    this.tab = this.browser.openTab();
    this.say(JSON.stringify({ transport: this.transport }));
  }

  async live() {
    const { clock, cluster, dice } = this;
    const untidy = this.#rooms.slice(1);
    const actions = Object.entries({
      publish: (room) => this.#publish(room, 1 + dice.below(5)),
      "publish everywhere": () => this.#rooms.forEach((room) => this.#publish(room, 2)),
      "test the tidy channel": () => this.#checkApart(),
      "replace a listener": (room) => room.replaceListener(),
      "the node sends the page away": () => (cluster.sendAway(1001), clock.pass(6000)),
      reload: () => (this.#page.unload(dice.chance(0.3)), this.#load()),
    });
    await this.#load();
    untidy[0].waits = [5000];
    this.#publish(untidy[0], 1);
    await this.#checkApart();
    for (const room of untidy) room.waits = [0, 5, 150, 400, 9000, dice.pick([0, Infinity])];
    for (let step = 0; step < STEPS && this.failures.size === 0; step += 1) {
      const [name, act] = dice.pick(actions);
      this.say(name);
      await act(dice.pick(untidy));
      await clock.pass(dice.pick([0, 15, 120, 1000, 7000]));
    }
    this.say("the listeners catch up");
    for (const room of untidy) Object.assign(room, { waits: [50] }).replaceListener();
    await clock.pass(20_000);
    if (cluster.unconfirmed > 0) this.broken("confirmed", `${cluster.unconfirmed} frames are never confirmed`);
    if (this.#overlaps === 0) this.broken("apart", "no two channels have overlapped");
    for (const room of this.#rooms) this.#publish(room, 3);
    if (dice.chance(0.5)) cluster.closeSessions("ana");
    else for (const topic of TOPICS) cluster.removePerson("ana", topic);
    await clock.pass(2000);
    if (this.#page.ends !== TOPICS.length) this.broken("last", `${this.#page.ends} channels have ended`);
  }

  say(what, isDetail = false) {
    this.steps.push({ text: `${String(Math.round(this.clock.now)).padStart(8)} ${what}`, isDetail });
  }

  broken(rule, how) {
    if (this.failures.has(rule)) return;
    this.failures.set(rule, how);
    this.say(`BROKEN ${rule}: ${how}`);
  }

  #load() {
    const onFrames = (text) => this.say(`    ${text.trim().slice(0, 200)}`, true);
    const onError = (error) => /has held up the channel/.test(error.message) || this.broken("recovery", String(error));
    const watcher = { onAttempt() {}, onStatus() {}, onFrames, onConsole: onError };
    const page = (this.#page = { ...this.browser.load(this.tab, watcher, false), ends: 0 });
    const options = { persist: "page", transports: [this.transport], onError, onState() {} };
    const client = page.loaded.connect("/live", options);
    for (const room of this.#rooms) {
      const onState = (state) => state.startsWith("subscrib") || this.#checkEnd(room);
      room.begun = room.finished;
      this.#listen(client.subscribe(room.topic, { onState }), room);
    }
    return this.clock.pass(2000);
  }

  #listen(channel, room) {
    const stop = channel.on("said", (number) => {
      if (number !== room.begun || number !== room.finished) {
        this.broken("once", `${room.topic} gets ${number}, has begun ${room.begun}, and finished ${room.finished}`);
      }
      if (this.#rooms.some(({ begun, finished }) => begun > finished)) this.#overlaps += 1;
      room.begun = number + 1;
      const finish = () => void (room.finished = Math.max(room.finished, number + 1));
      const ms = this.dice.pick(room.waits);
      return ms === 0 ? finish() : new Promise((resolve) => this.#page.later(() => resolve(finish()), ms));
    });
    room.replaceListener = () => {
      room.finished = room.begun;
      stop();
      this.#listen(channel, room);
    };
  }

  #publish({ topic }, count) {
    for (let at = 0; at < count; at += 1) this.cluster.publish(topic, event("said", this.cluster.log(topic).length));
  }

  async #checkApart() {
    const { clock, cluster } = this;
    const [tidy] = this.#rooms;
    this.#publish(tidy, 1);
    await clock.pass(1000);
    if (tidy.finished < cluster.log(TIDY).length) this.broken("apart", "the tidy channel waits");
    await clock.pass(6000);
    const isConfirmed = this.#lastTidy === cluster.log(TIDY).at(-1);
    if (!isConfirmed) this.broken("apart", "its confirmation waits");
  }

  #checkConfirmed(frame) {
    const room = this.#rooms.find(({ topic }) => topic === frame.topic);
    if (frame.topic === TIDY) this.#lastTidy = frame;
    if (room && JSON.parse(frame.message)[1] >= room.finished) this.broken("confirmed", `${frame.id} is unfinished`);
  }

  #checkEnd({ topic, finished }) {
    this.#page.ends += 1;
    if (finished < this.cluster.log(topic).length) this.broken("last", `${topic} ends after ${finished} events`);
  }
}
