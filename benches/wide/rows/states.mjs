// Maps, tables, shared states and streams. The figure is the node's time.

import { many, request, subscribe, Tally } from "../scene.mjs";
import { AXUM_ECHO, ROOM, TUNED } from "./doors.mjs";

/**
 * @typedef {import("../scene.mjs").Scene} Scene
 * @typedef {import("../run.mjs").Measure} Measure
 * @typedef {import("../run.mjs").Row} Row
 */

export const MAP = "/map/1";
export const TABLE = "/table/1";
export const STATE = "/state/1";
export const STREAM = "/stream/1";
export const KEYS = { sizes: [100, 5000, 50_000], unit: "keys" };
export const CHUNK_BYTES = 6;

/** @type {(scene: Scene, topic: string, count: number) => Promise<import("../scene.mjs").Site>} Starts a node with so many rows. */
export async function siteWith(scene, topic, count) {
  const site = await scene.site({ large_maps: count > 10_000 });
  await site.run(topic === STATE ? "serve" : "set", { topic, count });
  return site;
}

/** @type {(topic: string) => Measure} */
const jobsOn = (topic) => async (scene, keys) => {
  const site = await siteWith(scene, topic, keys);
  const time = async (/** @type {string} */ job, /** @type {number} */ count, /** @type {number} */ per) =>
    (await scene.repeat(() => site.run(job, { topic, count }), { per, warmUpMs: 0, pauseMs: 0 })).node;
  const passes = Math.ceil(2000 / keys);
  const reads = Math.min(keys, 3000);
  return {
    get: await time("get", reads, reads),
    entries: await time("entries", passes, passes),
    changes: topic === "/plain" ? NaN : await time("changes", keys, 1),
    set: await time("set", keys, keys),
  };
};

/** @type {Measure} */
async function afterRemovals(scene, removed) {
  const site = await siteWith(scene, MAP, removed + 100);
  await site.run("remove", { topic: MAP, count: removed });
  return scene.repeat(() => site.run("entries", { topic: MAP, count: 20 }), { per: 20 });
}

/** @type {import("../run.mjs").Baseline} */
const PLAIN = { kind: "floor", name: "JSON in a `BTreeMap`", measure: jobsOn("/plain") };

/** @type {(kind: string, measure: Measure) => Row[]} */
const rowsOf = (kind, measure) => [
  { name: `${kind}: \`set\` in bulk, for each key`, ...KEYS, work: 1, measure, part: "set", against: PLAIN },
  { name: `${kind}: \`get\``, ...KEYS, work: 1, measure, part: "get", against: PLAIN },
  { name: `${kind}: \`entries\``, ...KEYS, work: 10, measure, part: "entries", against: PLAIN },
  { name: `${kind}: first pass of \`changes\``, ...KEYS, work: 10, measure, part: "changes", against: { ...PLAIN, part: "entries" } },
];

/** @type {Row[]} */
export const inProcess = [
  ...rowsOf("map", jobsOn(MAP)),
  { name: "map: `entries` of 100 keys, after removals", ...KEYS, work: 1, measure: afterRemovals, against: { ...PLAIN, part: "entries", size: 100 } },
  ...rowsOf("table", jobsOn(TABLE)),
];

/** @type {(topic: string) => Measure} A page loads the state. A map or table has changed since the last load. */
export const loading = (topic) => async (scene, keys) => {
  const site = await siteWith(scene, topic, keys);
  const page = scene.page(site);
  return scene.repeat(async () => {
    if (topic !== STATE) await site.run("trickle", { topic, count: 1 });
    const state = page.follow(topic);
    await state.ready;
    state.close();
  }, { warmUpMs: 0 });
};

/** @type {import("../run.mjs").Baseline} */
export const AXUM_JSON = {
  kind: "peer",
  name: "axum's `Json`, fetched",
  async measure(scene, keys) {
    const site = await siteWith(scene, STATE, keys);
    return scene.repeat(async () => JSON.parse(await request(`${site.axum}/rows`)));
  },
};

/** @type {(topic: string) => Measure} A page changes one entry, and hears that. It keeps no copy, which would slow it down. */
const changing = (topic) => async (scene, keys) => {
  const site = await siteWith(scene, topic, keys);
  const state = await subscribe(scene.page(site), topic);
  let number = 0;
  const write = await scene.repeat(() => state.call("set", { number: number++, text: "changed" }));
  return { write: write.node, read: topic === TABLE ? (await scene.repeat(() => state.query("get"))).node : NaN };
};
const changingTable = changing(TABLE);

