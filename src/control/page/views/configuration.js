// The configuration page: the nodes' settings, and forms for those that can change at run time.

import { get, patch, path, post, put, query, remove } from "../api.js";
import { fill, h } from "../dom.js";
import { bytes, duration, plural, short, value, words } from "../format.js";
import { live, may, nodeName } from "../live.js";
import { act, facts, field, form, head, panel, poll, showOnce, table } from "../parts.js";

/** The settings that are meant to differ between nodes. */
const OWN_SETTINGS = ["bind", "advertise", "public_url", "seed", "store", "role", "tag", "from_env"];

/** The settings whose values have sizes in bytes and times in seconds. */
const MEASURED_SETTINGS = ["history", "inbox", "last_value", "state_version", "streams_kept_for", "memory_bytes", "rate_limit"];

export function configuration({ signal, search, setSearch }) {
  const chosen = search.get("node") ?? "";
  const nodes = (live.cluster?.nodes ?? []).map((it) => [it.id, `${nodeName(it.id)}${it.self ? " (this one)" : ""}`]);
  const select = field("node", "Node", { kind: "select", value: chosen, options: [["", "all nodes"], ...nodes], note: "Changes apply to the selected nodes" });
  const scope = { id: chosen, get query() { return query({ node: this.id }); }, get words() { return this.id === "" ? "all nodes" : `node ${short(this.id)}`; } };
  select.addEventListener("change", () => setSearch({ node: select.querySelector("select").value }, true));
  const effective = panel("Server", { note: chosen === "" ? "Of the node that serves this page" : `Of node ${short(chosen)}` });
  const parts = { limits: limits(scope), filters: filters(scope), routes: routes(scope), small: small(scope), settings: settings(effective.element) };
  const again = poll(signal, effective, (own) => report(scope.id, own), (told) => {
    const { cluster, server, security, store, websocket } = told;
    showOnce(effective.body, { cluster, ...server, security, store, ...websocket }, facts);
    for (const part of Object.values(parts)) part.update(told, again);
  }, 3_000);
  const element = h("div", {},
    head("Configuration", { tools: select }),
    may("admin") ? null : h("p", { class: "notice quiet" }, "Read-only: changes need an admin token."),
    chosen === "" ? differences(signal) : null,
    h("div", { class: "two" }, parts.limits.element, h("div", {}, parts.small.element, parts.filters.element)),
    parts.routes.element, parts.settings.element);
  return { title: "Configuration", element };
}

/** Fetches a node's report. Without an id, fetches the report of the node that serves the API. */
function report(id, signal) {
  const of = id || live.cluster?.nodes.find((it) => it.self)?.id || live.who.node;
  return get(path("nodes", of), signal);
}

/**
 * Creates the panel that says whose values the page shows, and where other nodes differ.
 * @param {AbortSignal} signal
 */
function differences(signal) {
  const whose = h("p", { class: "soft" });
  const rows = table("Differences between nodes", [
    { name: "Node", text: (row) => row.id, draw: (row) => h("a", { href: `#/configuration${query({ node: row.id })}` }, nodeName(row.id)) },
    { name: "Setting", text: (row) => row.title },
    { name: "Its value", text: (row) => row.text, kind: "words name" },
    { name: "Shown below", text: (row) => row.shown, kind: "words name" },
  ], (row) => `${row.id} ${row.title}`, { empty: "No differences found.", cards: true });
  const it = panel("Differences between nodes", { note: "Except addresses, stores, roles, tags and variables" }, whose, rows.element);
  const read = () => Promise.all([report("", signal), ...(live.cluster?.nodes ?? []).map(async ({ id }) => ({ id, told: await report(id, signal).catch(() => null) }))]);
  poll(signal, it, read, ([own, ...all]) => {
    const shown = comparable(own);
    const others = all.filter(({ id, told }) => told !== null && id !== own.member.id);
    const values = others.flatMap(({ id, told }) => [...comparable(told)].map(([title, text]) => ({ id, title, text, shown: shown.get(title) ?? text })));
    rows.update(values.filter((row) => row.text !== row.shown));
    whose.textContent = `This page shows the values of node ${nodeName(own.member.id)}, compared with ${plural(others.length, "other node")}.`;
    const silent = all.filter(({ told }) => told === null);
    if (silent.length > 0) it.notice(`No answer from ${silent.map(({ id }) => nodeName(id)).join(", ")}.`, "warn");
  }, 3_000);
  return it.element;
}

/**
 * Returns the values that nodes usually share, by title.
 * @param {any} told A node's report.
 * @returns {Map<string, string>}
 */
function comparable(told) {
  const shared = told.settings.filter((setting) => !OWN_SETTINGS.includes(setting.name));
  return new Map([
    ["Filters", told.filters.map((filter) => `${filter.name} (${filter.pattern})`).join(", ") || "none"],
    ["Routes", told.routes.map((route) => `${route.template} (${route.handler ?? route.kind})`).join(", ") || "none"],
    ["Log level", told.log_filter ?? "none"],
    ["Statistics", on(told) ? "on" : "off"],
    ...Object.entries(told.limits).map(([key, limit]) => [`Limit: ${words(key)}`, value(key, limit)]),
    ...shared.map((setting) => [setting.title, readable(setting).join(", ") || setting.default]),
  ]);
}

