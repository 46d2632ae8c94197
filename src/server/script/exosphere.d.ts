// Type declarations for `exosphere.js`, as a global and as a module.
//
// Most pages need only `connect`, `subscribe`, `call` and `on`. `push`, `ask` and `onMessage` are for raw routes.
//
// In all JSON, an integer beyond 2^53 is read as a `bigint`, and a `bigint` is written as an exact number.

/**
 * Connects to a path on one of these nodes. Relative URLs are relative to the page.
 *
 * A connection attempt times out after 15 s: the client calls `onError`, tries the next URL or transport, and allows
 * more time. Between rounds of attempts it waits up to 5 s, or as `Retry-After` specifies. It reconnects if the node
 * is silent for 33 s, or leaves a POST unanswered for 25 s plus one second per 4 KB.
 */
export function connect<In = Incoming, Out = Outgoing>(
  urls: string | string[],
  options?: Options<In, Out>,
): Client<In, Out>;
/** Does the same, with a type of their own for fleeting messages. */
export function connect<In, Out, Fleeting>(
  urls: string | string[],
  options?: Options<In, Out, Fleeting>,
): Client<In, Out, Fleeting, Fleeting>;

/** Calls the handlers of a channel. `T` is its `Table`. */
export interface Calling<T = unknown> {
  /**
   * Calls a handler, and resolves with its answer, or with null if it has none. Rejects with a `Refusal` if the handler
   * refuses or fails, or if the channel is refused. `onError` does not get that error.
   *
   * A call waits while the client is offline, and with `persist` across a reload, unless it has a `timeout`.
   * It rejects if a node has stored it, and then no answer comes within 30 s or the session ends. In those cases the handler may have run.
   */
  call<Name extends CallName<T>>(
    name: Name,
    ...rest: CallArguments<CallsOf<T>[Name]>
  ): Promise<AnswerOf<CallsOf<T>[Name]>>;
  /**
   * Runs a function that the server has added with `Channel::query`, and resolves with its answer. Rejects with a
   * `Refusal` as `call` does.
   *
   * A query is one HTTP request, which nothing stores. It waits for no call, so await a call whose result it must see.
   * While no node can answer, the client tries again until the `timeout`.
   */
  readonly query: Query<T>;
  /**
   * Calls a handler without an answer, such as for a cursor. The call is neither stored nor sent again. Returns false
   * if it was dropped because the channel is not subscribed, or the client is not connected.
   */
  callEphemeral<Name extends CallName<T>>(name: Name, ...data: DataArguments<CallsOf<T>[Name]>): boolean;
}

/** The function `query` of a channel. `T` is its `Table`. */
export interface Query<T = unknown> {
  <Name extends QueryName<T>>(
    name: Name,
    ...rest: [...QueryData<T, Name>, options?: QueryOptions]
  ): Promise<QueryAnswer<T, Name>>;
}

export interface QueryOptions {
  /** After so many ms, the query is aborted, and rejects with a `TimeoutError`. Defaults to 30,000. */
  timeout?: number;
  /** Rejects the query with the signal's `reason`, and cancels it on the node. */
  signal?: AbortSignal;
}

/** Hears the events of a channel. `T` is its `Table`. */
export interface Listening<T = unknown> {
  /**
   * Adds a listener for the events of one name: the requested history, then live events, changes and fleeting events.
   * A listener that is added right after `subscribe` misses none. Returns a function that removes it.
   * It hears the changes of a shared state as they arrive, which need not be the order of their versions.
   */
  on<Name extends EventName<T>>(name: Name, listener: EventListener<EventsOf<T>[Name]>): () => void;
}

/**
 * A topic on a client's connection: `call` runs its handlers, and `on` hears its events. `In` is its `Table`.
 * For a raw route, the types are those of its messages.
 */
export interface Channel<In = Incoming, Out = Outgoing, FleetingOut = Out, Who = Person>
  extends Calling<In>, Listening<In>, Pick<Client<In, Out, In, FleetingOut>, "push" | "ask" | "pushFleeting"> {
  readonly topic: string;
  readonly state: ChannelState;
  /** The people in the channel, as last passed to `onPresence`, or null. */
  readonly presence: Presence<Who> | null;
  /** Resolves once the channel is subscribed or `unsubscribe` is called. Rejects with a `Refusal` if it is refused. */
  readonly ready: Promise<void>;
  /**
   * Answers a question that the server asks this user with `User::ask`. Only the channel `@me` gets questions. If
   * `answer` throws, the server gets its reason. Returns a function that removes it, as `unsubscribe` does.
   *
   * If the asking handler runs again, the client repeats its answer by itself.
   */
  readonly answer: Answering<In>;
  /**
   * Reads older messages. Each call returns the page before what this channel has so far, unless `before` says
   * otherwise.
   */
  history(options?: { limit?: number; before?: string }): Promise<ChannelHistory<In>>;
  /**
   * Ends the calls of this channel's callbacks. The session leaves the topic up to a second after its last listener
   * has unsubscribed.
   */
  unsubscribe(): void;
}

/** The function `answer` of a channel. It knows its questions if the table `T` has some. */
type Answering<T> = ([T & 1] extends [0] ? {} : T) extends { questions: infer Questions }
  ? <Name extends keyof Questions & string>(
      name: Name,
      answer: (data: DataArguments<Questions[Name]>[0], info: QuestionInfo) => ReplyTo<Questions[Name]>,
    ) => () => void
  : <Data = any>(name: string, answer: (data: Data, info: QuestionInfo) => unknown) => () => void;
