// The pushes that wait, indexed so that a push, an acknowledgement or an answer visits only those that it concerns.

import { Queue, Queues } from "../queue.js";

/** The placeholder for the message of a push that the client makes for itself. No callback reports such a push. */
export const INTERNAL = Symbol("silent");

/**
 * A push stands in the queue of its channel. Unless it is a call, it also stands in the one queue of raw routes.
 * A push that overtakes stands in neither. Its `place` rises with each push, and orders those of different queues.
 */
export class Backlog {
  /** @type {Queues<string | undefined, any>} The client's own path has no name. */
  channels = new Queues();
  /** @type {Queue<any>} */
  raw = new Queue();
  /** @type {Queue<any>} */
  overtaking = new Queue();
  /** How many of the pushes the application has made. */
  pending = 0;
  #all = new Set();
  /** @type {Map<string, any[]>} A question that comes twice has two answers with one key. */
  #byKey = new Map();
  /** @type {Queues<string, any>} The numbered pushes of each run, by their numbers. */
  #runs = new Queues();
  /** @type {Queues<import("../listener.js").Listener | undefined, any>} The pushes that wait for a subscription. */
  #awaiting = new Queues();
  #places = 0;
  #isCall;

  /**
   * @param {(push: any) => boolean} isCall Returns true if the push has an order only within its channel.
   * @param {any[]} pushes
   */
  constructor(isCall, pushes = []) {
    this.#isCall = isCall;
    for (const push of pushes) this.#enqueue(push);
    const numberOf = (/** @type {any} */ { key }) => (isNamed(key) ? 0 : splitKey(key).number);
    for (const push of [...pushes].sort((one, other) => numberOf(one) - numberOf(other))) this.#addKey(push);
  }

  get size() {
    return this.#all.size;
  }

  /** @param {any} push */
  add(push) {
    this.#enqueue(push);
    this.#addKey(push);
  }

  /** @param {any} push */
  delete(push) {
    this.#all.delete(push);
    this.pending -= Number(push.message !== INTERNAL);
    this.channels.remove(push.topic, push);
    this.raw.delete(push);
    this.overtaking.delete(push);
    this.#awaiting.remove(push.subscription?.listener, push);
    this.#deleteKey(push);
  }

  /** @type {(push: any, assignKey: () => void) => void} */
  changeKey(push, assignKey) {
    this.#deleteKey(push);
    assignKey();
    this.#addKey(push);
  }

  /** @param {any} push Ends its wait for a subscription. */
  release(push) {
    this.#awaiting.remove(push.subscription.listener, push);
    push.subscription = undefined;
  }

  /** @param {any} push Hides it from the application. */
  silence(push) {
    this.pending -= Number(push.message !== INTERNAL);
    push.message = INTERNAL;
  }

  /** @param {string} topic A channel for which the node has gained or lost a queue. Its questions may be calls now, or no longer. */
  regroup(topic) {
    const own = [...(this.channels.get(topic) ?? [])];
    for (const push of own) if (this.#isCall(push)) this.raw.delete(push);
    const missing = own.filter((push) => !this.#isCall(push) && !this.raw.has(push));
    if (missing.length === 0) return;
    const raw = [...this.raw, ...missing].sort(byPlace);
    this.raw = new Queue();
    for (const push of raw) this.raw.add(push);
  }

  /** @type {(push: any) => boolean} */
  has(push) {
    return this.#all.has(push);
  }

  /** @type {(matches: (push: any) => boolean) => any[]} Visits all pushes. */
  filter(matches) {
    return [...this.#all].filter(matches);
  }

  /** @type {(key: string) => any[]} */
  withKey(key) {
    return this.#byKey.get(key) ?? [];
  }

  /** @type {(runId: string, matches: (push: any) => boolean) => any[]} Returns the first pushes of a run, while they match. */
  leadingIn(runId, matches) {
    return this.#runs.get(runId)?.leading(matches) ?? [];
  }

  /** @type {(key: string) => any[]} Returns the pushes that an acknowledgement covers. */
  coveredBy(key) {
    if (isNamed(key)) return this.withKey(key);
    const { runId, number } = splitKey(key);
    return this.leadingIn(runId, (push) => splitKey(push.key).number <= number);
  }

  /** @type {(matches: (subscription: import("../outbox.js").PendingSubscription) => boolean) => any[]} */
  awaiting(matches) {
    const pushes = [];
    for (const queue of this.#awaiting.values()) if (matches(queue.first.subscription)) pushes.push(...queue);
    return pushes.sort(byPlace);
  }

  [Symbol.iterator]() {
    return this.#all.values();
  }

  /** @param {any} push */
  #enqueue(push) {
    push.place = ++this.#places;
    this.#all.add(push);
    this.pending += Number(push.message !== INTERNAL);
    if (push.subscription !== undefined) this.#awaiting.add(push.subscription.listener, push);
    if (push.overtakes) return this.overtaking.add(push);
    this.channels.add(push.topic, push);
    if (!this.#isCall(push)) this.raw.add(push);
  }

  /** @param {any} push */
  #addKey(push) {
    this.#byKey.set(push.key, [...this.withKey(push.key), push]);
    if (!isNamed(push.key)) this.#runs.add(splitKey(push.key).runId, push);
  }

  /** @param {any} push */
  #deleteKey(push) {
    const others = this.withKey(push.key).filter((other) => other !== push);
    if (others.length > 0) this.#byKey.set(push.key, others);
    else this.#byKey.delete(push.key);
    if (!isNamed(push.key)) this.#runs.remove(splitKey(push.key).runId, push);
  }
}

/** @type {(one: any, other: any) => number} */
export function byPlace(one, other) {
  return one.place - other.place;
}

/** @type {(key: string) => boolean} Returns whether a key belongs to a question or an answer, rather than to a numbered push. */
export function isNamed(key) {
  return key.includes(":");
}

/** @type {(key: string) => { runId: string, number: number }} */
function splitKey(key) {
  const dot = key.lastIndexOf(".");
  return { runId: key.slice(0, dot), number: Number(key.slice(dot + 1)) };
}
