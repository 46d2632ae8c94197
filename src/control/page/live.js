// The cluster's state, refreshed by polling each second and immediately after an event. Pages read the state
// and subscribe to its changes.

import { follow, get, path, Problem } from "./api.js";
import { short } from "./format.js";

const EVERY_MS = 1_000;
const HIDDEN_EVERY_MS = 5_000;
const SAMPLES_KEPT = 900;
const EVENTS_KEPT = 300;
const GHOST_MS = 60_000;
/** The weight of the newest sample in a smoothed rate. */
const SMOOTH = 0.4;

const listeners = new Set();
/** The ids of the nodes whose host does not tell them apart. */
let sharingHost = new Set();
let stop = null;
let heard = 0;
let wake = () => {};

export const live = {
  /** The latest cluster report, and when it arrived. */
  cluster: null,
  heardAt: 0,
  /** `connecting`, `live` or `lost`, and since when. */
  state: "connecting",
  since: Date.now(),
  /** The error from polling the node, if there is one. */
  problem: null,
  /** Whether the event stream is open. `null` if the node has no event stream. */
  streams: false,
  /** Recent events, newest first. */
  events: [],
  /** Figures over time, the oldest first. */
  samples: [],
  /** The current rates of each node and link, by id. */
  rates: new Map(),
  /** The members that are missing (`isMissing`), and other nodes that have just disappeared, by id. */
  gone: new Map(),
  who: { role: "read", node: null, version: "" },
};

/** Calls `listen` on each change ("cluster", "event" or "state") until `signal` is aborted. */
export function watch(signal, listen) {
  listeners.add(listen);
  signal.addEventListener("abort", () => listeners.delete(listen));
}

export function may(role) {
  const order = ["read", "operate", "admin"];
  return order.indexOf(live.who.role) >= order.indexOf(role);
}

/** Polls again immediately, for use after an action. */
export function refresh() {
  wake();
}

export function begin() {
  end();
  const controller = new AbortController();
  stop = () => controller.abort();
  poll(controller.signal);
  stream(controller.signal);
}

export function end() {
  stop?.();
  stop = null;
}

function tell(what, detail) {
  for (const listen of [...listeners]) listen(what, detail);
}

function enter(state, problem = null) {
  live.problem = problem;
  if (live.state === state) return;
  live.state = state;
  live.since = Date.now();
  tell("state");
}

async function poll(signal) {
  while (!signal.aborted) {
    try {
      const cluster = await get(path("cluster"), signal);
      if (signal.aborted) return;
      take(cluster);
      enter("live");
      tell("cluster");
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof Problem)) throw error;
      enter("lost", error);
      tell("state");
    }
    await pause(document.hidden ? HIDDEN_EVERY_MS : EVERY_MS, signal);
  }
}

/** Waits for `ms`, or until `wake` is called or `signal` is aborted. */
function pause(ms, signal) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    wake = () => {
      clearTimeout(timer);
      resolve(null);
    };
    signal.addEventListener("abort", wake, { once: true });
  });
}

async function stream(signal) {
  let last = null;
  let wait = 500;
  while (!signal.aborted) {
    let missing = false;
    try {
      const opened = () => {
        live.streams = true;
        wait = 500;
        tell("state");
      };
      await follow(path("events"), last, signal, opened, (event, id) => {
        last = id ?? last;
        happened(event);
      });
    } catch (error) {
      if (signal.aborted) return;
      missing = error instanceof Problem && error.isAbsent;
    }
    live.streams = missing ? null : false;
    tell("state");
    await new Promise((resolve) => setTimeout(resolve, missing ? 15_000 : wait * (0.75 + Math.random() / 2)));
    wait = Math.min(wait * 2, 4_000);
  }
}

function happened(event) {
  // A gap in the stream, as after a restart of its node, has no type.
  if (event.type === undefined) return;
  heard += 1;
  live.events.unshift({ ...event, heard });
  live.events.length = Math.min(live.events.length, EVENTS_KEPT);
  tell("event", event);
  if (/^(node|license)\./.test(event.type)) wake();
}

function take(cluster) {
  const now = Date.now();
  const before = live.cluster;
  noteGone(before, cluster, now);
  noteSharedHosts(before, cluster);
  if (before !== null) measure(before, cluster, (now - live.heardAt) / 1000);
  live.cluster = cluster;
  live.heardAt = now;
  const tally = cluster.accounting;
  live.samples.push({
    at: now,
    ...live.rates.get("cluster"),
    sessions: cluster.sessions,
    pending: tally.awaited ?? 0,
    unaccounted: tally.unaccounted,
    roundTrip: Math.max(0, ...cluster.links.map((link) => link.rtt_us)) / 1000,
    lag: sum(cluster.links, (link) => link.lag),
    transports: connections(cluster),
  });
  if (live.samples.length > SAMPLES_KEPT) live.samples.shift();
}

