// Outgoing messages, until they are acknowledged.

import { decodeEnvelope } from "./channels.js";
import { Deferred, isTooLong, MS_PER_CHARACTER, now, randomId, readMessage, writeBody } from "./common.js";
import { readRefusal, Refusal } from "./errors.js";
import { readEvents } from "./events.js";
import { CurrentUser } from "./current-user.js";
import { parseJson } from "./json.js";
import { Backlog, INTERNAL, isNamed } from "./outbox/backlog.js";
import { UnloadGuard } from "./outbox/unload-guard.js";
import { SendWindow } from "./outbox/window.js";
import { byTime } from "./storage/store.js";

// How many pushes may wait. Further ones are rejected, unless their channel has few: then the limit is twice as high.
const PUSHES_LIMIT = 10_000;
const FEW_PUSHES = 1000;
// How many earlier sessions a push names.
const EARLIER_LIMIT = 8;

const ACK_INTERVAL_MS = 5000;
const LONGEST_ACK_INTERVAL_MS = 60_000;
// Pushes that may take longer than this on a slow network count as an upload.
const UPLOAD_MS = 500;

/**
 * @typedef {object} PushOptions
 * @property {string} [name] The key of a question or an answer. Other pushes are numbered.
 * @property {{ topic: string, text: string }} [change] The change of a shared state.
 * @property {boolean} [isCall] True for a question that has an order only within its channel.
 * @property {() => any} [finalMessage] Called before the push is first sent. May return another message.
 * @property {boolean} [isPersistent] True for a question that is stored for the next page, as a push is.
 * @property {any} [shown] What callbacks get as the message.
 * @property {import("./current-user.js").Author} [author]
 * @property {PendingSubscription} [subscription]
 * @property {boolean} [overtakes] True for a push that no handler receives. It does not wait for pending subscriptions.
 *
 * @typedef {object} PendingSubscription Holds back a push until the node has accepted or refused its listener.
 * @property {import("./channel.js").Channel} channel
 * @property {import("./listener.js").Listener} listener
 *
 * @typedef {object} OutboxHooks
 * @property {import("./common.js").TransferProgress} progress
 * @property {() => string | null} session Returns the session, if the client is connected.
 * @property {(topic: string | undefined) => boolean} isJoining
 * @property {(topic: string | undefined) => boolean} isApart Returns true if the node has a queue for this channel.
 * @property {(text: string, key: string) => boolean} trySend
 * @property {(since: number) => void} onAckOverdue Called if a push that was sent at `since` is not acknowledged in time.
 * @property {(name: string, push: any) => void} emit
 */

