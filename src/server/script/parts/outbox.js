// Outgoing messages: pushes until they are acknowledged, and questions until they are answered.

import { unseal } from "./channels.js";
import { bodyOf, isTooLong, MS_PER_CHARACTER, now, randomEpoch, readMessage } from "./common.js";
import { readRefusal, Refusal, TimeoutError } from "./errors.js";
import { Owner } from "./owner.js";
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
// Pushes that may take longer than this on a slow line are an upload.
const UPLOAD_MS = 500;

/** Stands for the message of a push that is the client's own business, so that no callback hears of it. */
export const SILENT = Symbol("silent");

/**
 * @typedef {object} How
 * @property {string} [name] The key of a question or an answer. Other pushes are numbered.
 * @property {{ topic: string, text: string }} [change] The change of a shared state.
 * @property {boolean} [isCall] True for a question that waits while the client is offline, as a change does.
 * @property {boolean} [outlivesPage] True for a question that is stored for the next page, as a push is.
 * @property {any} [shown] What callbacks get as the message.
 * @property {import("./owner.js").Writer} [writer]
 * @property {Gate} [gate]
 * @property {boolean} [overtakes] True for what no handler gets. It does not wait behind a gate.
 *
 * @typedef {object} Gate Holds a push, and so all later ones, until the node has decided on the push's listener.
 * @property {import("./channel.js").Channel} channel
 * @property {import("./listener.js").Listener} listener
 *
 * @typedef {object} OutboxHooks
 * @property {import("./common.js").Progress} progress
 * @property {() => string | null} session Returns the session, if the client is connected.
 * @property {(topic: string | undefined) => boolean} isJoining
 * @property {(text: string, key: string) => boolean} send
 * @property {() => void} hold Called for a new push that cannot be sent yet.
 * @property {(since: number) => void} doubt
 * @property {(name: string, push: any) => void} tell
 */

/** The pushes that are not acknowledged, in the order in which the application has made them. */
export class Outbox {
  pushes = [];
  /** Those that wait at a gate, or behind one. They get their final keys when they pass, because keys are acknowledged in order. */
  #held = [];
  #epochs = { open: { name: randomEpoch(), number: 0 }, held: { name: randomEpoch(), number: 0 } };
  #interval;
  #owner;
  #hooks;
  /** @type {import("./storage/store.js").Store | import("./storage/store.js").Draft | null} */
  #store = null;
  /** @type {string | undefined} That of the client. */
  #path = undefined;
  #connection = 0;
  #timer = null;
  #closed = null;
  #uploadedAt = -Infinity;
  /** When the last push was written. It never goes back, even if the wall clock does. */
  #time = 0;

  /**
   * @param {{ ackInterval?: number }} options
   * @param {Owner} owner
   * @param {OutboxHooks} hooks
   */
  constructor({ ackInterval = ACK_INTERVAL_MS }, owner, hooks) {
    this.#interval = ackInterval;
    this.#owner = owner;
    this.#hooks = hooks;
  }

