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
import { OriginProgress } from "./inbox.js";
import { GuardFailures } from "./channel/stall.js";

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
 * @typedef {object} Segment The frames that a channel has read without a gap.
 * @property {string | null} position The position at which it began. Null until the node has accepted the channel.
 * @property {OriginProgress} last The last message of each origin since.
 * @property {number} count How many frames it has had.
 * @property {any[]} log Its latest frames, while a listener may need them.
 * @property {boolean} [isJoined] True if the application has joined the session to the topic, too.
 * @property {boolean} [hasPausedListener] True if a listener has paused.
 * @property {ReadOffset} [from] The offset at which it continues another segment.
 *
 * @typedef {{ segment: Segment | null, count: number, position: string, last: [string, number][] }} ReadOffset How far a listener has read.
 *
 * @typedef {{ position: string | null, seen: string[] }} Received A channel's position, and the last message of each origin since.
 *
 * @typedef {{ wanted: any, listeners: Listener[], count: number, at: number }} SubscribeEntry One entry of a request.
 */

export class Channel {
  /** @type {"idle" | "dormant" | "joined" | "leaving"} */
  #state = "idle";
  /** @type {Set<Listener>} */
  #listeners = new Set();
  /** @type {Listener[]} The ended listeners that `renew` subscribes again. */
  #ended = [];
  /** @type {Segment} */
  #segment = newSegment();
  /** The session for which joining the topic was requested, and the session that has joined it. */
  #requestedSession = null;
  #joinedSession = null;
  /** @type {SubscribeEntry[]} The request entries whose outcomes are still awaited. */
  #entries = [];
  /** @type {{ name?: string, readonly?: string, joined?: boolean }} The node's last outcome: the topic of "@me", why the client may not push, and whether the application has joined. */
  #lastOutcome = {};
  #renewedAt = -Infinity;
  /** True from the page's `renew()` until the node has admitted the channel again. */
  #isRenewing = false;
  #timer = undefined;
  #wake = () => {};
  #channels;
  #outbox;
  #inbox;
  /** @type {import("../exosphere.js").Presence | null} */
  presence = null;
  /** @type {string[] | undefined} The principals whose presence the application watches. Undefined means everybody. */
  watched;
  /** @type {{ offset: ReadOffset, causes: import("./inbox.js").Cause[] } | null} Where the previous page load has stopped. */
  saved = null;

  /**
   * @param {string | null} name
   * @param {import("./channels.js").Channels} channels
   * @param {import("./postman.js").Postman} postman
   */
  constructor(name, channels, postman) {
    this.name = name;
    this.#channels = channels;
    this.#outbox = postman.outbox;
    this.#inbox = postman.inbox;
    this.guardFailures = new GuardFailures(
      () => postman.connectionId,
      (refusal) => this.#handleStall(refusal),
    );
  }

