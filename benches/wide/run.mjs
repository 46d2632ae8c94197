// The wide benchmark: times each feature through each interface, and prints Markdown. `README.md` has the method.
//
//   node benches/wide/run.mjs [--seed NUMBER] [--only WORDS] [--program WIDE_SITE]

import { execFileSync } from "node:child_process";
import { hash, randomInt } from "node:crypto";
import { availableParallelism, cpus, loadavg } from "node:os";
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { goalLine, GOALS_HEAD, rowLine, ROWS_HEAD, worstRows } from "./report.mjs";
import { browser } from "./rows/browser.mjs";
import { channels } from "./rows/channels.mjs";
import { clients } from "./rows/clients.mjs";
import { doors, doorsOfThree } from "./rows/doors.mjs";
import { goals } from "./rows/goals.mjs";
import { deployment, operators } from "./rows/operations.mjs";
import { inProcess, loads, streams } from "./rows/states.mjs";
import { Scene } from "./scene.mjs";

/**
 * @typedef {(scene: Scene, size: number) => Promise<Record<string, number>>} Measure Returns costs in us, by name.
 *
 * @typedef {object} Baseline
 * @property {"peer" | "floor" | "tuned"} kind
 * @property {string} name
 * @property {Measure} measure
 * @property {string} [part] Which of its costs counts. By default, that of the row.
 * @property {number} [size] Its only size, if it does not take those of the row.
 *
 * @typedef {object} Row
 * @property {string} name
 * @property {Measure} measure Rows of a group that have the same one share its runs.
 * @property {string} [part] Which of its costs counts. By default, `node`.
 * @property {number[]} sizes Nominal sizes. The last is ten times the one before.
 * @property {string} unit
 * @property {1 | 10 | 100} work How the operation's work grows at ten times the size.
 * @property {Baseline} against
 * @property {string} [reason] Why it may cost over twice its baseline.
 *
 * @typedef {object} Goal
 * @property {string} name
 * @property {Measure} measure
 * @property {number} size
 * @property {string} part
 * @property {number} most
 * @property {{ name: string, part: string }} [floor] What does less, from the same measurement.
 * @property {string} unit
 */

/** @type {Record<string, Row[]>} */
const GROUPS = {
  Doors: doors,
  "Doors of three nodes": doorsOfThree,
  Channels: channels,
  "Maps and tables in the node's process": inProcess,
  "Loads and writes of pages": loads,
  Streams: streams,
  "Disks, TLS and PostgreSQL": deployment,
  "Crowds and operators": operators,
  Clients: clients,
  Chromium: browser,
};
const TIMEOUT_MS = 120_000;

const { values: options } = parseArgs({ options: { seed: { type: "string" }, only: { type: "string" }, program: { type: "string" } } });
const seed = options.seed ?? String(randomInt(1e6));
const program = options.program === undefined ? build() : resolve(options.program);
/** @type {Scene | undefined} */
let current;
// A client that has lost its node rejects calls for which nobody waits any more.
process.on("unhandledRejection", () => {});
for (const signal of ["SIGINT", "SIGTERM"]) {
  process.once(signal, () => Promise.resolve(current?.[Symbol.asyncDispose]()).finally(() => process.exit(1)));
}

const began = performance.now();
console.log(`# The wide benchmark\n\nSeed ${seed}, on ${availableParallelism()} cores of ${cpus()[0].model}, with Node.js ${process.versions.node}.`);
const results = [];
for (const [group, rows] of Object.entries(GROUPS)) results.push(...(await runGroup(group, rows, ROWS_HEAD, runRow, rowLine)));
const reached = await runGroup("Goals", goals, GOALS_HEAD, runGoal, goalLine);
console.log(`\nThe run took ${Math.round((performance.now() - began) / 1000)} s. The machine's load was ${loadavg()[1].toFixed(1)}.`);
console.log(`\n## The worst rows\n\n${worstRows(results, reached)}`);
process.exit([...results, ...reached].some(({ error }) => error !== undefined) ? 1 : 0);

/** @returns {string} The path of the program. */
function build() {
  const args = ["build", "--release", "--package=exosphere-benches", "--features=wide", "--bin=wide-site", "--message-format=json-render-diagnostics"];
  const output = execFileSync("cargo", args, { cwd: import.meta.dirname, encoding: "utf8", maxBuffer: 1 << 26, stdio: ["ignore", "pipe", "inherit"] });
  return output.trim().split("\n").map((line) => JSON.parse(line)).findLast(({ executable }) => executable).executable;
}

/**
 * Runs the chosen rows of a group, and prints each as soon as it is done.
 * @template {{ name: string }} T
 * @template R
 * @param {string} group
 * @param {T[]} rows
 * @param {string} head
 * @param {(row: T, measured: ReturnType<typeof remembering>) => Promise<R>} run
 * @param {(result: T & Partial<R> & { error?: string }) => string} line
 */
async function runGroup(group, rows, head, run, line) {
  const words = options.only?.toLowerCase().split(/\s+/) ?? [];
  const chosen = rows.filter(({ name }) => words.every((word) => `${group} ${name}`.toLowerCase().includes(word)));
  if (chosen.length > 0) console.log(`\n## ${group}\n\n${head}`);
  // Each group measures its baselines again, because the machine's speed drifts.
  const measured = remembering();
  const results = [];
  for (const row of chosen) {
    /** @type {any} */
    const outcome = await run(row, measured).catch((error) => ({ error: String(error?.message ?? error).split("\n")[0] }));
    results.push({ ...row, group, ...outcome });
    console.log(line(results.at(-1)));
  }
  return results;
}

/** @type {(row: Row, measured: ReturnType<typeof remembering>) => Promise<import("./report.mjs").Figures>} */
async function runRow({ measure, part = "node", sizes: nominal, unit, against }, measured) {
  // Rows with the same unit have the same sizes, and so can share measurements.
  const factor = 0.7 + (0.6 * hash("sha256", `${seed} ${unit}`, "buffer").readUInt16BE()) / 2 ** 16;
  const sizes = nominal.map((size) => Math.round(size * factor));
  sizes[sizes.length - 1] = 10 * sizes.at(-2);
  const costs = [];
  const baselines = [];
  for (const size of sizes) {
    costs.push((await measured(measure, size))[part]);
    baselines.push((await measured(against.measure, against.size ?? size))[against.part ?? part]);
  }
  return { sizes, costs, baselines };
}

/** @type {(goal: Goal, measured: ReturnType<typeof remembering>) => Promise<{ result: number, least?: number }>} */
async function runGoal({ measure, size, part, floor }, measured) {
  const parts = await measured(measure, size);
  return { result: parts[part], least: floor && parts[floor.part] };
}

/** @returns {(measure: Measure, size: number) => ReturnType<Measure>} Runs each measurement only once. */
function remembering() {
  const runs = new Map();
  return (measure, size) => runs.getOrInsert(measure, new Map()).getOrInsertComputed(size, () => inNewScene(measure, size));
}

/** @type {(measure: Measure, size: number) => ReturnType<Measure>} */
async function inNewScene(measure, size) {
  await using scene = new Scene(program);
  current = scene;
  const late = Promise.withResolvers();
  const timer = setTimeout(() => late.reject(new Error(`not done within ${TIMEOUT_MS / 1000} s`)), TIMEOUT_MS);
  scene.defer(() => clearTimeout(timer));
  return await Promise.race([measure(scene, size), late.promise]);
}
