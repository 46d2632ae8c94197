// Compares 500 pending changes of a state of 5,000 rows with 500 plain calls of the same handler.
//
//   cargo build --profile full -p exosphere-external-tests --bin contract-site
//   node benches/pending.mjs target/full/contract-site [--script FOLDER]
//
// It needs the npm packages of `tests/clients`. Each round lasts until the state has all changes.

import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { readArguments, run, TIMEOUT, until } from "../tests/clients/support/clients.mjs";
import { home, start } from "../tests/clients/support/processes.mjs";

const { alone, named } = readArguments("benches/pending.mjs PROGRAM [--script FOLDER]", 1);
const ROWS = 5000;
const CHANGES = 500;
const ROUNDS = 5;

/** @type {(rows: string[], row: string) => string[]} Visits each row, as an edit does. */
const edit = (rows, row) => [...rows.filter((other) => other !== row), row];

await run(10 * TIMEOUT, async () => {
  const [line] = await once(createInterface({ input: start(resolve(alone[0]), []).stdout }), "line");
  const { connect } = await import(resolve(named.script ?? "src/server/script", "exosphere.mjs"));
  const client = connect(`http://127.0.0.1:${line.split(" ")[0]}/room/1?token=ana.1`);
  const ratios = [];
  for (let round = 0; round < ROUNDS; round += 1) {
    const plainMs = await measure(client, `plain-${round}`, { added: edit });
    const pendingMs = await measure(client, `pending-${round}`, { add: edit, added: edit });
    console.log(`plain ${plainMs.toFixed(0)} ms, pending ${pendingMs.toFixed(0)} ms`);
    ratios.push(pendingMs / plainMs);
  }
  client.close();
  return { medianRatio: ratios.sort((one, other) => one - other)[Math.floor(ROUNDS / 2)] };
});

/** @type {(client: any, id: string, reducers: Record<string, Function>) => Promise<number>} Without a reducer for the call, nothing is shown early. */
async function measure(client, id, reducers) {
  writeFileSync(join(home, `list-${id}`), Array.from({ length: ROWS }, (_, row) => `row ${row}\n`).join(""));
  const board = client.follow(`/board/${id}`, reducers);
  await board.ready;
  const send = "add" in reducers ? board.change : board.call;
  const began = performance.now();
  await Promise.all(Array.from({ length: CHANGES }, (_, number) => send("add", `change ${number}`)));
  await until(() => board.view.version === ROWS + CHANGES, TIMEOUT, "the state has all changes");
  const ms = performance.now() - began;
  board.close();
  return ms;
}
