// Hooks for React 18 and later. Importing and rendering them connects nothing, so they are safe on a server.

import {
  createContext,
  createElement,
  useCallback,
  useContext,
  useEffect,
  useInsertionEffect,
  useMemo,
  useReducer,
  useRef,
  useState,
  useSyncExternalStore,
} from "react";
import { connect, ConnectionError, TimeoutError } from "./exosphere.mjs";

/**
 * @typedef {object} UserScope One user's time with one provider's settings. All that a hook keeps belongs to one.
 * @property {import("./exosphere.js").Client<any, any> | null} client
 * @property {string | null} user
 * @property {UserScope["client"]} identifiedClient The last client that has learned its user.
 * @property {number} generation How many user scopes came before this one.
 * @property {boolean} isOver
 * @property {() => boolean} isCleaningUp Returns true while the clean-ups of effects may send, even if it is over.
 * @property {Set<ReducerGroup>} groups The groups that further hooks may join.
 * @property {Write[]} waiting The pushes of all hooks that wait for the client or for an effect, oldest first.
 *
 * @typedef {Record<string, Function>} ReducerTable
 * @typedef {{ timeout?: number, signal?: AbortSignal }} WriteOptions
 * @typedef {{ binding: TopicBinding, send: Function, resolve: Function, reject: (why: Error) => void }} Write
 */

/** @type {import("react").Context<{ client: UserScope["client"], scope: UserScope } | undefined>} */
const Context = createContext(undefined);

/** @type {WeakMap<object, unknown>} The value of the prop `user` for which each client has connected. A client may outlast its provider. */
const USERS = new WeakMap();
/** @type {WeakMap<object, string>} The first user that a node has named for each client, since the prop last changed. */
const FIRST_NAMED = new WeakMap();

const CALLBACKS = [
  "onMessage",
  "onGap",
  "beforeGap",
  "onFleeting",
  "onError",
  "onState",
  "onMove",
  "onNodes",
  "onUser",
  "onQuestion",
  "onPresence",
  "onAckSuccess",
  "onAckFailed",
  "onEvent",
  "parameters",
  "token",
];

// How many events `older` loads by default, and how many a node sends in one page at most.
const OLDER_EVENTS = 50;
const PAGE_LIMIT = 1000;

const FIRST_VIEW = { state: "subscribing", error: null, messages: [], events: [], hasOlder: false, hasGap: false };
/** @type {import("./exosphere.js").StateView<any>} */
const LOADING = {
  state: undefined,
  confirmed: undefined,
  version: undefined,
  status: "loading",
  error: null,
  hasOlder: false,
};

/** @type {import("./exosphere.js").StreamView} */
const LOADING_STREAM = { id: null, text: "", data: [], status: "loading", error: null };

/** @type {typeof import("./react.js").ExosphereProvider} */
export function ExosphereProvider(props) {
  const { url, options = {}, client: given, children } = props;
  const user = "user" in props ? (props.user ?? null) : undefined;
  const latest = useLatest(options);
  const latestUser = useLatest(user);
  // Callbacks, the token and the watch list may change without a new client. JSON leaves them out.
  const lasting = { ...options, watch: undefined, token: undefined };
  const settings = given === undefined && url !== undefined && url !== null ? JSON.stringify([url, lasting]) : null;
  const [made, setMade] = useState(null);
  const existing = given ?? (made?.settings === settings ? made.client : null);
  useEffect(() => {
    if (settings === null) return undefined;
    const [urls, fixed] = JSON.parse(settings);
    let own = null;
    // A moment later, so that StrictMode's trial mount opens no connection.
    const timer = setTimeout(() => {
      own = connect(
        urls,
        forward(latest, { ...latest.current, ...fixed }, () => isClientFor(own, latestUser.current)),
      );
      USERS.set(own, latestUser.current);
      setMade({ settings, client: own });
    });
    return () => {
      clearTimeout(timer);
      setMade(null);
      // Later, because the clean-ups of the children follow this one, and may make calls.
      queueMicrotask(() => own?.close());
    };
  }, [settings, latest, latestUser]);
  useLateOptions(given === undefined ? existing : null, options, user);
  const client = useClientFor(existing, user);
  const scope = useUserScope(client, given ?? settings, user);
  return createElement(Context.Provider, { value: useMemo(() => ({ client, scope }), [client, scope]) }, children);
}

/** @type {typeof import("./react.js").useClient} */
export function useClient() {
  return useProvided().client;
}

/** @type {typeof import("./react.js").useConnection} */
export function useConnection() {
  const client = useClient();
  const subscribe = useCallback((changed) => client?.on("state", changed) ?? (() => {}), [client]);
  return useSyncExternalStore(
    subscribe,
    () => client?.state ?? "connecting",
    () => "connecting",
  );
}

