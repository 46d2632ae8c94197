// The acknowledged protocol (postman), on any connection. `proto/wire/postman.rs` describes the frames.

import { Answering } from "./answering.js";
import { Channels, NOTICE_PREFIX } from "./channels.js";
import { isTooLong, randomId, readMessage, sleep, TransferProgress, writeBody } from "./common.js";
import { ConnectionError, Refusal, TimeoutError } from "./errors.js";
import { allOf, callEach, logError, RemovableWait } from "./events.js";
import { firstAnswer } from "./http.js";
import { Confirmer } from "./inbox/confirmer.js";
import { DuplicateFilter, Inbox } from "./inbox.js";
import { Outbox } from "./outbox.js";
import { INTERNAL, isNamed } from "./outbox/backlog.js";
import { Questions } from "./outbox/questions.js";
import { CurrentUser } from "./current-user.js";
import { parseJson, writeJson } from "./json.js";

export const VERSION = 1;

// How long the end of a session waits for the last events of its channels, before the client reports it.
const LAST_EVENTS_MS = 1000;
// The longest list of paused topics that a node reads from a poll, in characters.
const PAUSED_LENGTH_LIMIT = 2048;
// How much of the reason for refusing a question is sent.
const REASON_LENGTH = 10_000;
// The delay before the client asks again whose login an author has used.
const VERIFY_RETRY_MS = 1000;
// After this many characters, a node sends a mark at once, unless its last mark is stuck in a backlog.
const MARK_AFTER = 1 << 14;
const OTHER_USER = "the client is another user now";
const SESSION_ENDED = "the session ended before an answer came";
const TAKEN_OVER = "another page has taken the push over, or has signed out";

/**
 * @typedef {object} ClientHooks What the protocol needs from its client.
 * @property {(text: string, key?: string | null, kind?: string) => boolean} trySend Returns false if no connection is open.
 * @property {(hello: any) => boolean} tryAccept Returns false if the client has rejected the hello, and dropped the connection.
 * @property {(login: import("./current-user.js").Login, signal: AbortSignal) => Promise<import("./http.js").HttpResult>}
 * postAs Sends an empty POST to the session, with this login.
 * @property {(query: object, body: string, signal: AbortSignal) => Promise<import("./http.js").HttpResult>} post Sends a channel's query.
 * @property {(cluster: { urls: string[], id: string }) => void} onCluster
 * @property {(hello: any, expired: boolean) => () => void} onHello Returns a function that reports the new state to the application.
 * @property {(code: number, reason: string) => void} onClose
 * @property {(since: number) => void} onAckOverdue Called if a push that was sent at `since` is not acknowledged in time.
 * @property {() => void} onCredentialStale Called if the node demands a newer credential.
 * @property {() => void} onRepeatNeeded Called if only a new connection can bring frames that a channel has dropped.
 */

