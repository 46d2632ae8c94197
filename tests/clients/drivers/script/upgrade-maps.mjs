// Upgrades three nodes one by one, rolls them back, and upgrades them again. All nodes write to a map meanwhile, and must
// always end with all of its entries, and with none that was removed. `tests/upgrade.sh` runs this.
//
//   node drivers/script/upgrade-maps.mjs OLD_PROGRAM NEW_PROGRAM

import { rmSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { run } from "../../support/clients.mjs";
import { eventually, home } from "../../support/processes.mjs";
import { formCluster, startApp } from "../../support/released-app.mjs";

const [oldProgram, newProgram] = process.argv.slice(2);
const INDEXES = [0, 1, 2];

const nodes = [];
const expected = {};
let step = 0;

await run(300_000, async () => {
  await startAll(oldProgram);
  for (const index of INDEXES) await replace(index, newProgram);
  // Old nodes hand the map on to one that has no store, and keep it through a restart of all.
  for (const index of INDEXES) await replace(index, oldProgram, { losesStore: index === 2 });
  for (const node of nodes.splice(0)) await node.drain();
  await startAll(oldProgram);
  for (const index of [2, 0, 1]) await replace(index, newProgram, { losesStore: index === 0 });
  return { keys: Object.keys(expected).length };
});

async function startAll(program) {
  for (const index of INDEXES) nodes[index] = await startApp(program, index);
  await formCluster(nodes);
}

async function replace(index, program, { losesStore = false } = {}) {
  await nodes[index].drain();
  if (losesStore) rmSync(join(home, `store-${index}`), { recursive: true });
  nodes[index] = await startApp(program, index);
  await formCluster(nodes);
  for (const node of nodes) await hasMap(node).then(() => write(node));
  for (const node of nodes) await hasMap(node);
}

function hasMap({ url }) {
  const isComplete = async () => isDeepStrictEqual(await (await fetch(`${url}/map`)).json(), expected);
  return eventually(`${url} has the map after step ${step}`, isComplete);
}

/** Adds many keys, and replaces and removes one of each earlier write. */
async function write({ url }) {
  step += 1;
  const added = Array.from({ length: 300 }, (_, number) => [`${step}.${number}`, step]);
  const earlier = Array.from({ length: step - 1 }, (_, index) => index + 1);
  const changed = earlier.flatMap((write) => [[`${write}.${2 * step}`, step], [`${write}.${2 * step + 1}`, null]]);
  const entries = [...added, ...changed];
  await fetch(`${url}/map`, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(Object.fromEntries(entries)) });
  for (const [key, value] of entries) {
    if (value === null) delete expected[key];
    else expected[key] = value;
  }
}
