// A page that uses generated types. Only the compiler reads this file, in `npm run check`.

import { connect } from "exosphere";
import { useChannel, usePresence, useQuery, useQuestion, useSharedState, useStream } from "exosphere/react";
import * as topics from "./generated.ts";
import type { Color, Hall, Lamps, List, Me, Task } from "./generated.ts";

/** Compiles only if the value has exactly this type, which is not `any`. */
declare function is<Wanted>(): <Found>(value: Found, ...proof: Same<Wanted, Found> extends true ? [] : [never]) => void;
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;

const client = connect("/live");
const list = client.follow<List["state"], List>("/list/7", { added: (tasks, task) => [...tasks, task] });

// A page may leave out what serde fills in, but gets it.
const task = { taskId: 1, "short-title": "a", stage: "open" } as const;
is<string | null>()(list.state![0].owner);
is<number>()(list.state![0].taskId);
// @ts-expect-error This stage has points.
list.call("add", { ...task, stage: "done" });
// @ts-expect-error Serde has renamed the field.
list.call("add", { ...task, task_id: 1 });

// Calls that change the state.
is<{ version: number; data: number }>()(await list.call("add", task));
is<number>()((await list.change("add", task)).data);
is<unknown>()((await list.change("clear")).data);
is<string | { version: number; data: string }>()(await list.call("rename", "a"));
is<string>()((await list.change("rename", "a")).data);
is<null>()(await list.call("new"));
is<unknown>()(await list.call("untyped", 1));

// Queries.
is<Task[]>()(await list.query("search", "a", { signal: new AbortController().signal }));
is<Task[] | undefined>()(useQuery(useChannel<List>("/list/7"), "search", "a").answer);
is<Task[] | undefined>()(useQuery(useSharedState<List["state"], List>("/list/7", {}), "search", "a").answer);
useQuery(useChannel("/list/7"), "anything");
// @ts-expect-error A call is no query.
list.query("add", task);
// @ts-expect-error The data is missing.
useQuery(useChannel<List>("/list/7"), "search");
// @ts-expect-error There is no such query.
useQuery(useChannel<List>("/list/7"), "serch", "a");

// Maps.
const hall = client.follow<Hall["state"], Hall>("/hall", {});
is<Color>()(hall.state!.press);
hall.on("map:set", ({ value }) => is<Color>()(value));

// Tables.
const lamps = client.follow<Lamps["state"], Lamps>("/lamps", {});
is<Color>()(lamps.state!.door);
is<number>()(await lamps.call("count", "Red"));
// @ts-expect-error That is no colour.
lamps.call("count", "Blue");

// Users.
const me = client.subscribe<Me>("@me");
me.on("added", (added) => is<Task>()(added));
me.answer("stop", async (line) => line > 1);
// @ts-expect-error The answer is a boolean.
me.answer("stop", () => "stopped");
// @ts-expect-error There is no such question.
me.answer("start", () => true);
client.subscribe("@me").answer<string>("any", (text) => text.length);

// A generated function ties a topic to its table, so nothing needs a type argument.
const seven = topics.list({ id: 7 });
is<Task[]>()(await client.subscribe(seven).query("search", "a"));
is<Task[] | undefined>()(client.follow(seven, { added: (tasks, task) => [...tasks, task] }).state);
is<Task[] | undefined>()(useSharedState(seven, { added: (tasks, task) => [...tasks, task] }).state);
is<Task[] | undefined>()(useSharedState<List>("/list/7", {}).state);
is<Color>()(useSharedState(topics.hall()).state!.press);
is<Task[] | undefined>()(useQuery(useSharedState(Math.random() ? seven : null), "search", "a").answer);
useChannel(seven, { on: { added: (added) => is<Task>()(added) } });
usePresence(seven);
// @ts-expect-error The parameter is misspelt.
topics.list({ ID: 7 });
// @ts-expect-error That is the topic of another channel.
useChannel<List>(topics.hall());
// @ts-expect-error That is the topic of another channel.
useSharedState<List>(topics.hall());
// @ts-expect-error That is the topic of another channel.
usePresence<List>(topics.hall());
// @ts-expect-error There is no such event.
useChannel(seven, { on: { aded() {} } });
// @ts-expect-error There is no such event.
useSharedState(seven, {}, { on: { aded() {} } });
// @ts-expect-error There is no such event.
client.subscribe(seven).on("aded", () => {});
// @ts-expect-error There is no such handler.
useChannel(seven).call("ad", task);
// @ts-expect-error There is no such handler.
useSharedState<List>("/list/7").change("nope", 1);
// @ts-expect-error There is no such reducer.
useSharedState(seven, { aded: (tasks: Task[]) => tasks });
// @ts-expect-error There is no such reducer.
client.follow(seven, { added: (tasks) => tasks, aded: (tasks: Task[]) => tasks });
// @ts-expect-error The reducer has another state.
useSharedState(seven, { added: (count: number) => count + 1 });
// @ts-expect-error This channel has no handlers.
useChannel(topics.me()).call("add");

// Each hook's error has a code.
is<string | undefined>()(useChannel(seven).error?.code);
is<string | undefined>()(useSharedState(seven).error?.code);
is<string | undefined>()(useStream(seven, "summary").error?.code);

// Streams.
is<readonly Color[]>()(useStream(seven, "summary").data);
client.stream(seven, "summary", { onChange: ({ data }) => is<readonly Color[]>()(data) });
is<string>()(useStream("/any", "name").text);
// @ts-expect-error There is no such stream.
useStream(seven, "sumary");
// @ts-expect-error This channel has no streams.
client.stream(topics.hall(), "summary");

// Questions.
const stop = useQuestion(topics.me(), "stop")!;
is<number>()(stop.data);
stop.answer(true);
// @ts-expect-error The answer is a boolean.
stop.answer("yes");
// @ts-expect-error There is no such question.
useQuestion(topics.me(), "start");
me.answer("stop", (_, { signal }) => signal.aborted);
