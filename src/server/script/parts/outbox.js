// Outgoing messages: pushes until they are acknowledged, and questions until they are answered.

import { bodyOf, fromBase64, isTooLong, now, randomEpoch, readMessage } from "./common.js";
import { Refusal, TimeoutError } from "./errors.js";

// How many pushes are sent before the first is acknowledged. A node accepts twice as many.
const WINDOW = 32;
// How many pushes may wait. Further ones are rejected.
const PUSHES_LIMIT = 10_000;

const ACK_INTERVAL_MS = 5000;
const LONGEST_ACK_INTERVAL_MS = 60_000;

/** Stands for the message of a push that is the client's own business, so that no callback hears of it. */
export const SILENT = Symbol("silent");

/** The pushes that are not acknowledged, oldest first. */
export class Outbox {
  pushes = [];
  #epoch = randomEpoch();
  #number = 0;
  #interval;
  #hooks;
  #store = null;
  #connection = 0;
  #timer = null;
  #closed = null;

  constructor({ ackInterval = ACK_INTERVAL_MS }, hooks) {
    this.#interval = ackInterval;
    this.#hooks = hooks;
  }

  /**
   * Queues a message for the handler. Only questions and answers pass `name`, which replaces the generated key.
   * Callbacks get `shown` as the message.
   */
  push(message, name, shown = message) {
    if (this.#closed !== null) return refusal(this.#closed);
    if (this.pushes.length >= PUSHES_LIMIT) {
      return refusal(new Error(`${PUSHES_LIMIT} messages wait to be acknowledged; try again later`));
    }
    const key = name ?? `${this.#epoch}.${this.#number + 1}`;
    let text;
    try {
      text = JSON.stringify({ id: key, ...bodyOf(message) });
    } catch (error) {
      return refusal(error);
    }
    if (isTooLong(text)) {
      return refusal(new Error("the message is longer than a node accepts"));
    }
    if (name === undefined) this.#number += 1;
    const push = newPush(key, shown, text);
    const acknowledged = new Promise((resolve, reject) => Object.assign(push, { resolve, reject }));
    // An application that ignores the promise learns of failures by `onAckFailed`.
    acknowledged.catch(() => {});
    this.pushes.push(push);
    if (name === undefined) push.order = this.#store?.keep({ key, text });
    this.transmit(this.#connection);
    return acknowledged;
  }

  /** Sends what was not yet sent on this connection, up to the window's size. */
  transmit(connection) {
    this.#connection = connection;
    for (const push of this.pushes.slice(0, WINDOW)) {
      push.due ??= now() + this.#interval;
      if (push.connection !== connection && this.#hooks.send(push.text, push.key)) {
        push.connection = connection;
        push.sent = now();
      }
    }
    this.#setTimer();
  }

  /** Removes the pushes whose keys match, without settling their promises. */
  forget(isMeant) {
    this.#take(({ key }) => isMeant(key));
  }

  /**
   * Rejects the pushes whose frames go on with `part` after their key.
   * @param {string} part
   * @param {Error} error
   */
  reject(part, error) {
    const isMeant = ({ key, text }) => text.startsWith(`{"id":${JSON.stringify(key)},${part}`);
    for (const push of this.#take(isMeant)) this.#fail(push, error);
  }

  /** Handles an acknowledgement. For a numbered push, it also covers all earlier ones of the same page load. */
  acknowledge({ ack, level, nodes }) {
    const { epoch, number } = splitKey(ack);
    const has = ({ key }) => {
      const its = splitKey(key);
      return key === ack || (!isNamed(ack) && its.epoch === epoch && its.number <= number);
    };
    for (const push of this.#take(has)) {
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
    const restored = pushes.map(({ key, text, order }) => {
      const { message, binary } = JSON.parse(text);
      const said = binary === undefined ? message : fromBase64(binary);
      return { ...newPush(key, said, text), order };
    });
    for (const push of this.pushes) {
      if (!isNamed(push.key)) push.order = store.keep({ key: push.key, text: push.text });
    }
    this.pushes.unshift(...restored);
  }

  close(why) {
    this.#closed = why;
    clearTimeout(this.#timer);
    for (const push of this.pushes.splice(0)) this.#fail(push, why);
  }

  #take(has) {
    const taken = this.pushes.filter(has);
    if (taken.length === 0) return taken;
    this.pushes = this.pushes.filter((push) => !taken.includes(push));
    this.#store?.drop(taken.map(({ order }) => order).filter((order) => order !== undefined));
    this.transmit(this.#connection);
    return taken;
  }

  #fail(push, error) {
    push.reject?.(error);
    this.#hooks.tell("onAckFailed", { key: push.key, message: push.message, attempts: push.attempts, error });
  }

  #setTimer() {
    clearTimeout(this.#timer);
    const due = Math.min(...this.pushes.slice(0, WINDOW).map((push) => push.due));
    if (due !== Infinity) this.#timer = setTimeout(() => this.#tick(), due - now());
  }

  /** Sends the pushes again that were not acknowledged in time. */
  #tick() {
    const late = this.pushes.slice(0, WINDOW).filter((push) => push.due <= now());
    const sent = late.filter((push) => push.connection === this.#connection).map((push) => push.sent);
    for (const push of late) {
      push.attempts += 1;
      const interval = Math.min(LONGEST_ACK_INTERVAL_MS, this.#interval * 2 ** Math.min(push.attempts, 16));
      push.due = now() + interval * (0.75 + Math.random() / 2);
      this.#hooks.tell("onAckFailed", { key: push.key, message: push.message, attempts: push.attempts });
      if (push.connection === this.#connection && this.#hooks.send(push.text, push.key)) push.sent = now();
    }
    this.transmit(this.#connection);
    if (sent.length > 0) this.#hooks.doubt(Math.min(...sent));
  }
}

/**
 * The application's questions to the handler, until they are answered. A question is a push with a key of its own. It
 * is not kept across a reload, as nobody would wait for its answer.
 */
export class Questions {
  #epoch = randomEpoch();
  #number = 0;
  #outbox;
  #open = new Map();

  constructor(outbox) {
    this.#outbox = outbox;
  }

  ask(message, timeout, shown = message) {
    this.#number += 1;
    const key = `ask:${this.#epoch}.${this.#number}`;
    return new Promise((resolve, reject) => {
      const late = new TimeoutError(`no answer came within ${timeout} ms`);
      // `setTimeout` fires immediately for a longer delay, such as Infinity.
      const timer = setTimeout(() => this.#settle(key, late), Math.min(timeout, 2 ** 31 - 1));
      const question = { resolve, reject, timer, isStored: false };
      this.#open.set(key, question);
      this.#outbox.push(message, key, shown).then(() => (question.isStored = true), (error) => this.#settle(key, error));
    });
  }

  receive(frame) {
    const { answer, error } = frame;
    this.#settle(answer, error === undefined ? null : new Refusal(error), readMessage(frame));
  }

  /** Rejects all open questions, or only those that a node has stored and so may have handled. */
  fail(error, onlyStored = false) {
    for (const [key, { isStored }] of this.#open) if (isStored || !onlyStored) this.#settle(key, error);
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

function newPush(key, message, text) {
  return { key, message, text, attempts: 0, due: null, connection: null, sent: null };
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