/**
 * Returns the values of a setting, in the units of the other pages.
 * @param {Setting} setting
 */
function readable({ name, values }) {
  if (name === "transport") return values.map((text) => (text === "grpc" ? "grpc (if served)" : text));
  if (!MEASURED_SETTINGS.includes(name)) return values;
  return values.map((text) => text
    .replaceAll(/(^| )(\d+) bytes/g, (_, space, count) => space + bytes(Number(count)))
    .replaceAll(/(^| )([\d.]+)s\b/g, (_, space, seconds) => space + duration(seconds * 1000)));
}

/**
 * @typedef {{ group: string, name: string, title: string, values: string[], default: string | null }} Setting
 */

/**
 * Creates a panel for each group of the settings that a node was started with.
 * @param {HTMLElement} last The panel that follows them.
 */
function settings(last) {
  const element = h("div", { class: "two" }, last);
  const update = (told) => showOnce(element, told.settings, (/** @type {Setting[]} */ all) => {
    const panels = [...new Set(all.map((setting) => setting.group))].map((group) => {
      const it = panel(words(group), { note: "Set when the node starts" });
      fill(it.body, h("dl", { class: "facts" }, all.filter((setting) => setting.group === group).map(settingRow)));
      return it.element;
    });
    const half = Math.ceil(panels.length / 2);
    return [h("div", {}, panels.slice(0, half)), h("div", {}, panels.slice(half), last)];
  });
  return { element, update };
}

/** @param {Setting} setting */
function settingRow(setting) {
  const values = h("ul", { class: "chips" }, readable(setting).map((text) => h("li", {}, text)));
  return h("div", {}, h("dt", { title: setting.name }, setting.title), h("dd", {}, setting.values.length > 0 ? values : h("span", { class: "soft" }, setting.default)));
}

function limits(scope) {
  const it = panel("Limits", { note: "Per node" });
  const update = (told, again) => showOnce(it.body, told.limits, (now) => {
    const isOurs = ([key, limit]) => typeof limit === "number" && key !== "heartbeat_ms";
    const entries = Object.entries(now).filter(isOurs);
    const rest = Object.fromEntries(Object.entries(now).filter((entry) => !isOurs(entry) && entry[0] !== "heartbeat_ms"));
    const more = Object.keys(rest).length > 0 ? facts(rest) : null;
    if (!may("admin")) return facts(now);
    const fields = entries.map(([key, limit]) => field(key, `${words(key)}${unitOf(key)}`, { kind: "number", min: 0, step: 1, required: true, value: String(limit), note: noteOf(key, limit) }));
    return [form("Limits", "admin", h("div", { class: "grid-fields" }, fields), "Change limits", (values) => patch(path("limits") + scope.query, changed(values, now)), {
      confirm: (values) => ({
        title: "Change limits?",
        says: [`On ${scope.words}:`, list(Object.entries(changed(values, now)).map(([key, to]) => `${words(key)}: from ${value(key, now[key])} to ${value(key, to)}`)), "Messages over a new limit are dropped at once, and sessions that have not read them get a gap. Existing sessions, connections and topics stay. New ones over a limit are refused."],
        done: "Limits were changed",
      }), done: "Changed.", then: again,
    }), more];
  });
  return { element: it.element, update };
}

function unitOf(key) {
  const unit = /_(ms|us|bytes|secs|seconds)$/.exec(key)?.[1];
  return unit === undefined ? "" : `, ${unit === "bytes" ? "bytes" : unit.startsWith("s") ? "s" : unit}`;
}

function noteOf(key, limit) {
  const text = value(key, limit);
  return text === String(limit) || /^[\d,]+$/.test(text) ? undefined : text;
}

function list(lines) {
  return h("ul", {}, (lines.length === 0 ? ["nothing"] : lines).map((line) => h("li", {}, line)));
}

function changed(values, before) {
  return Object.fromEntries(Object.entries(values).map(([key, text]) => [key, Number(text)]).filter(([key, now]) => now !== before[key]));
}