type ReplyTo<Question> = Question extends (...data: any) => infer Reply
  ? Eventually<null extends Reply ? Reply | void : Reply>
  : never;
type Eventually<Value> = Value | PromiseLike<Value>;

export interface QuestionInfo {
  /** It is the same if the asking handler runs again. */
  id: string;
  /** Aborts once no answer counts any more: the question was withdrawn, its time is over, or the page is left. */
  signal: AbortSignal;
}

/**
 * The name of a topic. A generated function, such as `tickets({ tenant })`, returns one whose type has its channel's
 * table `T`, so you need no type argument. Any other text fits too.
 */
export type Topic<T = unknown> = string & { readonly table?: T };

/** Why something has failed. If a node or the application has refused it, this is a `Refusal`. */
export type Failure = Error & Pick<Refusal, "code" | "data" | "status" | "temporary">;

/**
 * The shape of a table, which describes one kind of channel. Pass your table as the type argument of `subscribe`,
 * `follow` or a hook. Then a wrong name, field or answer is a compile error. Nothing is checked at run time.
 *
 * `App::update_typescript` writes the tables from your Rust types. By hand, one looks like this:
 *
 * ```ts
 * type Project = {
 *   calls: { comment(data: { text: string }): number; typing(): void };
 *   events: { commented: { author: string; text: string }; typing: null };
 *   person: { principal: string; attributes: { name: string } };
 * };
 * ```
 *
 * In a table with `state`, a call has its whole answer, which is `{ version, data }` if it has changed the state.
 * Without `state`, `change` takes a call's answer for the `data` of that.
 *
 * Beside `calls` or `events`, `person` may describe an entry of the channel's presence. Require `principal` only if
 * the guard admits no guests, and `attributes` only if it always shows some.
 */
export interface Table {
  calls?: object;
  events?: object;
  queries?: object;
  questions?: object;
  streams?: object;
  state?: unknown;
}

export interface CallOptions {
  /**
   * Lets you repeat a call by name whose outcome is unknown. Make one key for each action, and use it in each try.
   * A handler that takes `Tx` then takes effect once. Any other handler runs again, with the same `call_id()`.
   *
   * A key has 1 to 128 bytes. A guest's must be random and have at least 16, as `crypto.randomUUID()` does.
   * If a shared state already has the first try of a change, it also shows the repeat until that is answered.
   */
  key?: string;
  /** After so many ms, the call rejects with a `TimeoutError`, also while the client is offline. It does not begin later, unless its node fails. */
  timeout?: number;
  /** Rejects the call with the signal's `reason`, and withdraws it unless it begins before a node hears of that. A running handler goes on. */
  signal?: AbortSignal;
}

/** The error of a call, a channel, a load or a sign-in that was refused, or whose function has failed. Its `message` is the reason. */
export class Refusal extends Error {
  name: "Refusal";
  /** True if the handler has failed, or has refused for now, so that trying again may help. */
  temporary?: boolean;
  /**
   * What a page can switch on: the application's own code, or `refused`, `forbidden`, `unauthorized`, `not_found`,
   * `unknown_event`, `invalid_data`, `too_large`, `too_many_channels`, `key_reused`, `map_full`, `rate_limited`, `internal` or
   * `unavailable`.
   */
  code?: string;
  /** What the application has added with `Refusal::with_data`. */
  data?: any;
  /** The HTTP status of a refused sign-in or load. */
  status?: number;
}

