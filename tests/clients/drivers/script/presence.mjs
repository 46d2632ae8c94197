// exosphere.js sees who is in its topic over each transport. It gets an error if the application does not share
// presence.

import { check, TIMEOUT, readArguments, run, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone } = readArguments("drivers/script/presence.mjs URL", 1);

await run(300_000, async () => {
  const clients = [];
  for (const transport of /** @type {const} */ (["websocket", "sse", "long-polling"])) {
    const seen = [];
    const client = exosphere.connect(`${alone[0]}/chat/room`, { transports: [transport], onPresence: (presence) => seen.push(presence) });
    clients.push({ transport, seen, client });
    const all = () => clients.every(({ client }) => client.presence?.count === clients.length);
    await until(all, TIMEOUT, () => `${transport}: ${JSON.stringify(clients.map(({ client }) => client.presence))}`);
  }
  const [first, , last] = clients;
  const joined = first.seen.flatMap(({ joined }) => joined);
  check(joined.length === 3 && joined.every(({ guest }) => typeof guest === "string"), JSON.stringify(joined));
  last.client.push("away");
  const isAway = () => first.client.presence?.people?.some(({ attributes }) => attributes?.status === "away");
  await until(isAway, TIMEOUT, () => JSON.stringify(first.client.presence));
  last.client.close();
  await until(() => first.client.presence?.count === 2, TIMEOUT, "one leaves");
  check(first.seen.at(-1).left.length === 1, JSON.stringify(first.seen.at(-1)));

  // A page that watches some people sees nobody else, also after it has replaced the list.
  const people = new Map(["an\u00e4", "bob", "cid"].map((name) => [name, exosphere.connect(`${alone[0]}/chat/room?as=${encodeURIComponent(name)}`)]));
  for (const transport of /** @type {const} */ (["websocket", "sse", "long-polling"])) {
    const names = [];
    const onPresence = ({ people, count }) => names.push(people.map(({ principal }) => principal).join() + count);
    const buddy = exosphere.connect(`${alone[0]}/chat/room`, { transports: [transport], watch: ["an\u00e4", "dan"], onPresence });
    await until(() => names.at(-1) === "an\u00e41", 15_000, () => `${transport}: ${names}`);
    await buddy.watch(["bob"]);
    await until(() => names.at(-1) === "bob1", 15_000, () => `${transport}: ${names}`);
    check(names.every((seen) => ["0", "an\u00e41", "bob1"].includes(seen)), `${transport}: ${names}`);
    buddy.close();
  }
  // The list may also be replaced while the page still connects.
  const soon = [];
  const onPresence = ({ people }) => soon.push(people.map(({ principal }) => principal).join());
  const hasty = exosphere.connect(`${alone[0]}/chat/room`, { watch: ["dan"], onPresence });
  await hasty.watch(["bob"]);
  await until(() => soon.at(-1) === "bob", 15_000, () => `hasty: ${soon}`);
  hasty.close();
  for (const client of people.values()) client.close();

  const errors = [];
  const quiet = exosphere.connect(`${alone[0]}/quiet`, { onPresence: () => {}, onError: (error) => errors.push(error.message) });
  await until(() => errors.length > 0, TIMEOUT, "the client is told that the route shares nothing");
  check(/share_presence/.test(errors[0]), errors[0]);
  for (const { client } of [...clients, { client: quiet }]) client.close();
  return { transports: clients.length };
});