/**
 * @param {string | null | undefined} topic
 * @param {import("./react.js").UseChannelOptions<any>} options
 * @returns {import("./react.js").UsedChannel<any, any>}
 */
export function useChannel(topic, options = {}) {
  const { client, scope } = useProvided();
  const { history = 0, keep = options.onMessage === undefined ? Math.max(100, history) : 0 } = options;
  const binding = useMemo(() => new TopicBinding(scope, topic ?? null), [scope, topic]);
  const [shown, setShown] = useState(null);
  const reading = useMemo(() => new Reading(binding, history, setShown), [binding, history]);
  useInsertionEffect(() => {
    Object.assign(reading, { keep, isCurrent: true });
    return () => void (reading.isCurrent = false);
  }, [reading, keep]);
  const latest = useLatest({ ...options, reading });
  const callListener = useListeners(options.on);
  const wantsPresence = options.onPresence !== undefined;
  useEffect(() => {
    if (client === null || reading.binding.topic === null) return undefined;
    // A render for another topic or user ends the callbacks at once. This effect ends later.
    const isCurrent = () => latest.current.reading === reading && !reading.binding.scope.isOver;
    const channel = reading.binding.subscribe(
      client,
      forward(latest, { history: reading.history, after: reading.bookmark }, isCurrent, {
        onMessage: (/** @type {any} */ message, /** @type {object} */ info) => {
          reading.add("messages", { ...info, message });
          return latest.current.onMessage?.(message, /** @type {any} */ (info));
        },
        onEvent: (/** @type {any} */ event, /** @type {any} */ info) => {
          const { id, order } = info;
          // A fleeting event has no id.
          if (id !== undefined) reading.add("events", { ...event, id, order });
          return callListener(event, info);
        },
        beforeGap: () => reading.handleGap(),
        onState: (/** @type {any} */ state, error = null) => {
          if (state === "subscribed") reading.hasOlder ??= !channel.bookmark().hasAllHistory;
          reading.show({ state, error });
          latest.current.onState?.(state, error ?? undefined);
        },
      }),
    );
    if (reading.view.error !== null) reading.show({ state: "subscribing", error: null });
    return () => {
      channel.unsubscribe();
      // `<Activity>` may show the component again.
      reading.bookmark = channel.bookmark();
    };
  }, [client, reading, latest, wantsPresence, callListener]);
  // Never show what belongs to the topic or the user before.
  const view = shown?.reading === reading && !hasEnded(scope) ? shown.view : FIRST_VIEW;
  const { state, error, messages, events, hasOlder, hasGap } = view;
  const most = keep > 0 ? keep + reading.extra : 0;
  const lists = { events: useLast(events, most), messages: useLast(messages, most) };
  const paging = { older: reading.older, hasOlder: keep > 0 && (hasOlder || messages.length > most) };
  return /** @type {any} */ ({ state, error, hasGap, ...lists, ...paging, ...binding.calls, ...binding.actions });
}

/** @type {typeof import("./react.js").usePresence} */
export function usePresence(topic) {
  const { scope } = useProvided();
  const [seen, setSeen] = useState(null);
  const { state, error, push } = useChannel(topic, {
    keep: 0,
    onPresence: (presence) => setSeen({ presence, push }),
    // A presence is always whole.
    onGap() {},
  });
  // This hook returns no error, so a wrong topic would otherwise go unnoticed.
  useEffect(() => {
    if (state === "refused") console.warn(`exosphere: there is no presence of ${topic}: ${error.message}`);
  }, [state, topic, error]);
  // `push` changes with the topic and the user, so it identifies both.
  return seen?.push === push && !hasEnded(scope) && state !== "refused" && state !== "closed" ? seen.presence : null;
}

/**
 * @param {{ query: Function, status?: string, state?: unknown } | null | undefined} channel
 * @param {string} name
 * @param {any} [data]
 * @returns {import("./react.js").UsedQuery<any>}
 */
