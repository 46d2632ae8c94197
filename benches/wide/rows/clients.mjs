// What the clients themselves pay. The figure is the time of the script's main thread, or of the Rust client's process.

import { many, subscribe, Tally, text } from "../scene.mjs";
import { BYTES, PEER_WARM_UP_MS, ROOM, script, socketIo } from "./doors.mjs";
import { AS_EVENTS, AS_TEXT, AXUM_JSON, CHUNKS, finishedStream, loading, longStream, MAP, siteWith, STATE, TABLE } from "./states.mjs";

/**
 * @typedef {import("../run.mjs").Measure} Measure
 * @typedef {import("./doors.mjs").Door} Door
 */

// The timer of a pause would count as the script's own time.
const WARM = { warmUpMs: PEER_WARM_UP_MS / 2, pauseMs: 0 };
export const WRITES_A_SECOND = 20;

/** @type {(door: Door) => Measure} */
export const calling = (door) => async (scene, bytes) => {
  const call = await door(scene, await scene.site(), () => {});
  const said = text(bytes);
  return scene.repeat(async () => call(said), WARM);
};

/** @type {(door: Door, atOnce?: number) => Measure} The cost of each of so many small calls. */
export const burst = (door, atOnce) => async (scene, count) => {
  const call = await door(scene, await scene.site(), () => {});
  const said = text(120);
  return scene.repeat(() => {
    let left = count;
    return many(atOnce ?? count, async () => {
      while (left-- > 0) await call(said);
    });
  }, { per: count });
};

/** @type {(door: Door | "rust") => Measure} The cost of each event, of as many at once as make about 500 KB. */
const hearing = (door) => async (scene, bytes) => {
  const site = await scene.site();
  const count = Math.min(500, Math.ceil(500_000 / bytes));
  const emit = () => site.run("emit", { topic: ROOM, count, bytes });
  if (door === "rust") {
    const rust = await scene.rust(site, [ROOM]);
    return scene.repeat(() => Promise.all([emit(), rust.run("hear", { count })]), { per: count });
  }
  const heard = new Tally();
  await door(scene, site, heard.add);
  return scene.repeat(() => heard.expect(count, emit), { per: count, ...WARM });
};

/** @type {(details: (size: number) => { bytes: number, count: number, at_once: number }) => Measure} */
const rustCalls = (details) => async (scene, size) => {
  const rust = await scene.rust(await scene.site(), [ROOM]);
  return scene.repeat(() => rust.run("call", { name: "ignore", ...details(size) }), { per: details(size).count });
};

/** @type {(topic: string) => Measure} */
const rustLoading = (topic) => async (scene, keys) => {
  const rust = await scene.rust(await siteWith(scene, topic, keys), [ROOM]);
  return scene.repeat(() => rust.run("follow", { topic }), { warmUpMs: 0 });
};

/**
 * The cost of each write to a state of so many keys, at `WRITES_A_SECOND`.
 * @param {"script" | "rust"} client
 * @param {string} topic
 * @param {"hears" | "follows" | "copies"} use Whether it only hears the events, keeps the state, or also calls Rust's `current`.
 * @returns {Measure}
 */
export const following = (client, topic, use, seconds = 1) => async (scene, keys) => {
  const site = await siteWith(scene, topic, keys);
  const count = seconds * WRITES_A_SECOND;
  const shown = new Tally();
  let watch = () => scene.until(() => shown.count > 0);
  if (client === "rust") {
    const rust = await scene.rust(site, [use === "hears" ? topic : ROOM]);
    if (use !== "hears") await rust.run("follow", { topic });
    watch = () => (use === "hears" ? rust.run("hear_writes", { count }) : rust.run("watch", { ms: seconds * 1000, copies: use === "copies" }));
  } else if (use === "hears") {
    (await subscribe(scene.page(site), topic)).on("map:set", shown.add);
  } else {
    await scene.page(site).follow(topic, {}, { onChange: shown.add }).ready;
  }
  const round = async () => {
    shown.count = 0;
    const writing = site.run("trickle", { topic, count, pause_ms: 1000 / WRITES_A_SECOND - 1 });
    await (client === "rust" ? Promise.all([writing, watch()]) : writing.then(watch));
    return count;
  };
  // The garbage of the load must not count, nor the compiler's first passes.
  await round();
  return scene.once(round);
};

