// The clients that the nodes have refused or slowed: how many by route and cause, and the latest ones.

import { get, path } from "../api.js";
import { h } from "../dom.js";
import { number, short, time, words } from "../format.js";
import { live } from "../live.js";
import { nodeLink, panel, poll, showOnce, userLink } from "../parts.js";

/** How many of the latest refusals are listed. */
const LISTED = 20;

/**
 * @typedef {{ route: string, action: string, cause: string, total: number }} Count
 * @typedef {{ at_ms: number, node: string, action: string, cause: string, reason: string, times: number, topic: ?string, principal: ?string }} Refusal
 */

/**
 * Creates the panel of refused and slowed clients.
 * @param {AbortSignal} signal ends the polling
 * @returns {HTMLElement}
 */
export function refusalsPanel(signal) {
  const own = panel("Refused and slowed clients", { note: "Since each node started" });
  poll(signal, own, read, (/** @type {{ counts: Count[], latest: Refusal[], lacking: string[] }} */ told) => {
    if (told.lacking.length > 0) own.notice(`The list is incomplete: no answer from ${told.lacking.map(short).join(", ")}.`, "warn");
    showOnce(own.body, told, () => (told.counts.length === 0 ? h("p", { class: "empty" }, "No client was refused or slowed.") : h("div", {}, counted(told.counts), latest(told.latest))));
  });
  return own.element;
}

/**
 * Adds up what all nodes report.
 * @param {AbortSignal} signal
 * @returns {Promise<{ counts: Count[], latest: Refusal[], lacking: string[] }>}
 */
async function read(signal) {
  /** @type {{ items: { refusals?: Count[], recent_refusals?: Refusal[] }[], unanswered: string[] }} */
  const { items: nodes, unanswered } = await get(path("nodes"), signal);
  const lacking = [...unanswered, ...(live.cluster?.vanished ?? [])];
  /** @type {Map<string, Count>} */
  const sums = new Map();
  for (const count of nodes.flatMap((node) => node.refusals ?? [])) {
    const key = JSON.stringify([count.route, count.action, count.cause]);
    sums.set(key, { ...count, total: count.total + (sums.get(key)?.total ?? 0) });
  }
  const recent = nodes.flatMap((node) => node.recent_refusals ?? []);
  return { counts: [...sums.values()].sort((a, b) => b.total - a.total), latest: recent.sort((a, b) => b.at_ms - a.at_ms).slice(0, LISTED), lacking };
}

/**
 * @param {Count[]} counts
 * @returns {HTMLElement}
 */
function counted(counts) {
  const rows = counts.map((count) => [h("span", { class: "mono" }, count.route), words(count.action), words(count.cause), number(count.total)]);
  return grid("By route and cause", ["Route", "Action", "Cause", "Count"], rows);
}

/**
 * @param {Refusal[]} refusals
 * @returns {HTMLElement}
 */
function latest(refusals) {
  const rows = refusals.map((one) => [time(one.at_ms), one.principal ? userLink(one.principal) : "anonymous", h("span", { class: "name" }, one.topic ?? "\u2013"), `${words(one.action)}: ${one.reason}`, nodeLink(one.node), number(one.times)]);
  return grid("Most recent", ["Time", "User", "Topic", "Reason", "Node", "Count"], rows);
}

/**
 * Creates a table whose last column has numbers.
 * @param {string} title
 * @param {string[]} columns
 * @param {(string | Node)[][]} rows
 * @returns {HTMLElement}
 */
function grid(title, columns, rows) {
  const kind = (/** @type {number} */ column) => (column === columns.length - 1 ? "num" : null);
  const head = h("tr", {}, columns.map((name, column) => h("th", { scope: "col", class: kind(column) }, name)));
  const body = rows.map((row) => h("tr", {}, row.map((cell, column) => h("td", { class: kind(column) }, cell))));
  return h("section", { class: "inset" }, h("h3", {}, title),
    h("div", { class: "scroll-inner", tabindex: 0, role: "region", "aria-label": title }, h("table", {}, h("caption", { class: "hidden" }, title), h("thead", {}, head), h("tbody", {}, body))));
}