export function useQuery(channel, name, data) {
  const query = channel?.query;
  const json = JSON.stringify(data ?? null, (_, part) => (typeof part === "bigint" ? { bigint: `${part}` } : part));
  const latestData = useLatest(data ?? null);
  const [reloads, runAgain] = useReducer((count) => count + 1, 0);
  // A user who gains or loses access gets another answer.
  const isRefused = (channel?.status ?? channel?.state) === "refused";
  const run = useMemo(() => ({ query, name, json, reloads, isRefused }), [query, name, json, reloads, isRefused]);
  const [last, setLast] = useState(null);
  /** @type {{ current: { isOutdated: boolean } | null }} The run that waits for its answer. */
  const open = useRef(null);
  useEffect(() => {
    if (run.query === undefined) return undefined;
    const running = new AbortController();
    const own = (open.current = { isOutdated: false });
    const show = (/** @type {object} */ result) => {
      if (running.signal.aborted) return;
      open.current = null;
      setLast({ run, ...result });
      if (own.isOutdated) runAgain();
    };
    run.query(run.name, latestData.current, { signal: running.signal }).then(
      (/** @type {any} */ answer) => show({ answer }),
      (/** @type {Error} */ error) => show({ error }),
    );
    return () => {
      running.abort();
      open.current = null;
    };
  }, [run, latestData]);
  // If a reload aborted the open run, frequent reloads would let none finish.
  const reload = useCallback(() => (open.current === null ? runAgain() : void (open.current.isOutdated = true)), []);
  const isDone = last?.run === run;
  const error = (isDone && last.error) || null;
  const client = useClient();
  // A query that has failed without a connection runs again with the next one.
  useEffect(() => {
    if (error !== null) return client?.on("state", (state) => state === "connected" && reload());
    return undefined;
  }, [client, error, reload]);
  // `query` changes with the topic and the user, so it identifies both.
  const answer = last?.run.query === query && last?.run.name === name ? last.answer : undefined;
  return { answer, error, isLoading: query !== undefined && !isDone, reload };
}

/**
 * @param {string | null | undefined} topic
 * @param {ReducerTable | null} [given]
 * @param {import("./react.js").UseStateOptions} options
 * @returns {any}
 */
export function useSharedState(topic, given, { rows, keepFor, on, onGap } = {}) {
  const reducers = given ?? {};
  if (typeof reducers !== "object")
    throw new TypeError("`useSharedState` needs reducers, such as { added: (state, data) => ... }");
  const { client, scope } = useProvided();
  const binding = useMemo(() => new TopicBinding(scope, topic ?? null, follow), [scope, topic]);
  const latest = useLatest(binding);
  // A render for another topic may have reducers for another type, and other hooks may share this one's copy.
  const own = useMemo(() => ({ binding, reducers, rows, keepFor, on, onGap, group: null }), [binding]);
  useInsertionEffect(() => {
    Object.assign(own, { reducers, rows, keepFor, on, onGap });
    own.group?.offer(reducers);
  });
  // A hook whose reducers come to differ from those of its group gets a copy of its own, and keeps it.
  const [apart, setApart] = useState(null);
  const isApart = apart === own;
  const callListener = useListeners(on);
  const names = JSON.stringify(Object.keys(reducers).sort());
  const [shown, setShown] = useState({ binding: null, view: LOADING });
  const kept = useMemo(() => /** @type {any} */ (client)?.keptView(binding.topic) ?? LOADING, [client, binding]);
  useEffect(() => {
    if (client === null || binding.topic === null) return undefined;
    const groups = isApart ? new Set() : binding.scope.groups;
    const group = (own.group = ReducerGroup.join(groups, binding.topic, own.reducers));
    const { unsubscribe } = binding.subscribe(client, {
      reducers: group.forwarders(),
      kind: group,
      rows: own.rows,
      keepFor: own.keepFor,
      onEvent: (/** @type {any} */ event, /** @type {object} */ info) =>
        latest.current === binding && !binding.scope.isOver && callListener(event, info),
      get onGap() {
        if (latest.current !== binding) return () => {};
        // Without `onGap`, the client reports an error. A hook without listeners has missed nothing.
        return own.onGap ?? (Object.values(own.on ?? {}).some(Boolean) ? undefined : () => {});
      },
      onChange: (/** @type {any} */ view) => latest.current === binding && setShown({ binding, view }),
    });
    return () => {
      unsubscribe();
      group.leave();
      own.group = null;
    };
  }, [client, binding, own, latest, names, isApart, callListener]);
  useEffect(() => {
    if (own.group?.has(own.reducers) === false) setApart(own);
  });
  useEffect(() => binding.channel?.shared.wantRows(rows), [binding, rows]);
  const view = hasEnded(scope) ? LOADING : shown.binding === binding ? shown.view : kept;
  return { ...view, change: binding.change, ...binding.calls, ...binding.paging };
}

/**
 * @param {string | null | undefined} topic
 * @param {string} name
 * @returns {import("./react.js").UsedStream<any>}
 */
