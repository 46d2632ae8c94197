// Outgoing messages: pushes until they are acknowledged, and questions until they are answered.

import { bodyOf, fromBase64, isTooLong, MS_PER_CHARACTER, now, randomEpoch, readMessage } from "./common.js";
import { Refusal, TimeoutError } from "./errors.js";
import { Owner } from "./owner.js";

// How many pushes are sent before the first is acknowledged. A node accepts twice as many.
const WINDOW = 32;
// How many pushes may wait. Further ones are rejected.
const PUSHES_LIMIT = 10_000;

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
 * @property {{ topic: string, text: string }} [change] The change of a shared state. It fails with a session that may have handled it.
 * @property {any} [shown] What callbacks get as the message.
 * @property {import("./owner.js").Writer} [writer]
 * @property {Gate} [gate]
 * @property {boolean} [overtakes] True for what no handler gets. It does not wait behind a gate.
 *
 * @typedef {object} Gate Holds a push, and so all later ones, until the node has decided on the push's listener.
 * @property {import("./channel.js").Channel} channel
 * @property {import("./listener.js").Listener} listener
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
  #store = null;
  #connection = 0;
  #timer = null;
  #closed = null;
  #uploadedAt = -Infinity;

  /**
   * @param {{ ackInterval?: number }} options
   * @param {Owner} owner
   * @param {{ progress: import("./common.js").Progress, send: (text: string, key: string) => boolean, doubt: (since: number) => void, tell: (name: string, push: any) => void }} hooks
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
  push(message, { name, shown = message, writer = this.writer, gate, change, overtakes }) {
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
    if (isTooLong(textOf(name ?? `${this.#epochs.open.name}.${this.#epochs.open.number + 1}`))) return refusal(new Error("the message is longer than a node accepts"));
    const push = newPush(name, shown, "", writer);
    const acknowledged = new Promise((resolve, reject) => Object.assign(push, { resolve, reject, change, gate, name, textOf }));
    // An application that ignores the promise learns of failures by `onAckFailed`.
    acknowledged.catch(() => {});
    if (overtakes) this.#held.unshift(push);
    else this.#held.push(push);
    gate?.channel.flush();
    this.transmit(this.#connection);
    if (this.#held.includes(push)) this.#number(push, this.#epochs.held);
    return acknowledged;
  }

  /** @param {(push: any) => boolean} isMeant Opens the gates of these pushes. */
  pass(isMeant) {
    for (const push of this.#held.filter(isMeant)) push.gate = undefined;
    this.transmit(this.#connection);
  }

  /** Sends what was not yet sent on this connection, up to the window's size and the first gate. */
  transmit(connection) {
    this.#connection = connection;
    while (this.#held.length > 0 && this.#held[0].gate === undefined) {
      const push = this.#held.shift();
      this.pushes.push(push);
      this.#number(push, this.#epochs.open);
    }
    let ahead = 0;
    let isHeldUp = false;
    for (const push of this.pushes.slice(0, WINDOW)) {
      ahead += push.text.length * MS_PER_CHARACTER;
      push.due ??= now() + this.#interval + ahead;
      isHeldUp ||= push.writer.isDoubted;
      if (!isHeldUp && push.connection !== connection && this.#hooks.send(push.text, push.key)) {
        Object.assign(push, { connection, sent: now(), ahead, arrival: now() + ahead, due: Math.max(push.due, now() + this.#interval + ahead) });
        if (push.change !== undefined && !push.wasSent) this.#keep(Object.assign(push, { wasSent: true }));
      }
    }
    this.#setTimer();
  }

  /** Removes the pushes whose keys match, without settling their promises. */
  forget(isMeant) {
    this.#take(({ key }) => key !== undefined && isMeant(key));
  }

  /** @type {(isMeant: (push: any) => boolean, error: Error) => void} */
  reject(isMeant, error) {
    for (const push of this.#take(isMeant)) this.#fail(push, error);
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

  refuse({ refused, error }) {
    for (const push of this.#take(({ key }) => key === refused)) this.#fail(push, new Refusal(error));
  }

  restore(pushes, store) {
    this.#store = store;
    const restored = pushes.map(({ key, text, order, user, change, wasSent }) => {
      const { message, binary } = JSON.parse(text);
      const said = binary === undefined ? message : fromBase64(binary);
      return { ...newPush(key, change?.text ?? said, text, Owner.stored(user)), order, user, change, wasSent };
    });
    for (const push of [...this.pushes, ...this.#held]) this.#keep(push);
    this.pushes.unshift(...restored);
    return restored;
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

  /** @type {(push: any, epoch: { name: string, number: number }) => void} Gives a push its key, and stores it. */
  #number(push, epoch) {
    push.key = push.name ?? `${epoch.name}.${++epoch.number}`;
    push.text = push.textOf(push.key);
    this.#keep(push);
  }

  /** Stores a push or a change for the next page load, but no other question, and no answer. */
  #keep(push) {
    const { key, text, change, wasSent } = push;
    if (isNamed(key) && change === undefined) return;
    push.user = this.#owner.keyOf(push.writer);
    push.order = this.#store?.keep({ key, text, user: push.user, change, wasSent }, push.order);
  }

  #take(has) {
    const taken = new Set([...this.pushes, ...this.#held].filter(has));
    if (taken.size === 0) return [];
    this.pushes = this.pushes.filter((push) => !taken.has(push));
    this.#held = this.#held.filter((push) => !taken.has(push));
    this.#store?.drop([...taken].map(({ order }) => order).filter((order) => order !== undefined));
    this.transmit(this.#connection);
    return [...taken];
  }

  #fail(push, error) {
    push.reject?.(error);
    this.#report(push, { error });
  }

  /** Calls `onAckFailed`. The message is left out unless it is known to be the current user's. */
  #report({ key, message, attempts, writer }, more) {
    const isOwn = writer === this.writer || message === SILENT;
    this.#hooks.tell("onAckFailed", { key, message: isOwn ? message : undefined, attempts, ...more });
  }

  #setTimer() {
    clearTimeout(this.#timer);
    const due = Math.min(...this.pushes.slice(0, WINDOW).map((push) => push.due));
    if (due !== Infinity) this.#timer = setTimeout(() => this.#tick(), due - now());
  }

  /** Sends the pushes again that were not acknowledged in time. */
  #tick() {
    const { at } = this.#hooks.progress;
    for (const push of this.pushes.slice(0, WINDOW)) {
      // Its acknowledgement is behind a transfer, so only the silence since then counts.
      if (push.due < at + this.#interval) Object.assign(push, { due: at + this.#interval, sent: at + 1 });
    }
    const late = this.pushes.slice(0, WINDOW).filter((push) => push.due <= now());
    const sent = late.filter((push) => push.connection === this.#connection).map((push) => push.sent);
    for (const push of late) {
      push.attempts += 1;
      const interval = Math.min(LONGEST_ACK_INTERVAL_MS, this.#interval * 2 ** Math.min(push.attempts, 16));
      push.due = now() + push.ahead + interval * (0.75 + Math.random() / 2);
      this.#report(push, {});
      if (push.connection === this.#connection && this.#hooks.send(push.text, push.key)) push.sent = now();
    }
    this.transmit(this.#connection);
    if (sent.length > 0) this.#hooks.doubt(Math.min(...sent));
  }
}

/**
 * The application's questions to the handler, until they are answered. A question is a push with a key of its own.
 * Only the change of a shared state is kept across a reload, as nobody would wait for another answer.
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

  /** @type {(message: any, timeout: number | undefined, how: How) => Promise<any>} */
  ask(message, timeout, how) {
    this.#number += 1;
    const key = `ask:${this.#epoch}.${this.#number}`;
    let ms = timeout;
    try {
      ms ??= ANSWER_LIMIT_MS + 1000 * Math.floor((JSON.stringify(bodyOf(message)).length * MS_PER_CHARACTER) / 1000);
    } catch (error) {
      return Promise.reject(error);
    }
    const isPatient = timeout === undefined && how.change !== undefined;
    const isDeadline = timeout !== undefined && how.shown !== SILENT;
    return this.#await(key, { ...how, ms, isPatient, isDeadline, writer: this.#outbox.writer }, () => this.#outbox.push(message, { ...how, name: key }));
  }

  /** @type {(push: any) => Promise<any>} Waits for the answer to a change of an earlier page load. */
  resume(push) {
    const { key, change, writer } = push;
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
    const { answer, error, temporary } = frame;
    this.#settle(answer, error === undefined ? null : new Refusal(error, { temporary }), readMessage(frame));
  }

  /** @type {(error: Error, isMeant?: (question: any) => boolean) => void} Rejects open questions. */
  fail(error, isMeant = () => true) {
    for (const [key, question] of this.#open) if (isMeant(question)) this.#settle(key, error);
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
    this.#outbox.forget((other) => other === key);
    if (error === null) question.resolve(answer);
    else question.reject(error);
  }
}

function newPush(key, message, text, writer) {
  return { key, message, text, writer, user: undefined, order: undefined, ahead: 0, arrival: 0, attempts: 0, due: null, connection: null, sent: null };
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