/** The types are those of messages and of fleeting messages, each as they come in and go out. */
export interface Client<In = Incoming, Out = Outgoing, Fleeting = In, FleetingOut = Out> {
  /**
   * Subscribes to a channel, such as "/project/7". "@me" is the topic of the client's own user. The channel comes back
   * by itself after a lost connection and after an expired session. The type argument is the channel's `Table`.
   *
   * If its guard keeps failing for 3 s, `onError` gets a temporary `Refusal`, and the channel's calls reject with it until
   * the guard decides. The client keeps asking.
   *
   * A raw route needs a `Builder::authorize` that covers it. There, each subscription runs the server's `authenticate`
   * again, and the claims that it returns replace those of the session.
   *
   * If authentication fails, the client reconnects once with its latest token. If the node does not answer
   * within 30 s, the client calls the channel's `onError` and retries with a longer timeout.
   */
  subscribe<ChannelIn = In, ChannelOut = Out>(
    topic: Topic<ChannelIn>,
    options?: ChannelOptions<ChannelIn, ChannelIn, PersonOf<ChannelIn>>,
  ): Channel<ChannelIn, ChannelOut, ChannelOut, PersonOf<ChannelIn>>;
  /** Does the same, with a type of their own for fleeting messages. */
  subscribe<ChannelIn, ChannelOut, ChannelFleeting>(
    topic: Topic<ChannelIn>,
    options?: ChannelOptions<ChannelIn, ChannelFleeting>,
  ): Channel<ChannelIn, ChannelOut, ChannelFleeting>;
  /**
   * Loads the state of a channel that has a `map` or a `load`, and follows it. `T` is the channel's `Table`.
   *
   * A map is an object with its entries, and its version counts its changes on this page. It needs reducers only for pending changes. With a
   * `load`, the reducers get each change in the order of the versions. If one is missing, the client loads again.
   */
  follow<Value = any, T = TableIn<Value>>(
    topic: Topic<T>,
    reducers?: Reducers<StateOf<Value, T>, T> | null,
    options?: StateOptions<StateOf<Value, T>>,
  ): LiveState<StateOf<Value, T>, T>;
  /** Follows a text stream that the server has added with `Channel::stream`: its text so far, and each later start. */
  stream<T = unknown, Name extends StreamName<T> = StreamName<T>>(
    topic: Topic<T>,
    name: Name,
    options?: StreamOptions<StreamPart<T, Name>>,
  ): LiveStream<StreamPart<T, Name>>;
  /** Adds a callback for what happens from now on, beside that of the option. Returns a function that removes it. */
  on<Event extends keyof Events>(event: Event, listener: NonNullable<Events<In, Fleeting>[Event]>): () => void;
  /**
   * For raw routes. With an `App`, use a channel's `call`.
   *
   * Sends a message to the handler of the path, and retries until it is acknowledged. Messages that the
   * handler publishes in response appear only once. Resolves when the message is stored. Rejects if the node
   * refuses the message, if the message is too long, or if the client is closed or becomes another user.
   *
   * A client's pushes and questions to raw routes keep one order, so this one waits while an earlier one waits for its
   * channel. Calls to an `App` keep their order only within each channel.
   */
  push(message: Out): Promise<Acknowledged>;
  /**
   * For raw routes. With an `App`, use a channel's `call`.
   *
   * Sends a message to the handler as `push` does, and resolves with what the handler answers: text, bytes, or
   * `undefined` if it has accepted the message and answered nothing.
   *
   * Rejects with a `Refusal` if the handler refuses the message, or if a filter or a limit does. Rejects with a
   * `TimeoutError` if no answer comes within `timeout` ms, by default 30,000 plus one second per 4 KB sent. Then the
   * message may have been handled. The default does not run while a long transfer holds up the line, but `timeout` does.
   */
  ask<Answer = In>(message: Out, options?: { timeout?: number }): Promise<Unguessed<Answer> | undefined>;
  /**
   * For raw routes. With an `App`, use a channel's `callEphemeral`.
   *
   * Sends an ephemeral message, such as a typing indicator, to the handler of the path. The message is
   * neither stored nor sent again, and is dropped if the handler is busy. Returns whether there is a
   * connection. Throws if the message is too long.
   */
  pushFleeting(message: FleetingOut): boolean;
  /**
   * Reads a page of the topic's history: at most `limit` messages (1 to 1,000, by default 50). Returns the
   * newest page, unless `before` is the `start` of another page. Each message arrives once, on a page or
   * through `onMessage`, with no gap between the two. After the state `expired`, start again from the newest
   * page.
   */
  history(options?: { limit?: number; before?: string }): Promise<History<In>>;
  /**
   * Connects again at once, as whoever is signed in now: by `token`, `parameters` and the browser's cookies. It
   * works in every state, unless `close` was called. For the same user the session continues, and no message is lost.
   * For another one, see `onUser`. Resolves when the client is connected, or has failed to connect.
   *
   * Pass `forget` after a sign-out: it drops the user's pushes, session and all tabs' storage at once, also without a connection.
   *
   * Pushes made after this call wait for the connection. If only a later `renew` connects, no node has said whose they
   * were. They are sent if the user is the same before and after, and the node takes the token or parameters of that
   * time for this user's. A cookie of that time cannot be checked, so always pass `forget` after a sign-out.
   *
   * It also retries refused channels. While the client is `unauthorized`, calls wait for the previous user. They fail
   * if another user signs in. A rejected call that had reached a node may still run, as its original user's.
   */
  renew(options?: { forget?: boolean }): Promise<void>;
  /**
   * Replaces the list `watch`. The client connects again for that, and `onPresence` is then called
   * with those of these people who are in the topic.
   */
  watch(people: string[]): Promise<void>;
  /** Ends the session. Pushes that are not acknowledged are rejected, but go out if it is connected. */
  close(): void;
  readonly state: State;
  /** The transport of the current connection, or of the current attempt. */
  readonly transport: Transport;
  /** The URL of the current connection, or of the last one. Before the first, it is that of the current attempt. */
  readonly url: string;
  /** The session's id. Keep it secret: with it, the same user can take the session over. */
  readonly session: string | null;
  /** The id of the current node, or of the last one. */
  readonly node: string | null;
  /** How many live nodes the cluster had when the client last heard of it. Null if the node has not said so. */
  readonly nodes: number | null;
  /** Why the client is not connected. Null while it is, and until an attempt has failed. */
  readonly error: Failure | null;
  /**
   * A key that stands for the user and shows no name. It is "" for a guest, and null until a node names a user. It is
   * an HMAC of the user's name, with a key derived from the cluster's secret, or from the cluster's name if no secret
   * is set.
   */
  readonly user: string | null;
  /** How many pushes are not acknowledged. */
  readonly pending: number;
  /** The people in the topic, as last passed to `onPresence`, or null. */
  readonly presence: Presence | null;
}

