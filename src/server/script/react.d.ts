// Type declarations for `exosphere/react`.

import type { ReactElement, ReactNode } from "react";
import type {
  Calling,
  Channel,
  ChannelOptions,
  ChannelState,
  Client,
  EventListeners,
  Failure,
  Incoming,
  Info,
  LiveState,
  Options,
  Outgoing,
  Person,
  PersonOf,
  Presence,
  Query,
  QueryAnswer,
  QueryData,
  QueryName,
  QuestionAnswer,
  QuestionData,
  QuestionName,
  Reducers,
  State,
  StateOf,
  StateView,
  StoredEvent,
  StreamName,
  StreamPart,
  StreamView,
  TableIn,
  Topic,
} from "./exosphere.js";

/**
 * Gives the components below it one client. With `url`, it connects once it is mounted, and closes the client when it
 * is unmounted or when `url` or a setting changes. Callbacks and `watch` in `options` may change freely, or come later.
 * Without a `url`, it waits for one. With `client`, you own it.
 */
export function ExosphereProvider(props: {
  url?: string | string[] | null;
  options?: Options<any, any>;
  client?: Client<any, any> | null;
  /**
   * The id of the signed-in user, or null or undefined for nobody. From the first render with another one, no hook
   * returns anything of the user before, and the client connects again with the current credentials.
   */
  user?: string | number | bigint | null | undefined;
  children?: ReactNode;
}): ReactElement;

/** Returns the provider's client. It is null on a server, in the first render, and in the first one for another `user`. */
export function useClient<In = Incoming, Out = Outgoing>(): Client<In, Out> | null;

/** Returns the state of the connection. Show your sign-in form while it is `unauthorized`. */
export function useConnection(): State;

/** The functions belong to the topic and the user of their render: they send there, or reject. */
export interface UsedChannel<In = Incoming, Out = Outgoing, FleetingOut = Out>
  extends Calling<In>, Pick<Channel<In, Out, FleetingOut>, "push" | "ask" | "pushFleeting"> {
  state: ChannelState;
  /** Why the channel was refused or closed. */
  error: Failure | null;
  /** The last stored events, in the order of the channel's history. So one that arrives late can appear before others. */
  events: StoredEvent<In>[];
  /** The last messages of a raw route, in the same order. */
  messages: (Info & { message: In })[];
  /**
   * True once these lists may lack something in between. With the option `history`, a gap lets them begin again with
   * the history, so this is true only if that has a gap itself.
   */
  hasGap: boolean;
}

/** How `useChannel` pages back through the channel's history. */
export interface OlderEvents {
  /** Puts older events before `events`, 50 by default. The list then has room for `keep` new ones. */
  older(count?: number): Promise<void>;
  /** Whether `older` may find more. */
  hasOlder: boolean;
}

export interface UseChannelOptions<In = Incoming, Fleeting = In, Who = Person> extends ChannelOptions<
  In,
  Fleeting,
  Who
> {
  /** Listeners by the name of their event. They may be other functions in each render. */
  on?: EventListeners<In>;
  /** How many events and messages the result has: by default 100 or `history`, and none if there is `onMessage`. */
  keep?: number;
}

export interface UseStateOptions<T = unknown> {
  /** Listeners by the name of their event. They may be other functions in each render. */
  on?: EventListeners<T>;
  /** Called if listeners may have missed events. Without this, that is an error. The state itself misses nothing. */
  onGap?(gap: import("./exosphere.js").Gap): void;
  /** How many of the newest rows of a list this hook wants. Defaults to 50. */
  rows?: number;
  /** For how many ms the state outlives its component, so that the next one shows it at once, also offline. Defaults to 0. */
  keepFor?: number;
}

/**
 * Subscribes to a channel while the component is mounted, unless `topic` is null or undefined. A new callback does not
 * subscribe again. The type argument is the channel's `Table`.
 *
 * A component hidden by React's `<Activity>` unsubscribes but keeps its `events`. When shown again, it receives the
 * missed events, or `onGap` reports their loss.
 */
export function useChannel<In = Incoming, Out = Outgoing>(
  topic: Topic<In> | null | undefined,
  options?: UseChannelOptions<In, In, PersonOf<In>>,
): UsedChannel<In, Out> & OlderEvents;
/** Does the same, with a type of their own for fleeting messages. */
export function useChannel<In, Out, Fleeting>(
  topic: Topic<In> | null | undefined,
  options?: UseChannelOptions<In, Fleeting>,
): UsedChannel<In, Out, Fleeting> & OlderEvents;

/** Returns who is in a channel, or null while that is unknown. The type argument is the channel's `Table`. */
export function usePresence<T = unknown>(topic: Topic<T> | null | undefined): Presence<PersonOf<T>> | null;

export interface UsedQuery<Answer> {
  /** The latest answer. It stays while the query runs again with other data, but not for another topic or user. */
  answer: Answer | undefined;
  /** Why the latest run has failed. It runs again when the client has reconnected. */
  error: Failure | null;
  isLoading: boolean;
  /** Runs the query again. A run that is under way finishes first. */
  reload(): void;
}

/**
 * Runs a query of what `useChannel` or `useSharedState` has returned, unless that is null or undefined. If the JSON of
 * `data` changes, the hook aborts the query, and runs it again.
 */
export function useQuery<T, Name extends QueryName<T>>(
  channel: { query: Query<T> } | null | undefined,
  name: Name,
  ...data: QueryData<T, Name>
): UsedQuery<QueryAnswer<T, Name>>;

/**
 * Loads a channel's state and follows it while the component is mounted, unless `topic` is null or undefined. `T` is
 * the channel's `Table`. A reducer returns a new state, and may be another function in each render. Hooks of one topic
 * share one copy if their reducers are the same functions. That copy has the most `rows` that any of them wants. The
 * functions belong to the topic and the user of their render.
 */
export function useSharedState<Value = any, T = TableIn<Value>>(
  topic: Topic<T> | null | undefined,
  reducers?: Reducers<StateOf<Value, T>, T> | null,
  options?: UseStateOptions<T>,
): StateView<StateOf<Value, T>> & Pick<LiveState<StateOf<Value, T>, T>, keyof Calling | "change" | "older" | "shrink">;

export interface UsedStream<Part = unknown> extends StreamView<Part> {
  /** Stops the stream that is shown. Resolves with false if it had ended. Rejects if the user may only read. */
  stop(): Promise<boolean>;
}

/** Follows a text stream of a channel while the component is mounted, unless `topic` is null or undefined. */
export function useStream<T = unknown, Name extends StreamName<T> = StreamName<T>>(
  topic: Topic<T> | null | undefined,
  name: Name,
): UsedStream<StreamPart<T, Name>>;

/** A question of the server that waits for this page. */
export interface OpenQuestion<Data = any, Answer = unknown> {
  /** It is the same if the asking handler runs again. */
  readonly id: string;
  readonly data: Data;
  answer(answer: Answer): void;
  /** The server gets `AskError::Refused` with this reason. */
  refuse(reason: string): void;
}

/**
 * Takes the server's questions of one name while the component is mounted, and returns the oldest open one, or null. A
 * question that is withdrawn, or whose time is over, goes by itself. Unmounting abandons the open ones. `topic` is "@me".
 */
export function useQuestion<T = unknown, Name extends QuestionName<T> = QuestionName<T>>(
  topic: Topic<T> | null | undefined,
  name: Name,
): OpenQuestion<QuestionData<T, Name>, QuestionAnswer<T, Name>> | null;
