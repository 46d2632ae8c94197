// An application that uses all that the declarations of 0c105a58 added. Only the compiler reads it.

import "../f73b5736/application.ts";
import { connect } from "exosphere";
import type { CallOptions, Channel, ChannelOptions, Person, PersonOf, Presence } from "exosphere";
import { useChannel, usePresence } from "exosphere/react";
import type { OlderEvents, UseChannelOptions } from "exosphere/react";

/** Checks that values have a type. */
declare function are<T>(...values: T[]): void;

type Member = { principal: string; attributes: { name: string } };
type Project = {
  calls: { comment(data: { text: string }): number };
  events: { commented: { text: string } };
  person: Member;
};

// Tokens.
const client = connect("/live", { token: "token" });
for (const token of ["token", null, undefined]) {
  connect("/live", { token });
  connect("/live", { token: () => token });
  connect("/live", { token: async () => token });
}

// Keys and signals.
const { signal } = new AbortController();
const options: CallOptions = { key: crypto.randomUUID(), signal, timeout: 1000 };
are<number>(await client.subscribe<Project>("/project/7").call("comment", { text: "a" }, options));
await client.follow<string[], Project>("/project/7", {}).change("comment", { text: "a" }, { key: "key", signal });
await client.follow<number, number>("/sum", (sum, change) => sum + change).change(1, { signal });

// The people of a table.
are<Member>({} as PersonOf<Project>);
are<PersonOf<unknown>>({} as Person);
const channelOptions: ChannelOptions<Project, Project, Member> = {
  onPresence: ({ people, joined, left }) => are<Member[] | null>(people, joined, left),
};
const channel: Channel<Project, string, string, Member> = client.subscribe<Project, string>("/project/7", channelOptions);
client.subscribe<Project>("/project/7", { onPresence: ({ joined }) => are<string>(joined[0].attributes.name) });
are<Presence<Member> | null>(channel.presence, usePresence<Project>("/project/7"));

// Hooks.
const hookOptions: UseChannelOptions<Project, Project, Member> = channelOptions;
const used = useChannel<Project>("/project/7", hookOptions);
are<OlderEvents>(used, useChannel<string, string, number>("/raw"));
are<Promise<void>>(used.older(), used.older(10));
are<boolean>(used.hasOlder);