/** Where a push is stored: in the memory of one node, in that of several nodes, or on a disk. */
export type Level = "local" | "replicated" | "disk";

/**
 * How a client is connected: a WebSocket, an event stream that `fetch` reads, or long polls. With the
 * last two, the client pushes by POST. The guarantees are the same.
 */
export type Transport = "websocket" | "sse" | "long-polling";

/** Text, bytes, or any value that JSON can express. The handler receives such a value as JSON text. */
export type Outgoing = string | ArrayBuffer | ArrayBufferView | object | number | bigint | boolean | null;

/** A type that the compiler takes from the caller's type argument only. */
type Unguessed<T> = [T][T extends unknown ? 0 : never];

/** What a message is without the option `json`. */
export type Incoming = string | Uint8Array;

export interface Info {
  /** The id of the message, which is the same for all clients. */
  id: string;
  /** The topic of the message, or `~` and the session's id if the message was sent to this client alone. */
  topic: string;
  /**
   * What caused the message. Two messages with the same cause are one message that was published twice:
   * only the first is delivered.
   */
  cause?: string;
  /**
   * The message's place in its topic's history. Messages from different nodes can arrive in different orders. Sorted by
   * this text with `<`, all clients have that of the history.
   */
  order: string;
  /** True if a channel delivers the message as a part of its history. */
  history?: boolean;
}

/** What a listener of `on` learns about an event. */
export interface EventInfo extends Partial<Info>, FleetingInfo {
  topic: string;
  /** The id of a stored event, which is the same for all clients. A fleeting event has none. */
  id?: string;
  /** The version of the shared state, if the event is a change. */
  version?: number;
}

// These types name `T` only before an `extends`. Otherwise a raw `Channel<Task>` would no longer fit `Channel<unknown>`.
// The first test rules out `any`.
type IsTable<T> = [T & 1] extends [0]
  ? false
  : [T] extends [{ calls: object } | { events: object } | { queries: object }]
    ? true
    : false;
type CallsOf<T> =
  IsTable<T> extends true ? ([T] extends [{ calls: infer Calls }] ? Calls : {}) : Record<string, (data?: any) => any>;
type EventsOf<T> = IsTable<T> extends true ? ([T] extends [{ events: infer Named }] ? Named : {}) : Record<string, any>;
type QueriesOf<T> =
  IsTable<T> extends true ? ([T] extends [{ queries: infer All }] ? All : {}) : Record<string, (data?: any) => any>;

/** The names of a table's queries, and the data and the answer of one. */
export type QueryName<T> = keyof QueriesOf<T> & string;
export type QueryData<T, Name extends QueryName<T>> = DataArguments<QueriesOf<T>[Name]>;
export type QueryAnswer<T, Name extends QueryName<T>> = AnswerOf<QueriesOf<T>[Name]>;

type QuestionsOf<T> =
  IsTable<T> extends true
    ? [T] extends [{ questions: infer All }]
      ? All
      : {}
    : Record<string, (data: any) => unknown>;
type StreamsOf<T> =
  IsTable<T> extends true ? ([T] extends [{ streams: infer All }] ? All : {}) : Record<string, unknown>;

/** The names of a table's questions, and the data and the answer of one. */
export type QuestionName<T> = keyof QuestionsOf<T> & string;
export type QuestionData<T, Name extends QuestionName<T>> = DataArguments<QuestionsOf<T>[Name]>[0];
export type QuestionAnswer<T, Name extends QuestionName<T>> = Awaited<ReplyTo<QuestionsOf<T>[Name]>>;

/** The names of a table's streams, and the type of one's parts that are JSON. */
export type StreamName<T> = keyof StreamsOf<T> & string;
export type StreamPart<T, Name extends StreamName<T>> = StreamsOf<T>[Name];

/** A shared state takes its table as its only type argument, as its second one, or from its topic. */
export type TableIn<Value> = [Value & 1] extends [0] ? unknown : [Value] extends [StateTable] ? Value : unknown;
export type StateOf<Value, T> = [T] extends [StateTable]
  ? [Value & 1] extends [0]
    ? T["state"]
    : [Value] extends [StateTable]
      ? T["state"]
      : [Value] extends [T["state"]]
        ? Value
        : T["state"]
  : Value;
type StateTable = { calls: object; events: object; state: unknown };

/** An entry of a channel's presence: the `person` of its table, or else `Person`. */
export type PersonOf<T> =
  IsTable<T> extends true ? ([T] extends [{ person: infer Who extends Person }] ? Who : Person) : Person;

/** The names of a table's calls, and those of its events. */
export type CallName<T> = keyof CallsOf<T> & string;
export type EventName<T> = keyof EventsOf<T> & string;

/** The data of a call as a list of arguments, so that a call without data needs none. */
type DataArguments<Call> = Call extends (...data: infer Data) => unknown
  ? Data extends []
    ? [data?: null]
    : Data
  : never;
type CallArguments<Call> = [...DataArguments<Call>, options?: CallOptions];
type AnswerOf<Call> = Call extends (...data: any) => infer Answer ? VoidAsNull<Awaited<Answer>> : never;
type ChangeAnswer<T, Answer> = [T] extends [{ state: unknown }] ? WithoutVersion<Answer> : Answer;
type WithoutVersion<Answer> = Answer extends { version: number; data: infer Data } ? Data : Answer;
type VoidAsNull<Value> = Value extends void ? null : Value;