  get listeners() {
    return [...this.#listeners];
  }

  get segment() {
    return this.#segment;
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

  /** True if a listener waits for the session to join the topic. It would miss the messages that a push causes now. */
  get isJoining() {
    return !this.isMember && this.isDue;
  }

  get isMember() {
    return this.#joinedSession !== null;
  }

  /** @type {Received} */
  get received() {
    const { position, last } = this.#segment;
    const seen = last.entries().map(([key, number]) => `${key.split(" ")[0]}-${number}`);
    return { position, seen: seen.slice(-256) };
  }

  /** @type {(topic: string) => boolean} Returns whether a frame of this topic is the channel's, and not the path's. */
  ownsTopic(topic) {
    return (
      this.#requestedSession !== null && this.#matchesTopic({ topic }) && !(this.isLeaving && this.#lastOutcome.joined)
    );
  }

  /** @param {Listener} listener */
  add(listener) {
    const { offset } = listener;
    clearTimeout(this.#timer);
    this.#state = "joined";
    // A page that subscribes again no longer wants its refused listeners back.
    if (!listener.options.lasts) this.#ended = this.#ended.filter(({ options }) => options.lasts);
    if (offset !== null && this.#segment.position === null && this.#requestedSession === null)
      this.#segment = newSegment(offset);
    const missed = offset === null ? null : this.#framesSince(offset);
    listener.offset = null;
    listener.stopDraining();
    listener.phase = missed === null ? "new" : "behind";
    this.#listeners.add(listener);
    // The pause defers delivery, because `subscribe` has not returned the channel yet.
    if (offset !== null)
      listener.enqueue(
        { pause: true },
        ...(missed ?? [{ gap: this.name, from: offset.position, to: this.#segment.position ?? offset.position }]),
      );
    this.#wake();
  }

  /** @param {Listener} listener */
  remove(listener) {
    this.#ended = this.#ended.filter((other) => other !== listener);
    const wasIn = this.#tryDetach(listener);
    listener.leave();
    if (!wasIn) return;
    this.#segment.hasPausedListener ||= listener.options.lasts;
    // Later, so that the pushes wait for a component that mounts again.
    queueMicrotask(() => this.flush());
    if (this.#listeners.size === 0) this.#leaveIn(LINGER_MS);
  }

  /**
   * Releases or rejects the pushes whose subscriptions the node has decided. A push that is sent earlier could cause
   * messages that its listener misses.
   * @param {Error} [why] The error for all these pushes, if the channel accepts none.
   */
  flush(why) {
    const outbox = this.#outbox;
    const { readonly } = this.#lastOutcome;
    /** @type {(subscription: import("./outbox.js").PendingSubscription, phase: string) => boolean} */
    const isIn = ({ channel, listener }, phase) => channel === this && listener.phase === phase;
    const isDecided = (/** @type {any} */ pending) =>
      isIn(pending, "open") || isIn(pending, "ended") || (isIn(pending, "gone") && !this.isDue);
    if (why !== undefined) return outbox.rejectAwaiting(isDecided, why);
    if (readonly !== undefined)
      outbox.rejectAwaiting((pending) => isIn(pending, "open"), new Refusal(readonly, { code: "forbidden" }));
    return outbox.release(isDecided);
  }

  /**
   * Hands a message or a gap to the listeners. The channel's later ones wait for the promise, if this returns one.
   * @param {any} frame
   * @param {Segment} segment The channel's run when the frame came.
   * @returns {Promise<unknown> | undefined}
   */
  handle(frame, segment) {
    const { own } = this.#channels;
    if (this.#isForPath({ frame, segment })) return void this.#inbox.forward(own, [frame]);
    if (this.#isOver(segment)) return undefined;
    if (this.#state === "dormant")
      return new Promise((resolve) => (this.#wake = () => resolve(undefined))).then(() => this.handle(frame, segment));
    const { listeners } = this;
    const limit =
      segment.position === null || listeners.some(({ phase }) => phase === "new")
        ? HELD_LIMIT
        : segment.hasPausedListener
          ? PAUSED_LIMIT
          : 0;
    segment.count += 1;
    if (this !== own) segment.log.splice(0, segment.log.push(frame) - limit);
    if (frame.gap !== undefined && segment.position !== null) segment.position = frame.to;
    const finish = () =>
      void (frame.gap === undefined && segment.last.tryAdvance({ id: frame.id, topic: this.name ?? frame.topic }));
    const waits = listeners.map(
      (listener) => this.#listeners.has(listener) && listener.phase !== "new" && listener.enqueue(frame),
    );
    return waits.some(Boolean) ? Promise.all(waits).then(finish) : finish();
  }

  /**
   * Hands over all frames that have reached the page, so that these listeners get them before their end.
   * @param {Listener[]} ending
   */
  drain(ending = this.listeners) {
    if (ending.length === 0 || this.#inbox.isPaused) return;
    for (const { frame, segment } of this.#inbox.take(this, () => true)) this.handle(frame, segment);
    for (const listener of ending) listener.drain();
  }

  /** @param {import("../exosphere.js").Presence} presence */
  handlePresence({ topic, count, people }) {
    const { watched } = this;
    const isWatched = (/** @type {any} */ { principal }) => watched?.includes(principal) ?? true;
    // Until a new watch list reaches the node, frames are for the one before. A total of everybody is of no use then.
    if (this.isLeaving || (watched !== undefined && people === null)) return;
    const shown = people?.filter(isWatched) ?? null;
    const presence = (this.presence = { topic, count: watched === undefined ? count : shown.length, people: shown });
    for (const listener of this.listeners) if (listener.phase !== "gone") listener.handlePresence(presence, isWatched);
  }

  /**
   * Returns this channel's entries for the next request. Listeners with different history sizes get different entries.
   * @param {string} session
   * @returns {SubscribeEntry[]}
   */
  requestEntries(session) {
    const { listeners } = this;
    const isFresh = this.#requestedSession !== session;
    if (this.#joinedSession !== session && listeners.every(({ phase }) => phase === "new")) this.#restart();
    const { position, count } = this.#segment;
    const isExact = isFresh && position === null;
    const sizeOf = (/** @type {Listener} */ { phase, history, start }) =>
      phase === "new" ? history || Number(!isExact) : Number(start === null);
    const due = listeners.filter(({ phase }) => phase !== "open");
    const presence = listeners.some(({ options }) => options.onPresence !== undefined);
    // A member sends its position too, because a removal may be on its way. The node ignores that of a real member.
    const from = position === null ? {} : this.received;
    const sizes = [...new Set(due.map(sizeOf))].sort((a, b) => a - b);
    this.#requestedSession = session;
    this.saved = null;
    this.#entries = sizes.map((history) => ({
      wanted: { topic: this.name, history, presence, ...from },
      listeners: due.filter((one) => sizeOf(one) === history),
      count,
      at: now(),
    }));
    return this.#entries;
  }

  /**
   * Applies the node's outcome for an entry. Returns "renew" if the client needs a newer credential, and "wait" if it
   * should ask again later.
   * @param {SubscribeEntry} entry
   * @param {any} outcome
   * @returns {"renew" | "wait" | undefined}
   */
  handleOutcome(entry, outcome) {
    if (!this.#entries.includes(entry)) return undefined;
    const { error, again, renew, position, kept, readonly, refused, history, joined, name } = outcome;
    const [segment, { wanted }] = [this.#segment, entry];
    this.#lastOutcome = { name: name ?? this.#lastOutcome.name, readonly, joined };
    segment.isJoined = joined;
    if (renew && now() - this.#renewedAt > RENEWED_MS) {
      this.#renewedAt = now();
      this.#entries = [];
      return "renew";
    }
    const isRefused = error !== undefined && !again;
    if (segment.position === null && (isRefused || position !== undefined))
      this.#forwardToPath(isRefused || this.#listeners.size === 0);
    this.#forwardWaiting();
    // A refused channel has no presence of its own. The page may have subscribed to the client's path by mistake.
    if (segment.position === null && isRefused && joined && this.presence !== null)
      this.#channels.own.handlePresence(this.presence);
    if (isRefused) return void this.end(readRefusal(error, outcome));
    // A deferred decision may outlast another credential, so only a success allows the next renewal.
    if (error === undefined) this.#renewedAt = -Infinity;
    if (position === undefined && error !== undefined) {
      this.guardFailures.handleFailure(outcome, entry.at);
      return "wait";
    }
    if (position === undefined) return void this.guardFailures.handleRunning(entry.at);
    this.guardFailures.end();
    this.#isRenewing = false;
    const isFirst = this.#joinedSession !== this.#requestedSession;
    this.#joinedSession = this.#requestedSession;
    // If the topic keeps no history, the new session may have missed messages. If messages follow a gap, the gap was already reported.
    if (
      isFirst &&
      wanted.position !== undefined &&
      !kept &&
      (segment.position !== position || position === wanted.position)
    )
      this.#reportGap(wanted.position, position);
    segment.position ??= position;
    const held = this.#framesSince({ segment, count: entry.count })?.filter((frame) => this.#matchesTopic(frame));
    for (const listener of entry.listeners) {
      if (!this.#entries.includes(entry) || !this.#listeners.has(listener)) continue;
      if (listener.phase === "new" && (held === undefined || (wanted.history > 0 && history === undefined))) continue;
      if (listener.phase === "new") listener.begin(history, position, held);
      listener.start ??= position;
      if (refused !== undefined && (listener.history > 0 || listener.options.onPresence))
        listener.fail(new Refusal(refused, { code: "refused" }));
      if (!this.#listeners.has(listener)) continue;
      listener.open(history);
      if (listener.presence === null && this.presence !== null && this.#listeners.has(listener))
        listener.handlePresence(this.presence);
    }
    this.flush();
    return undefined;
  }

  /**
   * Ends the listeners that the node has admitted. The others ask again, because the removal may be older than they
   * are. That includes a listener that continues where an earlier page load has stopped, and one that was renewed.
   * @param {Error} why
   */
  revoke(why) {
    const isAdmitted = (/** @type {Listener} */ { phase, state }) =>
      phase === "open" || (phase === "behind" && state === "subscribed" && !this.#isRenewing);
    this.end(why, this.listeners.filter(isAdmitted));
  }

  /**
   * @param {Error} why
   * @param {Listener[]} ending
   */
  end(why, ending = this.listeners) {
    if (why instanceof Refusal) this.drain(ending);
    for (const listener of ending) {
      // One of the last events may have made the page unsubscribe.
      if (!this.#tryDetach(listener)) continue;
      listener.phase = "ended";
      listener.why = why;
    }
    this.guardFailures.end();
    this.#ended = [...this.#ended, ...ending].slice(-ENDED_LIMIT);
    this.#joinedSession = null;
    this.#entries = [];
    if (this.#listeners.size === 0) this.leave(why);
    else this.flush(why);
    for (const listener of ending) listener.afterDraining(() => listener.end(why));
  }

  /** @param {Error} [why] The error with which waiting pushes are rejected. Without it, they are sent. */
  leave(why) {
    clearTimeout(this.#timer);
    this.#state = this.#requestedSession === null ? "idle" : "leaving";
    this.#joinedSession = this.presence = null;
    this.guardFailures.end();
    this.#restart();
    this.flush(why);
    this.#forwardWaiting();
    this.#wake();
  }

  /** @type {(session: string, topic: string, isJoined: boolean) => void} Leaves a topic in which a node still has the session. */
  leaveAgain(session, topic, isJoined) {
    this.#requestedSession = session;
    this.#lastOutcome = { ...this.#lastOutcome, name: topic, joined: isJoined };
    this.#state = "leaving";
  }

  /** Leaves at once if the channel only lingers. */
  stopLingering() {
    if (this.#state === "joined" && this.#listeners.size === 0) this.leave();
  }

  /** Records that the node has removed the session from the topic. */
  handleLeft() {
    this.#requestedSession = this.#joinedSession = null;
    this.#lastOutcome.joined = false;
    if (this.isLeaving) this.#state = "idle";
  }

  /** Asks the node again for all listeners. */
  reopen() {
    this.#entries = [];
    for (const listener of this.#listeners) if (listener.phase === "open") listener.phase = "behind";
  }

  /** Joins the topic again from the channel's position, as the session may or may not be in it. */
  rejoin() {
    this.reopen();
    this.#joinedSession = null;
  }

  /** Handles a session that is in no topic yet. */
  handleNewSession() {
    this.reopen();
    this.handleLeft();
    for (const listener of this.listeners) listener.setState("subscribing");
  }

  /** Subscribes again for the listeners that have ended, and for those that an unread removal would end. */
  resubscribeEnded() {
    this.#isRenewing = true;
    const ended = this.#ended.splice(0);
    for (const listener of ended) this.add(listener);
    for (const listener of ended) listener.setState("subscribing");
  }

  /** Forgets all data of the previous user. */
  reset() {
    for (const listener of [...this.#listeners, ...this.#ended]) listener.reset();
    if (this.name !== null) for (const listener of this.#listeners) listener.phase = "new";
    this.#lastOutcome = {};
    this.saved = this.presence = null;
    this.guardFailures.end();
    if (this.#state === "dormant") this.leave();
    this.#restart();
  }

  /** Returns what the next page load needs to continue, if anything. */
  save() {
    const { position, last } = this.saved?.offset ?? this.#offset();
    const causes = this.listeners[0]?.duplicates.causes().slice(-8);
    return position === null && this.#requestedSession === null
      ? []
      : [
          {
            name: this.name,
            session: this.#requestedSession,
            isMember: this.#joinedSession !== null,
            position,
            last,
            causes,
          },
        ];
  }

  /**
   * Restores what `save` has returned, in this version or in `784da0be`. Returns the listeners that were added before.
   * @param {any} saved
   */
  restore({ session, isMember = true, position, last, causes = [] }) {
    const offset = {
      segment: null,
      count: 0,
      position,
      last: last.map((/** @type {[string, number]} */ [key, number]) => [`${key.split(" ")[0]} ${this.name}`, number]),
    };
    this.#requestedSession = session;
    this.#joinedSession = isMember ? session : null;
    this.#segment = newSegment(offset);
    if (position !== null) this.saved = { offset, causes };
    const early = this.listeners;
    if (early.length > 0) return early;
    this.#state = "dormant";
    this.#leaveIn(DORMANT_MS);
    return early;
  }

  /**
   * Rejects the pushes that wait for this channel, which keeps retrying.
   * @param {Refusal} refusal
   */
  #handleStall(refusal) {
    this.#outbox.rejectWaiting(this.name, refusal);
    for (const listener of this.listeners) {
      if (["new", "behind"].includes(listener.phase) && this.guardFailures.tryMarkNotified(listener))
        listener.reportStall(refusal);
    }
  }

  /** @type {(listener: Listener) => boolean} Removes a listener, and records its offset. Returns false if it was not in the channel. */
  #tryDetach(listener) {
    if (!this.#listeners.delete(listener)) return false;
    if (listener.phase !== "new") listener.offset = this.#offset();
    return true;
  }

  /** @type {(frame: any) => boolean} Returns false for the topic of another user, which "@me" does not stand for. */
  #matchesTopic({ topic, gap }) {
    return [undefined, topic ?? gap].includes(this.#lastOutcome.name);
  }

  /** @returns {ReadOffset} */
  #offset() {
    const segment = this.#segment;
    return { segment, count: segment.count, position: segment.position, last: segment.last.entries() };
  }

  /**
   * Returns the frames after an offset, or null if some are no longer kept.
   * @type {(offset: Pick<ReadOffset, "segment" | "count">) => any[] | null}
   */
  #framesSince({ segment, count }) {
    const { from, log, count: end } = this.#segment;
    const isContinued = from !== undefined && from.segment === segment && from.count <= count;
    const missed = segment === this.#segment ? end - count : isContinued ? end : Infinity;
    return missed <= log.length ? log.slice(log.length - missed) : null;
  }

  /**
   * Gives the client's own path the frames that came before the node's first outcome, and do not belong to this channel.
   * @param {boolean} isOver
   */
  #forwardToPath(isOver) {
    const { own } = this.#channels;
    const isForPath = (/** @type {any} */ frame) => (isOver && this.#lastOutcome.joined) || !this.#matchesTopic(frame);
    this.#inbox.forward(own, this.#segment.log.filter(isForPath));
  }

  /** Gives the path the waiting frames that have turned out to be its own, before later ones can overtake them. */
  #forwardWaiting() {
    const arrivals = this.#inbox.take(this, (arrival) => this.#isForPath(arrival));
    this.#inbox.forward(
      this.#channels.own,
      arrivals.map(({ frame }) => frame),
    );
  }

  /** @type {(arrival: import("./inbox.js").Arrival) => boolean} */
  #isForPath({ frame, segment }) {
    return !this.#matchesTopic(frame) || (this.#isOver(segment) && segment.isJoined);
  }

  /** @type {(segment: Segment) => boolean} */
  #isOver(segment) {
    return segment !== this.#segment || this.isLeaving;
  }

  /** @type {(from: string, to: string) => void} */
  #reportGap(from, to) {
    const gap = { gap: this.name, from, to };
    const segment = this.#segment;
    Object.assign(segment, { position: to, count: segment.count + 1 });
    segment.log.push({ ...gap, gap: this.#lastOutcome.name ?? this.name });
    for (const listener of this.listeners) if (listener.phase === "behind") listener.enqueue(gap);
  }

  #restart() {
    this.#segment = newSegment();
    this.#entries = [];
  }

  /** @param {number} ms */
  #leaveIn(ms) {
    this.#timer = setTimeout(() => {
      // Drop the saved offset, unless the page has not subscribed to this channel yet.
      if (this.#state !== "dormant") this.saved = null;
      this.leave();
      this.#channels.sync();
    }, ms);
    this.#timer.unref?.();
  }
}

/** @type {(from?: ReadOffset) => Segment} */
function newSegment(from) {
  return { position: from?.position ?? null, last: new OriginProgress(from?.last), count: 0, log: [], from };
}
