// Hooks for React 18 and later. Importing and rendering them connects nothing, so they are safe on a server.

import { createContext, createElement, useCallback, useContext, useEffect, useInsertionEffect, useMemo, useReducer, useRef, useState, useSyncExternalStore } from "react";
import { connect, ConnectionError } from "./exosphere.mjs";

/**
 * @typedef {object} UserScope One user's time with one provider's settings. All that a hook keeps belongs to one.
 * @property {import("./exosphere.js").Client<any, any> | null} client
 * @property {string | null} user
 * @property {UserScope["client"]} identifiedClient The last client that has learned its user.
 * @property {number} generation How many user scopes came before this one.
 * @property {boolean} isOver
 * @property {Write[]} waiting The pushes of all hooks that wait for the client or for an effect, oldest first.
 *
 * @typedef {{ binding: TopicBinding, send: (channel: any) => any, resolve: (result: any) => void, reject: (why: Error) => void }} Write
 */

/** @type {import("react").Context<{ client: UserScope["client"], scope: UserScope } | undefined>} */
const Context = createContext(undefined);

/** @type {WeakMap<object, unknown>} The value of the prop `user` for which each client has connected. A client may outlast its provider. */
const USERS = new WeakMap();

const CALLBACKS = ["onMessage", "onGap", "onFleeting", "onError", "onState", "onMove", "onNodes", "onUser", "onQuestion", "onPresence", "onAckSuccess", "onAckFailed", "onEvent", "parameters"];

const FIRST_VIEW = { state: "subscribing", error: null, messages: [], events: [] };
/** @type {import("./exosphere.js").StateView<any>} */
const LOADING = { state: undefined, confirmed: undefined, version: undefined, status: "loading", error: null, hasOlder: false };

/** @type {typeof import("./react.js").ExosphereProvider} */
export function ExosphereProvider(props) {
  const { url, options = {}, client: given, children } = props;
  const user = "user" in props ? props.user ?? null : undefined;
  const latest = useLatest(options);
  const latestUser = useLatest(user);
  // Callbacks and the watch list may change without a new client. JSON leaves them out.
  const settings = given === undefined && url !== undefined && url !== null ? JSON.stringify([url, { ...options, watch: undefined }]) : null;
  const [made, setMade] = useState(null);
  const existing = given ?? (made?.settings === settings ? made.client : null);
  useEffect(() => {
    if (settings === null) return undefined;
    const [urls, fixed] = JSON.parse(settings);
    let own = null;
    // A moment later, so that StrictMode's trial mount opens no connection.
    const timer = setTimeout(() => {
      own = connect(urls, forward(latest, { ...latest.current, ...fixed }, () => isClientFor(own, latestUser.current)));
      USERS.set(own, latestUser.current);
      setMade({ settings, client: own });
    });
    return () => {
      clearTimeout(timer);
      setMade(null);
      own?.close();
    };
  }, [settings, latest, latestUser]);
  useLateOptions(given === undefined ? existing : null, options);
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
  return useSyncExternalStore(subscribe, () => client?.state ?? "connecting", () => "connecting");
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
  const reading = useMemo(() => ({ binding, history, view: FIRST_VIEW, bookmark: undefined }), [binding, history]);
  const latest = useLatest({ ...options, keep, reading });
  const [shown, setShown] = useState({ reading, view: FIRST_VIEW });
  const wantsPresence = options.onPresence !== undefined;
  useEffect(() => {
    if (client === null || reading.binding.topic === null) return undefined;
    // A render for another topic or user ends the callbacks at once. This effect ends later.
    const isCurrent = () => latest.current.reading === reading && !reading.binding.scope.isOver;
    const show = (/** @type {object} */ change) => setShown({ reading, view: (reading.view = { ...reading.view, ...change }) });
    const channel = reading.binding.subscribe(client, forward(latest, { history: reading.history, after: reading.bookmark }, isCurrent, {
      onMessage: (/** @type {any} */ message, /** @type {object} */ info) => {
        const { keep: most, onMessage } = latest.current;
        if (most > 0) show({ messages: inserted(reading.view.messages, { ...info, message }).slice(-most) });
        return onMessage?.(message, /** @type {any} */ (info));
      },
      onEvent: (/** @type {any} */ event, /** @type {any} */ info) => {
        const { keep: most, on } = latest.current;
        const { id, order } = info;
        // A fleeting event has no id.
        if (most > 0 && id !== undefined) show({ events: inserted(reading.view.events, { ...event, id, ...(order && { order }) }).slice(-most) });
        return callListener(on, event, info);
      },
      onState: (/** @type {any} */ state, error = null) => {
        show({ state, error });
        latest.current.onState?.(state, error ?? undefined);
      },
    }));
    if (reading.view.error !== null) show({ state: "subscribing", error: null });
    return () => {
      channel.unsubscribe();
      // `<Activity>` may show the component again.
      reading.bookmark = channel.bookmark();
    };
  }, [client, reading, latest, wantsPresence]);
  // Never show what belongs to the topic or the user before.
  const { state, error, messages, events } = shown.reading === reading && !hasEnded(scope) ? shown.view : FIRST_VIEW;
  return /** @type {any} */ ({ state, error, events: useLast(events, keep), messages: useLast(messages, keep), ...binding.calls, ...binding.actions });
}

