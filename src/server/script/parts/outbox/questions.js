// Questions, calls and changes, until they are answered or given up.

import { bodyLength, Deferred, MS_PER_CHARACTER, now, randomId, readMessage, setLongTimeout } from "../common.js";
import { readRefusal, TimeoutError } from "../errors.js";
import { Queue, Queues } from "../queue.js";
import { INTERNAL } from "./backlog.js";
import { abortReason, NodeClock, WatchedSignals, Withdrawals } from "./giving-up.js";

const ANSWER_LIMIT_MS = 30_000;

/**
 * @typedef {import("../outbox.js").PushOptions & { withDeadline?: (until: number) => any }} QuestionOptions
 * `withDeadline` returns the message of a call that must not begin after this time of the node.
 *
 * @typedef {object} QuestionHooks
 * @property {() => boolean} isConnected
 * @property {(topic: string | undefined) => boolean} isApart Returns true if the node has a queue for this channel.
 * @property {(keys: string[]) => Promise<unknown>} withdraw
 */

/**
 * The application's questions to the handler. A question is a push with a key of its own. A call or a change without
 * a timeout is kept across a reload. Other questions are not, because only their answers matter.
 */
export class Questions {
  #nodeClock = new NodeClock();
  #runId = randomId();
  #number = 0;
  #open = new Map();
  /** @type {Queues<string, any>} The open changes, by the topics of their states. */
  #changes = new Queues();
  #queues;
  #signals = new WatchedSignals((keys, reason) => this.#abort(keys, reason));
  #withdrawals;
  #outbox;
  #hooks;

  /**
   * @param {import("../outbox.js").Outbox} outbox
   * @param {QuestionHooks} hooks
   */
  constructor(outbox, hooks) {
    this.#outbox = outbox;
    this.#hooks = hooks;
    this.#queues = new AnswerQueues(hooks.isApart);
    this.#withdrawals = new Withdrawals(hooks.withdraw, (keys) => this.#handleWithdrawn(keys));
  }

  get isAnyOpen() {
    return this.#open.size > 0;
  }

  /** The key of the next question. */
  get nextKey() {
    return `ask:${this.#runId}.${this.#number + 1}`;
  }

  /** @type {(message: any, own: import("../../exosphere.js").CallOptions, options: QuestionOptions) => Promise<any>} */
  ask(message, { timeout, signal }, options) {
    if (signal?.aborted) return Promise.reject(abortReason(signal));
    const name = this.nextKey;
    this.#number += 1;
    let ms = timeout;
    try {
      ms ??= ANSWER_LIMIT_MS + 1000 * Math.floor((bodyLength(message) * MS_PER_CHARACTER) / 1000);
    } catch (error) {
      return Promise.reject(error);
    }
    const { change, shown, withDeadline } = options;
    const topic = options.subscription?.channel.name;
    const isWithdrawable = options.isCall || change !== undefined;
    const waitsOffline = timeout === undefined && isWithdrawable;
    const isDeadline = timeout !== undefined && shown !== INTERNAL;
    const endsAt = now() + ms;
    const finalMessage = () => {
      const until = isDeadline && this.#hooks.isApart(topic) && Math.floor(this.#nodeClock.time + endsAt - now());
      return Number.isSafeInteger(until) ? withDeadline?.(until) : undefined;
    };
    const { author } = this.#outbox;
    const question = { topic, change, shown, author, ms, signal, isWithdrawable, waitsOffline, isDeadline };
    const store = () => this.#outbox.push(message, { ...options, name, finalMessage, isPersistent: waitsOffline });
    return this.#await(name, question, store);
  }

  /** @type {(push: any) => Promise<any>} Waits for the answer to a call or a change of another page. */
  resume(push) {
    const { key, topic, author } = push;
    // The state may contain a change that was sent. Then the page would show it twice.
    const change = push.sentIn === undefined ? push.change : undefined;
    // The other page may have had the answer to a call that it has sent. So no timeout of such a call is reported.
    const isWithdrawable = push.sentIn === undefined;
    const question = { topic, change, author, ms: ANSWER_LIMIT_MS, isWithdrawable, waitsOffline: true };
    // The outbox no longer updates the author of a push that is acknowledged.
    return this.#await(key, question, () => push.outcome.promise).finally(() => (push.author = question.author));
  }