function filters(scope) {
  const it = panel("Filters", { note: "Applied to messages in this order" });
  let again = () => {};
  const order = (names) => put(path("filters") + scope.query, { order: names });
  const removedRow = (filter) => h("div", { class: "row spread" },
    h("span", {}, h("span", { class: "mono" }, filter.name), h("span", { class: "soft" }, " is removed")),
    act("Put back", "admin", () => put(path("filters", filter.name) + scope.query), { label: `Put back ${filter.name}`, done: `${filter.name} was put back`, then: () => again() }));
  const update = (told, turn) => {
    again = turn;
    showOnce(it.body, [told.filters, told.removed_filters], ([now, removed]) => {
      if (now.length + removed.length === 0) return h("p", { class: "empty" }, "No filters.");
      const names = now.map((filter) => filter.name);
      const move = (n, by) => act(by < 0 ? "Up" : "Down", "admin", () => {
        const next = [...names];
        next.splice(n + by, 0, ...next.splice(n, 1));
        return order(next);
      }, { icon: by < 0 ? "up" : "down", label: `Move ${names[n]} ${by < 0 ? "up" : "down"}`, class: "icon-button", done: `${names[n]} moved`, then: () => again() });
      const active = h("ol", { class: "steps" }, now.map((filter, n) => h("li", {}, h("span", { class: "mono" }, filter.name), h("span", { class: "soft mono" }, filter.pattern),
        h("span", { class: "row end" }, n > 0 ? move(n, -1) : null, n < now.length - 1 ? move(n, 1) : null, act("Remove", "admin", () => remove(path("filters", filter.name) + scope.query), {
          icon: "close", label: `Remove ${filter.name}`, class: "icon-button danger", then: () => again(),
          confirm: { title: `Remove the filter ${filter.name}?`, says: [`On ${scope.words}, the filter stops running. From then on, messages that it would refuse are published.`, "You can put it back here. A restart of a node does so too."], action: "Remove it", done: `${filter.name} was removed` },
        })))));
      return [active, ...removed.map(removedRow)];
    });
  };
  return { element: it.element, update };
}

function routes(scope) {
  const it = panel("Routes", { note: "The handler of each path. Replacing a handler disconnects no client" });
  let again = () => {};
  let told = {};
  const swap = (route) => {
    const others = told.handlers.filter((name) => name !== route.handler);
    if (others.length === 0 || route.handler === null) return h("span", { class: "soft" }, "no other named handler");
    return form(`Handler of ${route.template}`, "admin", [field("handler", `Handler of ${route.template}`, { kind: "select", options: others.map((name) => [name, name]) })], "Replace", ({ handler }) => put(path("routes", route.template) + scope.query, { handler }), {
      kind: "inline bare", class: "small", then: () => again(), done: ({ handler }) => `${handler} serves it.`,
      confirm: ({ handler }) => ({ title: "Replace a handler?", says: `On ${scope.words}, ${route.template} is served by ${handler} from now on. Sessions stay connected. Running calls finish in the old handler.`, action: "Replace it", done: `${route.template} is served by ${handler}` }),
    });
  };
  const rows = table("Routes and handlers", [
    { name: "Path", text: (route) => route.template, kind: "mono" },
    { name: "Kind", text: (route) => route.kind, hideable: true },
    { name: "Handler", text: (route) => route.handler ?? "\u2013", kind: "mono" },
    ...(may("admin") ? [{ name: "Replace with", text: (route) => `${route.handler} ${JSON.stringify(told.handlers)}`, draw: swap, kind: "tools" }] : []),
  ], (route) => route.template, { empty: "No routes.", cards: true });
  fill(it.body, rows.element);
  const update = (now, turn) => {
    [told, again] = [now, turn];
    rows.update(now.routes);
  };
  return { element: it.element, update };
}

/** Creates the panel for single-value settings: log level, heartbeat and statistics. */
function small(scope) {
  const it = panel("Runtime settings", {});
  const update = (told, again) => showOnce(it.body, [told.log_filter, told.limits.heartbeat_ms, on(told)], () => {
    const level = field("filter", "Log level", { required: true, value: told.log_filter ?? "", placeholder: "info,exosphere=debug" });
    const heartbeat = field("ms", "Heartbeat, in milliseconds", { kind: "number", min: 1, required: true, value: String(told.limits.heartbeat_ms) });
    if (!may("admin")) return facts({ log_filter: told.log_filter, heartbeat_ms: told.limits.heartbeat_ms, statistics: on(told) });
    const counting = on(told);
    return [
      form("Log level", "admin", level, "Set", ({ filter }) => put(path("log-level") + scope.query, { filter }), { kind: "inline", done: "Set." }),
      form("Heartbeat", "admin", heartbeat, "Set", ({ ms }) => put(path("heartbeat") + scope.query, { ms: Number(ms) }), { kind: "inline", done: "Set." }),
      h("div", { class: "row spread" },
        h("span", {}, "Statistics", h("span", { class: "soft" }, counting ? " are on" : " are off")),
        h("span", { class: "row" }, counting ? null : act("Switch on", "admin", () => put(path("statistics") + scope.query, { on: true }), { done: "Statistics are on", then: again }),
          !counting ? null : act("Switch off", "admin", () => put(path("statistics") + scope.query, { on: false }), { then: again, confirm: { title: "Switch statistics off?", says: `On ${scope.words}, nothing is counted by transport and browser from now on.`, done: "Statistics are off" } }))),
      h("div", { class: "row spread" }, h("span", {}, "Configuration and certificates"), act("Reload", "admin", () => post(path("reload") + scope.query), {
        confirm: { title: "Reload?", says: `On ${scope.words}, configuration and certificate files are reloaded. Nobody is disconnected.`, done: "Reloaded" },
      })),
    ];
  });
  return { element: it.element, update };
}

/** Returns whether a node collects statistics. */
function on(told) {
  return told.statistics !== null;
}