/** The protocol, independent of the connection. */
export class Postman {
  /** @type {ClientHooks} The constructor of the client sets it. */
  client;
  session = null;
  node = null;
  /** @type {number | null} How many nodes the cluster has. */
  nodes = null;
  /** The key of the user, once a node has named one to this page. */
  user = null;
  /** The position that was last confirmed to the node. */
  position = null;
  /** The first position received in this session. History pages end here by default. */
  liveSince = null;
  /** A number that grows with each connection. Frames received on an earlier connection cannot be confirmed. */
  connectionId = 0;
  isOpen = false;
  currentUser = new CurrentUser();
  answering = new Answering({
    isLost: async (node) => this.isOpen && this.channels.isLost(node),
    onAbandoned: (id) => void this.#sendAnswer(`answer:${id}`, '"abandoned"').catch(() => {}),
  });
  /** @type {Set<object>} The followed streams that are being written, so that a short silence is suspect. */
  writtenStreams = new Set();
  progress = new TransferProgress();
  inbox = new Inbox(() => this.#handleDelivered());
  /** @type {Set<import("./listener.js").Listener>} The listeners that are getting their last events. */
  draining = new Set();
  confirmer = new Confirmer(
    () => this.inbox.owedTopics,
    (text) => this.client.trySend(text),
  );
  /** @type {{ position: string, session: string } | null} The last mark's position, until the path has reached it. */
  #marked = null;
  /** @type {string | undefined} The id of the last message, unless a mark has followed it. */
  #unmarked;
  #unmarkedLength = 0;
  /** The callbacks that were added later, by the name of their option. */
  #listeners = new Map();
  #options;
  /** @type {import("./storage/store.js").TabStore | null} */
  #store = null;
  /** @type {Error | null} The error with which the client last ended. */
  #closed = null;
  /** @type {string | null | undefined} The position that the page last saved, while it reacquires a tab store. */
  #lastSaved = undefined;
  /** The node's notices that were handled. A new connection repeats those that were not confirmed. */
  #notices = new DuplicateFilter();
  /** True if the page has forgotten its user before the store was open. */
  #mustClearStore = false;
  /** @type {string | undefined} The user's latest recheck, as a hello has named it. */
  #recheck = undefined;

  /** @param {import("../exosphere.js").PostmanOptions<any, any>} options */
  constructor(options) {
    this.#options = options;
    this.outbox = new Outbox(options, this.currentUser, {
      progress: this.progress,
      session: () => (this.isOpen ? this.session : null),
      isJoining: (topic) => this.isOpen && this.channels.isJoining(topic),
      isApart: (topic) => this.channels.isApart(topic),
      trySend: (text, key) => this.isOpen && this.client.trySend(text, key),
      onAckOverdue: (since) => this.isOpen && this.client.onAckOverdue(since),
      emit: (name, push) => push.message !== INTERNAL && this.emit(name, push),
    });
    this.questions = new Questions(this.outbox, {
      isConnected: () => this.isOpen,
      isApart: (topic) => this.channels.isApart(topic),
      withdraw: (keys) => this.channels.withdraw(keys),
    });
    this.channels = new Channels(this);
    this.channels.own.watched = options.watch;
  }

  /** @type {import("../exosphere.js").Client<any, any>["push"]} */
  push(message) {
    return this.outbox.push(this.encode(message), { shown: message });
  }

  /** @type {(message: any, askOptions?: { timeout?: number }, options?: import("./outbox.js").PushOptions) => Promise<any>} */
  ask(message, askOptions = {}, options = { shown: message }) {
    const answer = this.questions.ask(this.encode(message), askOptions, options).then((reply) => this.decode(reply));
    // The channel's `onError` has a refusal, too.
    if (options.subscription !== undefined) answer.catch(() => {});
    return answer;
  }

  /**
   * Sends a fleeting message, and returns false if not connected. On a slow network, it replaces a queued one of its kind.
   * @type {(message: any, kind?: string) => boolean}
   */
  pushFleeting(message, kind) {
    // A node demands a key, as for a push.
    const text = `{"id":"fleeting ${randomId()}","fleeting":true,${writeBody(this.encode(message))}}`;
    if (isTooLong(text)) throw new RangeError("the message is longer than a node accepts");
    return this.isOpen && this.client.trySend(text, null, kind);
  }

  /**
   * Adds a callback next to the one in the options. Returns a function that removes it.
   * @param {string} name
   * @param {Function} callback
   * @returns {() => void}
   */
  listen(name, callback) {
    const wait = new RemovableWait();
    // A wrapper, so that the same callback can be added twice.
    const own = (...args) => wait.follow(callback(...args), (error) => this.fail(error));
    this.#listeners.set(name, [...(this.#listeners.get(name) ?? []), own]);
    return () => {
      this.#listeners.set(
        name,
        this.#listeners.get(name).filter((other) => other !== own),
      );
      wait.remove();
    };
  }

