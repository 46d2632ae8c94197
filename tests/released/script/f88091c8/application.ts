// An application that uses all that the declarations of f88091c8 added. Only the compiler reads it.

import "../784da0be/application.ts";
import { connect, plug } from "exosphere";
import type {
  Channel, ChannelOptions, Client, Events, FleetingInfo, Incoming, Options, Person, PostmanOptions, Presence,
  SharedState, StateOptions, StateView,
} from "exosphere";
import { ExosphereProvider, useChannel, usePresence, useSharedState, type UsedChannel } from "exosphere/react";
import type { ReactElement } from "react";

type Task = { title: string };
type Command = { add: string };
type Cursor = { x: number };

/** Checks that values have a type. */
declare function are<T>(...values: T[]): void;

function readFleeting({ x }: Cursor, { topic, from }: FleetingInfo) {
  are<[number, string, Person | undefined]>([x, topic, from]);
}

function readView({ state, confirmed, version, status, error }: StateView<Task[]>) {
  are<Task[] | undefined>(state, confirmed);
  are<[number | undefined, "loading" | "ready" | "refused" | "closed", Error | null]>([version, status, error]);
}

const postman: PostmanOptions<Task, Command, Cursor> = { onFleeting: readFleeting, onUser: (user) => are<string | null>(user) };
const options: Options<Task, Command, Cursor> = { ...postman, persist: "tasks" };
const client: Client<Task, Command, Cursor, Cursor> = connect<Task, Command, Cursor>("/live", options);
are<boolean>(client.pushFleeting({ x: 1 }));
are<number | undefined>(await client.ask<number>({ add: "a" }));
are<Promise<void>>(client.renew({ forget: true }), client.renew({}));
are<string | null>(client.user);
are<Events<Task, Cursor>["fleeting"]>(readFleeting);
are<() => void>(client.on("user", (user) => are<string | null>(user)), client.on("fleeting", readFleeting));

const listening: ChannelOptions<Task, Cursor> = { onFleeting: readFleeting, onError: (_error, pushed) => are<Incoming | undefined>(pushed) };
const channel: Channel<Task, Command, Cursor> = client.subscribe<Task, Command, Cursor>("/project/7", listening);
are<boolean>(channel.pushFleeting({ x: 1 }));

const reduce = (tasks: Task[], { add }: Command) => [...tasks, { title: add }];
const following: StateOptions<Task[]> = { onChange: readView, onError: (error) => error.message };
const shared: SharedState<Task[], Command> = client.follow("/list/7", reduce, following);
readView(client.follow("/list/7", reduce).view);
are<[Task[] | undefined, Promise<void>]>([shared.state, shared.ready]);
are<number>((await shared.change({ add: "a" })).version, await shared.change<number>({ add: "a" }, { timeout: 1 }));
shared.close();

plug({}, { url: "/chat" }, { persist: "chat" });

are<ReactElement>(ExosphereProvider({ url: null }), ExosphereProvider({ client: null }));
are<Presence | null>(usePresence(undefined));
are<UsedChannel<Task, Command>>(useChannel<Task, Command>(undefined));
are<UsedChannel<Task, Command, Cursor>>(useChannel<Task, Command, Cursor>("/project/7", { ...listening, keep: 10 }));
const used = useSharedState("/list/7", reduce);
[used, useSharedState(null, reduce), useSharedState(undefined, reduce)].forEach(readView);
are<number>((await used.change({ add: "a" })).version);