/** Hears one kind of event. Its channel waits for a promise that it returns. If it throws, `onError` gets the error. */
export type EventListener<Data> = (data: Data, info: EventInfo) => unknown;

/** Listeners by the name of their event. */
export type EventListeners<T = unknown> = { [Name in EventName<T>]?: EventListener<EventsOf<T>[Name]> };

/** A stored event. Its `name` tells the compiler the type of its `data`. A change of a shared state has a `version`. */
export type StoredEvent<T = unknown> = {
  [Name in EventName<T>]: { name: Name; data: EventsOf<T>[Name]; id: string; order: string; version?: number };
}[EventName<T>];

export interface Acknowledged {
  key: string;
  level: Level;
  /** How many nodes have stored it. */
  nodes: number;
}

export interface Failed {
  key: string;
  /** Undefined if the push may be another user's. */
  message: Outgoing;
  /** How often the push was sent again. */
  attempts: number;
  /** Why the client gave up on the push. Absent while the client is still retrying. */
  error?: Error;
}

export interface Gap {
  topic: string;
  /**
   * The client's last position, and the one that it continues from, as position tokens. Some of the messages
   * between them are lost. Both are empty if the client has found the gap itself.
   */
  from: string;
  to: string;
}

/** The error of a call or a question that was not answered in time. */
export class TimeoutError extends Error {
  name: "TimeoutError";
}

/** The error of a connection that was refused or has ended. */
export class ConnectionError extends Error {
  constructor(message: string, facts?: { status?: number; code?: number });
  name: "ConnectionError";
  /** The HTTP status, such as 401, 403 or 404, if a node has refused the client. */
  status?: number;
  /** The close code, if a node has ended the session. */
  code?: number;
}

/** Some older messages of the topic, the oldest first. */
export interface History<In = Incoming> {
  messages: (Info & { message: In })[];
  /** The position before these messages, at which the next older page ends. */
  start: string;
  /** What is older than this page: `kept` messages, messages that were `dropped`, or `none`. */
  older: "kept" | "dropped" | "none";
  /** True if messages are missing among these. `onError` then gets an error with the code "gap". */
  hasGap: boolean;
}

/** Some older events of a channel, the oldest first. */
export interface ChannelHistory<In = Incoming> extends History<In> {
  events: StoredEvent<In>[];
}

/** Someone who is in the topic. For exact types, declare `person` in the channel's `Table`. */
export interface Person {
  /** The principal, if the application has authenticated the person. */
  principal?: string;
  /** An opaque name for an unauthenticated person. It stays the same while the session lasts. */
  guest?: string;
  /** The attributes that the application shares. Absent if there are none. */
  attributes?: Record<string, any>;
}

/** What is known of a fleeting message. */
export interface FleetingInfo {
  topic: string;
  /** Who has sent it, if a handler has passed it on by `emit_to_others` or `broadcast_fleeting`, and the topic shares its presence. */
  from?: Person;
}

/** The people who are present in a topic. */
export interface Presence<Who = Person> {
  topic: string;
  /** How many people are there. Someone with several windows counts once. */
  count: number;
  /** The people who are present, or null if there are too many to list. */
  people: Who[] | null;
}

/**
 * The state of the connection.
 *
 * - `connecting`: the client makes its first connection.
 * - `connected`: the node has accepted the client.
 * - `reconnecting`: the connection is lost, and the client makes another one.
 * - `offline`: the same, and the browser reports that there is no network.
 * - `expired`: the client was away for too long and has a new session. It misses what was published to its path
 *   meanwhile. With `onMessage`, that is also reported as a gap, unless the client has both `onState` and `onGap`.
 *   Its channels come back by themselves.
 * - `unauthorized`: a node answers with 401, so the user must sign in again. The client keeps trying, and `renew`
 *   tries at once. A ticket that is valid only once has the same effect where no WebSocket gets through.
 * - `superseded`: another connection took the session over, and this client begins a new one.
 * - `closed`: `close` was called, or the node ended the session. In the second case, `renew` connects again.
 */
export type State =
  "connecting" | "connected" | "reconnecting" | "offline" | "unauthorized" | "expired" | "superseded" | "closed";

