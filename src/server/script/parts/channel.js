// One topic of a session, and its listeners. The client's own path is the first channel: it has one listener, is always
// joined, and gets the frames of all topics that are no other channel's. `channels.js` asks the node.
//
//            subscribe            no listener for a second, or refused
//   idle ----------------> joined ------------------------------------> leaving
//     ^                     ^  ^                subscribe                |   |
//     |       dormant ------+  +-----------------------------------------+   |
//     |    (from the page before)                        the node has left   |
//     +----------------------------------------------------------------------+

import { now } from "./common.js";
import { readRefusal, Refusal } from "./errors.js";
import { Marks } from "./inbox.js";
import { Stall } from "./channel/stall.js";

// How many ended listeners may wait for `renew`.
const ENDED_LIMIT = 1000;
// How many messages are kept for a listener that waits for the node, and for one that is paused.
const HELD_LIMIT = 10_000;
const PAUSED_LIMIT = 100;
// How long a channel outlasts its last listener, so that a component that mounts again costs nothing.
const LINGER_MS = 1000;
// How long the channel of an earlier page load waits for the page to subscribe to it again.
const DORMANT_MS = 3000;
// Within this time, a second refusal of the credential is final.
const RENEWED_MS = 30_000;

/**
 * @typedef {import("./listener.js").Listener} Listener
 *
 * @typedef {object} Run What a channel has read without a hole.
 * @property {string | null} position Where it began. Null until the node has accepted the channel.
 * @property {Marks} last The last message of each origin since.
 * @property {number} count How many frames it has had.
 * @property {any[]} log The latest of them, while a listener may need them.
 * @property {boolean} [isJoined] True if the application has joined the session to the topic, too.
 * @property {boolean} [isMissed] True if a listener has paused.
 * @property {Place} [from] The place at which it continues another run.
 *
 * @typedef {{ run: Run | null, count: number, position: string, last: [string, number][] }} Place
 *
 * @typedef {{ wanted: any, listeners: Listener[], count: number, at: number }} Question One entry of a request.
 */

export class Channel {
  /** @type {"idle" | "dormant" | "joined" | "leaving"} */
  #state = "idle";
  /** @type {Set<Listener>} */
  #listeners = new Set();
  /** @type {Listener[]} Those that `renew` brings back. */
  #ended = [];
  /** @type {Run} */
  #run = newRun();
  /** The session that was asked to join the topic, and the one that has. */
  #asked = null;
  #member = null;
  /** @type {Question[]} The questions whose answers still count. */
  #questions = [];
  /** What the node has last said: the topic of "@me", why the client may not push, and if the application has joined. */
  #said = { name: undefined, readonly: undefined, joined: false };
  #renewedAt = -Infinity;
  #timer = undefined;
  #wake = () => {};
  #channels;
  /** @type {import("../exosphere.js").Presence | null} */
  presence = null;
  /** @type {{ place: Place, causes: import("./inbox.js").Cause[] } | null} Where the page before has stopped. */
  saved = null;

