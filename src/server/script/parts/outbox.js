// Outgoing messages: pushes until they are acknowledged, and questions until they are answered.

import { decodeEnvelope } from "./channels.js";
import { bodyOf, Deferred, isTooLong, MS_PER_CHARACTER, now, randomId, readMessage, setLongTimeout } from "./common.js";
import { readRefusal, Refusal, TimeoutError } from "./errors.js";
import { CurrentUser } from "./current-user.js";
import { byTime } from "./storage/store.js";

// How many pushes are sent before the first is acknowledged. A node accepts twice as many.
const WINDOW = 32;
// How many pushes may wait. Further ones are rejected.
const PUSHES_LIMIT = 10_000;
// How many earlier sessions a push names.
const EARLIER_LIMIT = 8;

const ANSWER_LIMIT_MS = 30_000;
const ACK_INTERVAL_MS = 5000;
const LONGEST_ACK_INTERVAL_MS = 60_000;
// Pushes that may take longer than this on a slow network count as an upload.
const UPLOAD_MS = 500;

/** The placeholder for the message of a push that the client makes for itself. No callback reports such a push. */
export const INTERNAL = Symbol("silent");

/**
 * @typedef {object} PushOptions
 * @property {string} [name] The key of a question or an answer. Other pushes are numbered.
 * @property {{ topic: string, text: string }} [change] The change of a shared state.
 * @property {boolean} [isCall] True for a question that waits while the client is offline, as a change does.
 * @property {boolean} [isPersistent] True for a question that is stored for the next page, as a push is.
 * @property {any} [shown] What callbacks get as the message.
 * @property {import("./current-user.js").Author} [author]
 * @property {PendingSubscription} [subscription]
 * @property {boolean} [overtakes] True for a push that no handler receives. It does not wait for pending subscriptions.
 *
 * @typedef {object} PendingSubscription Holds back a push, and so all later ones, until the node has accepted or refused its listener.
 * @property {import("./channel.js").Channel} channel
 * @property {import("./listener.js").Listener} listener
 *
 * @typedef {object} OutboxHooks
 * @property {import("./common.js").TransferProgress} progress
 * @property {() => string | null} session Returns the session, if the client is connected.
 * @property {(topic: string | undefined) => boolean} isJoining
 * @property {(text: string, key: string) => boolean} trySend
 * @property {(since: number) => void} onAckOverdue Called if a push that was sent at `since` is not acknowledged in time.
 * @property {(name: string, push: any) => void} emit
 */

/** The pushes that are not acknowledged, in the order in which the application has made them. */
export class Outbox {
  pushes = [];
  /** The pushes that wait for a subscription, or behind one that does. They get their final keys when released, because keys are acknowledged in order. */
  #held = [];
  /** The random run id and the last number, for final keys and for the provisional keys of held pushes. */
  #runs = { open: { id: randomId(), number: 0 }, held: { id: randomId(), number: 0 } };
  #interval;
  #currentUser;
  #hooks;
  /** @type {import("./storage/store.js").TabStore | import("./storage/store.js").StagingStore | null} */
  #store = null;
  /** @type {string | undefined} The client's path, saved with each push. */
  #path = undefined;
  #connectionId = 0;
  #timer = null;
  #closed = null;
  #uploadedAt = -Infinity;
  /** When the last push was written. It never goes back, even if the wall clock does. */
  #time = 0;

  /**
   * @param {{ ackInterval?: number }} options
   * @param {CurrentUser} currentUser
   * @param {OutboxHooks} hooks
   */
  constructor({ ackInterval = ACK_INTERVAL_MS }, currentUser, hooks) {
    this.#interval = ackInterval;
    this.#currentUser = currentUser;
    this.#hooks = hooks;
  }

  /** How many pushes of the application wait. */
  get pending() {
    return this.#all.filter(({ message }) => message !== INTERNAL).length;
  }

  /** @returns {import("./current-user.js").Author | undefined} The first author of a waiting push whom the node has yet to verify. */
  get unverifiedAuthor() {
    return this.#all.find(({ author }) => author.isUnverified)?.author;
  }

