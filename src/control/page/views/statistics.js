// Figures over time, as long as this page is open, and what nodes have counted since they started.

import { get, path, put } from "../api.js";
import { chart } from "../chart.js";
import { fill, h, mark, say } from "../dom.js";
import { brief, duration, number, rate, transport, transports, words } from "../format.js";
import { live, watch } from "../live.js";
import { refusalsPanel } from "./refusals.js";
import { act, facts, head, nodeLink, panel, poll, showOnce } from "../parts.js";

const SPANS = [["1 min", 60], ["5 min", 300], ["15 min", 900]];

export function statistics({ signal }) {
  let span = 300;
  const charts = [
    chart("Messages per second", [
      { name: "Delivered", tint: "websocket", of: (it) => it.delivered ?? 0 },
      { name: "Published", tint: "event_stream", of: (it) => it.published ?? 0 },
      { name: "Received", tint: "long_polling", of: (it) => it.received ?? 0 },
    ], rate),
    chart("Connections by transport", transports.map((name) => ({ name: transport(name), tint: name, of: (it) => it.transports?.[name] ?? 0 })), brief, { stacked: true }),
    chart("Pending messages", [{ name: "Pending", tint: "streaming", of: (it) => it.pending ?? 0 }], brief),
    chart("Slowest link", [{ name: "Round trip, ms", tint: "grpc", of: (it) => it.roundTrip ?? 0 }, { name: "Replication lag, operations", tint: "jsonp", of: (it) => it.lag ?? 0 }], (value) => (value >= 10 ? brief(value) : String(Math.round(value * 100) / 100))),
  ];
  const buttons = SPANS.map(([name, seconds]) => h("button", { type: "button", "aria-pressed": String(seconds === span), on: { click: () => choose(seconds) } }, name));
  const update = () => {
    const from = Date.now() - span * 1000;
    const samples = live.samples.filter((it) => it.at >= from);
    for (const it of charts) it.update(samples);
  };
  const choose = (seconds) => {
    span = seconds;
    buttons.forEach((button, n) => mark(button, "aria-pressed", SPANS[n][1] === span));
    update();
  };
  watch(signal, (what) => what === "cluster" && update());
  update();
  const counted = countedPanel(signal);
  const element = h("div", {},
    head("Statistics", { tools: h("div", { class: "segments", role: "group", "aria-label": "Time range" }, buttons) }),
    h("div", { class: "charts" }, charts.map((it) => h("section", { class: "panel" }, it.element))), refusalsPanel(signal), counted);
  return { title: "Statistics", element };
}

/**
 * Creates the panel of counts that nodes collect while statistics are on: by transport, browser and
 * disconnect reason.
 */
function countedPanel(signal) {
  const it = panel("Node statistics", { note: "Since each node started, while statistics are on" });
  const state = h("span", { class: "row soft" });
  const again = poll(signal, it, async (own) => {
    const all = await get(path("nodes"), own);
    return all.items.map((node) => ({ id: node.member.id, statistics: node.statistics }));
  }, (told) => {
    say(state, switched(told));
    showOnce(it.body, told, () => (told.some((node) => node.statistics !== null) ? h("div", { class: "masonry" }, told.map(ofNode)) : h("p", { class: "empty" }, "No data: statistics are off.")));
  }, 2_000);
  const button = (on) => act(on ? "Switch on" : "Switch off", "admin", () => put(path("statistics"), { on }), {
    class: "small", done: `Statistics are ${on ? "on" : "off"}`, then: () => again(),
    confirm: on ? undefined : { title: "Switch statistics off?", says: "All nodes stop counting. Their counts are no longer reported.", action: "Switch off", done: "Statistics are off" },
  });
  fill(it.tools, state, button(true), button(false));
  return it.element;
}

/** Describes on how many nodes statistics are on. */
function switched(nodes) {
  const on = nodes.filter((node) => node.statistics !== null).length;
  return on === 0 ? "Off" : on === nodes.length ? "On" : `On for ${on} of ${nodes.length} nodes`;
}

function ofNode({ id, statistics: told }) {
  const head = h("h3", {}, "Node ", nodeLink(id));
  if (told === null) return h("section", { class: "inset" }, head, h("p", { class: "soft" }, "Statistics are off."));
  const { delivery, settled, handler, connections, browsers, disconnects, sessions_closed: closed, ...counters } = told;
  const byReason = ({ reason, total }) => [reason, total];
  return h("section", { class: "inset" }, head,
    latencies(Object.entries({ delivery, settled, handler }), id),
    bars("connections", connections.map(({ transport, total, open }) => [transport, total, `, ${number(open)} open`])),
    bars("browsers", browsers.map(({ browser, total }) => [browser, total])),
    bars("disconnects", disconnects.map(byReason)),
    bars("sessions_closed", closed.map(byReason)),
    facts(counters));
}

function latencies(times, id) {
  return h("div", { class: "scroll-inner", tabindex: 0, role: "region", "aria-label": `Latency on ${id}` }, h("table", {}, h("caption", { class: "hidden" }, "Latency"),
    h("thead", {}, h("tr", {}, ["Latency", "Mean", "p50", "p99"].map((name, n) => h("th", { scope: "col", class: n > 0 ? "num" : null }, name)))),
    h("tbody", {}, times.map(([name, it]) => h("tr", {}, h("th", { scope: "row" }, words(name)), [it.mean_ms, it.p50_ms, it.p99_ms].map((ms) => h("td", { class: "num" }, it.count === 0 ? "\u2013" : duration(ms))))))));
}

function bars(name, every) {
  const all = every.filter(([, count]) => count > 0);
  if (all.length === 0) return null;
  const most = Math.max(1, ...all.map(([, count]) => count));
  const list = h("ul", { class: "bars", "aria-label": words(name) }, all.map(([key, count, more]) => {
    const bar = h("i");
    bar.style.setProperty("width", `${(count / most) * 100}%`);
    return h("li", {}, h("span", {}, transports.includes(key) ? transport(key) : words(key)), h("span", { class: "bar-track", "aria-hidden": "true" }, bar), h("b", {}, number(count), more ? h("span", { class: "soft" }, more) : null));
  }));
  return h("div", {}, h("h4", {}, words(name)), list);
}