/** What the page knows of a member that went missing before the page was opened. */
const UNKNOWN_NODE = { self: false, state: "gone", sessions: 0, uptime_ms: 0, tags: {}, connections: {}, totals: { delivered: 0, published: 0 } };

/** @type {(id: string, cluster: any) => boolean} */
const isMissing = (id, cluster) => (cluster.missing ?? []).some((member) => member.id === id);

function noteGone(before, cluster, now) {
  const there = new Set(cluster.nodes.map((node) => node.id));
  for (const node of before?.nodes ?? []) {
    if (!there.has(node.id)) live.gone.set(node.id, { ...node, self: false, goneAt: now });
  }
  for (const [id, node] of live.gone) {
    if (there.has(id) || now - node.goneAt > GHOST_MS) live.gone.delete(id);
    else if (node.isMissing && !isMissing(id, cluster)) live.gone.delete(id);
  }
  for (const { id, address, since_ms } of cluster.missing ?? []) {
    const known = live.gone.get(id) ?? { ...UNKNOWN_NODE, id, address };
    live.gone.set(id, { ...known, isMissing: true, goneAt: now - Math.max(0, cluster.at_ms - since_ms) });
  }
}

/** Marks the nodes whose host does not tell them apart. A mark stays, so that a peer's death renames no node. */
function noteSharedHosts(before, cluster) {
  const marked = sharingHost;
  sharingHost = new Set();
  for (const node of [...cluster.nodes, ...live.gone.values()]) {
    const earlier = before?.nodes.find(({ id }) => id === node.id);
    // A node that does not answer reports no host.
    node.host ??= earlier?.host;
    const isNeighbor = (other) => other.id !== node.id && other.host && hostOf(other) === hostOf(node);
    if (marked.has(node.id) || cluster.nodes.some(isNeighbor)) sharingHost.add(node.id);
  }
}

function hostOf(node) {
  return node?.host?.split(".")[0];
}

/** Computes rates from the growth of each counter since the previous report. */
function measure(before, cluster, seconds) {
  // A rate that no node reports stays undefined instead of showing as zero.
  const all = {};
  const grown = (now, then) => (Number.isFinite(now - then) && now >= then ? (now - then) / seconds : 0);
  for (const node of cluster.nodes) {
    const then = before.nodes.find((other) => other.id === node.id);
    if (then === undefined) continue;
    const fresh = {};
    for (const what of ["published", "delivered", "received"]) {
      fresh[what] = grown(node.totals[what], then.totals[what]);
      all[what] = (all[what] ?? 0) + fresh[what];
    }
    live.rates.set(node.id, smoothed(live.rates.get(node.id), fresh));
  }
  all.published ??= grown(cluster.accounting.accepted, before.accounting.accepted);
  live.rates.set("cluster", smoothed(live.rates.get("cluster"), all));
  const links = new Map(before.links.map((link) => [linkKey(link), link]));
  for (const link of cluster.links) {
    const then = links.get(linkKey(link));
    if (then === undefined) continue;
    const fresh = { sent: grown(link.sent_bytes, then.sent_bytes), received: grown(link.received_bytes, then.received_bytes) };
    live.rates.set(linkKey(link), smoothed(live.rates.get(linkKey(link)), fresh));
  }
}

function smoothed(before, fresh) {
  if (before === undefined) return fresh;
  return Object.fromEntries(Object.entries(fresh).map(([name, value]) => {
    const next = (before[name] ?? value) + SMOOTH * (value - (before[name] ?? value));
    return [name, next < 0.05 ? 0 : next];
  }));
}

export function linkKey(link) {
  return `${link.from} ${link.to}`;
}

/** Returns the number of connected clients, by transport. */
export function connections(cluster) {
  const all = {};
  for (const node of cluster?.nodes ?? []) {
    for (const [transport, count] of Object.entries(node.connections)) all[transport] = (all[transport] ?? 0) + count;
  }
  return all;
}

export function sum(items, of) {
  return items.reduce((total, item) => total + of(item), 0);
}

/**
 * Returns what operators call a node: its host's name, unless it has shared the host or is long gone. Then its short id.
 * @param {string} id
 * @returns {string}
 */
export function nodeName(id) {
  const node = live.cluster?.nodes.find((other) => other.id === id) ?? live.gone.get(id);
  const host = hostOf(node);
  if (!host || sharingHost.has(id)) return short(id);
  return host.length > 24 ? `${host.slice(0, 14)}\u2026${host.slice(-9)}` : host;
}