export function useStream(topic, name) {
  const { client, scope } = useProvided();
  /** @type {{ scope: UserScope, topic: typeof topic, name: string, stream?: import("./exosphere.js").LiveStream }} */
  const own = useMemo(() => ({ scope, topic, name }), [scope, topic, name]);
  const [shown, setShown] = useState(null);
  useEffect(() => {
    if (client === null || own.topic === null || own.topic === undefined) return undefined;
    // A component that `<Activity>` has hidden keeps its text until the new one has loaded.
    own.stream = client.stream(own.topic, own.name, { onChange: (view) => setShown({ own, view }) });
    return own.stream.close;
  }, [client, own]);
  const stop = useCallback(async () => !hasEnded(own.scope) && (own.stream?.stop() ?? false), [own]);
  return { ...(shown?.own === own && !hasEnded(scope) ? shown.view : LOADING_STREAM), stop };
}

// The pause before the next question shows, so that a click for one never answers another.
const BETWEEN_QUESTIONS_MS = 500;

/**
 * @param {string | null | undefined} topic
 * @param {string} name
 * @returns {import("./react.js").OpenQuestion<any, any> | null}
 */
export function useQuestion(topic, name) {
  const { client, scope } = useProvided();
  /** @type {[{ scope: UserScope, name: string, question: import("./react.js").OpenQuestion<any, any> }[], Function]} */
  const [open, setOpen] = useState([]);
  useEffect(() => {
    if (client === null || topic === null || topic === undefined) return undefined;
    /** @type {Map<import("./react.js").OpenQuestion<any, any>, (why: Error) => void>} Each with its way to fail. */
    const questions = new Map();
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let pause;
    const show = () => setOpen(pause ? [] : [...questions.keys()].map((question) => ({ scope, name, question })));
    const endPause = () => {
      pause = undefined;
      show();
    };
    // A guest has no such channel, and gets no questions.
    const channel = client.subscribe(topic, /** @type {object} */ ({ lasts: true, onState() {}, onGap() {} }));
    channel.answer(name, (data, { id, signal }) => {
      /** @type {import("./react.js").OpenQuestion<any, any>} */
      let question;
      return new Promise((answer, reject) => {
        question = { id, data, answer, refuse: (reason) => reject(new Error(reason)) };
        signal.addEventListener("abort", () => reject(signal.reason));
        questions.set(question, reject);
        show();
      }).finally(() => {
        if (question === questions.keys().next().value) {
          clearTimeout(pause);
          pause = setTimeout(endPause, BETWEEN_QUESTIONS_MS);
        }
        questions.delete(question);
        show();
      });
    });
    return () => {
      channel.unsubscribe();
      clearTimeout(pause);
      const mark = { [Symbol.for("exosphere.abandoned")]: true };
      const why = Object.assign(new Error("the page no longer shows the question"), mark);
      for (const fail of questions.values()) fail(why);
      questions.clear();
    };
  }, [client, scope, topic, name]);
  const [first] = open;
  return first?.scope === scope && first.name === name && !hasEnded(scope) ? first.question : null;
}

/** What one `useChannel` has read of one topic, as one user. */
class Reading {
  view = FIRST_VIEW;
  bookmark = undefined;
  keep = 0;
  /** False once the component is gone, or reads something else. */
  isCurrent = true;
  /** How many items the lists may have beyond `keep`, because the page has asked for older ones. */
  extra = 0;
  /** @type {boolean | undefined} */
  hasOlder = undefined;
  /** @type {string | undefined} The position at which the lists begin, if that is known. */
  #start = undefined;
  /** @type {Promise<void> | null} */
  #loading = null;
  /** How often the lists have begun again. A page that was requested before must not join them. */
  #restarts = 0;
  #setShown;

  /**
   * @param {TopicBinding} binding
   * @param {number} history
   * @param {(shown: object) => void} setShown
   */
  constructor(binding, history, setShown) {
    this.binding = binding;
    this.history = history;
    this.#setShown = setShown;
  }

