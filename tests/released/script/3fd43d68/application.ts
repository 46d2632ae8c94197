// An application that uses all that the declarations of 3fd43d68 added. Only the compiler reads it.

import "../f88091c8/application.ts";
import { connect, plug, Refusal } from "exosphere";
import type { Events, Options, PostmanOptions, Reducer, SharedState, StateOptions } from "exosphere";
import { ExosphereProvider, useSharedState } from "exosphere/react";
import type { ReactElement } from "react";

type Task = { title: string; pending: boolean };
type Command = { add: string };

/** Checks that values have a type. */
declare function are<T>(...values: T[]): void;

const countNodes = (count: number) => are<number>(count);
const postman: PostmanOptions = { onNodes: countNodes };
const options: Options = { ...postman, discover: false };
const client = connect("/live", options);
are<number | null>(client.nodes);
are<Error | null>(client.error);
are<Events["nodes"]>(countNodes);
are<() => void>(client.on("nodes", countNodes));
if (client.error instanceof Refusal) are<boolean | undefined>(client.error.temporary);

const reduce: Reducer<Task[], Command> = (tasks, { add }, { pending }) => [...tasks, { title: add, pending }];
const following: StateOptions<Task[]> = { rows: 20 };
const list: SharedState<Task[], Command> = client.follow("/list/7", reduce, following);
are<boolean | undefined>(list.view.hasOlder);
are<Promise<void>>(list.older(), list.older(20));
list.shrink();
list.shrink(20);
are<SharedState<Task[], unknown>>(client.follow<Task[]>("/list/7"), client.follow<Task[]>("/list/7", null, following));

plug({}, { url: "/chat" }, { discover: false });

for (const user of ["ana", 7, null, undefined]) are<ReactElement>(ExosphereProvider({ url: "/live", user }));
const used = useSharedState("/list/7", reduce, { rows: 20 });
are<boolean | undefined>(used.hasOlder);
are<Promise<void>>(used.older(), used.older(20));
used.shrink();
used.shrink(20);
are<Task[] | undefined>(useSharedState<Task[]>("/list/7").state, useSharedState<Task[]>("/list/7", null, {}).state);
