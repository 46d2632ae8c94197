// Measures the processor time of an operation: in servers, in other client processes, and in this one.

import { readdirSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @typedef {object} Cost Microseconds of processor time.
 * @property {number} node In all servers together.
 * @property {number} client In the clients' processes, or else in this one.
 * @property {number} thread In this process's main thread.
 *
 * @typedef {{ servers: number[], clients: number[] }} Processes The ids of those whose time counts, with their children's.
 */

const WARM_UP_MS = 200;
const ROUND_MS = 90;
const ROUNDS = 3;
/** A server that never sleeps is several times cheaper. Without this pause, its cost would depend on the client's speed. */
const PAUSE_MS = 2;
/** A slow operation gets no further round after this time. */
const PATIENCE_MS = 1200;

/**
 * Repeats an operation, one at a time, and returns the median cost of some rounds after a warm-up.
 * @param {Processes} processes
 * @param {() => Promise<unknown>} operation
 * @param {{ per?: number, warmUpMs?: number, pauseMs?: number }} [options] `per` is how many operations each call stands for.
 * @returns {Promise<Cost>}
 */
export async function repeat(processes, operation, { per = 1, warmUpMs = WARM_UP_MS, pauseMs = PAUSE_MS } = {}) {
  const repeatFor = async (/** @type {number} */ ms, pause = 0) => {
    const end = performance.now() + ms;
    let count = 0;
    do {
      await operation();
      if (pause > 0) await sleep(pause);
      count += per;
    } while (performance.now() < end);
    return count;
  };
  await repeatFor(warmUpMs);
  const rounds = [];
  const end = performance.now() + PATIENCE_MS;
  while (rounds.length < ROUNDS && performance.now() < end) rounds.push(await once(processes, () => repeatFor(ROUND_MS, pauseMs)));
  const median = (/** @type {keyof Cost} */ part) => rounds.map((round) => round[part]).sort((one, other) => one - other)[(rounds.length - 1) >> 1];
  return { node: median("node"), client: median("client"), thread: median("thread") };
}

/**
 * Returns the cost of `work`, divided by the number that it returns.
 * @type {(processes: Processes, work: () => Promise<number>) => Promise<Cost>}
 */
export async function once({ servers, clients }, work) {
  const serversBefore = threadTimes(servers);
  const clientsBefore = threadTimes(clients);
  const processBefore = process.cpuUsage();
  const threadBefore = process.threadCpuUsage();
  const count = await work();
  const thread = process.threadCpuUsage(threadBefore);
  const own = process.cpuUsage(processBefore);
  const client = clients.length > 0 ? since(clientsBefore, clients) : own.user + own.system;
  return { node: since(serversBefore, servers) / count, client: client / count, thread: (thread.user + thread.system) / count };
}

/** @type {(before: Map<string, number>, pids: number[]) => number} A thread that has ended meanwhile counts nothing. */
function since(before, pids) {
  return threadTimes(pids).entries().reduce((sum, [thread, time]) => sum + time - (before.get(thread) ?? 0), 0);
}

/** @type {(pids: (number | string)[], times?: Map<string, number>) => Map<string, number>} */
function threadTimes(pids, times = new Map()) {
  for (const pid of pids) {
    for (const thread of unlessEnded(() => readdirSync(`/proc/${pid}/task`))) {
      const numbers = (/** @type {string} */ file) => unlessEnded(() => readFileSync(`/proc/${pid}/task/${thread}/${file}`, "utf8").match(/\d+/g) ?? []);
      const [nanoseconds] = numbers("schedstat");
      if (nanoseconds !== undefined) times.set(thread, Number(nanoseconds) / 1000);
      threadTimes(numbers("children"), times);
    }
  }
  return times;
}

/** @type {(read: () => string[]) => string[]} */
function unlessEnded(read) {
  try {
    return read();
  } catch (error) {
    if (error.code === "ENOENT" || error.code === "ESRCH") return [];
    throw error;
  }
}