  /** @type {(count?: unknown) => Promise<void>} It may be the handler of a click. */
  older = async (count) => {
    const wanted = typeof count === "number" ? count : OLDER_EVENTS;
    if (!Number.isInteger(wanted) || wanted < 1) throw new RangeError("`older` needs a whole number, at least 1");
    if (this.binding.channel === null || this.keep === 0) return;
    await (this.#loading ?? this.#load(wanted));
  };

  /** Begins the lists again with the history, as after a reload. Without a history, they stay, and have a gap. */
  handleGap() {
    if (this.history === 0 || this.keep === 0) return this.show({ hasGap: true });
    this.#restarts += 1;
    this.#start = undefined;
    this.extra = 0;
    this.hasOlder = true;
    this.show({ messages: [], events: [], hasGap: false });
    // After a failure, the lists only begin later, and `older` tries again.
    this.#load(this.history, { isRefill: true }).catch(() => {});
  }

  /** @param {object} change */
  show(change) {
    this.view = { ...this.view, ...change, hasOlder: this.hasOlder ?? false };
    this.#setShown({ reading: this, view: this.view });
  }

  /** @type {(name: "events" | "messages", item: any) => void} */
  add(name, item) {
    // An older page may have had an item that was still waiting for a listener.
    const hasPaged = this.extra > 0 || this.#restarts > 0;
    if (this.keep === 0 || (hasPaged && this.view[name].some(({ id }) => id === item.id))) return;
    const list = inserted(this.view[name], item);
    // A page that is on its way must still join the list.
    const excess = this.#loading === null ? Math.max(0, list.length - this.keep - this.extra) : 0;
    if (excess > 0) {
      this.hasOlder = true;
      this.#start = undefined;
    }
    this.show({ [name]: list.slice(excess) });
  }

  /** @type {(count: number, options?: { isRefill: boolean }) => Promise<void>} A refill does not make the lists longer than `keep`. */
  #load(count, { isRefill } = { isRefill: false }) {
    const loading = this.#loadOlder(count, isRefill).finally(() => {
      if (this.#loading === loading) this.#loading = null;
    });
    return (this.#loading = loading);
  }

