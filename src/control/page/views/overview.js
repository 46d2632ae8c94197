// The whole cluster at a glance.

import { get, path } from "../api.js";
import { shares, sparkline } from "../chart.js";
import { h } from "../dom.js";
import { feed, kindOf } from "../events.js";
import { brief, bytes, number, plural, rate, roundTrip, short, transportsInUse } from "../format.js";
import { ledger } from "../ledger.js";
import { connections, linkKey, live, sum, watch } from "../live.js";
import { figure, head, nodeLink, panel, poll, showOnce, table } from "../parts.js";
import { picture } from "../picture.js";
import { notices } from "../warnings.js";

/** How many of the latest samples a sparkline shows. */
const SPARK = 90;

export function overview({ signal }) {
  const lines = { delivered: sparkline(), published: sparkline(), sessions: sparkline(), pending: sparkline() };
  const figures = {
    nodes: figure("Nodes", { kind: "nodes" }),
    sessions: figure("Sessions", { line: lines.sessions.element }),
    published: figure("Published/s", { line: lines.published.element }),
    delivered: figure("Delivered/s", { line: lines.delivered.element }),
    pending: figure("Pending", { line: lines.pending.element }),
    failed: figure("Failed calls"),
    unaccounted: figure("Unaccounted", { kind: "promise" }),
  };
  const sky = picture(signal);
  const happened = feed(60);
  const cluster = panel("The cluster", { class: "sky" }, sky.element);
  const news = panel("Recent events", { class: "news" }, happened.element);
  const books = ledger("Message outcomes");
  const by = shares("Connections by transport");
  const links = linkTable();
  const warnings = h("div", { class: "warnings", role: "status" });

  const update = () => {
    if (live.cluster === null) return;
    showOnce(warnings, live.cluster.warnings, (all) => notices(all, "overview"));
    showFigures(figures);
    for (const [name, line] of Object.entries(lines)) line.update(live.samples.slice(-SPARK).map((sample) => sample[name] ?? 0));
    sky.update();
    books.update(live.cluster.accounting);
    by.update(transportsInUse(connections(live.cluster)), number);
    links.update(live.cluster.links);
  };
  poll(signal, null, () => get(path("calls", "handlers"), signal), (told) => showFailedCalls(figures.failed, told), 5_000);
  let due = false;
  const soon = () => {
    if (due) return;
    due = true;
    setTimeout(() => {
      due = false;
      happened.update();
    }, 200);
  };
  watch(signal, (what, event) => {
    if (what === "cluster") update();
    if (what === "event") sky.ripple(event.node, kindOf(event));
    soon();
  });
  const element = h("div", {},
    head("Overview"),
    warnings,
    h("div", { class: "figures" }, Object.values(figures).map((it) => it.element)),
    h("div", { class: "overview" }, cluster.element, news.element),
    h("div", { class: "two" }, books.element, panel("Connections by transport", {}, by.element).element),
    panel("Links", { note: "Connections between nodes" }, links.element).element);
  update();
  happened.update();
  return { title: "Overview", element };
}

/**
 * @param {ReturnType<typeof figure>} failed
 * @param {{ items: import("./calls.js").Handler[], unanswered: string[], gone: string[] }} told
 */
function showFailedCalls(failed, { items, unanswered, gone }) {
  const count = sum(items, (handler) => handler.failed);
  const worst = items.reduce((most, handler) => (handler.failed > most.failed ? handler : most), items[0]);
  const isPartial = unanswered.length + gone.length > 0;
  const span = isPartial ? "at least, in 5 min" : "in five minutes";
  failed.update(number(count), count > 0 ? `${span}, most in ${worst.name}` : span, count > 0 ? "bad" : null);
}

function showFigures(figures) {
  const { nodes, missing, unanswered, sessions, topics, accounting } = live.cluster;
  const rates = live.rates.get("cluster") ?? {};
  const odd = nodes.filter((node) => node.state && node.state !== "active");
  const gone = live.gone.size - missing.length;
  const state = missing.length > 0 || unanswered.length > 0 ? "bad" : gone > 0 || odd.length > 0 ? "warn" : "good";
  const news = [missing.length > 0 ? `${missing.length} missing` : null, gone > 0 ? `${gone} gone` : null, unanswered.length > 0 ? `${unanswered.length} not responding` : null, ...odd.map((node) => `${short(node.id)} ${node.state}`)].filter(Boolean);
  figures.nodes.update(number(nodes.length), news.length > 0 ? news.join(", ") : "all up", state);
  figures.sessions.update(brief(sessions), `in ${plural(topics, "topic")}`);
  figures.published.update(rate(rates.published), `${brief(accounting.accepted)} total`);
  figures.delivered.update(rate(rates.delivered), `${brief(sum(nodes, (node) => node.totals.delivered))} total`);
  figures.pending.update(brief(accounting.awaited), accounting.awaited === 0 ? "nobody waits" : "not yet acknowledged");
  const lost = accounting.unaccounted;
  figures.unaccounted.update(number(lost), lost === 0 ? "all accounted for" : lost > 0 ? "a bug: please report it" : "", lost === 0 ? "good" : lost > 0 ? "bad" : null);
}

export function linkTable() {
  return table("Links between nodes", [
    { name: "From", text: (link) => link.from, draw: (link) => nodeLink(link.from) },
    { name: "To", text: (link) => link.to, draw: (link) => nodeLink(link.to) },
    { name: "Address", text: (link) => link.address, kind: "mono", hideable: true },
    { name: "Round trip", text: (link) => roundTrip(link.rtt_us), kind: "num" },
    { name: "Replication lag", text: (link) => number(link.lag), kind: "num" },
    { name: "Queued", text: (link) => number(link.queued), kind: "num", hideable: true },
    { name: "Send rate", text: (link) => `${bytes(Math.round(live.rates.get(linkKey(link))?.sent ?? 0))}/s`, kind: "num" },
    { name: "Sent", text: (link) => bytes(link.sent_bytes), kind: "num", hideable: true },
    { name: "Received", text: (link) => bytes(link.received_bytes), kind: "num", hideable: true },
    { name: "Lost packets", text: (link) => number(link.lost_packets), kind: "num", hideable: true },
  ], linkKey, { empty: "A single node has no links." });
}