  /**
   * @param {string | null} name
   * @param {import("./channels.js").Channels} channels
   */
  constructor(name, channels) {
    this.name = name;
    this.#channels = channels;
    this.stall = new Stall(() => channels.connection, (refusal) => this.#handleStall(refusal));
  }

  get listeners() {
    return [...this.#listeners];
  }

  get run() {
    return this.#run;
  }

  get isIdle() {
    return this.#state === "idle";
  }

  get isLeaving() {
    return this.#state === "leaving";
  }

  /** True if a listener waits for the node. */
  get isDue() {
    return this.listeners.some(({ phase }) => phase !== "open");
  }

  /** True if a listener waits for the session to join the topic. It would miss what a push leads to. */
  get isJoining() {
    return !this.isMember && this.isDue;
  }

  get isMember() {
    return this.#member !== null;
  }

  /** @type {(topic: string) => boolean} Returns whether a frame of this topic is the channel's, and not the path's. */
  has(topic) {
    return this.#asked !== null && this.#isAbout({ topic }) && !(this.isLeaving && this.#said.joined);
  }

  /** @param {Listener} listener */
  add(listener) {
    const { place } = listener;
    clearTimeout(this.#timer);
    this.#state = "joined";
    // A page that subscribes again has given the refused channel up.
    if (!listener.options.lasts) this.#ended = this.#ended.filter(({ options }) => options.lasts);
    if (place !== null && this.#run.position === null && this.#asked === null) this.#run = newRun(place);
    const missed = place === null ? null : this.#since(place);
    listener.place = null;
    listener.phase = missed === null ? "new" : "behind";
    this.#listeners.add(listener);
    // Later, because the caller has no channel yet.
    if (place !== null) listener.give({ pause: true }, ...(missed ?? [{ gap: this.name, from: place.position, to: this.#run.position ?? place.position }]));
    this.#wake();
  }

  /** @param {Listener} listener */
  remove(listener) {
    this.#ended = this.#ended.filter((other) => other !== listener);
    const wasIn = this.#detach(listener);
    listener.leave();
    if (!wasIn) return;
    this.#run.isMissed ||= listener.options.lasts;
    // Later, so that the pushes wait for a component that mounts again.
    queueMicrotask(() => this.flush());
    if (this.#listeners.size === 0) this.#leaveIn(LINGER_MS);
  }

  /**
   * Passes or rejects the pushes whose listeners the node has decided on. A listener would miss what an earlier push leads to.
   * @param {Error} [why] Why the channel takes no push.
   */
  flush(why = this.#channels.oldNode()) {
    const { outbox } = this.#channels;
    const { readonly } = this.#said;
    const isIn = (/** @type {any} */ { gate }, /** @type {string} */ phase) => gate?.channel === this && gate.listener.phase === phase;
    const isDecided = (/** @type {any} */ push) => isIn(push, "open") || isIn(push, "ended") || (isIn(push, "gone") && !this.isDue);
    if (why !== undefined) return outbox.reject(isDecided, why);
    if (readonly !== undefined) outbox.reject((push) => isIn(push, "open"), new Refusal(readonly));
    return outbox.pass(isDecided);
  }

  /**
   * Hands a message or a gap to the listeners. All later ones wait for the promise, if this returns one.
   * @param {any} frame
   * @param {Run} run The channel's run when the frame came.
   * @returns {Promise<unknown> | undefined}
   */
  handle(frame, run) {
    const { own } = this.#channels;
    const isOver = run !== this.#run || this.isLeaving;
    if (!this.#isAbout(frame) || (isOver && run.isJoined)) return own.handle(frame, own.run);
    if (isOver) return undefined;
    if (this.#state === "dormant") return new Promise((resolve) => (this.#wake = () => resolve(undefined))).then(() => this.handle(frame, run));
    const { listeners } = this;
    const limit = run.position === null || listeners.some(({ phase }) => phase === "new") ? HELD_LIMIT : run.isMissed ? PAUSED_LIMIT : 0;
    run.count += 1;
    if (this !== own) run.log.splice(0, run.log.push(frame) - limit);
    if (frame.gap !== undefined && run.position !== null) run.position = frame.to;
    const finish = () => void (frame.gap === undefined && run.last.advance({ id: frame.id, topic: this.name ?? frame.topic }));
    const waits = listeners.map((listener) => this.#listeners.has(listener) && listener.phase !== "new" && listener.give(frame));
    return waits.some(Boolean) ? Promise.all(waits).then(finish) : finish();
  }

  /**
   * Returns what the node must be asked. Listeners with different histories get different pages.
   * @param {string} session
   * @returns {Question[]}
   */
  ask(session) {
    const { listeners } = this;
    const isFresh = this.#asked !== session;
    if (this.#member !== session && listeners.every(({ phase }) => phase === "new")) this.#restart();
    const { position, last, count } = this.#run;
    const isExact = isFresh && position === null;
    const sizeOf = (/** @type {Listener} */ { phase, history, start }) => (phase === "new" ? history || Number(!isExact) : Number(start === null));
    const due = listeners.filter(({ phase }) => phase !== "open");
    const presence = listeners.some(({ options }) => options.onPresence !== undefined);
    const seen = last.entries().map(([key, number]) => `${key.split(" ")[0]}-${number}`).slice(-256);
    const from = this.#member === session || position === null ? {} : { position, seen };
    const sizes = [...new Set(due.map(sizeOf))].sort((a, b) => a - b);
    this.#asked = session;
    this.saved = null;
    this.#questions = sizes.map((history) => ({ wanted: { topic: this.name, history, presence, ...from }, listeners: due.filter((one) => sizeOf(one) === history), count, at: now() }));
    return this.#questions;
  }

  /**
   * Applies the node's answer to a question. Returns "renew" if the client needs a newer credential, and "wait" if it
   * should ask again later.
   * @param {Question} question
   * @param {any} outcome
   * @returns {"renew" | "wait" | undefined}
   */
  settle(question, outcome) {
    if (!this.#questions.includes(question)) return undefined;
    const { error, again, renew, position, kept, readonly, refused, history, joined, name } = outcome;
    const [run, { wanted }] = [this.#run, question];
    this.#said = { name: name ?? this.#said.name, readonly, joined };
    run.isJoined = joined;
    if (renew && now() - this.#renewedAt > RENEWED_MS) {
      this.#renewedAt = now();
      this.#questions = [];
      return "renew";
    }
    const isRefused = error !== undefined && !again;
    if (run.position === null && (isRefused || position !== undefined)) this.#passOn(isRefused || this.#listeners.size === 0);
    if (isRefused) return void this.end(readRefusal(error, outcome));
    // A decision that is put off may outlast a further credential.
    if (error === undefined) this.#renewedAt = -Infinity;
    if (position === undefined && error !== undefined) {
      this.stall.handleFailure(readRefusal(error, { ...outcome, temporary: true }), question.at);
      return "wait";
    }
    this.stall.end();
    if (position === undefined) return undefined;
    const isFirst = this.#member !== this.#asked;
    this.#member = this.#asked;
    // Without a history, nobody knows what a new session has missed. If messages follow a gap, it has come before them.
    if (isFirst && wanted.position !== undefined && !kept && (run.position !== position || position === wanted.position)) this.#loseTrack(wanted.position, position);
    run.position ??= position;
    const held = this.#since({ run, count: question.count })?.filter((frame) => this.#isAbout(frame));
    for (const listener of question.listeners) {
      if (!this.#questions.includes(question) || !this.#listeners.has(listener)) continue;
      if (listener.phase === "new" && (held === undefined || (wanted.history > 0 && history === undefined))) continue;
      if (listener.phase === "new") listener.begin(history, position, held);
      listener.start ??= position;
      if (refused !== undefined && (listener.history > 0 || listener.options.onPresence)) listener.fail(new Refusal(refused));
      if (!this.#listeners.has(listener)) continue;
      listener.open();
      if (listener.presence === null && this.presence !== null && this.#listeners.has(listener)) listener.see(this.presence);
    }
    this.flush();
    return undefined;
  }

  /** @param {Error} why Ends all listeners that have begun. The others ask again, as the node may admit them by now. */
  revoke(why) {
    const fresh = this.listeners.filter(({ phase }) => phase === "new");
    this.end(why, this.listeners.filter((listener) => !fresh.includes(listener)));
  }

  /**
   * @param {Error} why
   * @param {Listener[]} ending
   */
  end(why, ending = this.listeners) {
    for (const listener of ending) {
      this.#detach(listener);
      listener.phase = "ended";
      listener.why = why;
    }
    this.stall.end();
    this.#ended = [...this.#ended, ...ending].slice(-ENDED_LIMIT);
    this.#member = null;
    this.#questions = [];
    if (this.#listeners.size === 0) this.leave(why);
    else this.flush(why);
    for (const listener of ending) if (listener.phase === "ended") listener.end(why);
  }

  /** @param {Error} [why] Why the pushes that wait are rejected. Without it, they are sent. */
  leave(why) {
    clearTimeout(this.#timer);
    this.#state = this.#asked === null ? "idle" : "leaving";
    this.#member = this.presence = null;
    this.stall.end();
    this.#restart();
    this.flush(why);
    this.#wake();
  }

  /** @type {(session: string, topic: string, isJoined: boolean) => void} Leaves a topic in which a node still has the session. */
  leaveAgain(session, topic, isJoined) {
    this.#asked = session;
    this.#said = { ...this.#said, name: topic, joined: isJoined };
    this.#state = "leaving";
  }

  /** Leaves at once if the channel only lingers. */
  stopLingering() {
    if (this.#state === "joined" && this.#listeners.size === 0) this.leave();
  }

  /** Notes that the node has taken the session out of the topic. */
  handleLeft() {
    this.#asked = this.#member = null;
    this.#said.joined = false;
    if (this.isLeaving) this.#state = "idle";
  }

  /** Asks the node again for all listeners. */
  reopen() {
    this.#questions = [];
    for (const listener of this.#listeners) if (listener.phase === "open") listener.phase = "behind";
  }

  /** Joins the topic again from the channel's position, as the session may or may not be in it. */
  rejoin() {
    this.reopen();
    this.#member = null;
  }

  /** Handles a session that is in no topic yet. */
  handleNewSession() {
    this.reopen();
    this.handleLeft();
    for (const listener of this.listeners) listener.setState("subscribing");
  }

  /** Lets the listeners that have ended ask again. */
  revive() {
    const ended = this.#ended.splice(0);
    for (const listener of ended) this.add(listener);
    for (const listener of ended) listener.setState("subscribing");
  }

  /** Forgets all of the user before. */
  reset() {
    for (const listener of [...this.#listeners, ...this.#ended]) listener.reset();
    if (this.name !== null) for (const listener of this.#listeners) listener.phase = "new";
    this.#said = { name: undefined, readonly: undefined, joined: false };
    this.saved = this.presence = null;
    this.stall.end();
    if (this.#state === "dormant") this.leave();
    this.#restart();
  }

  /** Returns what the next page load needs to continue, if anything. */
  save() {
    const { position, last } = this.saved?.place ?? this.#place();
    const causes = this.listeners[0]?.seen.causes().slice(-8);
    return position === null && this.#asked === null ? [] : [{ name: this.name, session: this.#asked, isMember: this.#member !== null, position, last, causes }];
  }

  /** @param {any} saved What `save` has returned, in this version or in `784da0be`. */
  restore({ session, isMember = true, position, last, causes = [] }) {
    const place = { run: null, count: 0, position, last: last.map((/** @type {[string, number]} */ [key, number]) => [`${key.split(" ")[0]} ${this.name}`, number]) };
    this.#asked = session;
    this.#member = isMember ? session : null;
    this.#run = newRun(place);
    if (position !== null) this.saved = { place, causes };
    const early = this.listeners;
    if (early.length > 0) return early;
    this.#state = "dormant";
    this.#leaveIn(DORMANT_MS);
    return early;
  }

  /** @param {Refusal} refusal Lets the other channels go on. This one keeps asking. */
  #handleStall(refusal) {
    this.#channels.outbox.rejectWaiting(this.name, refusal);
    for (const listener of this.listeners) {
      if (["new", "behind"].includes(listener.phase) && this.stall.isNewsTo(listener)) listener.stall(refusal);
    }
  }

  /** @type {(listener: Listener) => boolean} Takes a listener out, and notes where it stops. */
  #detach(listener) {
    if (!this.#listeners.delete(listener)) return false;
    if (listener.phase !== "new") listener.place = this.#place();
    return true;
  }

  /** @type {(frame: any) => boolean} Returns false for the topic of another user, which "@me" does not stand for. */
  #isAbout({ topic, gap }) {
    return [undefined, topic ?? gap].includes(this.#said.name);
  }

  /** @returns {Place} */
  #place() {
    const run = this.#run;
    return { run, count: run.count, position: run.position, last: run.last.entries() };
  }

  /** @type {(place: Pick<Place, "run" | "count">) => any[] | null} Returns the frames behind a place, if all are kept. */
  #since({ run, count }) {
    const { from, log, count: end } = this.#run;
    const isContinued = from !== undefined && from.run === run && from.count <= count;
    const missed = run === this.#run ? end - count : isContinued ? end : Infinity;
    return missed <= log.length ? log.slice(log.length - missed) : null;
  }

  /** @param {boolean} isOver Gives the path what has come before the node's first answer and is not the channel's. */
  #passOn(isOver) {
    const { own } = this.#channels;
    const isOwns = (/** @type {any} */ frame) => (isOver && this.#said.joined) || !this.#isAbout(frame);
    for (const frame of this.#run.log.filter(isOwns)) own.handle(frame, own.run);
  }

  /** @type {(from: string, to: string) => void} */
  #loseTrack(from, to) {
    const gap = { gap: this.name, from, to };
    const run = this.#run;
    Object.assign(run, { position: to, count: run.count + 1 });
    run.log.push({ ...gap, gap: this.#said.name ?? this.name });
    for (const listener of this.listeners) if (listener.phase === "behind") listener.give(gap);
  }

  #restart() {
    this.#run = newRun();
    this.#questions = [];
  }

  /** @param {number} ms */
  #leaveIn(ms) {
    this.#timer = setTimeout(() => {
      // The page has given up what it continued. Only a channel that nobody has asked for yet keeps its place.
      if (this.#state !== "dormant") this.saved = null;
      this.leave();
      this.#channels.sync();
    }, ms);
    this.#timer.unref?.();
  }
}

/** @type {(from?: Place) => Run} */
function newRun(from) {
  return { position: from?.position ?? null, last: new Marks(from?.last), count: 0, log: [], from };
}
