// Shared state: connects a copy to its channel, its loads and its followers.

import { Deferred, now } from "./common.js";
import { checkRows, RowDemand, StateCopy, WINDOW_ROWS } from "./state/copy.js";
import { ConnectionError, gapError, isMissingChannel, Refusal } from "./errors.js";
import { allOf, callEach, EventListeners, writeCall } from "./events.js";
import { parseJson, parseOrText } from "./json.js";
import { refusal } from "./outbox.js";
import { checkKeepFor, KeptCopies } from "./state/kept.js";
import { MapCopy } from "./state/map.js";
import { OptimisticState } from "./state/optimistic.js";
import { MissingReducer, reducerOf } from "./state/reducers.js";

const PAGE_ROWS = 50;

/**
 * @typedef {import("../exosphere.js").StateView<any>} View
 * @typedef {import("../exosphere.js").CallOptions} CallOptions
 * @typedef {{ status: "refused" | "closed", error: Error | null }} StateEnd
 * @typedef {import("./state/copy.js").Load & import("./channel.js").Received} StateRequest
 * @typedef {(topic: string, load: StateRequest) => Promise<import("./state/copy.js").Loaded>} StateReader
 * @typedef {{ reduce: Function, demand: RowDemand, events: EventListeners, ready: Deferred, show: (view: View) => void, fail: (error: any) => undefined, onGap: Function }} Follower
 */

/** @type {View} */
const UNLOADED = {
  state: undefined,
  confirmed: undefined,
  version: undefined,
  status: "loading",
  error: null,
  hasOlder: false,
};

/** The states that a client follows. Followers of one topic with the same reducers share one. */
export class FollowedStates {
  /** @type {Set<FollowedState>} */
  #all = new Set();
  #kept;
  #postman;
  #read;

  /**
   * @param {import("./postman.js").Postman} postman
   * @param {StateReader} read
   */
  constructor(postman, read) {
    this.#kept = new KeptCopies(postman);
    this.#postman = postman;
    this.#read = read;
  }

