// A table makes a wrong name, field or answer a compile error. Only the compiler reads this file, in `npm run check`.

import { connect, Refusal } from "exosphere";
import type { Channel, Client, Incoming, LiveState, Person, Reducers } from "exosphere";
import { useChannel, useSharedState, type UsedChannel } from "exosphere/react";

type Task = { id: number; title: string };
type Project = {
  calls: { add(data: { title: string }): number; ping(): void; search(words?: string): Task[]; rename(data: Task): void };
  events: { added: Task; removed: number; typing: null; rename: Task & { by: string } };
};

/** Compiles only if the value has exactly this type, which is not `any`. */
declare function is<Wanted>(): <Found>(value: Found, ...proof: Same<Wanted, Found> extends true ? [] : [never]) => void;
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;

const client = connect("/live");

// Calls.
const project = client.subscribe<Project>("/project/7", { history: 5 });
is<number>()(await project.call("add", { title: "a" }, { timeout: 1, key: "k" }));
is<null>()(await project.call("ping"));
is<Task[]>()(await project.call("search"));
project.call("search", "a");
project.call("ping", null, { timeout: 1 });
is<boolean>()(project.callEphemeral("ping"));
// @ts-expect-error There is no such call.
project.call("ad", { title: "a" });
// @ts-expect-error An event is no call.
project.call("added", { id: 1, title: "a" });
// @ts-expect-error There is no such field.
project.call("add", { titel: "a" });
// @ts-expect-error The data is missing.
project.call("add");
// @ts-expect-error The options are the third argument.
project.call("ping", { timeout: 1 });
// @ts-expect-error The answer is a number.
(await project.call("add", { title: "a" })).length;
// @ts-expect-error There is no such call.
project.callEphemeral("pong");
// @ts-expect-error The title is a string.
project.callEphemeral("add", { title: 1 });

// Events.
const titles: string[] = [];
const remove = project.on("added", ({ title }) => titles.push(title));
is<() => void>()(remove);
project.on("typing", (_, { from }) => is<Person | undefined>()(from));
for (const event of (await project.history()).events) if (event.name === "added") is<Task>()(event.data);
// @ts-expect-error There is no such event.
project.on("add", () => {});
// @ts-expect-error There is no such field.
project.on("added", ({ text }) => text);
// @ts-expect-error Only channels and states have named events.
client.on("added", () => {});

// An interface is a table too, and a table may lack one half.
interface Inbox {
  events: { notified: string };
}
const inbox: Channel<Inbox> = client.subscribe<Inbox>("@me");
inbox.on("notified", (text) => is<string>()(text));
// @ts-expect-error It has no calls.
inbox.call("notified");

// Shared state.
const reducers: Reducers<Task[], Project> = {
  add: (tasks, { title }, { pending }) => (pending ? [...tasks, { id: 0, title }] : tasks),
  added: (tasks, task) => [...tasks, task],
  rename: (tasks, renamed) => tasks.map((task) => (task.id === renamed.id ? renamed : task)),
};
const list: LiveState<Task[], Project> = client.follow<Task[], Project>("/project/7", reducers, { rows: 5 });
is<Task[] | undefined>()(list.state);
is<{ version: number; data: number }>()(await list.change("add", { title: "a" }, { timeout: 1, key: "k" }));
is<Task[]>()(await list.call("search"));
list.on("removed", (id) => is<number>()(id));
is<LiveState<Task[], Project>>()(client.follow("/project/7", reducers));
client.follow<Task[], Project>("/project/7", { removed: (tasks, gone) => (is<number>()(gone), tasks) });
is<number>()(await client.follow<Task[], Project>("/project/7").call("add", { title: "a" }));
// @ts-expect-error There is no such call.
list.change("added", { id: 1, title: "a" });
// @ts-expect-error There is no such field.
list.change("add", { text: "a" });
// @ts-expect-error There is no such name.
client.follow<Task[], Project>("/project/7", { remove: (tasks: Task[]) => tasks });
// @ts-expect-error A reducer returns the state.
client.follow<Task[], Project>("/project/7", { removed: (_tasks, id) => id });
// @ts-expect-error The pending call lacks the event's field.
client.follow<Task[], Project>("/project/7", { rename: (tasks, { by }) => (by ? tasks : []) });
client.follow<Task[], Project>("/project/7").change("ping");
client.follow<Task[], Project>("/project/7", {}).change("ping");
// @ts-expect-error Each reducer needs a name.
client.follow<Task[], Project>("/project/7", (tasks: Task[]) => tasks);

// Hooks.
const used: UsedChannel<Project> = useChannel<Project>("/project/7", { on: { added: (task) => is<Task>()(task) } });
is<number>()(await used.call("add", { title: "a" }));
for (const event of used.events) if (event.name === "removed") is<number>()(event.data);
const shared = useSharedState<Task[], Project>("/project/7", { added: (tasks, task) => [...tasks, task] }, { rows: 5, on: { removed: (id) => is<number>()(id) } });
is<number>()((await shared.change("add", { title: "a" }, { key: "k" })).data);
shared.callEphemeral("ping");
// @ts-expect-error There is no such event.
useChannel<Project>("/project/7", { on: { ad() {} } });
// @ts-expect-error There is no such call.
used.callEphemeral("pong");
// @ts-expect-error There is no such event.
useSharedState<Task[], Project>("/project/7", reducers, { on: { add() {} } });
// @ts-expect-error There is no such field.
shared.change("add", { titel: "a" });

// Without a table, all is loosely typed.
const loose = client.subscribe("/project/7");
(await loose.call("anything", { at: "all" }, { timeout: 1 })).field;
loose.callEphemeral("anything");
loose.on("anything", ({ field }, { id }) => [field, id]);
(await loose.history()).events[0].data.field;
(await client.follow("/project/7", { added: (tasks, task) => [...tasks, task] }).change("add", 1)).data.field;
is<Task[] | undefined>()(client.follow<Task[]>("/project/7", { added: (tasks, task) => [...tasks, task] }).state);
client.follow("/project/7").call("anything");
client.subscribe<any>("/project/7").call("anything");
useChannel("/project/7", { on: { said: ({ text }, { from }) => [text, from] } }).events[0].data.field;
useSharedState("/project/7", { added: (tasks, task) => [...tasks, task] }, { on: { said: ({ text }) => text } }).change("add");
await loose.call("add").catch((error) => error instanceof Refusal && is<string | undefined>()(error.code));

// The types of raw routes fit each other as before.
declare const raw: { client: Client<Task>; channel: Channel<Task>; used: UsedChannel<Task, Task> };
export const wider: { client: Client<unknown>; channel: Channel<{ id: number }>; used: UsedChannel<unknown, Task> } = raw;
export const untyped: Channel<any, any>[] = [raw.channel, project, loose];
export const either: Channel<Task | Incoming> = raw.channel;
export function open<Message>(onMessage: (message: Message) => void): Channel<Message> {
  useChannel<Message>("/a", { onMessage, keep: 1 });
  return client.subscribe<Message>("/a", { onMessage });
}