/** @type {typeof import("./react.js").usePresence} */
export function usePresence(topic) {
  const { scope } = useProvided();
  const [seen, setSeen] = useState(null);
  const { state, error, push } = useChannel(topic, { keep: 0, onPresence: (presence) => setSeen({ presence, push }) });
  // This hook returns no error, so a wrong topic would otherwise go unnoticed.
  useEffect(() => {
    if (state === "refused") console.warn(`exosphere: there is no presence of ${topic}: ${error.message}`);
  }, [state, topic, error]);
  // `push` changes with the topic and the user, so it identifies both.
  return seen?.push === push && !hasEnded(scope) && state !== "refused" && state !== "closed" ? seen.presence : null;
}

/**
 * @param {string | null | undefined} topic
 * @param {any} [reduce] A table of reducers, or one function.
 * @param {import("./react.js").UseStateOptions} options
 * @returns {any}
 */
export function useSharedState(topic, reduce, { rows, on, onGap } = {}) {
  const { client, scope } = useProvided();
  const binding = useMemo(() => new TopicBinding(scope, topic ?? null, follow), [scope, topic]);
  const latest = useLatest(binding);
  // A render for another topic may have a function for another type, and other hooks may share this one's copy.
  const own = useMemo(() => ({ binding, reduce, rows, on, onGap }), [binding]);
  useInsertionEffect(() => void Object.assign(own, { reduce, rows, on, onGap }));
  const names = isTable(reduce) ? JSON.stringify(Object.keys(reduce).sort()) : null;
  const [shown, setShown] = useState({ binding, view: LOADING });
  useEffect(() => {
    if (client === null || binding.topic === null) return undefined;
    return binding.subscribe(client, {
      ...forwardReducers(own),
      rows: own.rows,
      onEvent: (/** @type {any} */ event, /** @type {object} */ info) => latest.current === binding && !binding.scope.isOver && callListener(own.on, event, info),
      onGap: (/** @type {any} */ gap) => latest.current === binding && own.onGap?.(gap),
      onChange: (/** @type {any} */ view) => latest.current === binding && setShown({ binding, view }),
    }).unsubscribe;
  }, [client, binding, own, latest, names]);
  // The prop `client` may be one of an earlier script.
  useEffect(() => binding.channel?.shared.wantRows?.(rows), [binding, rows]);
  const view = shown.binding === binding && !hasEnded(scope) ? shown.view : LOADING;
  return { ...view, change: names === null ? binding.actions.ask : binding.changeByName, ...binding.calls, ...binding.paging };
}

/**
 * Returns reducers that call those of the last render, and a `kind` that is equal for equal code.
 * @param {{ reduce: any }} own
 * @returns {{ reduce: any, kind: string }}
 */
function forwardReducers(own) {
  if (!isTable(own.reduce)) return { reduce: own.reduce && ((/** @type {any[]} */ ...args) => own.reduce(...args)), kind: String(own.reduce) };
  const names = Object.keys(own.reduce).sort();
  const reducers = names.map((name) => [name, (/** @type {any[]} */ ...args) => own.reduce[name](...args)]);
  return { reduce: Object.fromEntries(reducers), kind: JSON.stringify(names.map((name) => [name, String(own.reduce[name])])) };
}