  /** How many pushes of the application wait. */
  get pending() {
    return [...this.pushes, ...this.#held].filter(({ message }) => message !== SILENT).length;
  }

  /** @returns {import("./owner.js").Writer | undefined} A writer about whom the node must be asked. */
  get doubted() {
    return [...this.pushes, ...this.#held].find(({ writer }) => writer.isDoubted)?.writer;
  }

  /** The writer of new pushes. */
  get writer() {
    return this.#owner.writer;
  }

  /**
   * Returns how long ago a long transfer has last held up the line.
   * @param {boolean} countsUploads False for what the node has already.
   * @returns {number}
   */
  idleMs(countsUploads) {
    // A POST shows no progress, so an upload counts until it is late.
    const isUploading = this.pushes.slice(0, WINDOW).some(({ ahead, arrival }) => ahead > UPLOAD_MS && now() < arrival);
    return countsUploads && isUploading ? 0 : now() - Math.max(this.#hooks.progress.at, countsUploads ? this.#uploadedAt : -Infinity);
  }

  /** @type {(message: any, how: How) => Promise<any>} Queues a message for the handler. */
  push(message, { name, shown = message, writer = this.writer, gate, change, overtakes, outlivesPage }) {
    if (this.#closed !== null) return refusal(this.#closed);
    if (this.pushes.length + (overtakes ? 0 : this.#held.length) >= PUSHES_LIMIT) {
      return refusal(new Error(`${PUSHES_LIMIT} messages wait to be acknowledged; try again later`));
    }
    let body;
    try {
      body = JSON.stringify(bodyOf(message)).slice(1);
    } catch (error) {
      return refusal(error);
    }
    const textOf = (/** @type {string} */ key) => `{"id":${JSON.stringify(key)},${body}`;
    if (isTooLong(textOf(name ?? `${this.#epochs.open.name}.${this.#epochs.open.number + 1}`))) return refusal(new Refusal("the message is longer than a node accepts", { code: "too_large" }));
    this.#time = Math.max(this.#time, Date.now());
    const push = { ...newPush(name, shown, "", writer), time: this.#time, topic: gate?.channel.name, change, gate, overtakes, outlivesPage, name, textOf };
    const acknowledged = new Promise((resolve, reject) => Object.assign(push, { resolve, reject }));
    // An application that ignores the promise learns of failures by `onAckFailed`.
    acknowledged.catch(() => {});
    if (overtakes) this.#held.unshift(push);
    else this.#held.push(push);
    // Only a listener that the node has decided on lets the push pass now.
    if (gate !== undefined && !["new", "behind"].includes(gate.listener.phase)) gate.channel.flush();
    this.transmit();
    if (this.#held.includes(push)) this.#keep(this.#number(push, this.#epochs.held));
    if (push.sent === null) this.#hooks.hold();
    return acknowledged;
  }

  /** @param {(push: any) => boolean} isMeant Opens the gates of these pushes. */
  pass(isMeant) {
    for (const push of this.#held.filter(isMeant)) push.gate = undefined;
    this.transmit();
  }

  /** Sends what was not yet sent on this connection, up to the window's size and the first gate. */
  transmit(connection = this.#connection) {
    this.#connection = connection;
    const changed = new Set();
    while (this.#held.length > 0 && this.#held[0].gate === undefined) {
      const push = this.#number(this.#held.shift(), this.#epochs.open);
      this.pushes.push(push);
      changed.add(push);
    }
    const session = this.#hooks.session();
    let ahead = 0;
    let isHeldUp = session === null;
    for (const push of this.#window) {
      ahead += push.text.length * MS_PER_CHARACTER;
      push.due ??= now() + this.#interval + ahead;
      isHeldUp ||= push.writer.isDoubted;
      if (isHeldUp || push.connection === connection) continue;
      if (push.sentIn !== session) changed.add(Object.assign(push, { was: earlierSessions(push), sentIn: session }));
      if (!this.#send(push)) continue;
      Object.assign(push, { connection, sent: now(), ahead, arrival: now() + ahead, due: Math.max(push.due, now() + this.#interval + ahead) });
    }
    for (const push of changed) this.#keep(push);
    this.#setTimer();
  }

  /** @type {(key: string) => boolean} Returns true for a question or an answer that need not be sent any more. */
  isSettled(key) {
    return isNamed(key) && !this.pushes.some((push) => push.key === key);
  }

  /** @type {(push: any) => any} Returns a push's message for a callback, but only if it is known to be the current user's. */
  messageOf({ message, writer }) {
    return writer === this.writer || message === SILENT ? message : undefined;
  }

  /** Removes the pushes whose keys match, without settling their promises. */
  forget(isMeant) {
    this.#take(({ key }) => key !== undefined && isMeant(key));
  }

  /**
   * Keeps resending an answered question until it is acknowledged: its node may die with the only copy of its events.
   * Callbacks and later pages do not see it any more.
   * @param {string} key
   */
  keepAnswered(key) {
    const push = this.pushes.find((other) => other.key === key);
    if (push === undefined) return;
    if (push.order !== undefined) this.#store?.drop([push.order]);
    Object.assign(push, { isAnswered: true, message: SILENT, outlivesPage: false, order: undefined });
  }

  /** @type {(isMeant: (push: any) => boolean, error: Error) => void} */
  reject(isMeant, error) {
    for (const push of this.#take(isMeant)) this.#fail(push, error);
    this.transmit();
  }

  /** @type {(topic: string, error: Error) => void} Rejects the pushes that wait for the subscription to a channel. */
  rejectWaiting(topic, error) {
    this.reject((push) => push.topic === topic && (push.gate !== undefined || this.#waitsForJoin(push)), error);
  }

  /**
   * Rejects the pushes of other users, without showing them. The rest are those of the current writer from now on.
   * @param {(writer: import("./owner.js").Writer) => boolean} owns
   * @param {Error} error
   */
  disown(owns, error) {
    const foreign = this.#take(({ writer }) => !owns(writer));
    for (const push of [...this.pushes, ...this.#held]) if (!push.writer.isDoubted) push.writer = this.writer;
    this.updateStore();
    for (const push of foreign) this.#fail(push, error);
  }

  /** Stores the pushes again whose user is better known now. */
  updateStore() {
    for (const push of [...this.pushes, ...this.#held]) if (push.user !== this.#owner.keyOf(push.writer)) this.#keep(push);
  }

  /** Handles an acknowledgement. For a numbered push, it also covers all earlier ones of the same page load. */
  acknowledge({ ack, level, nodes }) {
    const { epoch, number } = splitKey(ack);
    const has = ({ key = "" }) => {
      const its = splitKey(key);
      return key === ack || (!isNamed(ack) && its.epoch === epoch && its.number <= number);
    };
    for (const push of this.#take(has)) {
      if (push.ahead > UPLOAD_MS) this.#uploadedAt = now();
      const acknowledged = { key: push.key, level, nodes };
      push.resolve?.(acknowledged);
      this.#hooks.tell("onAckSuccess", { ...acknowledged, message: push.message });
    }
  }

  refuse(frame) {
    for (const push of this.#take(({ key }) => key === frame.refused)) this.#fail(push, readRefusal(frame.error, frame));
  }

  /** @param {import("./storage.js").Slot} slot Saves the pushes until the slot is open. */
  beginDraft({ draft, path }) {
    this.#store = draft;
    this.#path = path;
    for (const push of [...this.pushes, ...this.#held]) this.#keep(push);
  }

  /** @type {(draft: import("./storage/store.js").Draft, why: Error) => void} Rejects the pushes that another page has adopted. */
  endDraft(draft, why) {
    if (this.#store !== draft) return;
    const adopted = this.#take(({ order }) => order !== undefined && !draft.has(order));
    this.#store = null;
    for (const push of [...this.pushes, ...this.#held]) {
      draft.drop([push.order]);
      push.order = undefined;
    }
    for (const push of adopted) this.#fail(push, why);
  }

  /** Stops storing, while the page takes a slot again. */
  detach() {
    this.#store = null;
  }

  /** Leaves the pushes of other pages in the store, for the next page. */
  leaveAdopted() {
    this.pushes = this.pushes.filter(({ isAdopted }) => !isAdopted);
  }

  /**
   * Goes on with a store. Returns those of its pushes that are new to this page.
   * @param {import("./storage/store.js").SavedPush[]} saved
   * @param {import("./storage/store.js").Store} store
   * @param {Error} [why] Why the pushes are rejected that this page has stored, and that are not there any more.
   * @returns {any[]}
   */
  restore(saved, store, why) {
    const found = new Map(saved.map((push) => [push.key, push]));
    const gone = why === undefined ? [] : this.#take(({ key, order }) => order !== undefined && !found.has(key));
    this.#store = store;
    for (const push of [...this.pushes, ...this.#held]) {
      const { order, sentIn = push.sentIn, was = push.was } = found.get(push.key) ?? {};
      this.#keep(Object.assign(push, { order, sentIn, was }));
    }
    const restored = this.adopt(saved);
    for (const push of gone) this.#fail(push, why);
    return restored;
  }

  /** @type {(saved: import("./storage/store.js").SavedPush[]) => any[]} Queues pushes of other pages. Returns those that are new. */
  adopt(saved) {
    const known = new Map([...this.pushes, ...this.#held].map((push) => [push.key, push]));
    const adopted = [];
    for (const { key, text, order, user, topic, change, time, sentIn, was } of saved) {
      // A page that was closed while it moved a push has left two of it.
      if (known.has(key)) {
        if (known.get(key).order !== order) this.#store.drop([order]);
        continue;
      }
      const said = change?.text ?? unseal(readMessage(JSON.parse(text)));
      const push = { ...newPush(key, said, text, Owner.stored(user)), order, user, topic, change, time, sentIn, was, isAdopted: true, outlivesPage: true };
      known.set(key, push);
      adopted.push(push);
      this.#time = Math.max(this.#time, time);
    }
    this.pushes = [...adopted, ...this.pushes].sort(byTime);
    return adopted;
  }

  close(why) {
    this.#closed = why;
    const all = this.#take(() => true);
    this.#store = null;
    for (const push of all) this.#fail(push, why);
  }

  reopen() {
    this.#closed = null;
  }

  /** The pushes that may be under way. In a new session, one to a channel waits until the node has taken that again. */
  get #window() {
    const first = this.pushes.slice(0, WINDOW);
    const held = first.findIndex((push) => this.#waitsForJoin(push));
    return held < 0 ? first : this.pushes.filter(({ overtakes }, at) => at < held || overtakes).slice(0, WINDOW);
  }

  /** @type {(push: any) => boolean} */
  #waitsForJoin({ connection, topic }) {
    return connection !== this.#connection && this.#hooks.isJoining(topic);
  }

  /** @type {(push: any) => boolean} A node does not accept a push again that a session in `was` has. */
  #send({ key, text, was }) {
    const frame = was === undefined ? text : `${text.slice(0, -1)},"was":${JSON.stringify(was.join(" "))}}`;
    return this.#hooks.send(frame === text || isTooLong(frame) ? text : frame, key);
  }

  /** @type {(push: any, epoch: { name: string, number: number }) => any} Gives a push its key, and returns the push. */
  #number(push, epoch) {
    push.key = push.name ?? `${epoch.name}.${++epoch.number}`;
    push.text = push.textOf(push.key);
    return push;
  }

  /** Stores a push, a call or a change for the next page, but no other question, and no answer. */
  #keep(push) {
    const { key, text, topic, change, time, sentIn, was } = push;
    if (isNamed(key) && !push.outlivesPage) return;
    push.user = this.#owner.keyOf(push.writer);
    if (this.#store !== null) push.order = this.#store.keep({ key, text, user: push.user, topic, path: this.#path, change, time, sentIn, was }, push.order);
  }

  #take(has) {
    const taken = new Set([...this.pushes, ...this.#held].filter(has));
    if (taken.size === 0) return [];
    this.pushes = this.pushes.filter((push) => !taken.has(push));
    this.#held = this.#held.filter((push) => !taken.has(push));
    this.#store?.drop([...taken].map(({ order }) => order).filter((order) => order !== undefined));
    this.transmit();
    return [...taken];
  }

  #fail(push, error) {
    push.reject?.(error);
    this.#report(push, { error });
  }

  /** Calls `onAckFailed`. */
  #report(push, more) {
    const { key, attempts } = push;
    this.#hooks.tell("onAckFailed", { key, message: this.messageOf(push), attempts, ...more });
  }

  #setTimer() {
    clearTimeout(this.#timer);
    const due = Math.min(...this.#window.map((push) => push.due));
    if (due !== Infinity) this.#timer = setTimeout(() => this.#tick(), Math.max(0, due - now()));
  }

  /** Sends the pushes again that were not acknowledged in time. */
  #tick() {
    const { at } = this.#hooks.progress;
    const waiting = this.#window.filter(({ due }) => due !== null);
    for (const push of waiting) {
      // Its acknowledgement is behind a transfer, so only the silence since then counts.
      if (push.due < at + this.#interval) Object.assign(push, { due: at + this.#interval, sent: at + 1 });
    }
    const late = waiting.filter((push) => push.due <= now());
    const sent = late.filter((push) => push.connection === this.#connection).map((push) => push.sent);
    for (const push of late) {
      push.attempts += 1;
      const interval = Math.min(LONGEST_ACK_INTERVAL_MS, this.#interval * 2 ** Math.min(push.attempts, 16));
      push.due = now() + push.ahead + interval * (0.75 + Math.random() / 2);
      this.#report(push, {});
      if (push.connection === this.#connection && this.#send(push)) push.sent = now();
    }
    this.transmit();
    if (sent.length > 0) this.#hooks.doubt(Math.min(...sent));
  }
}

/**
 * The application's questions to the handler, until they are answered. A question is a push with a key of its own.
 * A call or a change without a timeout is kept across a reload. Others are made for their answers.
 */
export class Questions {
  #epoch = randomEpoch();
  #number = 0;
  #outbox;
  #open = new Map();
  #isConnected;

  /**
   * @param {Outbox} outbox
   * @param {() => boolean} isConnected
   */
  constructor(outbox, isConnected) {
    this.#outbox = outbox;
    this.#isConnected = isConnected;
  }

  /** The key of the next question. */
  get nextKey() {
    return `ask:${this.#epoch}.${this.#number + 1}`;
  }

  /** @type {(message: any, timeout: number | undefined, how: How) => Promise<any>} */
  ask(message, timeout, how) {
    const key = this.nextKey;
    this.#number += 1;
    let ms = timeout;
    try {
      ms ??= ANSWER_LIMIT_MS + 1000 * Math.floor((JSON.stringify(bodyOf(message)).length * MS_PER_CHARACTER) / 1000);
    } catch (error) {
      return Promise.reject(error);
    }
    const isPatient = timeout === undefined && (how.isCall || how.change !== undefined);
    const isDeadline = timeout !== undefined && how.shown !== SILENT;
    return this.#await(key, { ...how, ms, isPatient, isDeadline, writer: this.#outbox.writer }, () => this.#outbox.push(message, { ...how, name: key, outlivesPage: isPatient }));
  }

  /** @type {(push: any) => Promise<any>} Waits for the answer to a call or a change of another page. */
  resume(push) {
    const { key, writer } = push;
    // The state may contain a change that was sent. Then the page would show it twice.
    const change = push.sentIn === undefined ? push.change : undefined;
    return this.#await(key, { change, writer, ms: ANSWER_LIMIT_MS, isPatient: true }, () => new Promise((resolve, reject) => Object.assign(push, { resolve, reject })));
  }

  /** @type {(topic: string) => { change: How["change"], answer: Promise<any> }[]} */
  changesOf(topic) {
    return [...this.#open.values()].filter(({ change }) => change?.topic === topic);
  }

  /** @type {(owns: (writer: import("./owner.js").Writer) => boolean, error: Error) => void} As `Outbox.disown` does. */
  disown(owns, error) {
    this.fail(error, ({ writer }) => !owns(writer));
    for (const question of this.#open.values()) question.writer = this.#outbox.writer;
  }

  receive(frame) {
    const { answer, error } = frame;
    this.#settle(answer, error === undefined ? null : readRefusal(error, frame), readMessage(frame));
  }

  /** @type {(error: Error, isMeant?: (question: any, key: string) => boolean) => void} Rejects open questions. */
  fail(error, isMeant = () => true) {
    for (const [key, question] of this.#open) if (isMeant(question, key)) this.#settle(key, error);
  }

  /**
   * The time of a patient question runs only while a node has it, and can answer. Only a deadline, which is the
   * application's own, runs while the line is busy.
   * @type {(key: string, question: any, store: () => Promise<any>) => Promise<any>}
   */
  #await(key, question, store) {
    const isRunning = () => !question.isPatient || (question.isStored && this.#isConnected());
    const wait = (ms = question.ms) => {
      const wasRunning = isRunning();
      const end = () => {
        const left = question.isDeadline ? 0 : question.ms - this.#outbox.idleMs(!question.isStored && this.#isConnected());
        if (!wasRunning || !isRunning()) wait();
        else if (left > 0) wait(Math.ceil(left));
        else this.#settle(key, new TimeoutError(`no answer came within ${question.ms} ms`));
      };
      clearTimeout(question.timer);
      // `setTimeout` fires immediately for a longer delay, such as Infinity.
      question.timer = setTimeout(end, Math.min(ms, 2 ** 31 - 1));
    };
    question.answer = new Promise((resolve, reject) => Object.assign(question, { resolve, reject }));
    this.#open.set(key, question);
    wait();
    store().then(() => {
      question.isStored = true;
      if (!question.isDeadline && this.#open.has(key)) wait();
    }, (error) => this.#settle(key, error));
    return question.answer;
  }

  #settle(key, error, answer) {
    const question = this.#open.get(key);
    if (question === undefined) return;
    this.#open.delete(key);
    clearTimeout(question.timer);
    if (error === null && question.shown !== SILENT) this.#outbox.keepAnswered(key);
    else this.#outbox.forget((other) => other === key);
    if (error === null) question.resolve(answer);
    else question.reject(error);
  }
}

function newPush(key, message, text, writer) {
  return { key, message, text, writer, user: undefined, order: undefined, ahead: 0, arrival: 0, attempts: 0, due: null, connection: null, sent: null };
}

/** @type {(push: any) => string[] | undefined} Returns the sessions that may have a push. The first ones are the likeliest. */
function earlierSessions({ was = [], sentIn }) {
  return sentIn === undefined ? undefined : [...was.slice(0, EARLIER_LIMIT - 1), sentIn];
}

function splitKey(key) {
  const dot = key.lastIndexOf(".");
  return { epoch: key.slice(0, dot), number: Number(key.slice(dot + 1)) };
}

/** Returns whether a key belongs to a question or an answer, rather than to a numbered push. */
export function isNamed(key) {
  return key.includes(":");
}

export function refusal(error) {
  const refused = Promise.reject(error);
  refused.catch(() => {});
  return refused;
}
