// The list of nodes, and the page with one node's full report.

import { get, path, post } from "../api.js";
import { bridges } from "./bridges.js";
import { shares, sparkline } from "../chart.js";
import { fill, h, say } from "../dom.js";
import { duration, number, plural, rate, roundTrip, short, transportsInUse, words } from "../format.js";
import { ledger } from "../ledger.js";
import { live, watch } from "../live.js";
import { terms } from "./licence.js";
import { linkTable } from "./overview.js";
import { relays } from "./relay.js";
import { act, badge, facts, figure, head, link, panel, poll, showOnce, table } from "../parts.js";

/** Returns all known nodes, with departed nodes last. */
function everyNode() {
  const rows = [...(live.cluster?.nodes ?? [])].sort((a, b) => (String(a.address) < String(b.address) ? -1 : 1));
  return [...rows, ...live.gone.values()];
}

function stateOf(node) {
  if (live.gone.has(node.id)) return live.gone.get(node.id).isMissing ? "missing" : "gone";
  return node.answered === false ? "silent" : node.state;
}

export function nodes({ signal }) {
  const list = table("Nodes of the cluster", [
    { name: "Node", text: (node) => `${node.id}${node.self}`, draw: (node) => [link("nodes", node.id, short(node.id), { class: "mono strong", title: node.id }), node.self ? h("span", { class: "tag" }, "this one") : null] },
    { name: "Host", text: (node) => node.host ?? "\u2013", kind: "mono" },
    { name: "State", text: stateOf, draw: (node) => badge(stateOf(node)) },
    { name: "Address", text: (node) => node.address, kind: "mono" },
    { name: "Sessions", text: (node) => number(node.sessions), kind: "num" },
    { name: "Delivered", text: (node) => `${rate(live.rates.get(node.id)?.delivered ?? 0)}/s`, kind: "num" },
    { name: "Published", text: (node) => `${rate(live.rates.get(node.id)?.published ?? 0)}/s`, kind: "num", hideable: true },
    { name: "Round trip", text: (node) => roundTrip(roundTripOf(node)), kind: "num", hideable: true },
    { name: "Role", text: (node) => [node.role, ...Object.entries(node.tags).map(([name, value]) => `${name}=${value}`)].filter(Boolean).join(", ") || "\u2013", hideable: true },
    { name: "Version", text: (node) => node.version || "\u2013", kind: "mono", hideable: true },
    { name: "Uptime", text: (node) => (live.gone.has(node.id) ? "\u2013" : duration(node.uptime_ms - (node.uptime_ms % 1000))), kind: "num" },
  ], (node) => node.id, { state: stateOf, cards: true });
  const it = panel("All nodes", {}, list.element);
  const note = h("p", { class: "soft" });
  const update = () => {
    if (live.cluster === null) return;
    list.update(everyNode());
    const silent = live.cluster.unanswered;
    const missing = live.cluster.missing.map(({ id, address }) => `${short(id)} at ${address} is missing: start it again, or open it to dismiss it.`);
    const notices = [...(silent.length === 0 ? [] : [`No answer from ${silent.map(short).join(", ")}.`]), ...missing.map((text) => `Node ${text}`)];
    it.notice(notices.join(" ") || null, "warn");
    say(note, plural(live.cluster.nodes.length, "node"));
  };
  watch(signal, update);
  update();
  return { title: "Nodes", element: h("div", {}, head("Nodes", { note }), it.element, relays(signal), bridges(signal)) };
}

/** Returns the highest round-trip time among a node's links, in microseconds. */
function roundTripOf(node) {
  const trips = (live.cluster?.links ?? []).filter((it) => it.to === node.id || it.from === node.id).map((it) => it.rtt_us).filter(Number.isFinite);
  return trips.length === 0 ? undefined : Math.max(...trips);
}