  /** The author of new pushes. */
  get author() {
    return this.#currentUser.author;
  }

  /**
   * Returns the time since a long transfer last occupied the connection.
   * @param {boolean} countsUploads False to ignore uploads, if the node already has the push in question.
   * @returns {number}
   */
  idleMs(countsUploads) {
    // A POST shows no progress, so an upload counts until it is late.
    const isUploading = this.pushes.slice(0, WINDOW).some(({ transferMs, arrivesAt }) => transferMs > UPLOAD_MS && now() < arrivesAt);
    return countsUploads && isUploading ? 0 : now() - Math.max(this.#hooks.progress.at, countsUploads ? this.#uploadedAt : -Infinity);
  }

  /** @type {(message: any, options: PushOptions) => Promise<any>} Queues a message for the handler. */
  push(message, { name, shown = message, author = this.author, subscription, change, overtakes, isPersistent }) {
    if (this.#closed !== null) return refusal(this.#closed);
    if (this.pushes.length + (overtakes ? 0 : this.#held.length) >= PUSHES_LIMIT) {
      return refusal(new Error(`${PUSHES_LIMIT} pushes are pending; try again later`));
    }
    let body;
    try {
      body = JSON.stringify(bodyOf(message)).slice(1);
    } catch (error) {
      return refusal(error);
    }
    const textOf = (/** @type {string} */ key) => `{"id":${JSON.stringify(key)},${body}`;
    if (isTooLong(textOf(name ?? `${this.#runs.open.id}.${this.#runs.open.number + 1}`))) return refusal(new Refusal("the message is longer than a node accepts", { code: "too_large" }));
    this.#time = Math.max(this.#time, Date.now());
    const push = { ...newPush(name, shown, "", author), time: this.#time, topic: subscription?.channel.name, change, subscription, overtakes, isPersistent, name, textOf };
    if (overtakes) this.#held.unshift(push);
    else this.#held.push(push);
    // The push can be released now only if the node has already accepted or refused its listener.
    if (subscription !== undefined && !["new", "behind"].includes(subscription.listener.phase)) subscription.channel.flush();
    this.transmit();
    if (this.#held.includes(push)) this.#persist(this.#assignKey(push, this.#runs.held));
    // An application that ignores the promise learns of failures by `onAckFailed`.
    return push.outcome.promise;
  }

  /**
   * Releases the matching pushes from their pending subscriptions.
   * @param {(push: any) => boolean} matches
   */
  release(matches) {
    for (const push of this.#held.filter(matches)) push.subscription = undefined;
    this.transmit();
  }

  /** Sends what was not yet sent on this connection, up to the window's size and the first pending subscription. */
  transmit(connectionId = this.#connectionId) {
    this.#connectionId = connectionId;
    const changed = new Set();
    while (this.#held.length > 0 && this.#held[0].subscription === undefined) {
      const push = this.#assignKey(this.#held.shift(), this.#runs.open);
      this.pushes.push(push);
      changed.add(push);
    }
    const session = this.#hooks.session();
    let transferMs = 0;
    let isHeldUp = session === null;
    for (const push of this.#window) {
      transferMs += push.text.length * MS_PER_CHARACTER;
      push.due ??= now() + this.#interval + transferMs;
      isHeldUp ||= push.author.isUnverified;
      if (isHeldUp || push.connectionId === connectionId) continue;
      if (push.sentIn !== session) changed.add(Object.assign(push, { was: earlierSessions(push), sentIn: session }));
      if (!this.#trySend(push)) continue;
      Object.assign(push, { connectionId, sent: now(), transferMs, arrivesAt: now() + transferMs, due: Math.max(push.due, now() + this.#interval + transferMs) });
    }
    for (const push of changed) this.#persist(push);
    this.#setTimer();
  }

  /** @type {(key: string) => boolean} Returns true for a question or an answer that need not be sent any more. */
  isSettled(key) {
    return isNamed(key) && !this.pushes.some((push) => push.key === key);
  }

  /** @type {(push: any) => any} Returns a push's message for a callback, but only if it is known to be the current user's. */
  messageOf({ message, author }) {
    return author === this.author || message === INTERNAL ? message : undefined;
  }

  /** Removes the pushes whose keys match, without settling their promises. */
  forget(matches) {
    this.#remove(({ key }) => key !== undefined && matches(key));
  }

  /**
   * Keeps resending an answered question until it is acknowledged: its node may die with the only copy of its events.
   * Callbacks and later pages do not see it any more.
   * @param {string} key
   */
  keepAnswered(key) {
    const push = this.pushes.find((other) => other.key === key);
    if (push === undefined) return;
    if (push.order !== undefined) this.#store?.remove([push.order]);
    Object.assign(push, { isAnswered: true, message: INTERNAL, isPersistent: false, order: undefined });
  }

  /** @type {(matches: (push: any) => boolean, error: Error) => void} */
  reject(matches, error) {
    for (const push of this.#remove(matches)) this.#fail(push, error);
    this.transmit();
  }

  /** @type {(topic: string, error: Error) => void} Rejects the pushes that wait for the subscription to a channel. */
  rejectWaiting(topic, error) {
    this.reject((push) => push.topic === topic && (push.subscription !== undefined || this.#waitsForJoin(push)), error);
  }

  /**
   * Rejects the pushes of other users, without revealing their messages. The rest belong to the current author from now on.
   * @param {(author: import("./current-user.js").Author) => boolean} isCurrentUser
   * @param {Error} error
   */
  rejectOtherUsers(isCurrentUser, error) {
    const foreign = this.#remove(({ author }) => !isCurrentUser(author));
    for (const push of this.#all) if (!push.author.isUnverified) push.author = this.author;
    this.updateStore();
    for (const push of foreign) this.#fail(push, error);
  }

  /** Stores each push again if its user key has changed. */
  updateStore() {
    for (const push of this.#all) if (push.user !== this.#currentUser.keyOf(push.author)) this.#persist(push);
  }

  /** Handles an acknowledgement. For a numbered push, it also covers all earlier ones of the same page load. */
  acknowledge({ ack, level, nodes }) {
    const { runId, number } = splitKey(ack);
    const matches = ({ key = "" }) => {
      const parts = splitKey(key);
      return key === ack || (!isNamed(ack) && parts.runId === runId && parts.number <= number);
    };
    for (const push of this.#remove(matches)) {
      if (push.transferMs > UPLOAD_MS) this.#uploadedAt = now();
      const acknowledged = { key: push.key, level, nodes };
      push.outcome.resolve(acknowledged);
      this.#hooks.emit("onAckSuccess", { ...acknowledged, message: push.message });
    }
  }

  refuse(frame) {
    for (const push of this.#remove(({ key }) => key === frame.refused)) this.#fail(push, readRefusal(frame.error, frame));
  }

  /**
   * Saves pushes in the staging store until the tab store is open.
   * @param {import("./storage.js").TabStorage} storage
   */
  beginStaging({ staging, path }) {
    this.#store = staging;
    this.#path = path;
    for (const push of this.#all) this.#persist(push);
  }

  /**
   * Stops staging. Rejects the pushes that another page has adopted meanwhile.
   * @type {(staging: import("./storage/store.js").StagingStore, why: Error) => void}
   */
  endStaging(staging, why) {
    if (this.#store !== staging) return;
    const adopted = this.#remove(({ order }) => order !== undefined && !staging.has(order));
    this.#store = null;
    for (const push of this.#all) {
      staging.remove([push.order]);
      push.order = undefined;
    }
    for (const push of adopted) this.#fail(push, why);
  }

  /** Stops storing, while the page reacquires a tab store. */
  detach() {
    this.#store = null;
  }

  /** Leaves the pushes of other pages in the store, for the next page. */
  releaseAdopted() {
    this.pushes = this.pushes.filter(({ isAdopted }) => !isAdopted);
  }

  /**
   * Continues with a store. Returns those of its pushes that are new to this page.
   * @param {import("./storage/store.js").SavedPush[]} saved
   * @param {import("./storage/store.js").TabStore} store
   * @param {Error} [why] The error for pushes that this page has stored, and that the store no longer has.
   * @returns {any[]}
   */
  restore(saved, store, why) {
    const found = new Map(saved.map((push) => [push.key, push]));
    const gone = why === undefined ? [] : this.#remove(({ key, order }) => order !== undefined && !found.has(key));
    this.#store = store;
    for (const push of this.#all) {
      const { order, sentIn = push.sentIn, was = push.was } = found.get(push.key) ?? {};
      this.#persist(Object.assign(push, { order, sentIn, was }));
    }
    const restored = this.adopt(saved);
    for (const push of gone) this.#fail(push, why);
    return restored;
  }

  /** @type {(saved: import("./storage/store.js").SavedPush[]) => any[]} Queues pushes of other pages. Returns those that are new. */
  adopt(saved) {
    const known = new Map(this.#all.map((push) => [push.key, push]));
    const adopted = [];
    for (const { key, text, order, user, topic, change, time, sentIn, was } of saved) {
      // A page that was closed while it moved a push has left two copies.
      if (known.has(key)) {
        if (known.get(key).order !== order) this.#store.remove([order]);
        continue;
      }
      const message = change?.text ?? decodeEnvelope(readMessage(JSON.parse(text)));
      const push = { ...newPush(key, message, text, CurrentUser.authorOfStored(user)), order, user, topic, change, time, sentIn, was, isAdopted: true, isPersistent: true };
      known.set(key, push);
      adopted.push(push);
      this.#time = Math.max(this.#time, time);
    }
    this.pushes = [...adopted, ...this.pushes].sort(byTime);
    return adopted;
  }

  close(why) {
    this.#closed = why;
    const all = this.#remove(() => true);
    this.#store = null;
    for (const push of all) this.#fail(push, why);
  }

  reopen() {
    this.#closed = null;
  }

  get #all() {
    return [...this.pushes, ...this.#held];
  }

  /** The pushes that may be in flight. In a new session, a push to a channel waits until the node has accepted that channel again. */
  get #window() {
    const first = this.pushes.slice(0, WINDOW);
    const held = first.findIndex((push) => this.#waitsForJoin(push));
    return held < 0 ? first : this.pushes.filter(({ overtakes }, at) => at < held || overtakes).slice(0, WINDOW);
  }

  /** @type {(push: any) => boolean} */
  #waitsForJoin({ connectionId, topic }) {
    return connectionId !== this.#connectionId && this.#hooks.isJoining(topic);
  }

  /** @type {(push: any) => boolean} Sends a push with `was`, its earlier sessions. A node does not accept it again if one of those has it. */
  #trySend({ key, text, was }) {
    const frame = was === undefined ? text : `${text.slice(0, -1)},"was":${JSON.stringify(was.join(" "))}}`;
    return this.#hooks.trySend(frame === text || isTooLong(frame) ? text : frame, key);
  }

  /** @type {(push: any, run: { id: string, number: number }) => any} Gives a push its key, and returns the push. */
  #assignKey(push, run) {
    push.key = push.name ?? `${run.id}.${++run.number}`;
    push.text = push.textOf(push.key);
    return push;
  }

  /** Stores a push, a call or a change for the next page, but no other question, and no answer. */
  #persist(push) {
    const { key, text, topic, change, time, sentIn, was } = push;
    if (isNamed(key) && !push.isPersistent) return;
    push.user = this.#currentUser.keyOf(push.author);
    if (this.#store !== null) push.order = this.#store.put({ key, text, user: push.user, topic, path: this.#path, change, time, sentIn, was }, push.order);
  }

  /** Removes the matching pushes from the queues and the store, and returns them. */
  #remove(matches) {
    const taken = new Set(this.#all.filter(matches));
    if (taken.size === 0) return [];
    this.pushes = this.pushes.filter((push) => !taken.has(push));
    this.#held = this.#held.filter((push) => !taken.has(push));
    this.#store?.remove([...taken].map(({ order }) => order).filter((order) => order !== undefined));
    this.transmit();
    return [...taken];
  }

  #fail(push, error) {
    push.outcome.reject(error);
    this.#report(push, { error });
  }

  /** Calls `onAckFailed`. */
  #report(push, more) {
    const { key, attempts } = push;
    this.#hooks.emit("onAckFailed", { key, message: this.messageOf(push), attempts, ...more });
  }

  #setTimer() {
    clearTimeout(this.#timer);
    const due = Math.min(...this.#window.map((push) => push.due));
    if (due !== Infinity) this.#timer = setTimeout(() => this.#resendOverdue(), Math.max(0, due - now()));
  }

  /** Sends the pushes again that were not acknowledged in time. */
  #resendOverdue() {
    const { at } = this.#hooks.progress;
    const waiting = this.#window.filter(({ due }) => due !== null);
    for (const push of waiting) {
      // The acknowledgement is stuck behind a transfer, so only the time since its last progress counts.
      if (push.due < at + this.#interval) Object.assign(push, { due: at + this.#interval, sent: at + 1 });
    }
    const late = waiting.filter((push) => push.due <= now());
    const sent = late.filter((push) => push.connectionId === this.#connectionId).map((push) => push.sent);
    for (const push of late) {
      push.attempts += 1;
      const interval = Math.min(LONGEST_ACK_INTERVAL_MS, this.#interval * 2 ** Math.min(push.attempts, 16));
      push.due = now() + push.transferMs + interval * (0.75 + Math.random() / 2);
      this.#report(push, {});
      if (push.connectionId === this.#connectionId && this.#trySend(push)) push.sent = now();
    }
    this.transmit();
    if (sent.length > 0) this.#hooks.onAckOverdue(Math.min(...sent));
  }
}

/**
 * The application's questions to the handler, until they are answered. A question is a push with a key of its own.
 * A call or a change without a timeout is kept across a reload. Other questions are not, because only their answers matter.
 */
export class Questions {
  #runId = randomId();
  #number = 0;
  #outbox;
  #open = new Map();
  /** When the oldest call was last answered. The node runs calls one after the other, so the next one began then. */
  #advancedAt = -Infinity;
  #isConnected;

  /**
   * @param {Outbox} outbox
   * @param {() => boolean} isConnected
   */
  constructor(outbox, isConnected) {
    this.#outbox = outbox;
    this.#isConnected = isConnected;
  }

  get isAnyOpen() {
    return this.#open.size > 0;
  }

  /** The key of the next question. */
  get nextKey() {
    return `ask:${this.#runId}.${this.#number + 1}`;
  }

  /** @type {(message: any, timeout: number | undefined, options: PushOptions) => Promise<any>} */
  ask(message, timeout, options) {
    const key = this.nextKey;
    this.#number += 1;
    let ms = timeout;
    try {
      ms ??= ANSWER_LIMIT_MS + 1000 * Math.floor((JSON.stringify(bodyOf(message)).length * MS_PER_CHARACTER) / 1000);
    } catch (error) {
      return Promise.reject(error);
    }
    const waitsOffline = timeout === undefined && (options.isCall || options.change !== undefined);
    const isDeadline = timeout !== undefined && options.shown !== INTERNAL;
    return this.#await(key, { ...options, ms, waitsOffline, isDeadline, author: this.#outbox.author }, () => this.#outbox.push(message, { ...options, name: key, isPersistent: waitsOffline }));
  }

  /** @type {(push: any) => Promise<any>} Waits for the answer to a call or a change of another page. */
  resume(push) {
    const { key, author } = push;
    // The state may contain a change that was sent. Then the page would show it twice.
    const change = push.sentIn === undefined ? push.change : undefined;
    return this.#await(key, { change, author, ms: ANSWER_LIMIT_MS, waitsOffline: true }, () => push.outcome.promise);
  }

  /** @type {(topic: string) => { change: PushOptions["change"], answer: Deferred }[]} */
  changesOf(topic) {
    return [...this.#open.values()].filter(({ change }) => change?.topic === topic);
  }

  /**
   * Rejects the questions of other users, and gives the rest to the current author.
   * @type {(isCurrentUser: (author: import("./current-user.js").Author) => boolean, error: Error) => void}
   */
  rejectOtherUsers(isCurrentUser, error) {
    this.fail(error, ({ author }) => !isCurrentUser(author));
    for (const question of this.#open.values()) question.author = this.#outbox.author;
  }

  receive(frame) {
    const { answer, error } = frame;
    if (answer === this.#oldestCall()) this.#advancedAt = now();
    this.#settle(answer, error === undefined ? null : readRefusal(error, frame), readMessage(frame));
  }

  /** @type {(error: Error, matches?: (question: any, key: string) => boolean) => void} Rejects open questions. */
  fail(error, matches = () => true) {
    for (const [key, question] of this.#open) if (matches(question, key)) this.#settle(key, error);
  }

  /**
   * Registers a question, and times it out. With `waitsOffline`, the time runs only while a node has the question and can answer.
   * A long transfer or the answer to an earlier call extends the timeout, unless the application has set it as a deadline.
   * @type {(key: string, question: any, store: () => Promise<any>) => Promise<any>}
   */
  #await(key, question, store) {
    const isRunning = () => !question.waitsOffline || (question.isStored && this.#isConnected());
    const wait = (ms = question.ms) => {
      const wasRunning = isRunning();
      const end = () => {
        const idleMs = Math.min(now() - this.#advancedAt, this.#outbox.idleMs(!question.isStored && this.#isConnected()));
        const left = question.isDeadline ? 0 : question.ms - idleMs;
        if (!wasRunning || !isRunning()) wait();
        else if (left > 0) wait(Math.ceil(left));
        else this.#settle(key, new TimeoutError(`no answer came within ${question.ms} ms`));
      };
      clearTimeout(question.timer);
      question.timer = setLongTimeout(end, ms);
    };
    question.answer = new Deferred();
    this.#open.set(key, question);
    wait();
    store().then(() => {
      question.isStored = true;
      if (!question.isDeadline && this.#open.has(key)) wait();
    }, (error) => this.#settle(key, error));
    return question.answer.promise;
  }

  /** @returns {string | undefined} The key of the first open question that the application has asked. */
  #oldestCall() {
    for (const [key, { shown }] of this.#open) if (shown !== INTERNAL) return key;
    return undefined;
  }

  #settle(key, error, answer) {
    const question = this.#open.get(key);
    if (question === undefined) return;
    this.#open.delete(key);
    clearTimeout(question.timer);
    if (error === null && question.shown !== INTERNAL) this.#outbox.keepAnswered(key);
    else this.#outbox.forget((other) => other === key);
    if (error === null) question.answer.resolve(answer);
    else question.answer.reject(error);
  }
}

function newPush(key, message, text, author) {
  return { key, message, text, author, outcome: new Deferred(), transferMs: 0, arrivesAt: 0, attempts: 0, due: null, connectionId: null, sent: null };
}

/** @type {(push: any) => string[] | undefined} Returns the sessions that may have a push. The first ones are the likeliest. */
function earlierSessions({ was = [], sentIn }) {
  return sentIn === undefined ? undefined : [...was.slice(0, EARLIER_LIMIT - 1), sentIn];
}

function splitKey(key) {
  const dot = key.lastIndexOf(".");
  return { runId: key.slice(0, dot), number: Number(key.slice(dot + 1)) };
}

/** Returns whether a key belongs to a question or an answer, rather than to a numbered push. */
export function isNamed(key) {
  return key.includes(":");
}

/** Returns a rejected promise that causes no warning if nobody handles it. */
export function refusal(error) {
  const refused = Promise.reject(error);
  refused.catch(() => {});
  return refused;
}
