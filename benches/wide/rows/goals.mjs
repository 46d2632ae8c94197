// The cases for which the project has set itself a limit. Their sizes belong to the limit, so no seed changes them.

import { setTimeout as sleep } from "node:timers/promises";
import { gzipSync } from "node:zlib";
import { once } from "../meter.mjs";
import { many, request, subscribe, Tally } from "../scene.mjs";
import { burst, calling, following, WRITES_A_SECOND } from "./clients.mjs";
import { ROOM, script } from "./doors.mjs";
import { MAP, siteWith } from "./states.mjs";

/**
 * @typedef {import("../run.mjs").Measure} Measure
 * @typedef {import("../scene.mjs").Scene} Scene
 * @typedef {import("../scene.mjs").Site} Site
 */

/** @type {Measure} Connected pages follow one map at once. One page alone first loads another map of that size. */
async function crowd(scene, count) {
  const keys = 10_000;
  const site = await siteWith(scene, MAP, keys);
  await site.run("set", { topic: "/map/alone", count: keys });
  const pages = await many(count, () => scene.page(site));
  await scene.until(() => pages.every(({ state }) => state === "connected"));
  const failed = new Set();
  const load = (/** @type {string} */ topic, /** @type {number} */ followers) => scene.once(async () => {
    await many(followers, (page) => pages[page].follow(topic, {}, { onError: () => failed.add(page) }).ready);
    return 1;
  });
  const first = await load("/map/alone", 1);
  const all = await load(MAP, count);
  return { errors: failed.size, further: (all.node - first.node) / (count - 1) / 1000 };
}

/** @type {Measure} */
async function burstAgainstWindow(scene, count) {
  const windowed = await burst(script({}, "ignore"), 32)(scene, count);
  const atOnce = await burst(script({}, "ignore"))(scene, count);
  return { ratio: atOnce.thread / windowed.thread };
}

/** @typedef {(scene: Scene, site: Site, onHeard: () => void) => Promise<unknown> | void} Listen */

/** @type {(transport: string) => Listen} */
const listenOver = (transport) => (scene, site, onHeard) => subscribe(scene.page(site, { transports: [transport] }), ROOM, onHeard);

/** @type {Listen} Polls a bare axum route, until its server ends. */
function pollPlainly(_, site, onHeard) {
  const poll = () => void request(`${site.axum}/poll`).then(onHeard).then(poll, () => {});
  poll();
}

/** @type {{ listen: Listen, job: string }[]} */
const LISTENERS = [
  ...["websocket", "sse", "long-polling"].map((transport) => ({ listen: listenOver(transport), job: "emit" })),
  { listen: pollPlainly, job: "ring" },
];

/** @type {Measure} Each transport has a node of its own. They run at once, for long enough that rare confirmations count. */
async function deliveries(scene, pages) {
  const rooms = await Promise.all(LISTENERS.map(async ({ listen, job }) => {
    const site = await scene.site();
    const heard = new Tally();
    await many(pages, () => listen(scene, site, heard.add));
    return { site, heard, emit: (/** @type {number} */ count) => site.run(job, { topic: ROOM, count, bytes: 120, pause_ms: 500 }) };
  }));
  const [websocket, sse, polls, plainPolls] = await Promise.all(rooms.map(async ({ site, heard, emit }, index) => {
    // The nodes take turns, so that none meets the others' clients at work.
    await sleep(index * 125);
    await emit(6);
    const before = heard.count;
    const { node } = await once({ servers: [site.pid], clients: [] }, () => emit(26).then(() => heard.count - before));
    // A bare poll misses what comes between two requests, but a page must hear all.
    if (LISTENERS[index].job === "emit") await scene.until(() => heard.count === (6 + 26) * pages);
    return node;
  }));
  return { sse: sse / websocket, polls: polls / websocket, plainPolls: plainPolls / websocket };
}

/** @type {Measure} */
const largeCall = async (scene, bytes) => ({ ms: (await calling(script({}, "ignore"))(scene, bytes)).thread / 1000 });

/** @type {(client: "script" | "rust") => Measure} */
const shareOfCore = (client) => async (scene, keys) => {
  const write = await following(client, MAP, "follows", 8)(scene, keys);
  return { percent: (write.client * WRITES_A_SECOND) / 1e4 };
};

/** @type {Measure} */
async function scriptSize(scene) {
  const served = await request(`${(await scene.site()).url}/exosphere.js`);
  return { kilobytes: gzipSync(served).length / 1000 };
}

const MAP_WRITES = { part: "percent", unit: "% of a core" };

/** @type {import("../run.mjs").Goal[]} */
export const goals = [
  { name: "150 pages load one map of 10,000 keys: pages with an error", measure: crowd, size: 150, part: "errors", most: 0, unit: "pages" },
  { name: "150 pages load one map of 10,000 keys: the node, for each further page", measure: crowd, size: 150, part: "further", most: 1, unit: "ms" },
  { name: "a page makes 5,000 calls at once, against 32 under way", measure: burstAgainstWindow, size: 5000, part: "ratio", most: 1.5, unit: "times" },
  { name: "100 pages hear events over SSE, against WebSockets", measure: deliveries, size: 100, part: "sse", most: 1.5, unit: "times" },
  {
    name: "100 pages hear events over polls, against WebSockets",
    measure: deliveries,
    size: 100,
    part: "polls",
    most: 2.5,
    unit: "times",
    floor: { name: "a bare axum route that answers polls", part: "plainPolls" },
  },
  { name: "a page sends 500 KB: its main thread", measure: largeCall, size: 500_000, part: "ms", most: 10, unit: "ms" },
  { name: "Rust follows 10,000 keys, with 20 writes a second", measure: shareOfCore("rust"), size: 10_000, most: 1, ...MAP_WRITES },
  { name: "Rust follows 100,000 keys, with 20 writes a second", measure: shareOfCore("rust"), size: 100_000, most: 1, ...MAP_WRITES },
  { name: "the script follows 10,000 keys, with 20 writes a second", measure: shareOfCore("script"), size: 10_000, most: 4, ...MAP_WRITES },
  { name: "a page fetches the script, gzipped", measure: scriptSize, size: 1, part: "kilobytes", most: 55, unit: "KB" },
];
