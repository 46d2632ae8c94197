// Runs the rows of `table.mjs` against both clients on each transport, with real nodes.
//
//   cargo build -p exosphere-external-tests --bin contract-site --bin contract-puppet
//   node contract/run.mjs ../../target/debug/contract-{site,puppet} --row "right to write" --client "rust websocket"
//
//   --row, --client   regular expressions. The script comes from the source tree, and needs no puppet: pass "-"
//   --part            some of steps,starts,sequences,lines,clusters
//   --seeds           how many sequences there are. `--seeds 7 --row "sequence 7$"` repeats one
//   --seconds         how long a row may take, unless its line is slow

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { resolve } from "node:path";
import { readArguments, run, sleep, TIMEOUT, within } from "../support/clients.mjs";
import { openRust } from "./rust.mjs";
import { Cluster, Scene } from "./scene.mjs";
import { openScript } from "./script.mjs";
import { CLUSTERS, EXEMPT, LINES, STARTS, STEPS } from "./table.mjs";

const { alone, named } = readArguments("contract/run.mjs SITE PUPPET [--row R] [--client C] [--part P] [--seeds N] [--seconds S]", 2);
const [site, puppet] = alone.map((path) => resolve(path));
const ROW_MS = named.seconds * 1000 || TIMEOUT;
const STEPS_IN_A_SEQUENCE = 12;

const CLIENTS = [
  ...["websocket", "sse", "long-polling"].map((transport) => ({ kind: "script", transport, open: openScript })),
  ...["websocket", "long-polling"].map((transport) => ({ kind: "rust", transport, open: openRust.bind(null, puppet) })),
];

const seeds = Array.from({ length: Number(named.seeds ?? 2) }, (_, index) => index + 1);
const SEQUENCES = Object.fromEntries(seeds.map((seed) => [`sequence ${seed}`, (scene) => sequence(scene, seed)]));

const PARTS = {
  steps: { rows: STEPS, atOnce: 5, ms: ROW_MS, connects: true },
  starts: { rows: STARTS, atOnce: 5, ms: ROW_MS },
  sequences: { rows: SEQUENCES, atOnce: 5, ms: 4 * ROW_MS, connects: true },
  // These begin with work for the nodes, and then only wait.
  lines: { rows: LINES, atOnce: Infinity, apartMs: 1000, ms: 240_000, connects: true },
  clusters: { rows: CLUSTERS, atOnce: 2, ms: ROW_MS, hasOwnNodes: true },
};

const nameOf = ({ kind, transport }) => `${kind} ${transport}`;
const applies = (row, client) => !EXEMPT.some((exempt) => exempt.row.test(row) && exempt.client.test(nameOf(client)));
const shared = new Cluster(site);
const running = [];
const failed = [];
let passed = 0;

await run(3_600_000, async () => {
  await shared.start();
  await shared.start();
  for (const name of named.part?.split(",") ?? Object.keys(PARTS)) await beginPart(PARTS[name]);
  await Promise.all(running);
  assert.ok(failed.length === 0 && passed > 0, `${failed.length} cases have failed, and ${passed} have passed`);
  return { passed };
});

/** Returns once the last case has begun. */
async function beginPart(part) {
  const rows = Object.keys(part.rows).filter((row) => row.match(named.row));
  const clients = CLIENTS.filter((client) => nameOf(client).match(named.client));
  const cases = rows.flatMap((row) => clients.filter((client) => applies(row, client)).map((client) => ({ row, client })));
  const open = new Set();
  for (const next of cases) {
    const done = runCase(part, next).then(() => open.delete(done));
    open.add(done);
    running.push(done);
    if (open.size >= part.atOnce) await Promise.race(open);
    await sleep(part.apartMs ?? 0);
  }
}

async function runCase({ rows, ms, connects, hasOwnNodes }, { row, client }) {
  const scene = new Scene(hasOwnNodes ? new Cluster(site) : shared, client);
  const began = performance.now();
  const play = async () => {
    for (const node of scene.cluster.nodes) await scene.line(node.port);
    if (connects) await scene.connect();
    await runRow(scene, rows[row]);
  };
  try {
    await within(ms, "the row ends", play());
    passed += 1;
    console.log(`ok     ${nameOf(client)}: ${row} (${Math.round(performance.now() - began)} ms)`);
  } catch (error) {
    failed.push(row);
    const events = scene.events.slice(-6).map(({ event, text }) => `${event} (${text})`).join(", ");
    const place = /(table|checks)\.mjs:\d+/.exec(error.stack)?.[0] ?? "";
    console.log(`FAILED ${nameOf(client)}: ${row}\n  ${error.message} ${place}\n  last wait: ${scene.lastWait()}\n  last events: ${events}`);
  }
  scene.close();
  if (hasOwnNodes) await Promise.all(scene.cluster.nodes.map((node) => node.kill()));
}

async function runRow(scene, row) {
  await row(scene, scene.client);
  assert.deepEqual(scene.reported("loss"), [], "no row may cause a gap or an expired session");
}

/** Runs steps on one client, in an order that the seed decides. One channel must outlast them all. */
async function sequence(scene, seed) {
  const rank = (row) => createHash("sha256").update(`${seed} ${row}`).digest().readUInt32BE();
  const rows = Object.keys(STEPS).filter((row) => applies(row, scene)).sort((one, other) => rank(one) - rank(other));
  const witness = await scene.client.subscribe(await scene.room());
  for (const row of rows.slice(0, STEPS_IN_A_SEQUENCE)) {
    console.log(`step   ${nameOf(scene)}: sequence ${seed}: ${row}`);
    scene.events = [];
    for (const line of scene.lines) line.requests = [];
    await runRow(scene, STEPS[row]);
    scene.intercept(null);
    scene.online();
    await scene.echoes(witness);
  }
  assert.equal(witness.heard().length, STEPS_IN_A_SEQUENCE);
}