export interface PostmanOptions<In = Incoming, Out = Outgoing, Fleeting = In> {
  /**
   * If true, each text is read as JSON, and each string is sent as JSON: on the client's path and in all channels.
   * A text that is not JSON goes to `onError`. Bytes stay bytes.
   */
  json?: boolean;
  /**
   * For raw routes. With an `App`, use a channel's `on`.
   *
   * Called for each message. The message is acknowledged, and the next one is delivered, once this has
   * returned or its promise is settled. If it throws, the message counts as delivered, and `onError` gets
   * the error and the message.
   */
  onMessage?(message: In, info: Info): void | Promise<unknown>;
  /**
   * Answers a question that the application on the node asks with `Session::ask`. The return value, or the
   * value of a returned promise, is the answer. If this throws, the question is refused, with the error's
   * message as the reason. Later messages do not wait for the answer. Without this callback, questions arrive
   * as ordinary messages and stay unanswered.
   */
  onQuestion?(question: In): Out | void | Promise<Out | void>;
  /**
   * For raw routes. With an `App`, use a channel's `on`.
   *
   * Called for each fleeting message, such as a typing indicator, as soon as it arrives. It has no id, and may
   * overtake other messages.
   */
  onFleeting?(message: Fleeting, info: FleetingInfo): void;
  /**
   * Called when this client may have missed messages, for example because a limit was reached, or because all nodes
   * have restarted. Also called when the node cannot tell whether messages were lost. This can happen after a topic's
   * entire history has expired, because nodes remember only the last 4,096 expired topics.
   *
   * Without this, `onError` gets an error with the `code` "gap" and the `topic`.
   */
  onGap?(gap: Gap): void;
  /**
   * Called with the people in the topic, initially and after each change, if the application enables
   * `Builder::share_presence`. `joined` and `left` are the changes since the last call that had a list.
   */
  onPresence?(presence: Presence & { joined: Person[]; left: Person[] }): void;
  /**
   * Restricts `onPresence` to these principals, such as the user's contacts: at most 100, and at most 4,096
   * characters as JSON. `onPresence` then lists and counts those of them who are in the topic, however many
   * other people are there. Defaults to everybody.
   */
  watch?: string[];
  /** Called when the session continues on another node. */
  onMove?(move: { from: string; to: string }): void;
  /** Called with the number of live nodes, at first and after each change. */
  onNodes?(count: number): void;
  /**
   * Called when the client has become another user, with an opaque key that is "" for a guest, or with null for
   * `renew({ forget: true })`. Clear what the page shows: the pushes of the user before are rejected, and the channels
   * begin again.
   */
  onUser?(user: string | null): void;
  /** Called when the state changes. `why` says why the client is not connected. For a sign-in that an `App` refuses, it is a `Refusal`. */
  onState?(state: State, why?: Failure): void;
  /** Called when a push is stored. */
  onAckSuccess?(acknowledged: Acknowledged & { message: Outgoing }): void;
  /** Called when a push was not acknowledged in time and is sent again, and when the client gives it up. */
  onAckFailed?(failed: Failed): void;
  /**
   * Called for all other errors: a callback threw, the node has no route for the path, or the handler has failed
   * for a push, which is then the `message`. So is a call or a change that an earlier page has stored, if it fails.
   * Without this, errors go to the console. If there is no `onState`, the reason for which a node ended the session is
   * such an error, too. So is each cause for which attempts to connect keep failing, once.
   */
  onError?(error: any, message?: string | Uint8Array): void;
  /**
   * How long the client waits for an acknowledgement before it sends a push again, in ms. Doubles each time, up to a
   * minute. A long push gets a second more for each 4 KB. If the node was silent for the whole interval, the client
   * also reconnects. The interval begins again while a long transfer holds up the line. Defaults to 5000.
   */
  ackInterval?: number;
  /**
   * By default, the browser asks the user before it unloads a page with calls or pushes that are neither acknowledged
   * nor saved by `persist`. If true, it does not ask, and those are lost without a sign.
   */
  loseCallsOnUnload?: boolean;
}

export interface Options<In = Incoming, Out = Outgoing, Fleeting = In> extends PostmanOptions<In, Out, Fleeting> {
  /**
   * A name under which the browser keeps the session and the pushes that are not acknowledged (in
   * localStorage and IndexedDB), so that the page continues its session when it is loaded again. A new tab
   * beside an open one starts fresh. Any open page of the same user sends the pushes that a closed one has left. What
   * one user has stored is never sent for another. By default nothing is kept.
   *
   * If the Back button restores a page whose session another page has continued, the page gets a new session and `onGap`.
   * Its pushes that the other page has taken over are rejected here, and sent there.
   *
   * After a reload, the client waits up to 3 s for the page to subscribe to each saved channel again. That channel's
   * messages wait meanwhile, and other channels go on.
   * A page that subscribes later gets the missed events from the history, or `onGap`. A requested `history` and a last
   * value are delivered again after each reload.
   *
   * Calls that another page takes over keep their order in each channel. `close` leaves them for the next client.
   */
  persist?: string;
  /**
   * The transports to use, the best first. The client tries the next one when it reaches none of the URLs by the
   * current one, and returns to a better one as soon as that gets through. It skips those that the browser lacks.
   * Over HTTP/1.1, more than four tabs with "sse" or "long-polling" poll in turns, which can delay messages by a
   * second or two. Defaults to `["websocket", "sse", "long-polling"]`.
   *
   * The client also tries the next transport if connections repeatedly drop within 3 s. While on a fallback, it
   * retries the better transports at intervals growing from 1 s to 5 minutes.
   *
   * Browsers hide why a WebSocket was refused. With only "websocket", the client asks for the reason by a GET.
   */
  transports?: Transport[];
  /**
   * Whether the client goes to the other nodes of the cluster when its own URLs fail. Nodes name their public URLs, and
   * the client keeps its path and its parameters. It leaves a node that does not recognize its user, and joins no other
   * cluster. With false, it also ignores where a draining node sends it. Defaults to true.
   */
  discover?: boolean;
  /**
   * Whether requests to nodes of another origin send cookies, as in `fetch`. WebSockets always do.
   * Defaults to "same-origin". Use "include" if users sign in by cookie, and with `Builder::browser_cookies`.
   * The nodes must then name the page's origin in `Builder::allow_origin`: "*" is not enough.
   * A page on a loopback address also sends them to the nodes that it discovers there.
   */
  credentials?: "omit" | "same-origin" | "include";
  /**
   * The user's token, which the sign-in gets as `Authorization: Bearer`. It enters no URL and no storage. It serves
   * many requests, so it must be valid more than once. With a token, the client is never a guest: if the sign-in names
   * no user, the state becomes `unauthorized`. Null, undefined and "" mean no token.
   *
   * A function is called again before its token expires, after `renew`, when a node refuses or closes the connection, and
   * at pauses of up to 30 s while none can be reached. If it fails, `onError` gets the error, and the client
   * tries again. It is called again every 10 s until a call answers. Meanwhile it uses the last token, until that expires or is refused, or you call `renew`. So return null
   * for a user who has signed out.
   *
   * Requests to another origin need preflights. A page that is left sends its last calls by its WebSocket, or else by
   * `fetch` with `keepalive`, which older browsers may abort.
   */
  token?: string | null | undefined | (() => string | null | undefined | PromiseLike<string | null | undefined>);
  /**
   * Called before each connection. The client adds what it returns to the query of the URL, which proxies may log. It
   * may return a promise. A failure or a timeout is handled as for `token`.
   */
  parameters?(): Record<string, string> | Promise<Record<string, string>>;
}

