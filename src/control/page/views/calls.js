// Which handler is slow, and why calls have failed.

import { get, path, query } from "../api.js";
import { h } from "../dom.js";
import { duration, number, rate, short, time } from "../format.js";
import { badge, field, figure, head, nodeLink, panel, poll, settled, table, userLink, when } from "../parts.js";

/**
 * @typedef {object} Handler
 * @property {string} channel
 * @property {string} name
 * @property {number} calls
 * @property {number} retries
 * @property {number} per_second
 * @property {number} refused
 * @property {number} failed
 * @property {?number} p50_us
 * @property {?number} p99_us
 * @property {?number} wait_p99_us
 */

/** The API's filters of failed calls, and their labels. */
const FILTERS = { principal: "User (whole name)", topic: "Topic prefix", name: "Call", code: "Code" };

/** The codes that point at the application, not at the caller. */
const FAULTS = ["internal", "unavailable"];

/** From this duration on, a node warns of a handler. */
const SLOW_US = 1e6;

/** @param {{ signal: AbortSignal, search: URLSearchParams, setSearch: (search: object) => void }} route */
export function calls({ signal, search, setSearch }) {
  const fields = Object.entries(FILTERS).map(([name, label], index) => {
    return field(name, label, { kind: "search", value: search.get(name) ?? "", "data-filter": index === 0 || null });
  });
  const filters = h("div", { class: "filters", role: "search" }, fields);
  const filter = () => Object.fromEntries([...filters.querySelectorAll("input")].map((it) => [it.name, it.value]));
  const failures = failedCalls(signal, filter, filters);
  filters.addEventListener("input", settled(() => {
    setSearch(filter());
    failures.again();
  }));
  return { title: "Calls", element: h("div", {}, head("Calls"), handlers(signal), failures.element) };
}

/**
 * Creates the panel of failed calls.
 * @param {AbortSignal} signal
 * @param {() => Record<string, string>} filter
 * @param {HTMLElement} [filters] the filter's fields. Without them, the panel is about one user.
 */
export function failedCalls(signal, filter, filters) {
  const user = { name: "User", text: (it) => it.principal, draw: (it) => userOf(it.principal), kind: "name" };
  const list = table("List of failed calls", [
    { name: "Time", text: (it) => time(it.at_ms), draw: (it) => when(it.at_ms) },
    ...(filters ? [user] : []),
    { name: "Topic", text: (it) => it.topic, kind: "name" },
    { name: "Call", text: (it) => it.name ?? "\u2013", kind: "name" },
    { name: "Code", text: (it) => it.code, draw: (it) => badge(FAULTS.includes(it.code) ? "bad" : "warn", it.code) },
    { name: "Count", text: (it) => number(it.times), kind: "num" },
    { name: "Cause", text: (it) => it.cause, kind: "words name" },
    { name: "Session", text: (it) => short(it.session), kind: "mono", hideable: true },
    { name: "Node", text: (it) => it.node, draw: (it) => nodeLink(it.node), hideable: true },
  ], (it) => it.key, { empty: "No node remembers such a call.", cards: true });
  const own = panel("Failed calls", { note: "The latest on all nodes" }, filters ?? null, list.element);
  const again = poll(signal, own, () => get(path("calls", "failed") + query(filter()), signal), (told) => {
    list.update(told.items.map((it, key) => ({ ...it, key })));
    if (filters && told.refusals.length > 0) own.notice(`This user was also refused: ${told.refusals[0].reason}`);
    warnOfMissingNodes(own, told);
  });
  return { element: own.element, again };
}

/**
 * Creates the figures and the panel of handlers.
 * @param {AbortSignal} signal
 */
function handlers(signal) {
  const figures = ["Calls per second", "Refused", "Failed", "Slowest p99"].map((name) => figure(name));
  const [all, refused, failed, slowest] = figures;
  const list = table("List of handlers", [
    { name: "Call", text: (it) => it.name, kind: "name" },
    { name: "Channel", text: (it) => it.channel, kind: "name" },
    { name: "Calls", text: (it) => number(it.calls), kind: "num" },
    { name: "Per second", text: (it) => perSecond(it.per_second), kind: "num" },
    { name: "Refused", text: (it) => number(it.refused), kind: "num" },
    { name: "Failed", text: (it) => it.failed, draw: (it) => failureCount(it.failed), kind: "num" },
    { name: "p50", text: (it) => latency(it.p50_us), kind: "num" },
    { name: "p99", text: (it) => latency(it.p99_us), kind: "num" },
    { name: "Retries", text: (it) => number(it.retries), kind: "num" },
    { name: "Waiting, p99", text: (it) => latency(it.wait_p99_us), kind: "num" },
  ], (it) => `${it.channel} ${it.name}`, { empty: "No channel has a handler.", cards: true });
  const own = panel("Handlers", { note: "From arrival to answer, in the last five minutes on all nodes, slowest first" }, list.element);
  poll(signal, own, () => get(path("calls", "handlers"), signal), (told) => {
    /** @type {Handler[]} */
    const items = told.items;
    const sum = (/** @type {string} */ name) => items.reduce((total, it) => total + it[name], 0);
    const first = items.find((it) => it.calls > 0);
    all.update(perSecond(sum("per_second")), `${number(sum("calls"))} in five minutes`);
    refused.update(number(sum("refused")), "by handlers");
    failed.update(number(sum("failed")), "errors, panics, timeouts", sum("failed") > 0 ? "bad" : null);
    slowest.update(latency(first?.p99_us), first?.name, first?.p99_us >= SLOW_US ? "warn" : null);
    list.update(items);
    warnOfMissingNodes(own, told);
  });
  return [h("div", { class: "figures" }, figures.map((it) => it.element)), own.element];
}

/**
 * @param {ReturnType<typeof panel>} where
 * @param {{ unanswered: string[], gone: string[] }} told
 */
function warnOfMissingNodes(where, { unanswered, gone }) {
  const reasons = [
    ...unanswered.map((node) => `no answer from ${short(node)}`),
    ...gone.map((node) => `${short(node)} is gone with its records`),
  ];
  if (reasons.length > 0) where.notice(`The list is incomplete: ${reasons.join(", ")}.`, "warn");
}

const userOf = (/** @type {?string} */ name) => (name === null ? "guest" : userLink(name));
const failureCount = (/** @type {number} */ count) => (count > 0 ? badge("bad", number(count)) : "0");
const latency = (/** @type {?number} */ micros) => duration((micros ?? NaN) / 1000);
const perSecond = (/** @type {number} */ value) => (value > 0 && value < 0.1 ? "< 0.1" : rate(value));
