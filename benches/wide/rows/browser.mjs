// React's hooks and `persist`, which need a browser. The figure is the time of all processes of Chromium.

import { openPage } from "../chromium.mjs";
import { BYTES } from "./doors.mjs";
import { CHUNK_BYTES, MAP, STREAM } from "./states.mjs";

/**
 * @typedef {import("../run.mjs").Measure} Measure
 * @typedef {import("../scene.mjs").Site} Site
 */

/** @type {(name: string, details?: { fill?: (site: Site, size: number) => Promise<void>, options?: object }) => Measure} */
const inPage = (name, { fill, options = {} } = {}) => async (scene, size) => {
  const site = await scene.site();
  await fill?.(site, size);
  const run = await openPage(scene, site, name, size, options);
  // Several operations share the cost of asking the browser.
  const times = name === "burst" ? 1 : 8;
  return scene.repeat(() => run(times), { per: name === "burst" ? size : times });
};

/** @type {(name: string) => Measure} The cost of each chunk, at about 500 a second. */
const streaming = (name) => async (scene, count) => {
  const site = await scene.site();
  const untilFinished = await openPage(scene, site, name, count, {});
  return scene.once(async () => {
    await Promise.all([untilFinished(1), site.run("stream", { topic: STREAM, count, bytes: CHUNK_BYTES, pause_ms: 1 })]);
    return count;
  });
};

const HISTORY = { fill: (/** @type {Site} */ site, /** @type {number} */ count) => site.run("emit", { topic: "/history/1", count, bytes: 120 }) };
const ENTRIES = { fill: (/** @type {Site} */ site, /** @type {number} */ count) => site.run("set", { topic: MAP, count }) };
const PERSIST = { options: { persist: "wide" } };

/** @type {(measure: Measure) => import("../run.mjs").Baseline} */
const byHand = (measure) => ({ kind: "floor", name: "`useState` by hand", measure });
/** @type {(name: string) => import("../run.mjs").Baseline} */
const unsaved = (name) => ({ kind: "floor", name: "without `persist`", measure: inPage(name) });

/** @type {import("../run.mjs").Row[]} */
const rows = [
  { name: "React: event in the list of `useChannel`", sizes: [70, 700], unit: "events", work: 10, measure: inPage("list", HISTORY), against: { ...byHand(inPage("listByHand")), size: 1 } },
  { name: "React: event for many `useChannel`", sizes: [30, 300], unit: "components", work: 10, measure: inPage("views"), against: byHand(inPage("viewsByHand")) },
  { name: "React: write to `useSharedState`", sizes: [700, 7000], unit: "keys", work: 10, measure: inPage("map", ENTRIES), against: byHand(inPage("mapByHand", ENTRIES)) },
  { name: "React: chunk of `useStream`", sizes: [70, 700], unit: "chunks", work: 1, measure: streaming("stream"), against: byHand(streaming("streamByHand")) },
  { name: "`persist`: call", ...BYTES, measure: inPage("call", PERSIST), against: unsaved("call") },
  { name: "`persist`: call in a burst", sizes: [200, 2000], unit: "calls", work: 1, measure: inPage("burst", PERSIST), against: unsaved("burst") },
];

export const browser = rows.map((row) => ({ ...row, part: "client" }));