const LOADS = { sizes: [100, 3000, 30_000], unit: "keys", work: /** @type {const} */ (10), against: AXUM_JSON, reason: "the page also subscribes, and gets gzip. A map or table has an order for each key" };
const WRITES = { ...LOADS, work: /** @type {const} */ (1), against: TUNED, part: "write" };

/** @type {Row[]} */
export const loads = [
  { name: "a page loads a map", ...LOADS, measure: loading(MAP) },
  { name: "a page loads a table", ...LOADS, measure: loading(TABLE) },
  { name: "a page loads a shared state", ...LOADS, measure: loading(STATE) },
  { name: "a call writes to a map", ...WRITES, measure: changing(MAP) },
  { name: "a transaction writes to a table", ...WRITES, measure: changingTable },
  { name: "a query reads from a table", ...WRITES, measure: changingTable, part: "read" },
];

/** @type {(page: import("../scene.mjs").Client, topic: string, onFinished: () => void) => { view: { status: string } }} */
function followStream(page, topic, onFinished) {
  let finished;
  return page.stream(topic, "text", {
    onChange({ id, status }) {
      if (status !== "finished" || id === finished) return;
      finished = id;
      onFinished();
    },
  });
}

/** @type {Measure} The cost of each chunk, with one page that reads them. */
export async function longStream(scene, count) {
  const site = await scene.site();
  const finished = new Tally();
  const stream = followStream(scene.page(site), STREAM, finished.add);
  await scene.until(() => stream.view.status === "idle");
  return scene.repeat(() => finished.expect(1, () => site.run("stream", { topic: STREAM, count, bytes: CHUNK_BYTES })), { per: count });
}

/** @type {Measure} The cost of a stream of ten chunks, beside so many finished ones. */
async function manyStreams(scene, count) {
  const site = await scene.site();
  let written = 0;
  const write = () => site.run("stream", { topic: `/stream/${written++}`, count: 10, bytes: CHUNK_BYTES });
  await many(count, write);
  return scene.once(async () => (await many(200, write)).length);
}

/** @type {(client: "script" | "rust") => Measure} */
export const finishedStream = (client) => async (scene, count) => {
  const site = await scene.site();
  await site.run("stream", { topic: STREAM, count, bytes: CHUNK_BYTES });
  if (client === "rust") {
    const rust = await scene.rust(site, [STREAM]);
    return scene.repeat(() => rust.run("read", { bytes: count * CHUNK_BYTES }));
  }
  return scene.repeat(async () => {
    const page = scene.page(site);
    await new Promise((resolve) => followStream(page, STREAM, () => resolve(null)));
    page.close();
  });
};

/** @type {(bytes: number) => Measure} The cost of each of so many events in a batch, with one page that hears them. */
export const eventsInBulk = (bytes) => async (scene, count) => {
  const site = await scene.site();
  const heard = new Tally();
  await subscribe(scene.page(site), ROOM, heard.add);
  return scene.repeat(() => heard.expect(count, () => site.run("emit", { topic: ROOM, count, bytes })), { per: count });
};

export const CHUNKS = { sizes: [100, 3000, 30_000], unit: "chunks" };
/** @type {import("../run.mjs").Baseline} */
export const AS_EVENTS = { kind: "floor", name: "an event for each chunk", measure: eventsInBulk(CHUNK_BYTES), size: 1000 };
/** @type {import("../run.mjs").Baseline} */
export const AS_TEXT = { ...AXUM_ECHO, kind: "floor", name: "its text from an axum route", measure: (scene, count) => AXUM_ECHO.measure(scene, count * CHUNK_BYTES) };

/** @type {Row[]} */
export const streams = [
  { name: "a chunk that a page reads", ...CHUNKS, work: 1, measure: longStream, against: AS_EVENTS },
  { name: "a stream of ten chunks, beside many", sizes: [700, 7000], unit: "streams", work: 1, measure: manyStreams, against: TUNED },
  { name: "a new page reads a finished stream", ...CHUNKS, work: 10, measure: finishedStream("script"), against: AS_TEXT },
  { name: "the Rust client reads a finished stream", ...CHUNKS, work: 10, measure: finishedStream("rust"), against: AS_TEXT },
];