  /**
   * Adds a follower of a topic's state.
   * A hook passes `kind`, which identifies its reducers: those are other functions in each render. It calls `wantRows` when
   * a render has other `rows`.
   * @param {string} topic
   * @param {any} reducers
   * @param {import("../exosphere.js").StateOptions<any> & { kind?: unknown }} options
   * @returns {import("../exosphere.js").LiveState<any> & { wantRows: Function }}
   */
  follow(topic, reducers, options) {
    const { kind = reducers, rows = PAGE_ROWS } = options;
    const keepFor = checkKeepFor(options.keepFor ?? 0);
    const follower = this.#newFollower(reducerOf(reducers), new RowDemand(checkRows(rows)), options);
    const known = [...this.#all].find((state) => state.topic === topic && state.kind === kind && !state.hasEnded);
    const followed = known ?? new FollowedState(this.#postman, { topic, kind, kept: this.#kept }, this.#read);
    const { demand, events, ready } = follower;
    // `older` and `shrink` may be the handler of a click.
    const rowsOf = (/** @type {unknown} */ count) => checkRows(typeof count === "number" ? count : demand.rows);
    const isOpen = () => followed.followers.has(follower);
    /** @type {View} */
    const closed = { ...UNLOADED, status: "closed" };
    this.#all.add(followed);
    followed.add(follower);
    return {
      ready: ready.promise,
      get view() {
        return isOpen() ? followed.view : closed;
      },
      get state() {
        return isOpen() ? followed.view.state : undefined;
      },
      change: followed.change.bind(followed),
      call: followed.call.bind(followed),
      query: followed.query.bind(followed),
      callEphemeral: followed.callEphemeral.bind(followed),
      on: (name, listener) => events.add(name, listener),
      older: (count) => (isOpen() ? followed.older(demand, rowsOf(count)) : Promise.resolve()),
      shrink: (count) => void (isOpen() && followed.shrink(demand, rowsOf(count))),
      wantRows: (count = PAGE_ROWS) =>
        void (isOpen() && count !== demand.rows && followed.resize(demand, checkRows(count))),
      close: () => {
        ready.resolve();
        events.clear();
        if (isOpen()) followed.remove(follower, keepFor);
        if (followed.followers.size === 0) this.#all.delete(followed);
      },
    };
  }

  /** @type {(topic: string) => View | undefined} Returns the view with which a follower begins, unless it has pending changes. */
  keptView(topic) {
    const saved = this.#kept.peek(topic);
    if (saved === undefined || this.#postman.questions.changesOf(topic) !== undefined) return undefined;
    const { version, confirmed, window } = saved;
    return {
      ...UNLOADED,
      state: confirmed,
      confirmed,
      version,
      status: "ready",
      hasOlder: window.hasOlder,
      stale: true,
    };
  }

  /** @type {(reduce: Function, demand: RowDemand, options: import("../exosphere.js").StateOptions<any> & { onEvent?: any }) => Follower} */
  #newFollower(reduce, demand, options) {
    const ready = new Deferred();
    const fail = (/** @type {any} */ error) => {
      try {
        if (options.onError === undefined) throw error;
        options.onError(error);
      } catch (again) {
        this.#postman.fail(again);
      }
      return undefined;
    };
    // Only the first node that lacks the channel is reported.
    let wasMissing = false;
    const show = (/** @type {View} */ view) => {
      if (view.status === "refused" || view.status === "closed")
        (view.error ? ready.reject : ready.resolve)(view.error);
      if (view.status === "refused" && !(wasMissing && isMissingChannel(view.error))) fail(view.error);
      if (view.status !== "loading") wasMissing = isMissingChannel(view.error);
      try {
        options.onChange?.(view);
      } catch (error) {
        fail(error);
      }
    };
    const events = new EventListeners(options);
    // The state itself is loaded again, so only listeners miss something.
    const onGap = (/** @type {import("../exosphere.js").Gap} */ gap) =>
      options.onGap === undefined ? events.isEmpty || fail(gapError(gap.topic)) : options.onGap(gap);
    return { reduce, demand, events, ready, show, fail, onGap };
  }
}

class FollowedState {
  view = UNLOADED;
  /** @type {Set<Follower>} */
  followers = new Set();
  /** @type {StateEnd | null} */
  #end = null;
  /** @type {Deferred | null} */
  #paging = null;
  /** The questions whose changes the copy shows. */
  #adopted = new WeakSet();
  #revision = "";
  #timer = undefined;
  /** The entries, if the state turns out to be a map. The copy then gets them as a whole, and its version stays 0. */
  #map = new MapCopy();
  #optimistic = new OptimisticState();
  /** Until when the followers that have left want the copy to be kept. */
  #keepUntil = -Infinity;
  #kept;
  #copy;
  #postman;
  #channel;
  #read;
  #stops;

  /**
   * @param {import("./postman.js").Postman} postman
   * @param {{ topic: string, kind: unknown, kept: KeptCopies }} what
   * @param {StateReader} read
   */
  constructor(postman, { topic, kind, kept }, read) {
    this.#kept = kept;
    this.#postman = postman;
    this.#read = read;
    this.topic = topic;
    this.kind = kind;
    this.#copy = this.#newCopy();
    const saved = kept.take(topic);
    if (saved !== undefined) this.#copy.restore(saved);
    this.#channel = postman.channels.subscribe(
      topic,
      /** @type {object} */ ({
        lasts: true,
        isRaw: true,
        onMessage: (/** @type {any} */ text) => this.#handleMessage(parseOrText(text)),
        onEvent: (/** @type {any} */ event, /** @type {object} */ info) => this.#emitEvent(event, info),
        onStall: (/** @type {Error} */ error) => this.#handleStall(error),
        onGap: (/** @type {object} */ gap) => this.#handleGap(gap),
        onState: (/** @type {any} */ status, /** @type {Error} */ error) => {
          if (status === "refused" || status === "closed") this.#restart({ status, error });
          else if (this.#end === null) this.#advance();
          else this.#restart(null);
        },
        // A change that is refused rejects its own promise.
        onError: (/** @type {Error} */ error) => error instanceof Refusal || this.#fail(error),
      }),
    );
    this.#stops = [
      postman.listen("onUser", () => this.#restart(null)),
      postman.listen("onOpen", () => this.#handleOpen()),
    ];
    this.#stops.push(postman.listen("onRecheck", () => this.#reload()));
    this.#stops.push(postman.listen("onOwnChange", (/** @type {string} */ of) => of === topic && this.#advance()));
  }

  get hasEnded() {
    return this.#end !== null;
  }

  /** @param {Follower} follower */
  add(follower) {
    const { view } = this;
    this.followers.add(follower);
    this.#copy.fillTo(this.#leastRows);
    if (view === UNLOADED && !this.#copy.isRestored) return;
    queueMicrotask(() => {
      if (view !== UNLOADED && this.view === view && this.followers.has(follower)) follower.show(view);
      this.#advance();
    });
  }

  /**
   * Removes a follower. The last one closes the state.
   * @param {Follower} follower
   * @param {number} keepFor
   */
  remove(follower, keepFor) {
    const kept = this.#keptRows;
    this.#keepUntil = Math.max(this.#keepUntil, now() + keepFor);
    this.followers.delete(follower);
    if (this.followers.size === 0) this.#close();
    else this.#fit(kept);
  }

  /** @type {(name: string, data?: any, options?: CallOptions) => Promise<any>} */
  async change(name, data, options) {
    const call = writeCall(name, data, options?.key);
    if (this.#end?.error) throw this.#end.error;
    const answering = this.#channel.ask(call, options);
    // Copies with other reducers show the change, too.
    this.#postman.emit("onOwnChange", this.topic);
    const answer = parseOrText(await answering) ?? null;
    await this.#map.untilShown();
    if (Number.isSafeInteger(answer?.version)) return answer;
    // The handler has changed nothing. The copy may not be loaded yet.
    return { version: this.#map.isLoaded ? (this.view.version ?? 0) : Math.max(0, this.#copy.version), data: answer };
  }

  /** @type {(name: string, data?: any, options?: CallOptions) => Promise<any>} */
  async call(name, data, options) {
    if (this.#end?.error) throw this.#end.error;
    return this.#channel.call(name, data, options);
  }

  /** @type {(name: string, data?: any, options?: import("../exosphere.js").QueryOptions) => Promise<any>} */
  async query(name, data, options) {
    if (this.#end?.error) throw this.#end.error;
    return this.#channel.query(name, data, options);
  }

  /** @type {(name: string, data?: any) => boolean} */
  callEphemeral(name, data) {
    return this.#end === null && this.#channel.callEphemeral(name, data);
  }

  /** @type {(demand: RowDemand, rows: number) => Promise<void>} */
  older(demand, rows) {
    const { window, confirmed, room } = this.#copy;
    if (window.hasOlder && room === 0) return refusal(new RangeError(`a window has at most ${WINDOW_ROWS} rows`));
    if (window.cursor === undefined) return Promise.resolve();
    const { promise } = (this.#paging ??= new Deferred());
    demand.beginPage(confirmed.length + rows);
    this.#copy.fillTo(this.#leastRows);
    this.#copy.pageBack(rows);
    this.#advance();
    return promise;
  }

  /** @type {(demand: RowDemand, rows: number) => void} */
  shrink(demand, rows) {
    demand.shrink(rows);
    this.#fit(Infinity);
  }

  /** @type {(demand: RowDemand, rows: number) => void} */
  resize(demand, rows) {
    const kept = this.#keptRows;
    demand.resize(rows);
    this.#fit(kept);
  }

  /**
   * Fits the window to its followers. Drops rows only if they want fewer than `before`.
   * @param {number} before
   */
  #fit(before) {
    const kept = this.#keptRows;
    if (kept < before) this.#copy.shrink(kept);
    this.#copy.fillTo(this.#leastRows);
    this.#advance();
  }

  get #keptRows() {
    return Math.max(1, ...[...this.followers].map(({ demand }) => demand.rowsToKeep(this.#copy)));
  }

  get #leastRows() {
    return Math.max(1, ...[...this.followers].map(({ demand }) => demand.minRows));
  }

  #close() {
    for (const stop of this.#stops) stop();
    this.#kept.keep(this.topic, this.#copy.save(), this.#keepUntil);
    this.#channel.unsubscribe();
    this.#restart({ status: "closed", error: null });
  }

  #newCopy() {
    return new StateCopy((state, change) => {
      const [{ reduce }] = this.followers;
      try {
        return reduce(state, change, { pending: false });
      } catch (error) {
        this.#reportReducerError(error);
        throw error;
      }
    }, this.#leastRows);
  }

  /** Retries after a reconnect. The node or the credential may have changed, so a load that was refused may work now. */
  #handleOpen() {
    this.#copy.handleOpen();
    if (this.#end !== null && this.#channel.state === "subscribed") this.#restart(null);
    else this.#advance();
  }

  /**
   * Discards the copy. Loads it again, unless `end` says why the state has ended.
   * @param {StateEnd | null} end
   */
  #restart(end) {
    this.#end = end;
    for (const { demand } of this.followers) demand.shrink(demand.rows);
    this.#copy = this.#newCopy();
    this.#map.release();
    this.#map = new MapCopy();
    this.#optimistic = new OptimisticState();
    this.#adopted = new WeakSet();
    this.#endPaging(end?.error ?? new ConnectionError("the state is closed, or the client is another user now"));
    this.#show({ ...UNLOADED, ...end });
    this.#advance();
  }

  /**
   * Applies a change or a version. The version of a map is its checksum. Ignores other messages, which are for other listeners.
   * @param {any} message
   */
  #handleMessage(message) {
    if (this.#end !== null) return;
    if (Number.isSafeInteger(message?.version)) {
      if (message.reset === true) this.#map.handleGap();
      if (!this.#map.isLoaded) this.#copy.handleMessage(message);
      else if (message.reset === true) this.#copy.reload();
      else if (!this.#copy.isLoading && !this.#map.tryConfirm(message.version)) this.#reload();
    } else if (!this.#map.tryHandleEvent(message)) return;
    this.#advance();
  }

  /** Plans a load of the whole state, which replaces the writes that a table holds back. */
  #reload() {
    this.#map.handleGap();
    this.#copy.reload();
  }

  /** @type {(event: import("./events.js").NamedEvent, info: object) => Promise<unknown> | undefined} */
  #emitEvent(event, info) {
    if (this.#end !== null) return undefined;
    return allOf([...this.followers].map(({ events, fail }) => events.emit(event, info, fail)));
  }

  /**
   * Reloads the state after a gap, and calls `onGap`. Event listeners do not get the missed changes.
   * @param {object} gap
   */
  #handleGap(gap) {
    if (this.#end !== null) return;
    this.#map.handleGap();
    if (this.#map.isLoaded) this.#copy.reload();
    else this.#copy.handleGap();
    this.#advance();
    for (const { onGap, fail } of [...this.followers]) callEach([onGap], [gap], fail);
  }

  /**
   * Reports that the guard keeps failing. The first load clears the error.
   * @param {Error} error
   */
  #handleStall(error) {
    if (this.view.status === "loading") this.#show({ ...this.view, error });
    this.#fail(error);
  }

  /** Shows the page's unanswered changes, also those of an earlier page load or of a state that was closed. */
  #adoptChanges() {
    const changes = this.#postman.questions.changesOf(this.topic);
    for (const question of changes?.trailing((question) => !this.#adopted.has(question)) ?? []) {
      this.#adopted.add(question);
      const settle = this.#copy.addOwnChange(parseJson(question.change.text));
      const answered = async (/** @type {any} */ answer) => {
        // A change of the page must give way to what it has written, without a moment in between.
        const showing = this.#map.untilShown();
        if (showing !== undefined) await showing;
        settle(Number.isSafeInteger(answer?.version) ? answer.version : -1);
        this.#advance();
      };
      question.answer.promise.then((/** @type {any} */ text) => answered(parseOrText(text)), answered);
    }
  }

  /** Applies the due changes, starts a due load, renders the view, and plans the next call. */
  #advance() {
    const copy = this.#copy;
    clearTimeout(this.#timer);
    if (this.#end !== null) return;
    this.#adoptChanges();
    const entriesAt = this.#showEntries();
    const arrivalAt = Math.min(copy.advance(), entriesAt);
    const viewAt = this.#optimistic.update(copy, (state, pending) => this.#applyPending(state, pending));
    const loadAt = (this.#canLoad ? copy.loadAt : undefined) ?? Infinity;
    const next = Math.min(loadAt, arrivalAt, viewAt);
    if (next !== Infinity)
      this.#timer = setTimeout(
        () => (next === loadAt ? this.#load(copy) : this.#advance()),
        Math.max(0, Math.ceil(next - now())),
      );
    if (copy.wantedRows === 0) this.#endPaging();
    if (loadAt <= now() && copy.version >= 0) this.#load(copy);
    else this.#render(copy);
    if (this.view.status === "ready" && !this.#isFilling) for (const { ready } of this.followers) ready.resolve();
  }

  /** @returns {number} Passes the changed entries of a map to the copy, or returns when they are due. */
  #showEntries() {
    const dueAt = this.#map.stateDueAt;
    if (dueAt > now()) return dueAt;
    this.#copy.handleEntries(this.#map.takeState());
    return Infinity;
  }

  /** True while the rows that a follower lacks can be expected soon. */
  get #isFilling() {
    return this.#copy.missingRows > 0 && this.#copy.failures === 0 && this.#canLoad;
  }

  /** True once the node has accepted the channel. An earlier load would miss what is published in between. */
  get #canLoad() {
    return this.#postman.isOpen && this.#channel.state === "subscribed";
  }

  /** @param {StateCopy} copy */
  #render({ failures, room, isPagingRefused, isRestored }) {
    const { state, confirmed } = this.#optimistic;
    let { version } = this.#optimistic;
    const hasOlder = room > 0 && !isPagingRefused;
    const revision = `${this.#optimistic.revision} ${failures} ${hasOlder} ${isRestored}`;
    if (version < 0 || (revision === this.#revision && confirmed === this.view.confirmed)) return;
    this.#revision = revision;
    // A map has no version of its own, so this counts its confirmed states.
    if (this.#map.isLoaded) version = (this.view.version ?? -1) + Number(confirmed !== this.view.confirmed);
    const error = failures > 0 ? this.view.error : null;
    this.#show({ state, confirmed, version, status: "ready", error, hasOlder, ...(isRestored && { stale: true }) });
  }

  /** @type {(state: any, pending: import("./state/own-changes.js").OwnChange) => any} */
  #applyPending(state, pending) {
    const [{ reduce }] = this.followers;
    try {
      return reduce(state, pending.change, { pending: true });
    } catch (error) {
      // A change that has fitted at first may not fit a later state. The handler decides.
      if (!pending.wasTried) this.#reportReducerError(error);
      return state;
    } finally {
      pending.wasTried = true;
    }
  }

  /** @param {StateCopy} copy */
  async #load(copy) {
    if (!this.#canLoad) return this.#advance();
    const map = this.#map;
    const load = copy.beginLoad();
    if (map.isLoaded) load.known = "none";
    const request = { ...load, ...this.#postman.channels.receivedIn(this.topic) };
    map.beginLoad();
    this.#advance();
    try {
      const loaded = await this.#read(this.topic, request);
      map.handleLoaded(loaded);
      copy.handleLoaded(map.isLoaded ? { ...loaded, version: 0, state: map.takeState() } : loaded);
    } catch (error) {
      if (copy !== this.#copy) return undefined;
      // The client's own node has the channel, but a balancer may give a load to an older one.
      const isRefused = error instanceof Refusal && !error.temporary && !isMissingChannel(error);
      if (isRefused && !load.isPage) return this.#restart({ status: "refused", error });
      // A single timeout has already taken longer than several other failures.
      const isLasting = copy.handleFailure(error.waitMs ?? 0).isLasting || isRefused || error.isTimeout;
      if (isLasting && load.isPage && (isRefused || this.#paging !== null)) {
        Object.assign(copy, { wantedRows: 0, failures: 0, isPagingRefused: isRefused });
        this.#endPaging(error);
      } else if (isLasting && this.view.error === null) {
        this.#show({ ...this.view, error });
        this.#fail(error);
      }
    }
    return this.#advance();
  }

  /** @param {Error} [error] */
  #endPaging(error) {
    for (const { demand } of this.followers) demand.endPage(this.#copy.window.start);
    if (error === undefined) this.#paging?.resolve();
    else this.#paging?.reject(error);
    this.#paging = null;
  }

  /** @param {View} view */
  #show(view) {
    this.view = view;
    // A callback may cause a newer view. All followers have then received that one, and must not get this one.
    for (const follower of this.followers) if (this.view === view) follower.show(view);
  }

  /** @param {any} error */
  #reportReducerError(error) {
    if (!(error instanceof MissingReducer)) queueMicrotask(() => this.#fail(error));
  }

  /** @param {any} error */
  #fail(error) {
    for (const follower of this.followers) follower.fail(error);
  }
}