/**
 * The state of a channel. A lost connection does not change it, because the session goes on.
 *
 * - `subscribing`: the node has not accepted it yet, or not yet for a new session.
 * - `subscribed`: its history was delivered, and live messages follow.
 * - `refused`: a guard has refused it, or the application has removed the user. It asks again after `renew`, after
 *   the application has rechecked the user, after an expired session, and for another user. It does not if the page
 *   has subscribed to its topic again since.
 * - `closed`: `unsubscribe` was called, or the client is closed.
 *
 * A channel also becomes `refused` when `Session::leave`, `Topic::remove`, `Topic::close` or an operator ends it.
 */
export type ChannelState = "subscribing" | "subscribed" | "refused" | "closed";

export interface ChannelOptions<In = Incoming, Fleeting = In, Who = Person> extends Pick<
  PostmanOptions<In, Outgoing, Fleeting>,
  "onMessage" | "onFleeting" | "onGap"
> {
  /**
   * How many of the topic's older events the listeners get before the live ones, up to 1,000 and 512 KiB. Without it, the channel
   * begins now, or with `persist` where the last page load has stopped.
   */
  history?: number;
  /**
   * Called with the people in the channel, initially and after each change, if the channel has presence. `joined` and
   * `left` are the changes since the last call that had a list.
   */
  onPresence?(presence: Presence<Who> & { joined: Who[]; left: Who[] }): void;
  /** Called when the state changes. `why` says why the channel was refused or closed. */
  onState?(state: ChannelState, why?: Failure): void;
  /**
   * Called for the channel's errors, in place of the client's `onError`. Without `onState`, a refusal is one. If a
   * push has failed, `pushed` is its message, unless that is larger than 64 KiB. If the channel is already closed,
   * the client's `onError` is called instead.
   */
  onError?(error: any, pushed?: string | Uint8Array): void;
}

/** What a page shows of a shared state. The first three fields are undefined unless the status is `ready`. */
export interface StateView<Value> {
  /** The state with this page's changes that are not confirmed yet. */
  readonly state: Value | undefined;
  /** The state as the database had it at `version`. */
  readonly confirmed: Value | undefined;
  readonly version: number | undefined;
  /** It stays `ready` while the client is offline or loads again. For another user, it begins with `loading`. */
  readonly status: "loading" | "ready" | "refused" | "closed";
  /** Why the state was refused or closed, or why loading it fails for now. */
  readonly error: Failure | null;
  /**
   * True if the state is the window of a list to which `older` may add rows. It is false while the window has its limit
   * of 5,000 rows, and from a refused page until the next connection.
   */
  readonly hasOlder?: boolean;
  /** True while the state is one that `keepFor` has kept, and no node has confirmed or replaced it yet. */
  readonly stale?: boolean;
}

/** Returns the state after a change, and leaves its argument as it is. A change is `pending` until the server has confirmed it. */
export type Reducer<Value, Change> = (state: Value, change: Change, info: { pending: boolean }) => Value;

/** What the reducer of a name gets: the data of the call while it is pending, and the data of the event once it is confirmed. */
type ChangeData<T, Name> =
  | (Name extends keyof EventsOf<T> ? EventsOf<T>[Name] : never)
  | (Name extends keyof CallsOf<T> ? VoidAsNull<DataArguments<CallsOf<T>[Name]>[0]> : never);

/**
 * Reducers by name. That of a call shows the page's own change until it is confirmed. That of an event applies a
 * confirmed change. If a confirmed change has no reducer, the client loads the state again.
 */
export type Reducers<Value, T = unknown> = {
  [Name in EventName<T> | CallName<T>]?: Reducer<Value, ChangeData<T, Name>>;
};

