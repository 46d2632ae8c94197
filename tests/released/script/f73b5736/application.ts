// An application that uses all that the declarations of f73b5736 added. Only the compiler reads it.

import "../c314758e/application.ts";
import { connect, Refusal } from "exosphere";
import type {
  Calling, CallName, CallOptions, ChannelHistory, EventInfo, EventListener, EventListeners, EventName, Gap, Listening, LiveState, Person,
  Reducers, StoredEvent, Table,
} from "exosphere";
import { useChannel, useSharedState } from "exosphere/react";
import type { UseChannelOptions, UsedChannel, UseStateOptions } from "exosphere/react";

/** Checks that values have a type. */
declare function are<T>(...values: T[]): void;

type Project = {
  calls: { comment(data: { text: string }): number; typing(): void };
  events: { commented: { author: string; text: string }; typing: null };
};
are<Table>({}, {} as Project);
are<CallName<Project>>("comment", "typing");
are<EventName<Project>>("commented", "typing");

const client = connect("/live", { onMessage: (_, { order }) => are<string | undefined>(order) });

// Calls.
const channel = client.subscribe<Project>("/project/7");
const options: CallOptions = { timeout: 1000 };
are<number>(await channel.call("comment", { text: "a" }), await channel.call("comment", { text: "a" }, options));
are<null>(await channel.call("typing"), await channel.call("typing", null, options));
are<boolean>(channel.callFleeting("typing"), channel.callFleeting("comment", { text: "a" }));
are<string>(await client.subscribe("/untyped").call("any", 1));

declare const refusal: Refusal;
are<string | undefined>(refusal.code, refusal.data.field);
are<number | undefined>(refusal.status);

// Events.
const listener: EventListener<{ text: string }> = async ({ text }, info: EventInfo) => {
  are<string>(text, info.topic);
  are<string | undefined>(info.id, info.order);
  are<number | undefined>(info.version);
  are<boolean | undefined>(info.history);
  are<Person | undefined>(info.from);
};
are<() => void>(channel.on("commented", listener), client.subscribe("/untyped").on("any", (data) => data.field));
const history: ChannelHistory<Project> = await channel.history();
for (const event of history.events) {
  if (event.name === "commented") are<string>(event.data.author, event.id);
  are<[string | undefined, number | undefined]>([event.order, event.version]);
}

// Shared states.
const reducers: Reducers<string[], Project> = {
  comment: (texts, { text }, { pending }) => (pending ? [...texts, text] : texts),
  commented: (texts, { author }) => [...texts, author],
};
const state: LiveState<string[], Project> = client.follow<string[], Project>("/project/7", reducers, { onGap: (gap) => are<Gap>(gap) });
are<{ version: number; data: number }>(await state.change("comment", { text: "a" }, options));
are<string[] | undefined>(state.state, state.view.state);
are<Calling<Project> & Listening<Project>>(channel, state, client.follow<string[], Project>("/project/7"));
await client.follow("/untyped", { add: (list, row) => [...list, row] }).change("add", 1);

// Hooks.
const on: EventListeners<Project> = { commented: ({ author }) => are<string>(author) };
const channelOptions: UseChannelOptions<Project> = { on, keep: 10, history: 10 };
const used: UsedChannel<Project> = useChannel<Project>("/project/7", channelOptions);
are<UsedChannel>(useChannel("/untyped"));
are<StoredEvent<Project>[]>(used.events, history.events);
const stateOptions: UseStateOptions<Project> = { on, rows: 10, onGap: (gap) => are<Gap>(gap) };
const usedState = useSharedState<string[], Project>("/project/7", reducers, stateOptions);
are<{ version: number; data: number }>(await usedState.change("comment", { text: "a" }));
are<string[] | undefined>(usedState.state);
are<Pick<typeof state, "older" | "shrink">>(usedState);
are<Calling<Project>>(used, usedState, useSharedState<string[], Project>("/project/7", null, stateOptions));
