// The channels of a client. `proto/wire/channels.rs` describes the requests and their outcomes.

import { Channel } from "./channel.js";
import { MissingChannel } from "./channel/missing.js";
import { LONGEST_RETRY_MS, retryPauseMs } from "./channel/stall.js";
import {
  AdaptiveTimeout,
  binaryOf,
  fromUtf8,
  now,
  pageSize,
  readMessage,
  sleep,
  toUtf8,
  withTimeout,
  writeMessage,
} from "./common.js";
import { ConnectionError, isMissingChannel, readRefusal, Refusal, TimeoutError } from "./errors.js";
import { addDeadline, writeCall } from "./events.js";
import { DuplicateFilter } from "./inbox.js";
import { parseJson, parseOrText } from "./json.js";
import { runQuery } from "./queries.js";
import { Listener } from "./listener.js";
import { refusal } from "./outbox.js";
import { INTERNAL } from "./outbox/backlog.js";

const MAGIC = [255, ...toUtf8("exosphere\0")];
// The prefix of the keys of a node's notices.
export const NOTICE_PREFIX = "ask:0000000000000000.";

// The initial timeout of a request, and the timeout after which a withdrawal is repeated.
const REQUEST_TIMEOUT_MS = 30_000;
const WITHDRAWAL_TIMEOUT_MS = 10_000;
// How many channels are remembered, and how many one request subscribes to.
const CHANNELS_LIMIT = 256;
const REQUEST_CHANNELS = 32;
// How long a healthy node may take to replicate a request to its peers.
const REPLICATION_MS = 1000;

/** Keeps the node's subscriptions in sync with the listeners. Only one request is in flight, so requests cannot be reordered. */
export class Channels {
  /** @type {Map<string, Channel>} */
  #all = new Map();
  #postman;
  /** @type {WeakSet<Channel>} The channels for which the node has a queue of their own. */
  #apart = new WeakSet();
  /** @type {WeakMap<Channel, MissingChannel>} */
  #missing = new WeakMap();
  /** @type {WeakMap<Channel, number>} When each channel was last in a request. */
  #askedAt = new WeakMap();
  #isBusy = false;
  #isReporting = false;
  /** How many requests in a row have had no answer. */
  #failures = 0;
  #retry = undefined;
  #timeout = new AdaptiveTimeout(REQUEST_TIMEOUT_MS);
  /** @type {{ key: string, at: number } | null} The last request, until a second node is known to have it. */
  #unreplicated = null;
  #answeredAt = -Infinity;
  /** @type {Error | null} Why the client has ended. */
  #closed = null;

  /** @param {import("./postman.js").Postman} postman */
  constructor(postman) {
    this.#postman = postman;
    /** The client's own path, and its listener. */
    this.own = new Channel(null, this, postman);
    this.path = new Listener(postman, null, {});
    this.own.add(this.path);
    this.path.phase = "open";
  }

  /** @type {(topic: string) => Channel} Returns the channel that the frames of a topic belong to. */
  of(topic) {
    const channel = this.#all.get(channelOf(topic));
    return channel?.ownsTopic(topic) ? channel : this.own;
  }