/** @type {(measure: Measure) => import("../run.mjs").Baseline} */
const socketIoClient = (measure) => ({ kind: "peer", name: "socket.io-client", measure, part: "thread" });
/** @type {(client: "script" | "rust") => import("../run.mjs").Baseline} */
const onlyHearing = (client) => ({ kind: "floor", name: "only hearing it", measure: following(client, MAP, "hears"), size: 100 });

const ONE = /** @type {const} */ (1);
const SCRIPT = { part: "thread" };
const RUST = { part: "client" };
const KEPT = "a call is kept until it is acknowledged, and travels in Base64";
const CALL = { ...BYTES, against: socketIoClient(calling(socketIo("ignore"))), reason: KEPT };
const EVENT = { ...BYTES, against: socketIoClient(hearing(socketIo())), reason: "an event is JSON within JSON, and is checked for duplicates" };
const BURST = { sizes: [700, 7000], unit: "calls", work: ONE, against: socketIoClient(burst(socketIo("ignore"))), reason: KEPT };
const LOAD = { sizes: [3000, 30_000], unit: "keys", work: /** @type {const} */ (10), against: { ...AXUM_JSON, kind: /** @type {const} */ ("floor"), part: "thread" } };
const SCRIPT_WRITE = { ...LOAD, ...SCRIPT, work: ONE, against: onlyHearing("script") };
const RUST_WRITE = { ...LOAD, ...RUST, work: ONE, against: onlyHearing("rust") };

/** @type {import("../run.mjs").Row[]} */
export const clients = [
  { name: "script: call", ...SCRIPT, ...CALL, measure: calling(script({}, "ignore")) },
  { name: "script: call in a burst", ...SCRIPT, ...BURST, measure: burst(script({}, "ignore")) },
  { name: "script: event", ...SCRIPT, ...EVENT, measure: hearing(script()) },
  { name: "script: event over SSE", ...SCRIPT, ...EVENT, measure: hearing(script({ transports: ["sse"] })) },
  { name: "script: load of a map", ...SCRIPT, ...LOAD, measure: loading(MAP) },
  { name: "script: load of a shared state", ...SCRIPT, ...LOAD, measure: loading(STATE) },
  { name: "script: write to a followed map", ...SCRIPT_WRITE, measure: following("script", MAP, "follows") },
  { name: "script: write to a followed table", ...SCRIPT_WRITE, measure: following("script", TABLE, "follows") },
  { name: "script: chunk of a stream", ...SCRIPT, ...CHUNKS, work: 1, measure: longStream, against: AS_EVENTS },
  { name: "script: finished stream", ...SCRIPT, ...CHUNKS, work: 10, measure: finishedStream("script"), against: AS_TEXT },
  { name: "Rust: call", ...RUST, ...CALL, measure: rustCalls((bytes) => ({ bytes, count: 10, at_once: 1 })) },
  { name: "Rust: call in a burst", ...RUST, ...BURST, measure: rustCalls((count) => ({ bytes: 120, count, at_once: count })) },
  { name: "Rust: event", ...RUST, ...EVENT, measure: hearing("rust") },
  { name: "Rust: load of a map", ...RUST, ...LOAD, measure: rustLoading(MAP) },
  { name: "Rust: load of a shared state", ...RUST, ...LOAD, measure: rustLoading(STATE) },
  { name: "Rust: write to a followed map", ...RUST_WRITE, measure: following("rust", MAP, "follows") },
  { name: "Rust: write to a followed table", ...RUST_WRITE, measure: following("rust", TABLE, "follows") },
  { name: "Rust: write to a followed map, and `current`", ...RUST_WRITE, work: 10, measure: following("rust", MAP, "copies"), reason: "`current` returns a copy" },
  { name: "Rust: finished stream", ...RUST, ...CHUNKS, work: 10, measure: finishedStream("rust"), against: { ...AS_TEXT, part: "thread" } },
];
