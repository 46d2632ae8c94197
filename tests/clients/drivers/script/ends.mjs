// A page whose polls reach two nodes in turn, while a handler ends its session. `tests/transports/backlogs.rs` has the nodes.

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT, until } from "../../support/clients.mjs";

const sites = readArguments("drivers/script/ends.mjs URL URL", 2).alone;

const plainFetch = globalThis.fetch;
let polls = 0;
globalThis.fetch = (url, options) => {
  if (options?.method !== "POST") polls += 1;
  return plainFetch(String(url).replace(sites[0], sites[polls % 2]), options);
};
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

/** Returns the pushes that were acknowledged, and those that the page was told of. */
async function play(name) {
  const [acknowledged, told, states] = [[], [], []];
  const client = exosphere.connect(`${sites[0]}/live`, {
    transports: ["long-polling"],
    onError: (_, pushed) => void (pushed && told.push(pushed)),
    onState: (state) => void states.push(state),
  });
  const late = Array.from({ length: 8 }, (_, number) => `${name} ${number}`);
  for (const text of ["sleep 300", "sleep 300", "close"]) client.push(text).catch(() => {});
  for (const text of late) client.push(text).then(() => acknowledged.push(text), () => {});
  await until(() => states.includes("closed") || states.includes("expired"), TIMEOUT, "the session ends");
  assert.deepEqual([states.at(-1), states.includes("expired")], ["closed", false]);
  return { acknowledged, told };
}

await run(120_000, async () => {
  const pages = [];
  for (const name of ["a", "b", "c", "d"]) pages.push(await play(name));
  return { acknowledged: pages.flatMap((page) => page.acknowledged), told: pages.flatMap((page) => page.told) };
});