/** @type {(reduce: unknown) => boolean} */
function isTable(reduce) {
  return typeof reduce === "object" && reduce !== null;
}

/** @type {(listeners: any, event: { name: string, data: any }, info: object) => unknown} Calls a listener of the option `on`. */
function callListener(listeners, { name, data }, info) {
  // Otherwise an event named "toString" would have a listener.
  return Object.keys(listeners ?? {}).includes(name) ? listeners[name]?.(data, info) : undefined;
}

/** @type {(list: any[], item: { order?: string, [field: string]: unknown }) => any[]} Returns the list with an item in its place. One without a sort key comes last. */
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
function follow(client, topic, { reduce, ...options }) {
  const shared = client.follow(topic, reduce, options);
  return { shared, call: shared.call, callFleeting: shared.callFleeting, ask: shared.change.bind(shared), unsubscribe: () => shared.close() };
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
    // These two are `async`, so that the console shows a rejection that nobody handles.
    /** @type {(name: string, data?: any, options?: object) => Promise<any>} */
    const call = async (name, data, options) => this.#write((channel) => channel.call(name, data, options));
    /** @type {typeof call} */
    this.changeByName = async (name, data, options) => this.#write(({ shared }) => shared.changeByName(name, data, options));
    this.calls = {
      call,
      callFleeting: (/** @type {string} */ name, /** @type {any} */ data) => this.channel?.callFleeting(name, data) ?? false,
    };
    this.actions = {
      push: (/** @type {any} */ message) => this.#write((channel) => channel.push(message)),
      ask: (/** @type {any} */ message, /** @type {any} */ options) => this.#write((channel) => channel.ask(message, options)),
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
    return !this.scope.isOver && this.#last !== null && this.#last.client === this.scope.client ? this.#last.channel : null;
  }

  /** @type {(send: (channel: any) => Promise<any>) => Promise<any>} */
  #write(send) {
    const { scope, channel } = this;
    if (channel !== null && scope.waiting.length === 0) return send(channel);
    const written = new Promise((resolve, reject) => {
      if (this.topic === null) reject(new ConnectionError("the channel has no topic"));
      else scope.waiting.push({ binding: this, send, resolve, reject });
    });
    written.catch(() => {});
    // Later, because the component's own effect may be about to run.
    setTimeout(() => flush(scope));
    return written;
  }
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
  if (isOver) for (const { reject } of waiting.splice(0)) reject(new ConnectionError("the client of this channel is gone, or is another user now"));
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
    if (client === null || user === undefined) return;
    const before = USERS.get(client);
    USERS.set(client, user);
    // Before its first user, a page may hold that user's saved session.
    if (before !== undefined && before !== user) client.renew({ forget: before !== null || client.user !== null });
    if (!isTheirs) renderAgain();
  }, [client, user, isTheirs]);
  return isTheirs ? client : null;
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
  const scope = useMemo(() => ({ generation, client: null, user: null, identifiedClient: null, isOver: false, waiting: [] }), [source, user, generation]);
  // Neither StrictMode nor `<Activity>` ends these effects, and they run before all others.
  useInsertionEffect(() => void (scope.client = client), [scope, client]);
  useInsertionEffect(() => {
    counter.scope = scope;
    scope.isOver = false;
    return () => end(scope);
  }, [scope]);
  useEffect(() => {
    if (client === null) return undefined;
    const change = () => scope.isOver || (end(scope), counter.changed());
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
    return () => stops.forEach((stop) => stop());
  }, [scope, client]);
  return scope;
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
 * Connects again for the callbacks and the watch list that a connection depends on, if they come after the client.
 * @param {UserScope["client"]} client
 * @param {import("./exosphere.js").Options<any, any>} options
 */
function useLateOptions(client, { parameters, onPresence, watch }) {
  const [hasParameters, wantsPresence] = [parameters !== undefined, onPresence !== undefined];
  const had = useRef(hasParameters);
  useEffect(() => {
    if (had.current !== hasParameters) client?.renew();
    had.current = hasParameters;
  }, [client, hasParameters]);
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
    const get = () => (isCurrent() ? own[name] ?? latest.current[name] : name === "onError" ? undefined : own[name] && (() => {}));
    Object.defineProperty(options, name, { get });
  }
  return options;
}