  /**
   * Adds a listener to a channel.
   * The hooks also pass the options `lasts` and `after`: their channels can be paused, and resume at a bookmark.
   * A shared state passes `isRaw`: it reads and writes JSON itself. It also passes `onStall`, and both pass `onEvent`.
   * @param {string} name
   * @param {import("../exosphere.js").ChannelOptions<any>} options
   * @returns {import("../exosphere.js").Channel<any, any>}
   */
  subscribe(name, options = {}) {
    if (typeof name !== "string") throw new TypeError("a channel needs a name, such as /project/7 or @me");
    pageSize(options.history ?? 0, 0);
    const { lasts, after, isRaw } = /** @type {any} */ (options);
    const [postman, channel] = [this.#postman, this.#channelNamed(name)];
    const listener = new Listener(postman, name, options);
    if (after !== undefined) listener.continueAt(after);
    this.#add(channel, listener);
    if (this.#closed === null) this.sync();
    else queueMicrotask(() => this.#closed !== null && channel.end(this.#closed));
    const wrap = (/** @type {any} */ message) => encodeChannelMessage(name, isRaw ? message : postman.encode(message));
    const isLive = () => listener.state === "subscribed";
    /** @type {(message: any, send: (envelope: Uint8Array, options: object) => Promise<any>) => Promise<any>} */
    const write = (message, send) => {
      try {
        this.#checkWritable(channel, listener);
        const asChange = isRaw && { change: { topic: name, text: message }, withDeadline: deadlineIn(name, message) };
        return send(wrap(message), { subscription: { channel, listener }, shown: message, ...asChange });
      } catch (error) {
        return refusal(error);
      }
    };
    const callEphemeral = (/** @type {string} */ event, /** @type {any} */ data) => {
      const envelope = encodeChannelMessage(name, writeCall(event, data));
      return isLive() && postman.pushFleeting(envelope, `${name}\n${event}`);
    };
    const handle = {
      topic: name,
      get ready() {
        return listener.ready.promise;
      },
      get state() {
        return listener.state;
      },
      get presence() {
        return channel.presence;
      },
      call: (/** @type {string} */ event, /** @type {any} */ data, /** @type {any} */ options) =>
        this.#call({ channel, listener }, event, data, options),
      query: async (/** @type {string} */ query, /** @type {any} */ data, /** @type {any} */ options) => {
        if (listener.phase === "ended") throw listener.why;
        this.#checkWritable(channel, listener);
        return runQuery(postman, { topic: name, name: query, data }, options);
      },
      callEphemeral,
      on: (/** @type {string} */ event, /** @type {Function} */ callback) => listener.events.add(event, callback),
      answer: (/** @type {string} */ question, /** @type {any} */ run) => {
        if (name !== "@me") throw new TypeError(`only the channel "@me" gets questions, not "${name}"`);
        return postman.answering.add(question, { run, isActive: () => listener.phase !== "gone" });
      },
      push: (/** @type {any} */ message) =>
        write(message, (envelope, options) => postman.outbox.push(envelope, options)),
      ask: (/** @type {any} */ message, /** @type {object} */ own) =>
        write(message, (envelope, options) => postman.ask(envelope, own, options)),
      pushFleeting: (/** @type {any} */ message) => isLive() && postman.pushFleeting(wrap(message)),
      history: (/** @type {any} */ options) => this.#readOlder(channel, listener, options),
      unsubscribe: () => channel.remove(listener),
    };
    return lasts ? Object.assign(handle, { bookmark: () => listener.bookmark() }) : handle;
  }

  /** @type {(name: string) => import("./channel.js").Received} */
  receivedIn(name) {
    return this.#channelNamed(name).received;
  }

  /** @type {(name: string | undefined) => boolean} */
  isJoining(name) {
    return this.#all.get(name)?.isJoining ?? false;
  }

  /** @type {(name: string | undefined) => boolean} Returns true if the client's node has a queue for this channel. */
  isApart(name) {
    return this.#apart.has(this.#all.get(name));
  }

  /** @type {(keys: string[]) => Promise<unknown>} Resolves once each of these calls has begun, or never will. */
  withdraw(keys) {
    return this.#askNode({ withdraw: keys }, WITHDRAWAL_TIMEOUT_MS);
  }

  /**
   * Lets the node warn of a gap that only this client has seen: two runs of a handler have sent it different data.
   * @param {string} topic
   */
  reportOtherData(topic) {
    if (this.#isReporting) return;
    this.#isReporting = true;
    const done = () => (this.#isReporting = false);
    this.#askNode({ differs: topic }, REQUEST_TIMEOUT_MS).then(done, done);
  }

  /** @type {(node: string) => Promise<boolean>} Asks whether a node with an open question is lost. */
  isLost(node) {
    return this.#askNode({ asker: node }, REQUEST_TIMEOUT_MS).then(
      () => false,
      (error) => error.code === "not_found",
    );
  }

  /**
   * Sends an empty request, to test whether the node answers.
   * @returns {Promise<unknown>}
   */
  test() {
    return this.#askNode({ subscribe: [], unsubscribe: [] }, REQUEST_TIMEOUT_MS);
  }

  /** Schedules a request that sends the changed subscriptions to the node. */
  sync() {
    if (this.#isBusy) return;
    this.#isBusy = true;
    clearTimeout(this.#retry);
    // Later, so that the channels of a page share a request.
    queueMicrotask(() => this.#syncNow());
  }

  /**
   * Handles the outcomes that the node sends unasked.
   * @param {any[]} outcomes
   */
  handleNotices(outcomes) {
    for (const outcome of outcomes) {
      const { topic, error, refused, failed, renew } = outcome;
      const channel = this.#all.get(topic);
      const pushed = failed && readMessage(failed);
      if (channel !== undefined && !renew && error !== undefined) this.#recordOutcome(channel, outcome, null);
      if (renew) this.#postman.client.onCredentialStale();
      else if (error !== undefined) channel?.revoke(readRefusal(error, outcome));
      else if (refused !== undefined && channel?.listeners.length)
        this.#fail(channel, readRefusal(refused, failed ?? outcome), pushed);
      else if (failed !== undefined) this.#postman.fail(readRefusal(failed.reason, failed), pushed);
    }
    this.sync();
  }

  /** Asks the node again for all channels, because an answer may be lost or out of date. */
  reopen() {
    for (const channel of this.#all.values()) channel.reopen();
    this.#postman.questions.fail(new ConnectionError("the session has changed"), ({ shown }) => shown === INTERNAL);
    this.sync();
  }

  /** Handles a gap in the session's own topic, which carries the node's answers. */
  handleLostAnswers() {
    this.reopen();
    this.#postman.outbox.freePlaces();
  }

  /** Handles a connection, whose node may have the channels that others have lacked. */
  handleOpen() {
    for (const channel of [...this.#all.values()]) this.#missing.get(channel)?.check();
    this.sync();
  }

  handleNewSession() {
    this.reopen();
    this.#failures = 0;
    for (const channel of [...this.#all.values()]) channel.handleNewSession();
  }

  /**
   * Records that other nodes have replicated the request with this key.
   * @param {string} key
   */
  handleReplicated(key) {
    if (this.#unreplicated?.key === key) this.#unreplicated = null;
  }

  /**
   * Handles a session that continues at another node, which may lack requests that the last node had not replicated.
   * @param {Record<string, boolean>} subscribed The topics of the channels that the node knows of, each with
   * whether the application has joined it too.
   * @param {boolean} wasLost
   */
  handleMove(subscribed, wasLost) {
    // A polling client can reach the next node before its last subscription does.
    if (wasLost || now() - this.#answeredAt > REPLICATION_MS) this.#reconcile(subscribed);
    const unreplicated = this.#unreplicated;
    if (unreplicated === null || !(wasLost || now() - unreplicated.at > REPLICATION_MS)) return;
    // A request that only the last node has stored would never be answered.
    this.#postman.questions.fail(
      new ConnectionError("the node has changed"),
      ({ isStored }, key) => isStored && key === unreplicated.key,
    );
  }

  /** Subscribes again for the listeners that have ended. */
  resubscribeEnded() {
    this.#closed = null;
    for (const channel of [...this.#all.values()]) channel.resubscribeEnded();
  }

  /** Hands the frames that have reached the page to the listeners, before the client ends. */
  drain() {
    for (const channel of [...this.#all.values(), this.own]) channel.drain();
  }

  /** Forgets all data of the previous user. */
  reset() {
    for (const channel of [this.own, ...this.#all.values()]) channel.reset();
  }

  /** @param {Error} why */
  close(why) {
    this.#closed = why;
    clearTimeout(this.#retry);
    for (const channel of this.#all.values()) channel.handleLeft();
    for (const channel of [...this.#all.values()]) if (this.#closed !== null) channel.end(why);
  }

  /** Returns what the next page load needs to continue. */
  saved() {
    return {
      done: this.own.segment.last.entries(),
      causes: this.path.duplicates.causes(),
      channels: [...this.#all.values()].flatMap((channel) => channel.save()),
    };
  }

  /** @param {ReturnType<Channels["saved"]>} saved */
  restore({ done, causes, channels = [] }) {
    this.own.segment.last.include(done);
    this.path.duplicates = new DuplicateFilter(done, causes);
    for (const saved of channels) {
      const channel = this.#channelNamed(saved.name);
      for (const listener of channel.restore(saved)) this.#add(channel, listener);
    }
  }

  /** @type {(subscription: import("./outbox.js").PendingSubscription, name: string, data: any, own?: any) => Promise<any>} */
  async #call(subscription, name, data, own = {}) {
    const { channel, listener } = subscription;
    const text = writeCall(name, data, own.key);
    if (listener.phase === "ended") throw listener.why;
    this.#checkWritable(channel, listener);
    this.#postman.answering.handleCall();
    const options = { subscription, shown: text, isCall: true, withDeadline: deadlineIn(channel.name, text) };
    const answer = await this.#postman.questions.ask(encodeChannelMessage(channel.name, text), own, options);
    return parseOrText(answer) ?? null;
  }

  /** @type {(channel: Channel, listener: Listener) => void} Throws if the listener cannot send now, and must not wait either. */
  #checkWritable({ name, guardFailures }, { phase, state, why, options }) {
    const reason = `the channel ${name} is ${state}`;
    if (phase === "ended") throw readRefusal(reason, why instanceof Refusal ? why : undefined);
    if (phase === "gone" && !options.lasts) throw new Refusal(reason, { code: "refused" });
    if (phase !== "open" && guardFailures.refusal !== undefined) throw guardFailures.refusal;
  }

  /** @param {Record<string, boolean>} subscribed Joins the channels that a node lacks, and leaves those that the page no longer wants. */
  #reconcile(subscribed) {
    const known = new Set(Object.keys(subscribed).map(channelOf));
    for (const channel of this.#all.values()) if (channel.isMember && !known.has(channel.name)) channel.rejoin();
    for (const [topic, isJoined] of Object.entries(subscribed)) {
      const channel = this.#channelNamed(channelOf(topic));
      if (channel.isIdle) channel.leaveAgain(this.#postman.session, topic, isJoined);
    }
  }

  /** @type {(channel: Channel, listener: Listener) => void} */
  #add(channel, listener) {
    const { saved } = channel;
    // A listener that asks for history does not resume where an earlier page load has stopped.
    if (saved !== null && listener.history === 0 && listener.start === null) {
      listener.continueAt({
        offset: saved.offset,
        duplicates: new DuplicateFilter(saved.offset.last, saved.causes),
        start: null,
        queue: [],
      });
    }
    channel.add(listener);
  }

  /** @type {(name: string) => Channel} Returns a channel, and creates it if needed. */
  #channelNamed(name) {
    if (!this.#all.has(name)) {
      if (this.#all.size >= CHANNELS_LIMIT)
        this.#all.delete([...this.#all.values()].find(({ isIdle }) => isIdle)?.name);
      this.#all.set(name, new Channel(name, this, this.#postman));
    }
    return this.#all.get(name);
  }

  /** Sends one request with the due subscriptions and unsubscriptions, and applies its outcomes. */
  async #syncNow() {
    const postman = this.#postman;
    const all = [...this.#all.values()];
    const joining = this.#nextToJoin(all);
    // Channels that only linger would count towards the session's limits, such as that of what it shows in presence.
    if (joining.length > 0) all.forEach((channel) => channel.stopLingering());
    const leaving = all.filter(({ isLeaving }) => isLeaving).slice(0, 128);
    if (!postman.isOpen || joining.length + leaving.length === 0) {
      this.#isBusy = false;
      const retryAt = Math.min(...all.filter(({ isDue }) => isDue).map(({ guardFailures }) => guardFailures.retryAt));
      if (postman.isOpen && Number.isFinite(retryAt)) this.#syncIn(Math.ceil(retryAt - now()));
      return;
    }
    const { session, node } = postman;
    const asked = joining
      .flatMap((channel) => channel.requestEntries(session).map((entry) => ({ channel, entry })))
      .slice(0, 128);
    for (const { channel } of asked) this.#askedAt.set(channel, now());
    let needs = [];
    this.#unreplicated = { key: postman.questions.nextKey, at: now() };
    postman.save();
    try {
      const outcomes = await this.#sendRequest({
        subscribe: asked.map(({ entry }) => entry.wanted),
        unsubscribe: leaving.map(({ name }) => name),
      });
      this.#answeredAt = now();
      if (postman.session === session) leaving.forEach((channel) => channel.handleLeft());
      needs = asked.map(({ channel, entry }, at) => {
        this.#recordOutcome(channel, outcomes[at], postman.node === node ? node : null);
        const need = channel.handleOutcome(entry, outcomes[at]);
        if (need === "wait" && channel.guardFailures.count === 6 && !channel.guardFailures.isFailing)
          this.#fail(channel, new ConnectionError(`${channel.name}: ${outcomes[at].error}; trying again`));
        return need;
      });
      this.#failures = 0;
    } catch (error) {
      this.#failures += 1;
      // Otherwise the session has changed.
      if (error instanceof TimeoutError && postman.isOpen)
        joining.forEach((channel) =>
          this.#fail(channel, new TimeoutError(`${channel.name}: ${error.message}; trying again`)),
        );
    }
    postman.save();
    this.#isBusy = false;
    if (needs.includes("renew")) postman.client.onCredentialStale();
    if (this.#failures === 0) this.sync();
    else if (this.#closed === null) this.#syncIn(retryPauseMs(this.#failures));
  }

  /** @param {number} ms */
  #syncIn(ms) {
    this.#retry = setTimeout(() => this.sync(), ms);
  }

  /** @type {(all: Channel[]) => Channel[]} Returns the channels of the next request: those that have waited longest. */
  #nextToJoin(all) {
    const due = all.filter(({ isDue, guardFailures }) => isDue && guardFailures.retryAt <= now());
    const askedAt = (/** @type {Channel} */ channel) => this.#askedAt.get(channel) ?? -1;
    return due.sort((one, other) => askedAt(one) - askedAt(other)).slice(0, REQUEST_CHANNELS);
  }

  /**
   * Records whether the node has a channel, and a queue for it.
   * @param {Channel} channel
   * @param {any} outcome
   * @param {string | null} node The node that has decided, if that is known.
   */
  #recordOutcome(channel, { position, apart, error, code, again }, node) {
    const postman = this.#postman;
    if (apart) this.#apart.add(channel);
    else if (position !== undefined) this.#apart.delete(channel);
    postman.outbox.regroup(channel.name);
    if (again) return;
    if (isMissingChannel({ code, message: error })) {
      const currentNode = () => (postman.isOpen ? postman.node : null);
      const missing =
        this.#missing.get(channel) ??
        new MissingChannel(currentNode, () => {
          channel.resubscribeEnded();
          this.sync();
        });
      this.#missing.set(channel, missing);
      missing.handleRefusal(node);
    } else {
      this.#missing.get(channel)?.stop();
      this.#missing.delete(channel);
    }
  }

  /** @type {(channel: Channel, listener: Listener, options?: { limit?: number, before?: string }) => Promise<any>} */
  async #readOlder(channel, listener, { limit = 50, before = undefined } = {}) {
    limit = pageSize(limit, 1);
    // The listener's own `onMessage` may call this, and `ready` waits for that callback. So wait only if there is no start yet.
    if (listener.start === null || listener.phase === "ended") await this.#untilReady(listener);
    const read = async (/** @type {string} */ end) => {
      for (let wait = 100; ;) {
        const [outcome] = await this.#sendRequest({
          subscribe: [{ topic: channel.name, history: limit, before: end }],
        }).catch((why) => {
          if (why instanceof TimeoutError || why instanceof Refusal || this.#closed !== null) throw why;
          // The session or the credential has changed. The listener notices if the user has changed too.
          return /** @type {any[]} */ ([{ error: why.message, again: true }]);
        });
        const { error, again, renew, refused, history, code } = outcome;
        if (refused !== undefined) listener.fail(new Refusal(refused, { code: "refused" }));
        if (history !== undefined) return history;
        // The guard still runs.
        if (again && error === undefined) continue;
        if (renew && wait === 100) this.#postman.client.onCredentialStale();
        else if (!again) throw readRefusal(error, outcome);
        else if (wait > LONGEST_RETRY_MS)
          throw code === undefined ? new ConnectionError(error) : readRefusal(error, { ...outcome, temporary: true });
        await sleep(wait);
        wait *= 2;
      }
    };
    if (before !== undefined) return listener.readOlder(read, before);
    // One after the other, because each page ends where the one before has begun.
    const page = listener.paging.then(async () => {
      if (listener.start === null) throw new ConnectionError(`the channel ${channel.name} is ${listener.state}`);
      const older = await listener.readOlder(read, listener.start);
      listener.start = older.start;
      return older;
    });
    listener.paging = page.catch(() => {});
    return page;
  }

  /** @type {(listener: Listener) => Promise<void>} Waits until a listener is subscribed. The timeout is extended during a long transfer. */
  #untilReady(listener) {
    const { ms } = this.#timeout;
    return withTimeout(listener.ready.promise, ms, listener.name).catch((error) => {
      if (error instanceof TimeoutError && this.#postman.outbox.idleMs(true) < ms) return this.#untilReady(listener);
      throw error;
    });
  }

  /** @type {(request: object) => Promise<any[]>} */
  async #sendRequest(request) {
    try {
      return parseJson(await this.#askNode(request, this.#timeout.ms));
    } catch (error) {
      if (error instanceof TimeoutError && this.#postman.isOpen) this.#timeout.grow();
      throw error;
    }
  }

  /** @type {(request: object, timeoutMs: number) => Promise<string>} */
  #askNode(request, timeoutMs) {
    const envelope = encodeEnvelope(`r${JSON.stringify(request)}`);
    return this.#postman.questions.ask(envelope, { timeout: timeoutMs }, { shown: INTERNAL, overtakes: true });
  }

  /** @type {(channel: Channel, error: Error, pushed?: string | Uint8Array) => void} */
  #fail(channel, error, pushed) {
    for (const listener of channel.listeners) listener.fail(error, pushed);
  }
}

/** @type {(name: string, text: string) => (until: number) => Uint8Array} Returns the `withDeadline` of a call. */
function deadlineIn(name, text) {
  return (until) => encodeChannelMessage(name, addDeadline(text, until));
}

/** @type {(topic: string) => string} Returns the name of the channel that has this topic. */
function channelOf(topic) {
  return topic.startsWith("@user/") ? "@me" : topic;
}

/** @type {(name: string, message: any) => Uint8Array} Puts a message into the envelope of a channel. */
function encodeChannelMessage(name, message) {
  const bytes = binaryOf(message);
  if (bytes !== null) return encodeEnvelope(`b${name}\n`, bytes);
  return encodeEnvelope(`t${name}\n${typeof message === "string" ? message : writeMessage(message)}`);
}

/** @type {(head: string, body?: Uint8Array) => Uint8Array} */
function encodeEnvelope(head, body = new Uint8Array()) {
  const text = toUtf8(head);
  const envelope = new Uint8Array(MAGIC.length + text.length + body.length);
  envelope.set(MAGIC);
  envelope.set(text, MAGIC.length);
  envelope.set(body, MAGIC.length + text.length);
  return envelope;
}

/** @type {(message: string | Uint8Array) => string | Uint8Array} Returns the message in an envelope, or any other as it is. */
export function decodeEnvelope(message) {
  if (typeof message === "string" || !MAGIC.every((byte, at) => message[at] === byte)) return message;
  const body = message.subarray(message.indexOf("\n".charCodeAt(0)) + 1);
  return message[MAGIC.length] === "t".charCodeAt(0) ? fromUtf8(body) : body;
}