export interface StateOptions<Value> {
  /**
   * How many of the newest rows of a list this follower wants, and the default of `older` and `shrink`. Defaults to 50.
   * Followers that share a copy all get the most rows that any of them wants. After deletions, older rows fill the window.
   */
  rows?: number;
  /**
   * For how many ms the client keeps the state in memory after this follower has closed. The next follower of the topic
   * then shows it at once, also offline. Another user or a recheck drops it. Defaults to 0.
   */
  keepFor?: number;
  /** Called with each new view. */
  onChange?(view: StateView<Value>): void;
  /** Called if listeners may have missed events. Without this, that is an error. The state itself misses nothing. */
  onGap?(gap: Gap): void;
  /** Called for the state's errors, in place of the client's `onError`. */
  onError?(error: any): void;
}

/** A topic's state, which follows the application's database by a table of reducers. `T` is the channel's `Table`. */
export interface LiveState<Value, T = unknown> extends Calling<T>, Listening<T> {
  readonly view: StateView<Value>;
  /** Short for `view.state`. */
  readonly state: Value | undefined;
  /** Resolves once the state is first loaded with its `rows`, or `close` is called. Rejects if it is refused. */
  readonly ready: Promise<void>;
  /**
   * Calls a handler that changes the state, and shows the change at once if `name` has a reducer. Resolves with the new
   * version and the handler's answer. If the handler has changed nothing, the change is taken back, and the version is
   * that of the copy, or 0 before its first load.
   *
   * A change waits while the client is offline. With `persist`, a later or another page of the same user sends it too.
   * If it rejects as `call` does, it is taken back. If it was committed all the same, it reappears.
   */
  change<Name extends CallName<T>>(
    name: Name,
    ...rest: CallArguments<CallsOf<T>[Name]>
  ): Promise<{ version: number; data: ChangeAnswer<T, AnswerOf<CallsOf<T>[Name]>> }>;
  /**
   * Adds older rows to the window of a list, and resolves once the state has them. Calls meanwhile share that page. It
   * waits while the client is offline. Rejects if the page cannot be loaded, or if the window has its limit of 5,000 rows.
   */
  older(rows?: number): Promise<void>;
  /** Keeps only so many of the newest rows of a list, and those that its other followers want. */
  shrink(rows?: number): void;
  /** Stops following the state. Rows that only this follower wanted leave the window. */
  close(): void;
}

/** The latest text of a stream. `Part` is the type of what its writer passes to `append_json`. */
export interface StreamView<Part = unknown> {
  /** The id that its writer has. It changes with each start, and is null without one. */
  readonly id: string | null;
  /** The whole text so far. */
  readonly text: string;
  /** The parts that are JSON, in their order. */
  readonly data: readonly Part[];
  /**
   * It is `idle` if the stream was never started, or has expired. A stream that has `failed` may go on if its writer's node
   * was only cut off. One that is `refused` or `closed` shows nothing.
   */
  readonly status: "loading" | "idle" | "writing" | "finished" | "stopped" | "failed" | "refused" | "closed";
  /** Why it was refused or closed, or has failed. In the last case, the code is `failed`. */
  readonly error: Failure | null;
}

export interface StreamOptions<Part = unknown> {
  /** Called with each new view. */
  onChange?(view: StreamView<Part>): void;
  /** Called for the stream's errors, in place of the client's `onError`. Without `onChange`, a refusal is one. */
  onError?(error: any): void;
}

export interface LiveStream<Part = unknown> {
  readonly view: StreamView<Part>;
  /** Stops the stream that `view` shows. Resolves with false if it had ended. Rejects if the user may only read. */
  stop(): Promise<boolean>;
  /** Stops following the stream, which goes on. */
  close(): void;
}

/** The callbacks that `on` adds, by event. */
export interface Events<In = Incoming, Fleeting = In> {
  message: PostmanOptions<In>["onMessage"];
  state: PostmanOptions["onState"];
  error: PostmanOptions["onError"];
  gap: PostmanOptions["onGap"];
  presence: PostmanOptions["onPresence"];
  fleeting: PostmanOptions<In, Outgoing, Fleeting>["onFleeting"];
  move: PostmanOptions["onMove"];
  user: PostmanOptions["onUser"];
  nodes: PostmanOptions["onNodes"];
}

/** A client on the connection of a stock atmosphere.js. */
export interface Plugged {
  push(message: Outgoing): Promise<Acknowledged>;
  ask(message: Outgoing, options?: { timeout?: number }): Promise<string | Uint8Array | undefined>;
  pushFleeting(message: Outgoing): boolean;
  close(): Promise<void>;
  readonly pending: number;
}

/**
 * Subscribes with atmosphere.js 2.3, 3, 4 or 5, with the given `request`. Without `options.onMessage`, messages go to
 * the request's `onMessage`, or in version 5 to `handlers.message`. This script makes the connections in place of
 * atmosphere.js.
 *
 * It sends `request.headers` and `authToken` as query parameters, and ignores the request's reconnect
 * settings. It still calls the request's `onOpen`, `onMessage`, `onReconnect`, `onReopen` and `onClose`.
 */
export function plug(
  atmosphere: unknown,
  request: object,
  options?: PostmanOptions & Pick<Options, "persist" | "discover"> & { handlers?: object },
): Plugged;

/** The version of the protocol. */
export const version: number;

declare const exosphere: {
  connect: typeof connect;
  plug: typeof plug;
  version: number;
  ConnectionError: typeof ConnectionError;
  Refusal: typeof Refusal;
  TimeoutError: typeof TimeoutError;
};
export default exosphere;
export as namespace exosphere;