/** The pushes that are not acknowledged, in the order in which the application has made them. */
export class Outbox {
  #all = new Backlog((push) => this.#isCall(push));
  /** @type {Map<string, any>} The unanswered calls that only their node has stored. The send window limits their number. */
  #unreplicated = new Map();
  #sendWindow = new SendWindow({
    isSent: (push) => push.connectionId === this.#connectionId,
    isCall: (push) => this.#isCall(push),
    awaitsChannel: (push) => this.#awaitsChannel(push),
  });

  /**
   * The random run id and the last number, for final and for provisional keys. A numbered push gets its final key once
   * neither it nor an earlier one waits for a subscription, because keys are acknowledged in order.
   */
  #runs = { open: { id: randomId(), number: 0 }, held: { id: randomId(), number: 0 } };
  #interval;
  /** @type {UnloadGuard | null} */
  #unloadGuard;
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
   * @param {{ ackInterval?: number, loseCallsOnUnload?: boolean }} options
   * @param {CurrentUser} currentUser
   * @param {OutboxHooks} hooks
   */
  constructor({ ackInterval = ACK_INTERVAL_MS, loseCallsOnUnload }, currentUser, hooks) {
    this.#unloadGuard = loseCallsOnUnload ? null : new UnloadGuard();
    this.#interval = ackInterval;
    this.#currentUser = currentUser;
    this.#hooks = hooks;
  }

  /** How many pushes of the application wait. */
  get pending() {
    return this.#all.pending;
  }

  /** @returns {Set<import("./current-user.js").Author>} The authors of waiting pushes whom no node has verified. */
  get unverifiedAuthors() {
    return new Set(this.#all.filter(({ author }) => author.isUnverified).map(({ author }) => author));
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
    const isUploading = this.#sendWindow.pushes.some(
      ({ transferMs, arrivesAt }) => transferMs > UPLOAD_MS && now() < arrivesAt,
    );
    return countsUploads && isUploading
      ? 0
      : now() - Math.max(this.#hooks.progress.at, countsUploads ? this.#uploadedAt : -Infinity);
  }

  /** @type {(message: any, options: PushOptions) => Promise<any>} Queues a message for the handler. */
  push(message, { shown = message, author = this.author, ...options }) {
    const { name, subscription } = options;
    const topic = subscription?.channel.name;
    if (this.#closed !== null) return refusal(this.#closed);
    if (shown !== INTERNAL && !this.#hasRoom(topic)) {
      return refusal(new Error(`${PUSHES_LIMIT} pushes are pending; try again later`));
    }
    let textOf;
    try {
      textOf = frameWriter(message);
    } catch (error) {
      return refusal(error);
    }
    const push = Object.assign(newPush(name, shown, "", author), options, { topic, textOf });
    this.#assignKey(push, this.#runs.held);
    if (isTooLong(push.text)) {
      return refusal(new Refusal("the message is longer than a node accepts", { code: "too_large" }));
    }
    push.time = this.#time = Math.max(this.#time, Date.now());
    this.#all.add(push);
    // The push can be released now only if the node has already accepted or refused its listener.
    if (subscription !== undefined && !["new", "behind"].includes(subscription.listener.phase))
      subscription.channel.flush();
    else this.transmit();
    if (push.order === undefined && this.#all.has(push)) this.#persist(push);
    // An application that ignores the promise learns of failures by `onAckFailed`.
    return push.outcome.promise;
  }

  /**
   * Releases the pushes of the matching subscriptions.
   * @param {(subscription: PendingSubscription) => boolean} matches
   */
  release(matches) {
    for (const push of this.#all.awaiting(matches)) this.#all.release(push);
    this.transmit();
  }

  /** Sends what was not yet sent on this connection, as far as the window allows. */
  transmit(connectionId = this.#connectionId, session = this.#hooks.session()) {
    this.#connectionId = connectionId;
    const changed = new Set();
    for (const push of this.#all.leadingIn(this.#runs.held.id, ({ subscription }) => subscription === undefined)) {
      this.#all.changeKey(push, () => this.#assignKey(push, this.#runs.open));
      changed.add(push);
    }
    this.#sendWindow.choose(this.#all);
    let transferMs = 0;
    let isHeldUp = session === null;
    for (const push of this.#sendWindow.pushes) {
      transferMs += push.text.length * MS_PER_CHARACTER;
      push.due ??= now() + this.#interval + transferMs;
      isHeldUp ||= push.author.isUnverified;
      if (isHeldUp || push.connectionId === connectionId) continue;
      if (push.sentIn === undefined) finishText(push);
      if (push.sentIn !== session) changed.add(Object.assign(push, { was: earlierSessions(push), sentIn: session }));
      if (!this.#trySend(push)) continue;
      this.#sendWindow.handleSent(push, this.#all);
      Object.assign(push, {
        connectionId,
        sent: now(),
        transferMs,
        arrivesAt: now() + transferMs,
        due: Math.max(push.due, now() + this.#interval + transferMs),
      });
    }
    for (const push of changed) this.#persist(push);
    this.#setTimer();
  }

  /**
   * Sends what it can before the connection ends. Returns the frames that the node may still lack.
   * @param {string | null} session
   * @param {boolean} isLast False if a later page sends the calls that wait.
   * @returns {string[]}
   */
  transmitLast(session, isLast) {
    if (session === null) return [];
    this.#sendWindow.isLast = isLast;
    this.transmit(this.#connectionId, session);
    this.#sendWindow.isLast = false;
    return this.#sendWindow.pushes
      .filter(({ sentIn, message }) => sentIn === session && message !== INTERNAL)
      .map(frameOf);
  }

  /** @param {string[]} [keys] The calls for which no answer is expected any more. Without it, all. */
  freePlaces(keys) {
    for (const key of keys ?? this.#unreplicated.keys()) this.#unreplicated.delete(key);
    if (this.#sendWindow.tryFree(keys)) this.transmit();
  }

  /** @param {string} topic A channel for which the node has gained or lost a queue. */
  regroup(topic) {
    this.#all.regroup(topic);
  }

  /** @type {(key: string) => boolean} */
  isInWindow(key) {
    return this.#sendWindow.pushes.some((push) => push.key === key);
  }

  /** @type {(key: string) => boolean} Returns true for a push that no page has ever sent. */
  isUnsent(key) {
    return this.#all.withKey(key).some(({ sentIn }) => sentIn === undefined);
  }

  /** @type {(key: string) => boolean} Returns true for a question or an answer that need not be sent any more. */
  isSettled(key) {
    return isNamed(key) && this.#all.withKey(key).length === 0;
  }

  /** @type {(push: any) => any} Returns a push's message for a callback, but only if it is known to be the current user's. */
  messageOf({ message, author }) {
    return author === this.author || message === INTERNAL ? message : undefined;
  }

  /** @param {string} key Removes a push, without settling its promise. */
  forget(key) {
    this.#unreplicated.delete(key);
    this.#remove(this.#all.withKey(key));
  }

  /**
   * Keeps resending an answered question until it is acknowledged: its node may die with the only copy of its events.
   * Callbacks and later pages do not see it any more, and it has no deadline.
   * @param {string} key
   */
  keepAnswered(key) {
    const [push] = this.#all.withKey(key);
    if (push === undefined) return;
    if (push.order !== undefined) this.#store?.remove([push.order]);
    push.text = push.textOf?.(key) ?? push.text;
    this.#all.silence(push);
    Object.assign(push, { isAnswered: true, isPersistent: false, order: undefined });
    this.#guardUnload(push);
  }

  /** @param {Error} error Rejects the questions that are answered, but not acknowledged. */
  rejectAnswered(error) {
    this.#reject(
      this.#all.filter(({ isAnswered }) => isAnswered),
      error,
    );
  }

  /** @type {(matches: (subscription: PendingSubscription) => boolean, error: Error) => void} */
  rejectAwaiting(matches, error) {
    this.#reject(this.#all.awaiting(matches), error);
  }

  /** @type {(topic: string, error: Error) => void} Rejects the pushes that wait for the subscription to a channel. */
  rejectWaiting(topic, error) {
    this.#reject(
      [...(this.#all.channels.get(topic) ?? [])].filter((push) => this.#awaitsChannel(push)),
      error,
    );
  }

  /**
   * Rejects the pushes of other users, without revealing their messages. The rest belong to the current author from now on.
   * @param {(author: import("./current-user.js").Author) => boolean} isCurrentUser
   * @param {Error} error
   */
  rejectOtherUsers(isCurrentUser, error) {
    const foreign = this.#remove(this.#all.filter(({ author }) => !isCurrentUser(author)));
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
    for (const push of this.#remove(this.#all.coveredBy(ack))) {
      if (push.transferMs > UPLOAD_MS) this.#uploadedAt = now();
      if (level !== "replicated" && this.#isCall(push) && !push.isAnswered) this.#unreplicated.set(push.key, push);
      const acknowledged = { key: push.key, level, nodes };
      push.outcome.resolve(acknowledged);
      this.#hooks.emit("onAckSuccess", { ...acknowledged, message: push.message });
    }
  }

  /** Queues the calls again that only a lost node had. Callbacks and later pages do not see them any more. */
  handleLostNode() {
    const again = { message: INTERNAL, author: this.author, isPersistent: false, order: undefined, due: null };
    this.#replace([...Array.from(this.#unreplicated.values(), (call) => Object.assign(call, again)), ...this.#all]);
    this.#unreplicated.clear();
  }

  refuse(frame) {
    for (const push of this.#remove(this.#all.withKey(frame.refused)))
      this.#fail(push, readRefusal(frame.error, frame));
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
    const adopted = this.#remove(this.#all.filter(({ order }) => order !== undefined && !staging.has(order)));
    this.#store = null;
    for (const push of this.#all) {
      staging.remove([push.order]);
      push.order = undefined;
      this.#guardUnload(push);
    }
    for (const push of adopted) this.#fail(push, why);
  }

  handleStorageFailure() {
    for (const push of this.#all) this.#guardUnload(push);
  }

  /** Stops storing, while the page reacquires a tab store. */
  detach() {
    this.#store = null;
  }

  /** Leaves the pushes of other pages in the store, for the next page. */
  releaseAdopted() {
    for (const push of this.#all) if (push.isAdopted) this.#unloadGuard?.delete(push);
    this.#replace(this.#all.filter(({ isAdopted }) => !isAdopted));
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
    const gone =
      why === undefined
        ? []
        : this.#remove(this.#all.filter(({ key, order }) => order !== undefined && !found.has(key)));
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
    const known = new Map(Array.from(this.#all, (push) => [push.key, push]));
    const adopted = [];
    for (const { key, text, order, user, topic, change, time, sentIn, was } of saved) {
      // A page that was closed while it moved a push has left two copies.
      if (known.has(key)) {
        if (known.get(key).order !== order) this.#store.remove([order]);
        continue;
      }
      const message = change?.text ?? decodeEnvelope(readMessage(parseJson(text)));
      const push = {
        ...newPush(key, message, text, CurrentUser.authorOfStored(user)),
        order,
        user,
        topic,
        change,
        time,
        sentIn,
        was,
        isAdopted: true,
        isPersistent: true,
      };
      push.isCall = push.isQuestion && topic !== undefined && readEvents(message).length > 0;
      known.set(key, push);
      adopted.push(push);
      this.#time = Math.max(this.#time, time);
    }
    this.#replace([...adopted, ...this.#all].sort(byTime));
    return adopted;
  }

  close(why) {
    this.#closed = why;
    const all = this.#remove([...this.#all]);
    this.#store = null;
    for (const push of all) this.#fail(push, why);
  }

  reopen() {
    this.#closed = null;
  }

  /** @type {(push: any) => boolean} */
  #isCall(push) {
    return push.isCall || (push.isQuestion && this.#hooks.isApart(push.topic));
  }

  /** @type {(topic: string | undefined) => boolean} */
  #hasRoom(topic) {
    const { size, channels } = this.#all;
    return size < PUSHES_LIMIT || (size < 2 * PUSHES_LIMIT && (channels.get(topic)?.size ?? 0) < FEW_PUSHES);
  }

  /** @type {(push: any) => boolean} In a new session, a push waits until the node has accepted its channel again. */
  #awaitsChannel({ connectionId, subscription, topic }) {
    return connectionId !== this.#connectionId && (subscription !== undefined || this.#hooks.isJoining(topic));
  }

  /** @type {(push: any) => boolean} */
  #trySend(push) {
    return this.#hooks.trySend(frameOf(push), push.key);
  }

  /** @type {(push: any, run: { id: string, number: number }) => void} */
  #assignKey(push, run) {
    push.key = push.name ?? `${run.id}.${++run.number}`;
    push.text = push.textOf(push.key);
  }

  /** Stores a push, a call or a change for the next page, but no other question, and no answer. */
  #persist(push) {
    const { key, text, topic, change, time, sentIn, was } = push;
    if (isNamed(key) && !push.isPersistent) return this.#guardUnload(push);
    push.user = this.#currentUser.keyOf(push.author);
    if (this.#store !== null)
      push.order = this.#store.put(
        { key, text, user: push.user, topic, path: this.#path, change, time, sentIn, was },
        push.order,
      );
    this.#guardUnload(push);
  }

  /** @type {(push: any) => void} Lets the browser ask before an unload while only this page has a push for a handler. */
  #guardUnload(push) {
    const isSaved = push.order !== undefined && !this.#store?.isFailing;
    if (!isSaved && push.message !== INTERNAL && !push.overtakes) this.#unloadGuard?.add(push);
    else this.#unloadGuard?.delete(push);
  }

  /** @param {any[]} pushes */
  #replace(pushes) {
    this.#all = new Backlog((push) => this.#isCall(push), pushes);
  }

  /** @type {(pushes: any[]) => any[]} Removes pushes from the backlog and the store, and returns them. */
  #remove(pushes) {
    if (pushes.length === 0) return pushes;
    for (const push of pushes) {
      this.#all.delete(push);
      this.#unloadGuard?.delete(push);
    }
    this.#store?.remove(pushes.map(({ order }) => order).filter((order) => order !== undefined));
    this.transmit();
    return pushes;
  }

  /** @type {(pushes: any[], error: Error) => void} */
  #reject(pushes, error) {
    for (const push of this.#remove(pushes)) this.#fail(push, error);
    this.transmit();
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
    const due = Math.min(...this.#sendWindow.pushes.map((push) => push.due));
    if (due !== Infinity) this.#timer = setTimeout(() => this.#resendOverdue(), Math.max(0, due - now()));
  }

  /** Sends the pushes again that were not acknowledged in time. */
  #resendOverdue() {
    const { at } = this.#hooks.progress;
    const waiting = this.#sendWindow.pushes.filter(({ due }) => due !== null);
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

function newPush(key, message, text, author) {
  const sending = { transferMs: 0, arrivesAt: 0, attempts: 0, due: null, connectionId: null, sent: null };
  const isQuestion = key?.startsWith("ask:") ?? false;
  return /** @type {any} */ ({ key, message, text, author, isQuestion, outcome: new Deferred(), ...sending });
}

/** @type {(message: any) => (key: string) => string} Returns a function that writes the frame with a key. */
function frameWriter(message) {
  const body = writeBody(message);
  return (key) => `{"id":${JSON.stringify(key)},${body}}`;
}

/** @param {any} push Gives a push its final message, if it has one that fits. */
function finishText(push) {
  const message = push.finalMessage?.();
  if (message === undefined) return;
  const text = frameWriter(message)(push.key);
  if (!isTooLong(text)) push.text = text;
}

/** @type {(push: any) => string} Adds `was`, the earlier sessions. A node accepts no push that one of those has. */
function frameOf({ text, was }) {
  if (was === undefined) return text;
  const frame = `${text.slice(0, -1)},"was":${JSON.stringify(was.join(" "))}}`;
  return isTooLong(frame) ? text : frame;
}

/** @type {(push: any) => string[] | undefined} Returns the sessions that may have a push. The first ones are the likeliest. */
function earlierSessions({ was = [], sentIn }) {
  return sentIn === undefined ? undefined : [...was.slice(0, EARLIER_LIMIT - 1), sentIn];
}

/** Returns a rejected promise that causes no warning if nobody handles it. */
export function refusal(error) {
  const refused = Promise.reject(error);
  refused.catch(() => {});
  return refused;
}