  /** @type {(count: number, isRefill: boolean) => Promise<void>} */
  async #loadOlder(count, isRefill) {
    const { scope, topic } = this.binding;
    const restarts = this.#restarts;
    // The hook's own listener would skip what it has had, although `keep` may have dropped that.
    const pager = scope.client.subscribe(topic, /** @type {object} */ ({ lasts: true, onError() {} }));
    try {
      // The history lacks the notices of a state's version, which are among the messages.
      const shown = this.view.events.length > 0 ? this.view.events : this.view.messages;
      let known = this.#start === undefined ? shown.length : 0;
      for (let missing = count; missing > 0;) {
        const page = await pager.history({ limit: Math.min(PAGE_LIMIT, known + missing), before: this.#start });
        if (!this.isCurrent || hasEnded(scope) || restarts !== this.#restarts) return;
        const messages = prepended(
          this.view.messages,
          page.messages.map((item) => ({ ...item, history: true })),
        );
        missing -= messages.length - this.view.messages.length;
        known = Math.max(0, known - page.messages.length);
        this.hasOlder = page.older === "kept" && page.start !== this.#start;
        this.#start = page.start;
        if (!isRefill) this.extra = messages.length;
        const hasGap = this.view.hasGap || page.hasGap;
        this.show({ messages, events: prepended(this.view.events, page.events ?? []), hasGap });
        if (!this.hasOlder || isRefill) return;
      }
    } finally {
      pager.unsubscribe();
    }
  }
}

/** The hooks that share one copy of a state. They have the very same functions: equal code may capture other values. */
class ReducerGroup {
  #members = 0;
  #groups;
  #topic;
  #reducers;

  /**
   * @param {Set<ReducerGroup>} groups
   * @param {string} topic
   * @param {ReducerTable} reducers
   */
  constructor(groups, topic, reducers) {
    this.#groups = groups.add(this);
    this.#topic = topic;
    this.#reducers = reducers;
  }

  /** @type {(groups: Set<ReducerGroup>, topic: string, reducers: ReducerTable) => ReducerGroup} */
  static join(groups, topic, reducers) {
    const known = [...groups].find((group) => group.#topic === topic && group.has(reducers));
    const group = known ?? new ReducerGroup(groups, topic, reducers);
    group.#members += 1;
    return group;
  }

  leave() {
    this.#members -= 1;
    if (this.#members === 0) this.#groups.delete(this);
  }

  /** @type {(reducers: ReducerTable) => void} Takes the new reducers of a hook that is alone. No other hook can join it then. */
  offer(reducers) {
    if (this.#members > 1 || this.has(reducers)) return;
    this.#reducers = reducers;
    this.#groups.delete(this);
  }

  /** @type {(reducers: ReducerTable) => boolean} */
  has(reducers) {
    const own = this.#reducers;
    return Object.keys({ ...own, ...reducers }).every((name) => own[name] === reducers[name]);
  }

  /** @returns {ReducerTable} Reducers that call the group's latest ones. */
  forwarders() {
    const forwarder =
      (/** @type {string} */ name) =>
      (/** @type {any[]} */ ...args) =>
        this.#reducers[name](...args);
    return Object.fromEntries(Object.keys(this.#reducers).map((name) => [name, forwarder(name)]));
  }
}

/**
 * Returns a function that calls a listener of the option `on`. A render without that listener ends the wait for it.
 * @type {(on: any) => (event: { name: string, data: any }, info: { id?: string }) => unknown}
 */
function useListeners(on) {
  const latest = useLatest(on);
  const awaited = useRef(null);
  useEffect(() => {
    if (awaited.current !== null && !on?.[awaited.current.name]) awaited.current.resolve();
  });
  return useCallback(
    ({ name, data }, info) => {
      // Otherwise an event named "toString" would have a listener.
      const result = Object.keys(latest.current ?? {}).includes(name) ? latest.current[name]?.(data, info) : undefined;
      if (typeof result?.then !== "function" || info.id === undefined) return result;
      return Promise.race([result, new Promise((resolve) => (awaited.current = { name, resolve }))]);
    },
    [latest],
  );
}

/** @type {(list: any[], page: any[]) => any[]} Returns the list with those items of a page that come before it. */
function prepended(list, page) {
  const known = new Set(list.map(({ id }) => id));
  return [...page.filter(({ id, order }) => !known.has(id) && !(order > list[0]?.order)), ...list];
}

/** @type {(list: any[], item: { order: string, [field: string]: unknown }) => any[]} Returns the list with an item in its place. */
function inserted(list, item) {
  let at = list.length;
  while (at > 0 && list[at - 1].order > item.order) at -= 1;
  return [...list.slice(0, at), item, ...list.slice(at)];
}

/** @type {(list: any[], count: number) => any[]} */
function useLast(list, count) {
  return useMemo(() => (list.length > count ? list.slice(list.length - count) : list), [list, count]);
}

/** @type {(client: any, topic: string, options: any) => any} Returns a shared state in the shape of a channel. */
function follow(client, topic, options) {
  const shared = client.follow(topic, options.reducers, options);
  return {
    shared,
    call: shared.call,
    query: shared.query,
    callEphemeral: shared.callEphemeral,
    unsubscribe: () => shared.close(),
  };
}

/** The functions of a hook for one topic and one user. They outlast the component, and may come before its effect. */
class TopicBinding {
  /** @type {{ client: any, channel: any } | null} */
  #last = null;

  /**
   * @param {UserScope} scope
   * @param {string | null} topic
   * @param {(client: any, topic: string, options: object) => any} open
   */
  constructor(scope, topic, open = (client, name, options) => client.subscribe(name, options)) {
    this.open = open;
    this.scope = scope;
    this.topic = topic;
    this.paging = {
      older: (/** @type {number} */ rows) => this.channel?.shared.older(rows) ?? Promise.resolve(),
      shrink: (/** @type {number} */ rows) => this.channel?.shared.shrink(rows),
    };
    // These are `async`, so that the console shows a rejection that nobody handles.
    /** @type {(name: string, data?: any, options?: object) => Promise<any>} */
    const call = async (name, data, options) => this.#write((channel, left) => channel.call(name, data, left), options);
    /** @type {typeof call} */
    this.change = async (name, data, options) => {
      return this.#write(({ shared }, left) => shared.change(name, data, left), options);
    };
    /** @type {typeof call} */
    const query = async (name, data, options) =>
      this.#write((channel, left) => channel.query(name, data, left), options);
    /** @type {(name: string, data?: any) => boolean} */
    const callEphemeral = (name, data) => this.channel?.callEphemeral(name, data) ?? false;
    this.calls = { call, query, callEphemeral };
    this.actions = {
      push: (/** @type {any} */ message) => this.#write((channel) => channel.push(message)),
      ask: (/** @type {any} */ message, /** @type {any} */ options) => {
        return this.#write((channel, left) => channel.ask(message, left), options);
      },
      pushFleeting: (/** @type {any} */ message) => this.channel?.pushFleeting(message) ?? false,
    };
  }

  /** @type {(client: any, options: object) => any} */
  subscribe(client, options) {
    const channel = this.open(client, this.topic, Object.assign(options, { lasts: true }));
    this.#last = { client, channel };
    sendWaiting(this.scope);
    return channel;
  }

  get channel() {
    const { client, isOver, isCleaningUp } = this.scope;
    return (!isOver || isCleaningUp()) && this.#last?.client === client ? this.#last.channel : null;
  }

  /** @type {(send: (channel: any, options?: WriteOptions) => Promise<any>, options?: WriteOptions) => Promise<any>} */
  #write(send, options) {
    const { scope, channel } = this;
    if (channel !== null && scope.waiting.length === 0) return send(channel, options);
    const written = new Promise((resolve, reject) => {
      if (this.topic === null) reject(new ConnectionError("the channel has no topic"));
      else addWaiting(scope, { binding: this, send, resolve, reject }, options);
    });
    written.catch(() => {});
    // Later, because the component's own effect may be about to run.
    setTimeout(() => flush(scope));
    return written;
  }
}

/**
 * Lets a push wait for its channel. Its timeout and its signal count from now on.
 * @type {(scope: UserScope, write: Write, options?: WriteOptions) => void}
 */
function addWaiting({ waiting }, { binding, send, resolve, reject }, options) {
  const { timeout, signal } = options ?? {};
  const since = performance.now();
  const giveUp = (/** @type {Error} */ why) => {
    waiting.splice(waiting.indexOf(write), 1);
    write.reject(why);
  };
  const abort = () => giveUp(signal.reason ?? new DOMException("the call was aborted", "AbortError"));
  const expire = () => giveUp(new TimeoutError(`no answer came within ${timeout} ms`));
  // `setTimeout` fires at once for a longer delay.
  const timer = typeof timeout === "number" && timeout < 2 ** 31 ? setTimeout(expire, timeout) : undefined;
  const stop = () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  };
  /** @type {Write} */
  const write = {
    binding,
    resolve,
    send: (/** @type {any} */ channel) => {
      stop();
      const left = Math.max(1, Math.round(timeout - (performance.now() - since)));
      return send(channel, timer === undefined ? options : { ...options, timeout: left });
    },
    reject: (why) => {
      stop();
      reject(why);
    },
  };
  signal?.addEventListener("abort", abort);
  waiting.push(write);
  if (signal?.aborted) abort();
}

/**
 * Sends the pushes that wait, up to the first whose hook has no channel.
 * @param {UserScope} scope
 */
function sendWaiting({ waiting }) {
  while (waiting[0]?.binding.channel) {
    const { binding, send, resolve } = waiting.shift();
    resolve(send(binding.channel));
  }
}

/**
 * Sends or rejects all pushes that wait, unless there is no client yet.
 * @param {UserScope} scope
 */
function flush(scope) {
  const { client, isOver, waiting } = scope;
  if (isOver)
    for (const { reject } of waiting.splice(0))
      reject(new ConnectionError("the client of this channel is gone, or is another user now"));
  sendWaiting(scope);
  // The remaining pushes belong to components that are hidden or unmounted.
  while (client !== null && !scope.isOver && waiting.length > 0) waiting[0].binding.subscribe(client, {}).unsubscribe();
}

/**
 * Renews the client when the prop `user` changes. Until then it returns null, because the client has another user's data.
 * @param {UserScope["client"]} client
 * @param {unknown} user Null for nobody, and undefined without the prop.
 * @returns {UserScope["client"]}
 */
function useClientFor(client, user) {
  const [, renderAgain] = useReducer(() => ({}), {});
  const isTheirs = isClientFor(client, user);
  useEffect(() => {
    if (client === null || user === undefined) return undefined;
    const before = USERS.get(client);
    USERS.set(client, user);
    if (before !== undefined && before !== user) {
      client.renew({ forget: /** @type {boolean} */ (whatToForget(client, before, user)) });
      FIRST_NAMED.delete(client);
    }
    if (!isTheirs) renderAgain();
    const noteUser = () => {
      if (client.user !== null && !FIRST_NAMED.has(client)) FIRST_NAMED.set(client, client.user);
    };
    noteUser();
    return client.on("state", noteUser);
  }, [client, user, isTheirs]);
  return isTheirs ? client : null;
}

/**
 * Returns the option `forget` for a change of the prop `user`. Only a sign-out discards what other tabs have saved,
 * because after a sign-in that may be the new user's.
 * @type {(client: UserScope["client"], before: unknown, user: unknown) => boolean | "page"}
 */
function whatToForget(client, before, user) {
  if (user === null) return true;
  // Before its first user, a page may hold that user's saved session.
  if (client.user === null) return before === null ? false : "page";
  const hasFollowedAnotherTab = client.user !== (FIRST_NAMED.get(client) ?? client.user);
  return hasFollowedAnotherTab ? false : "page";
}

/** @type {(client: UserScope["client"], user: unknown) => boolean} */
function isClientFor(client, user) {
  return user === undefined || USERS.get(client) === undefined || USERS.get(client) === user;
}

/**
 * Returns the current user scope. A new one begins with another source, and whenever the page or the client has another user.
 * @param {UserScope["client"]} client
 * @param {unknown} source
 * @param {unknown} user
 * @returns {UserScope}
 */
function useUserScope(client, source, user) {
  const [counter] = useState(() => new ScopeCounter());
  const generation = useSyncExternalStore(counter.subscribe, counter.read, counter.read);
  const scope = useMemo(() => newScope(generation), [source, user, generation]);
  const latestUser = useLatest(user);
  // Neither StrictMode nor `<Activity>` ends these effects, and they run before all others.
  useInsertionEffect(() => void (scope.client = client), [scope, client]);
  useInsertionEffect(() => {
    counter.scope = scope;
    scope.isOver = false;
    return () => end(scope);
  }, [scope]);
  useEffect(() => {
    if (client === null) return undefined;
    let maySend = true;
    const isSameUser = () => latestUser.current === user && isClientFor(client, user) && client.user === scope.user;
    scope.isCleaningUp = () => maySend && isSameUser();
    const change = () => {
      maySend = false;
      if (scope.isOver) return;
      end(scope);
      counter.changed();
    };
    // The first hello of a new client calls no `onUser`.
    const compare = () => {
      if (client.user === null) return;
      scope.user ??= client.user;
      scope.identifiedClient = client;
      if (hasEnded(scope)) change();
    };
    const stops = [client.on("user", change), client.on("state", compare)];
    compare();
    flush(scope);
    return () => {
      stops.forEach((stop) => stop());
      // The clean-ups of the children follow this one.
      queueMicrotask(() => (maySend = false));
    };
  }, [scope, client]);
  return scope;
}

/** @type {(generation: number) => UserScope} */
function newScope(generation) {
  const nobody = { client: null, user: null, identifiedClient: null };
  return { ...nobody, generation, isOver: false, isCleaningUp: () => false, groups: new Set(), waiting: [] };
}

/** Counts user scopes. It is an external store, because React may put off a change of state behind a render for the next user. */
class ScopeCounter {
  /** @type {UserScope | null} The user scope on the screen. */
  scope = null;
  changed = () => {};
  read = () => (this.scope === null ? 0 : this.scope.generation + Number(hasEnded(this.scope)));
  subscribe = (/** @type {() => void} */ changed) => {
    this.changed = changed;
    return () => (this.changed = () => {});
  };
}

/** @type {(scope: UserScope) => boolean} Returns true if a scope is over, even before the provider has learned of the next user. */
function hasEnded({ isOver, identifiedClient, user }) {
  return isOver || (identifiedClient !== null && identifiedClient.user !== user);
}

/** @param {UserScope} scope */
function end(scope) {
  scope.isOver = true;
  flush(scope);
}

/**
 * Connects again for the callbacks, the token and the watch list of a connection, if they come after the client.
 * @param {UserScope["client"]} client
 * @param {import("./exosphere.js").Options<any, any>} options
 * @param {unknown} user
 */
function useLateOptions(client, { parameters, token, onPresence, watch }, user) {
  const wantsPresence = onPresence !== undefined;
  const login = JSON.stringify([parameters !== undefined, typeof token === "function" || token || null]);
  const lastLogin = useRef(login);
  useEffect(() => {
    // For another user, `useClientFor` renews the client.
    if (lastLogin.current !== login && isClientFor(client, user)) client?.renew();
    lastLogin.current = login;
  }, [client, login, user]);
  const watched = JSON.stringify(watch ?? null);
  const lastWatched = useRef(watched);
  useEffect(() => {
    if (client === null || lastWatched.current === watched) return;
    lastWatched.current = watched;
    client.watch(JSON.parse(watched) ?? undefined);
  }, [client, watched]);
  useEffect(() => (wantsPresence ? client?.on("presence", () => {}) : undefined), [client, wantsPresence]);
}

function useProvided() {
  const provided = useContext(Context);
  if (provided === undefined) throw new Error("exosphere's hooks need an <ExosphereProvider> above them");
  return provided;
}

/**
 * Returns a reference to the value of the last render. The effects of children see it, too.
 * @template T
 * @param {T} value
 * @returns {{ current: T }}
 */
function useLatest(value) {
  const latest = useRef(value);
  useInsertionEffect(() => {
    latest.current = value;
  });
  return latest;
}

/**
 * Gives `options` the callbacks of the last render, also those that come later.
 * @param {{ current: object }} latest
 * @param {object} options
 * @param {() => boolean} isCurrent While this is false, the callbacks do nothing.
 * @param {object} own Callbacks that take the place of the component's.
 * @returns {any}
 */
function forward(latest, options, isCurrent = () => true, own = {}) {
  for (const name of CALLBACKS) {
    const get = () =>
      isCurrent() ? (own[name] ?? latest.current[name]) : name === "onError" ? undefined : own[name] && (() => {});
    Object.defineProperty(options, name, { get });
  }
  return options;
}
