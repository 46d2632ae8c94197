// Known cases for work that must not grow faster than its input. `cases.mjs` runs them.
//
// They count the blocks of the script that run, with V8's coverage. So the result is the same on each machine.

import assert from "node:assert/strict";
import { Session } from "node:inspector/promises";
import { BOARD } from "./board.mjs";
import { compile, SCRIPT_NAME } from "./browser.mjs";
import { newWorld } from "./world.mjs";

/** @type {(count: number) => string[]} */
const numbers = (count) => Array.from({ length: count }, (_, at) => `${at}`);

/** @type {(channels: number, optionsOf?: () => object) => (client: any) => (text: string) => Promise<unknown>} */
const calls = (channels, optionsOf = () => ({})) => (client) => {
  const rooms = numbers(channels).map((number) => client.subscribe(`/project/${number}`));
  return (text) => rooms[Number(text) % channels].call("ping", text, optionsOf());
};

/** Each returns a function that sends one message. */
const BURSTS = {
  "calls in one channel": { prepare: calls(1) },
  "calls in many channels": { prepare: calls(20) },
  "calls that are saved while the page is offline": { prepare: calls(3), options: { persist: "chat" }, isOffline: true },
  "calls with signals of their own": {
    prepare: calls(1, () => {
      const controller = new AbortController();
      queueMicrotask(() => controller.abort());
      return { signal: controller.signal };
    }),
    isAborted: true,
  },
  pushes: { prepare: (client) => (text) => client.push(text) },
  "pending changes": {
    prepare: (client, { cluster }) => {
      let version = 0;
      cluster.board.load = () => JSON.stringify({ version, state: version });
      cluster.board.change = (text) => {
        cluster.publish(BOARD, JSON.stringify({ version: ++version, change: ["add", text] }));
        return { message: JSON.stringify({ version }) };
      };
      const counter = client.follow(BOARD, { add: (count) => count + 1 });
      return (text) => counter.change("add", text);
    },
  },
};

/** @type {(script: Function, burst: any, count: number, countBlocks: () => Promise<number>) => Promise<number>} */
async function blocksForEach(script, { prepare, options, isOffline, isAborted = false }, count, countBlocks) {
  const world = newWorld(script);
  world.cluster.isApp = true;
  const send = prepare((await world.open(options)).client, world);
  await world.clock.pass(1000);
  if (isOffline) world.line.set("down");
  await countBlocks();
  let outcomes;
  Promise.allSettled(numbers(count).map((text) => send(text))).then((all) => (outcomes = all));
  if (isOffline) world.line.set(null);
  for (let waited = 0; outcomes === undefined && waited < 60_000; waited += 100) await world.clock.pass(100);
  assert.equal(outcomes?.filter(({ status }) => status === "rejected").length, isAborted ? count : 0);
  return (await countBlocks()) / count;
}

/** @param {string} folder The script. */
export function growthCases(folder) {
  const check = async (/** @type {object} */ burst) => {
    const session = new Session();
    session.connect();
    await session.post("Profiler.enable");
    await session.post("Profiler.startPreciseCoverage", { callCount: true, detailed: true });
    const countBlocks = async () => {
      const { result } = await session.post("Profiler.takePreciseCoverage");
      const functions = result.filter(({ url }) => url === SCRIPT_NAME).flatMap((script) => script.functions);
      return functions.flatMap(({ ranges }) => ranges).reduce((sum, { count }) => sum + count, 0);
    };
    try {
      // V8 counts blocks only in code that it compiles from now on.
      const script = await compile(folder);
      const few = await blocksForEach(script, burst, 100, countBlocks);
      const many = await blocksForEach(script, burst, 1000, countBlocks);
      assert.ok(many < 1.5 * few, `${few} blocks for each of 100, and ${many} for each of 1,000`);
    } finally {
      await session.post("Profiler.stopPreciseCoverage");
      session.disconnect();
    }
  };
  return Object.fromEntries(Object.entries(BURSTS).map(([name, burst]) => [`${name} cost no more in a longer burst`, () => check(burst)]));
}