  /** @type {(name: string) => Function[]} */
  callbacks(name) {
    return [this.#options[name]?.bind(this.#options), ...(this.#listeners.get(name) ?? [])].filter(Boolean);
  }

  /** @type {(name: string, ...args: any[]) => void} */
  emit(name, ...args) {
    this.channels.path.emit(name, ...args);
  }

  /** @type {(error: any, message?: any) => undefined} Reports an error to `onError`, or else to the console. */
  fail(error, message) {
    const callbacks = this.callbacks("onError");
    if (callbacks.length === 0) logError(error);
    return void callEach(callbacks, [error, message], logError);
  }

  /** @type {(message: any) => any} */
  encode(message) {
    return this.#options.json && typeof message === "string" ? JSON.stringify(message) : message;
  }

  /** @type {(message: any) => any} */
  decode(message) {
    return this.#options.json && typeof message === "string" ? parseJson(message) : message;
  }

  /**
   * Handles a frame from a node. Throws if the text is not a frame.
   * @param {string} text
   */
  receive(text) {
    let frame = JSON.parse(text);
    // Only these fields have the application's values. A message is a string, which its reader parses.
    if (frame.data !== undefined || frame.people !== undefined) frame = parseJson(text);
    // A node may send no further mark while listeners hold one up.
    const expectsMark = this.confirmer.openMark === undefined;
    const isMessage = (frame.id ?? frame.answer) !== undefined;
    if (frame.mark !== undefined) this.#unmarkedLength = 0;
    else if (isMessage) this.#unmarkedLength += text.length;
    if (isMessage && this.#unmarkedLength > MARK_AFTER && expectsMark) this.progress.advance();
    else this.progress.finish();
    if ((frame.id ?? frame.at ?? frame.mark) !== undefined) this.#unmarked = frame.id ?? frame.at;
    if (frame.hello !== undefined) this.#handleHello(frame);
    else if (frame.cluster !== undefined) this.#handleCluster(frame.cluster);
    else if (frame.id !== undefined || frame.gap !== undefined) {
      const channel = this.channels.of(frame.topic ?? frame.gap);
      // The session's own topic carries the node's answers.
      if (frame.gap?.startsWith("~")) this.channels.handleLostAnswers();
      this.inbox.put(channel, frame);
    } else if (frame.fleeting !== undefined) {
      for (const listener of this.channels.of(frame.fleeting).listeners) listener.handleFleeting(frame);
    } else if (frame.mark !== undefined) this.#handleMark(frame);
    else if (frame.presence !== undefined) this.#handlePresence(frame);
    else if (frame.ack !== undefined) this.#acknowledge(frame);
    else if (frame.refused !== undefined) this.outbox.refuse(frame);
    else if (frame.answer?.startsWith(NOTICE_PREFIX)) {
      if (this.#notices.isFirst({ cause: frame.answer, id: randomId() }))
        this.channels.handleNotices(parseJson(frame.message));
    } else if (frame.answer !== undefined) this.questions.receive(frame);
    else if (frame.close !== undefined) this.client.onClose(frame.close, frame.reason);
    // Later versions may send other frames. This one ignores them.
  }

  /** @type {(frame: any) => boolean} Lets the application answer a question. Returns false for any other message. */
  tryAnswer(frame) {
    if (frame.ask === undefined) return false;
    const question = readMessage(frame);
    const reply = this.answering.reply(question, frame.ask);
    if (reply === undefined && this.#options.onQuestion === undefined) return false;
    const askApplication = async () => this.encode((await this.#options.onQuestion(this.decode(question))) ?? "");
    // The next message does not wait for the answer, which may need input from the user.
    this.#answer(frame.ask, reply?.then((value) => writeJson(value)) ?? askApplication());
    return true;
  }

  /** @returns {string | undefined} The last message, if no mark has followed it and the listeners have had all. */
  takeUnmarked() {
    const last = this.#unmarked;
    if (last === undefined || !this.inbox.isIdle) return undefined;
    this.#unmarked = undefined;
    this.#unmarkedLength = 0;
    return last;
  }

  /** @returns {string | null} The paused topics that are still behind, encoded for `X-Exosphere-Paused`. */
  pausedList() {
    const topics = this.confirmer.paused.filter((topic) => this.inbox.isBehindIn(topic));
    while (encodeWatchList(topics).length > PAUSED_LENGTH_LIMIT) topics.pop();
    return topics.length === 0 ? null : encodeWatchList(topics);
  }

  /** Handles the end of a connection. */
  handleLoss() {
    this.#unmarked = undefined;
    this.isOpen = false;
    this.connectionId += 1;
    this.confirmer.forgetMark();
    this.inbox.handleLoss();
  }

  /** Records that no node can be reached, so no other user can have signed in. */
  handleOffline() {
    this.currentUser.handleOffline();
    this.outbox.updateStore();
  }

  /** Forgets the session, because another connection has taken it over, or it has ended. */
  forgetSession() {
    this.answering.handleSessionEnd();
    this.session = this.position = null;
    this.save();
  }

  /**
   * Pauses delivery until the next hello, because the user may have changed. With `forgets`, also discards all data of the previous user.
   * @param {boolean | "page"} forgets The hooks pass "page", which leaves what other pages have saved.
   */
  renew(forgets) {
    const hadUser = this.user !== null || this.session !== null;
    this.handleLoss();
    this.inbox.pause();
    this.#stopDraining();
    this.outbox.reopen();
    // A page that loads before the next hello cannot presume who its user is.
    this.#store?.namespace.setUser(undefined);
    if (forgets) {
      this.currentUser.forget();
      this.user = null;
      this.#mustClearStore ||= forgets !== "page" && this.#store === null;
      this.#reset();
      this.forgetSession();
      this.#rejectOtherUsers(() => false);
      if (forgets !== "page") this.#store?.clearAll();
      this.save();
      this.channels.handleNewSession();
    } else {
      this.currentUser.renew();
      this.channels.reopen();
    }
    this.channels.resubscribeEnded();
    if (forgets && hadUser) this.emit("onUser", null);
  }

  /**
   * Lets the listeners have what has reached the page, because the node has ended the session.
   * @returns {Promise<unknown> | undefined} A promise, if the client should wait before it reports its end.
   */
  drain() {
    this.channels.drain();
    const all = allOf([...this.draining].map(({ draining }) => draining.promise));
    return all && allOf([this.channels.path.draining?.promise, Promise.race([all, sleep(LAST_EVENTS_MS)])]);
  }

  /** @type {(why: Error, isDraining: boolean) => void} */
  close(why, isDraining) {
    if (!isDraining) this.#stopDraining();
    if (this.channels.path.draining === null) this.channels.path.release();
    this.#closed = why;
    const store = this.#store;
    this.handleLoss();
    this.#store = null;
    this.#lastSaved = undefined;
    this.inbox.clear();
    this.forgetSession();
    this.outbox.close(why);
    store?.removePosition();
    this.questions.fail(why);
    this.questions.handleSessionEnd();
    this.channels.close(why);
  }

  /**
   * Stages the pushes while the storage opens. That takes a moment, and the user may leave the page meanwhile.
   * @param {import("./storage.js").TabStorage} storage
   */
  awaitStorage(storage) {
    if (this.#lastSaved !== undefined) return;
    this.currentUser.restore(undefined, storage.namespace.user);
    this.outbox.beginStaging(storage);
  }

  /**
   * Stops staging, because the storage is open now, or never will be.
   * @param {import("./storage.js").TabStorage} storage
   */
  endStaging({ staging }) {
    this.outbox.endStaging(staging, new ConnectionError(TAKEN_OVER));
  }

  /**
   * Continues with what earlier pages have stored, and stores all changes from now on.
   * @param {import("./storage.js").TabStorage} storage
   */
  restore(storage) {
    const { store } = storage;
    const { state, namespace } = store;
    const mustClear = this.#mustClearStore;
    const isFirst = this.#lastSaved === undefined;
    const isTakenOver = !mustClear && !isFirst && this.#lastSaved !== store.found;
    this.#mustClearStore = false;
    this.#store = store;
    namespace.onError = (error) => {
      this.outbox.handleStorageFailure();
      this.fail(error);
    };
    if (mustClear) {
      store.clearAll();
      namespace.setUser(undefined);
    } else if (isFirst) {
      const { session = null, node = null, position = null, user } = state ?? {};
      Object.assign(this, { session, node, position });
      if (state?.done !== undefined) this.channels.restore(state);
      this.currentUser.restore(user, namespace.user);
    }
    // Another page has confirmed messages of the session. The channels go on from their own positions.
    if (isTakenOver) this.session = null;
    this.save();
    storage.watch(
      () => this.currentUser.key,
      (pushes) => this.#awaitAnswers(this.outbox.adopt(pushes)),
    );
    this.#awaitAnswers(
      this.outbox.restore(
        mustClear ? [] : storage.pushes,
        store,
        isTakenOver ? new ConnectionError(TAKEN_OVER) : undefined,
      ),
    );
    if (!isTakenOver) return;
    const { own } = this.channels;
    const position = this.position ?? "";
    this.inbox.put(own, { gap: storage.path, from: position, to: state?.position ?? position });
  }

  /** Stops storing, because another page may have the tab store now. */
  detach() {
    if (this.#store === null) return;
    this.#lastSaved = this.#store.written;
    this.#store = null;
    this.outbox.detach();
  }

  save() {
    const { session, node, position } = this;
    this.#store?.save({ session, node, position, user: this.currentUser.key, ...this.channels.saved() });
  }

  /**
   * Sends the pushes that other pages have left, and reports the calls and changes that fail.
   * @param {any[]} pushes
   */
  #awaitAnswers(pushes) {
    for (const push of pushes) {
      if (!isNamed(push.key)) continue;
      // The page that has sent it may have had the answer.
      const mayBeAnswered = push.sentIn !== undefined;
      this.questions.resume(push).catch((error) => {
        const isUnanswered = error instanceof TimeoutError || error.message === SESSION_ENDED;
        if (error !== this.#closed && !(mayBeAnswered && isUnanswered)) this.fail(error, this.outbox.messageOf(push));
      });
    }
    if (!this.isOpen) return;
    const { key } = this.currentUser;
    const unnamed = new Set(pushes.filter(({ user }) => key !== undefined && user !== key).map(({ author }) => author));
    this.#rejectOtherUsers((author) => !unnamed.has(author));
    this.outbox.transmit();
    this.#emitOpen();
  }

  /**
   * Handles an acknowledgement. With `had`, an earlier session has accepted the push, and has received the answer too.
   * @param {any} frame
   */
  #acknowledge(frame) {
    if (frame.level !== "local") this.channels.handleReplicated(frame.ack);
    this.outbox.acknowledge(frame);
    if (frame.had) this.questions.fail(new Error(SESSION_ENDED), (_, key) => key === frame.ack);
  }

  #emitOpen() {
    for (const callback of this.#listeners.get("onOpen") ?? []) callback();
  }

  /** Asks again for all channels and states, also refused ones, because the user's rights may have changed. */
  #handleRecheck() {
    this.channels.reopen();
    this.channels.resubscribeEnded();
    for (const callback of this.#listeners.get("onRecheck") ?? []) callback();
  }

  /** @param {any} hello */
  #handleHello(hello) {
    const { session, node, resumed, user } = hello;
    if (hello.hello !== VERSION) throw new Error(`the node speaks version ${hello.hello} of postman`);
    if (!this.client.tryAccept(hello)) return;
    const { hasChanged, isCurrentUser } = this.currentUser.handleHello(user, resumed);
    const [from, isOther] = [this.node, hasChanged && this.user !== null];
    const expired = this.session !== null && !resumed && !hasChanged;
    const notifyClient = this.client.onHello(hello, expired);
    if (resumed && from !== node) this.channels.handleMove(hello.subscribed, !this.isOpen);
    if (resumed && from !== node && !this.isOpen) this.outbox.handleLostNode();
    // Nothing is sent until the pushes of other users are removed.
    this.handleLoss();
    const { connectionId } = this;
    Object.assign(this, { session, node, user: user ?? this.user });
    this.questions.handleHello(hello);
    if (!resumed) {
      this.position = this.liveSince = null;
      this.channels.path.duplicates.resetLive();
    }
    if (hasChanged) this.#reset();
    if (user !== undefined) this.#store?.namespace.setUser(user);
    this.#rejectOtherUsers(isCurrentUser);
    if (isOther) this.emit("onUser", user);
    if (!resumed) {
      this.answering.handleSessionEnd();
      this.questions.fail(new Error(SESSION_ENDED), ({ isStored }) => isStored);
      this.outbox.rejectAnswered(new Error(SESSION_ENDED));
      this.channels.handleNewSession();
    }
    if (hasChanged) this.channels.resubscribeEnded();
    // An expired session may have taken a recheck with it.
    else if (expired || (hello.recheck ?? this.#recheck) !== this.#recheck) this.#handleRecheck();
    this.#recheck = hello.recheck ?? this.#recheck;
    if (this.connectionId === connectionId) this.#handleCluster(hello.cluster ?? {});
    // A callback may have closed or renewed the client.
    if (this.connectionId !== connectionId) return;
    this.isOpen = true;
    this.save();
    // Waiting pushes are sent before those that the application makes when it learns of the connection.
    this.outbox.transmit(connectionId);
    for (const author of this.outbox.unverifiedAuthors) this.#verifyAuthor(author, connectionId);
    this.channels.handleOpen();
    notifyClient();
    if (from !== null && from !== node && !hasChanged) this.emit("onMove", { from, to: node });
    if (this.isOpen) this.inbox.resume();
    this.#emitOpen();
  }

  /**
   * Checks whether an author is the session's user, by an empty POST with the author's login.
   * Only the session's user may post to it. No POST waits for another: a frozen node could hold that one until
   * the token has expired.
   * @param {import("./current-user.js").Author} author
   * @param {number} connectionId
   */
  async #verifyAuthor(author, connectionId) {
    const isWanted = () => this.connectionId === connectionId && this.outbox.unverifiedAuthors.has(author);
    while (isWanted()) {
      const posts = new AbortController();
      const post = async () => (isWanted() ? this.client.postAs(author.login, posts.signal) : {});
      const { ok, status } = await firstAnswer(post, VERIFY_RETRY_MS);
      posts.abort();
      if (this.connectionId === connectionId && status < 500 && status !== 429) {
        author.isUnverified = false;
        this.#rejectOtherUsers((other) => ok || other !== author);
        this.outbox.transmit(connectionId);
      } else await sleep(VERIFY_RETRY_MS);
    }
  }

  /**
   * Records the cluster's size and URLs. The hello of a node that has just started may lack them.
   * @param {{ size?: number, urls?: string[], id?: string }} cluster
   */
  #handleCluster({ size = null, urls, id }) {
    const before = this.nodes;
    this.nodes = size;
    if (urls !== undefined) this.client.onCluster({ urls, id });
    if (size !== before && size !== null) this.emit("onNodes", size);
  }

  /** Forgets what the previous user has read, or was about to read. */
  #reset() {
    this.liveSince = null;
    this.#stopDraining();
    this.inbox.clear();
    this.channels.reset();
  }

  /**
   * Rejects the pushes and questions of all authors but the current user.
   * @param {(author: import("./current-user.js").Author) => boolean} isCurrentUser
   */
  #rejectOtherUsers(isCurrentUser) {
    const why = new ConnectionError(OTHER_USER);
    this.outbox.rejectOtherUsers(isCurrentUser, why);
    this.questions.rejectOtherUsers(isCurrentUser, why);
  }

  /**
   * Passes a presence frame to its channel. Only the latest presence matters, so it bypasses the inbox.
   * @param {any} frame
   */
  #handlePresence({ presence: topic, count, people = null, error }) {
    if (error === undefined) this.channels.of(topic).handlePresence({ topic, count, people });
    else this.fail(new Refusal(error, { code: "refused" }));
  }

  /** @param {{ mark: number, position?: string }} frame */
  #handleMark({ mark, position }) {
    // A node repeats a mark that is not confirmed. The repeat covers no further frames.
    if (mark !== this.confirmer.openMark) this.inbox.handleMark();
    this.confirmer.handleMark(mark);
    if (position !== undefined && !this.inbox.hasDropped(this.channels.own)) {
      this.#marked = { position, session: this.session };
      this.liveSince ??= position;
    }
    this.#handleDelivered();
  }

  /** Saves how far the listeners have come, and then confirms it. */
  #handleDelivered() {
    if (this.#marked !== null && !this.inbox.isOwed(this.channels.own)) {
      if (this.#marked.session === this.session) this.position = this.#marked.position;
      this.#marked = null;
    }
    this.save();
    this.confirmer.advance();
    if (this.inbox.needsRepeat) this.client.onRepeatNeeded();
  }

  /** Delivers no more last events, because the page has closed the client, or may have another user. */
  #stopDraining() {
    if (this.channels.path.draining !== null) this.channels.path.release();
    for (const listener of this.draining) listener.stopDraining();
  }

