// Type declarations for `exosphere/react`.

import type { ReactElement, ReactNode } from "react";
import type { Channel, ChannelOptions, ChannelState, Client, Incoming, Info, Options, Outgoing, Presence, Reducer, SharedState, State, StateView } from "./exosphere.js";

/**
 * Gives the components below it one client. With `url`, it connects once it is mounted, and closes the client when it
 * is unmounted or when `url` or a setting changes. Callbacks in `options` may change freely, or come later. Without a
 * `url`, it waits for one. With `client`, you own it.
 */
export function ExosphereProvider(props: {
  url?: string | string[] | null;
  options?: Options<any, any>;
  client?: Client<any, any> | null;
  /**
   * The id of the signed-in user, or null or undefined for nobody. From the first render with another one, no hook
   * returns anything of the user before, and the client connects again with the current credentials.
   */
  user?: string | number | null | undefined;
  children?: ReactNode;
}): ReactElement;

/** Returns the provider's client. It is null on a server, in the first render, and in the first one for another `user`. */
export function useClient<In = Incoming, Out = Outgoing>(): Client<In, Out> | null;

/** Returns the state of the connection. Show your sign-in form while it is `unauthorized`. */
export function useConnection(): State;

/** The functions belong to the topic and the user of their render: they send there, or reject. */
export interface UsedChannel<In, Out, FleetingOut = Out> extends Pick<Channel<In, Out, FleetingOut>, "push" | "ask" | "pushFleeting"> {
  state: ChannelState;
  /** Why the channel was refused or closed. */
  error: Error | null;
  /** The last messages, the oldest first. */
  messages: (Info & { message: In })[];
}

/**
 * Subscribes to a channel while the component is mounted, unless `topic` is null or undefined. A new callback does not
 * subscribe again. `keep` is how many messages the result has: by default 100 or `history`, and none if there is `onMessage`.
 *
 * A component hidden by React's `<Activity>` unsubscribes but keeps its `messages`. When shown again, it receives the
 * missed messages, or `onGap` reports their loss.
 */
export function useChannel<In = Incoming, Out = Outgoing>(
  topic: string | null | undefined,
  options?: ChannelOptions<In> & { keep?: number },
): UsedChannel<In, Out>;
/** Does the same, with a type of their own for fleeting messages. */
export function useChannel<In, Out, Fleeting>(
  topic: string | null | undefined,
  options?: ChannelOptions<In, Fleeting> & { keep?: number },
): UsedChannel<In, Out, Fleeting>;

/** Returns who is in a channel, or null while that is unknown. */
export function usePresence(topic: string | null | undefined): Presence | null;

/**
 * Loads a topic's state and follows it while the component is mounted, unless `topic` is null or undefined. `reduce`
 * returns a new state, and may be another function in each render. Hooks of one topic share one copy if their reducers
 * have the same code. That copy has the most `rows` that any of them wants. The functions belong to the topic and the
 * user of their render.
 */
export function useSharedState<Value, Change = unknown>(
  topic: string | null | undefined,
  reduce?: Reducer<Value, Change> | null,
  options?: { rows?: number },
): StateView<Value> & Pick<SharedState<Value, Change>, "change" | "older" | "shrink">;