export function node({ signal, id }) {
  const line = sparkline();
  const figures = {
    state: figure("State", { kind: "nodes" }),
    sessions: figure("Sessions"),
    delivered: figure("Delivered/s", { line: line.element }),
    published: figure("Published/s"),
    up: figure("Uptime"),
  };
  const gone = h("p", { class: "notice bad", hidden: true });
  const tools = h("div", { class: "row" });
  const by = shares("Connections by transport");
  const links = linkTable();
  const rates = [];
  const panels = reportPanels();
  const seen = { drawn: null };

  const update = () => {
    const it = everyNode().find((other) => other.id === id);
    if (it === undefined) return;
    const state = stateOf(it);
    gone.hidden = !live.gone.has(id);
    say(gone, state === "missing" ? "This node has gone without a drain. It is missing until it is back, replaced or dismissed." : "This node is gone. The page shows its last report.");
    figures.state.update(words(state), [it.host, it.self ? "serves this page" : it.address].filter(Boolean).join(", "), { active: "good", gone: "bad", missing: "bad", silent: "bad" }[state] ?? "warn");
    figures.sessions.update(number(it.sessions), it.role ?? "");
    const delivered = live.rates.get(id)?.delivered ?? 0;
    figures.delivered.update(rate(delivered), `${number(it.totals.delivered)} total`);
    figures.published.update(rate(live.rates.get(id)?.published ?? 0), `${number(it.totals.published)} total`);
    figures.up.update(duration(it.uptime_ms - (it.uptime_ms % 1000)), it.version ? `version ${it.version}` : "");
    rates.push(delivered);
    if (rates.length > 90) rates.shift();
    line.update(rates);
    by.update(transportsInUse(it.connections), number);
    links.update((live.cluster?.links ?? []).filter((way) => way.from === id || way.to === id));
    if (seen.drawn !== state) {
      seen.drawn = state;
      fill(tools, state === "active" || state === "standby" ? drain(id) : state === "missing" ? dismiss(id) : null);
    }
  };
  watch(signal, (what) => what === "cluster" && update());
  const all = panel("Links", {}, links.element);
  poll(signal, panels.problem, (own) => get(path("nodes", id), own), panels.update, 3_000);
  update();
  const element = h("div", {},
    head(`Node ${short(id)}`, { note: h("p", { class: "soft mono" }, id), tools }), gone,
    h("div", { class: "figures" }, Object.values(figures).map((it) => it.element)),
    panel("Connections by transport", {}, by.element).element, all.element, panels.element);
  return { title: `Node ${short(id)}`, element };
}

function drain(id) {
  return act("Drain", "admin", () => post(path("nodes", id, "drain")), {
    class: "danger quiet",
    done: `Node ${short(id)} is draining`,
    confirm: {
      title: `Drain node ${short(id)}?`,
      says: ["The node stops accepting clients, moves its clients to other nodes, finishes replication, and leaves the cluster.", "Sessions continue on other nodes. A drain cannot be cancelled: to bring the node back, restart its process."],
      action: "Drain this node",
      done: `Node ${short(id)} is draining`,
    },
  });
}

/** @param {string} id */
function dismiss(id) {
  return act("Dismiss", "admin", () => post(path("nodes", id, "dismiss")), {
    class: "danger quiet",
    then: () => (location.hash = "#/nodes"),
    confirm: {
      title: `Dismiss node ${short(id)}?`,
      says: ["The cluster stops warning of this node, and no longer waits for its store.", "Make sure that it has stopped: if it is only cut off, both sides may then work. If the node does come back, it joins again."],
      action: "Dismiss this node",
      done: `Node ${short(id)} is dismissed`,
    },
  });
}

/** The fields of a member report that are already shown higher on the page. */
const OWN = ["self", "answered", "sessions", "uptime_ms", "connections", "totals", "state"];

/** @param {object | string} told a section of a node's report */
function section(told) {
  return typeof told === "object" ? facts(told, OWN) : h("p", {}, told);
}

/** Creates a panel for each section that a node's report contains. */
function reportPanels() {
  const parts = [
    ["Server", "server"], ["Journal", "journal"], ["Memory and log", "usage"], ["Limits", "limits"], ["Security", "security"],
    ["Store", "store"], ["WebSocket", "websocket"], ["Licence in force", "license"], ["Statistics", "statistics"], ["Membership", "member"],
  ];
  const routes = table("Routes", [
    { name: "Path", text: (it) => it.template, kind: "mono" },
    { name: "Kind", text: (it) => it.kind },
    { name: "Handler", text: (it) => it.handler ?? "\u2013", kind: "mono" },
  ], (it) => it.template, { empty: "No routes." });
  const filters = table("Filters, in order", [
    { name: "Filter", text: (it) => it.name, kind: "mono" },
    { name: "Topics", text: (it) => it.pattern, kind: "mono" },
  ], (it) => it.name, { empty: "No filters." });
  const problem = panel("Node report", {});
  const books = { published: ledger("Outcomes of messages published here"), stored: ledger("Outcomes of messages stored here") };
  const shown = new Map();
  const grid = h("div", { class: "masonry" });
  const update = (report) => {
    routes.update(report.routes);
    for (const [key, it] of Object.entries(books)) it.update(report[key]);
    filters.update(report.filters);
    for (const [title, key] of parts) {
      let it = shown.get(key);
      if (it !== undefined) it.element.hidden = report[key] === null;
      if (report[key] === null) continue;
      if (it === undefined) {
        it = panel(title, {});
        shown.set(key, it);
        grid.append(it.element);
      }
      showOnce(it.body, report[key], key === "license" ? terms : section);
    }
    problem.element.hidden = true;
  };
  const element = h("div", {}, problem.element, h("div", { class: "two" }, books.published.element, books.stored.element), h("div", { class: "two" }, panel("Routes and their handlers", {}, routes.element).element, panel("Filters", { note: "In the order in which they run" }, filters.element).element), grid);
  return {
    element,
    update,
    problem: { notice: (text) => { if (text !== null) problem.element.hidden = false; problem.notice(text); } },
  };
}