  /** @type {(id: string, answering: Promise<any>) => Promise<void>} Sends the answer if there is one, or a refusal if the promise rejects. */
  async #answer(id, answering) {
    const { session } = this;
    const send = (/** @type {string} */ name, /** @type {unknown} */ reply) =>
      reply !== undefined && session === this.session ? this.#sendAnswer(name, reply) : undefined;
    const refuse = (/** @type {any} */ error) =>
      send(`refusal:${id}`, String(error?.message ?? error).slice(0, REASON_LENGTH));
    const answer = async (/** @type {unknown} */ reply) => {
      try {
        await send(`answer:${id}`, reply);
      } catch (error) {
        // An answer that cannot be sent, such as one that is too large, must not leave the node waiting.
        refuse(error)?.catch(() => {});
        throw error;
      }
    };
    await answering.then(answer, refuse).catch((error) => this.fail(error));
  }

  /** @type {(name: string, reply: unknown) => Promise<unknown>} */
  #sendAnswer(name, reply) {
    // Only the session that was asked can answer, and it has one user.
    return this.outbox.push(reply, {
      name,
      author: { user: this.currentUser.key, isInSession: true },
      overtakes: true,
    });
  }
}

/**
 * Encodes a watch list for `X-Exosphere-Presence`: the principals as ASCII JSON, or "1" for everybody.
 * @param {string[] | undefined} people
 * @returns {string}
 */
export function encodeWatchList(people) {
  const escape = (/** @type {string} */ unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return people === undefined ? "1" : JSON.stringify(people).replace(/[^ -~]/g, escape);
}