  /** @type {(topic: string) => import("../queue.js").Queue<{ change: QuestionOptions["change"], answer: Deferred }> | undefined} */
  changesOf(topic) {
    return this.#changes.get(topic);
  }

  /**
   * Rejects the questions of other users, and gives the rest to the current author.
   * @type {(isCurrentUser: (author: import("../current-user.js").Author) => boolean, error: Error) => void}
   */
  rejectOtherUsers(isCurrentUser, error) {
    this.fail(error, ({ author }) => !isCurrentUser(author));
    for (const question of this.#open.values()) question.author = this.#outbox.author;
  }

  /** @param {{ time: number, resumed: boolean }} hello */
  handleHello({ time, resumed }) {
    this.#nodeClock.set(time);
    if (!resumed) this.handleSessionEnd();
  }

  handleSessionEnd() {
    this.#withdrawals.finish();
    this.#outbox.freePlaces();
  }

  /** @param {any} frame */
  receive(frame) {
    const { answer: key, error, code, data } = frame;
    const question = this.#open.get(key);
    if (code === "call_expired") {
      this.#nodeClock.correct(data?.time);
      if (question !== undefined) this.#reject(key, noAnswer(question));
    } else if (question !== undefined) {
      if (question.shown !== INTERNAL) this.#queues.advanceBehind(question);
      if (error === undefined) this.#resolve(key, readMessage(frame));
      else this.#reject(key, readRefusal(error, frame));
    } else if (!key.startsWith(`ask:${this.#runId}.`)) {
      // An earlier page has left this call at the node, in any of the queues.
      this.#queues.advanceAll();
    }
    this.#outbox.freePlaces([key]);
  }

  /** @type {(error: Error, matches?: (question: any, key: string) => boolean) => void} Rejects open questions. */
  fail(error, matches = () => true) {
    for (const [key, question] of this.#open) if (matches(question, key)) this.#drop(key, error);
  }

  /**
   * Registers a question, and times it out. A long transfer or the answer to an earlier call extends the timeout,
   * unless the application has set it as a deadline.
   * @type {(key: string, question: any, store: () => Promise<any>) => Promise<any>}
   */
  #await(key, question, store) {
    const wait = (ms = question.ms) => {
      const wasRunning = this.#isRunning(key, question);
      const end = () => {
        const countsUploads = !question.waitsOffline && !question.isStored && this.#hooks.isConnected();
        const idleMs = Math.min(now() - this.#queues.advancedAt(question), this.#outbox.idleMs(countsUploads));
        const left = question.isDeadline ? 0 : question.ms - idleMs;
        if (!wasRunning || !this.#isRunning(key, question)) wait();
        else if (left > 0) wait(Math.ceil(left));
        else this.#timeOut(key, question);
      };
      clearTimeout(question.timer);
      question.timer = setLongTimeout(end, ms);
    };
    // A page that was closed while it moved a call has left two copies.
    if (this.#open.has(key)) this.#take(key);
    question.answer = new Deferred();
    this.#open.set(key, question);
    this.#queues.add(question);
    if (question.change !== undefined) this.#changes.add(question.change.topic, question);
    if (question.signal) this.#signals.add(question.signal, key);
    wait();
    store().then(
      () => {
        if (!this.#open.has(key)) return;
        question.isStored = true;
        this.#queues.handleStored(question);
        if (!question.isDeadline) wait();
      },
      (error) => this.#drop(key, error),
    );
    return question.answer.promise;
  }

  /**
   * Returns whether a question's time runs. With `waitsOffline`, it runs only while a node can answer, and has the
   * question or the first one of its channel.
   * @type {(key: string, question: any) => boolean}
   */
  #isRunning(key, { waitsOffline, isStored, isWithdrawable, topic }) {
    if (!waitsOffline) return true;
    if (!this.#hooks.isConnected()) return false;
    if (isStored || !isWithdrawable) return isStored === true;
    return this.#queues.firstOf(topic).isStored === true && !this.#outbox.isInWindow(key);
  }

  /** @type {(key: string, question: any) => void} A default timeout rejects only once the call cannot begin. */
  #timeOut(key, question) {
    if (!this.#tryWithdraw(key, question)) this.#drop(key, noAnswer(question));
    else if (question.isDeadline) this.#reject(key, noAnswer(question));
    else this.#outbox.forget(key);
  }

  /** @type {(keys: string[], reason: any) => void} */
  #abort(keys, reason) {
    // The last one first, so that no aborted call takes the place of an earlier one.
    for (const [key, question] of keys.map((key) => [key, this.#open.get(key)]).reverse()) {
      if (this.#tryWithdraw(key, question)) this.#reject(key, reason);
      else this.#drop(key, reason);
    }
  }

  /** @type {(key: string, question: any) => boolean} Returns false if no node has the question, or if it is no call. */
  #tryWithdraw(key, { isWithdrawable }) {
    if (!isWithdrawable || this.#outbox.isUnsent(key)) return false;
    this.#withdrawals.add(key);
    return true;
  }

  /** @param {string[]} keys */
  #handleWithdrawn(keys) {
    for (const key of keys) if (this.#open.has(key)) this.#reject(key, noAnswer(this.#open.get(key)));
    this.#outbox.freePlaces(keys);
  }

  /** @type {(key: string, answer: any) => void} */
  #resolve(key, answer) {
    const question = this.#take(key);
    if (question.shown === INTERNAL) this.#outbox.forget(key);
    else this.#outbox.keepAnswered(key);
    question.answer.resolve(answer);
  }

  /** @type {(key: string, error: any) => void} Rejects a question for which no answer is expected any more. */
  #drop(key, error) {
    this.#reject(key, error);
    this.#outbox.freePlaces([key]);
  }

  /** @type {(key: string, error: any) => void} Rejects a question. A call keeps its place. */
  #reject(key, error) {
    if (!this.#open.has(key)) return;
    this.#take(key).answer.reject(error);
    this.#outbox.forget(key);
  }

  /** @type {(key: string) => any} */
  #take(key) {
    const question = this.#open.get(key);
    this.#open.delete(key);
    clearTimeout(question.timer);
    this.#queues.delete(question);
    this.#changes.remove(question.change?.topic, question);
    if (question.signal) this.#signals.remove(question.signal, key);
    return question;
  }
}

/**
 * Knows when each open question has last moved up: when the node has answered an earlier one of its queue. Channels
 * without a queue of their own share one.
 */
class AnswerQueues {
  /** @type {Queues<string | undefined, any>} */
  #byTopic = new Queues();
  /** @type {Queue<any>} The questions that the node has stored, in that order. The node limits their number. */
  #stored = new Queue();
  /** @type {WeakMap<object, number>} The times of stored questions, and one for all others of a channel. */
  #advancedAt = new WeakMap();
  #sharedAt = -Infinity;
  #allAt = -Infinity;
  #isApart;

  /** @param {QuestionHooks["isApart"]} isApart */
  constructor(isApart) {
    this.#isApart = isApart;
  }

  /** @param {any} question */
  add(question) {
    this.#byTopic.add(question.topic, question);
  }

  /** @param {any} question */
  handleStored(question) {
    this.#stored.add(question);
  }

  /** @param {any} question */
  delete(question) {
    this.#byTopic.remove(question.topic, question);
    this.#stored.delete(question);
  }

  /** @param {any} answered */
  advanceBehind(answered) {
    const at = now();
    const isShared = !this.#isApart(answered.topic);
    if (isShared) this.#sharedAt = at;
    this.#advancedAt.set(this.#byTopic.get(answered.topic), at);
    if (!this.#stored.has(answered)) return;
    for (const other of this.#stored.trailing((other) => other !== answered)) {
      if (other.topic === answered.topic || (isShared && !this.#isApart(other.topic))) this.#advancedAt.set(other, at);
    }
  }

  advanceAll() {
    this.#allAt = now();
  }

  /** @type {(topic: string | undefined) => any} Returns the oldest question of a channel that has some. */
  firstOf(topic) {
    return this.#byTopic.get(topic).first;
  }

  /** @type {(question: any) => number} */
  advancedAt(question) {
    const { topic, isStored } = question;
    const own = this.#advancedAt.get(isStored ? question : this.#byTopic.get(topic)) ?? -Infinity;
    return Math.max(own, this.#allAt, isStored || this.#isApart(topic) ? -Infinity : this.#sharedAt);
  }
}

/** @type {(question: { ms: number }) => TimeoutError} */
function noAnswer({ ms }) {
  return new TimeoutError(`no answer came within ${ms} ms`);
}
