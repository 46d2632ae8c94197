// The list of maps, and the page for one map.

import { get, path, query } from "../api.js";
import { h } from "../dom.js";
import { bytes, number, time } from "../format.js";
import { content, field, head, link, listPage, nodeLink, pager, panel, poll, settled, table, when } from "../parts.js";

/** @param {Parameters<typeof listPage>[0]} route */
export function maps(route) {
  return listPage(route, "map", "The values that the cluster keeps", [
    { name: "Topic", text: (it) => it.name, draw: (it) => link("maps", it.name, it.name, { class: "name" }) },
    { name: "Keys", text: (it) => `${number(it.keys)} of ${number(it.max_keys)}`, kind: "num" },
    { name: "Size", text: (it) => `${bytes(it.bytes)} of ${bytes(it.max_bytes)}`, kind: "num" },
  ]);
}

/** @param {{ signal: AbortSignal, id: string }} route */
export function map({ signal, id: name }) {
  const turn = pager("entries", () => again());
  const input = field("prefix", "Key prefix", { kind: "search", "data-filter": true });
  const list = table("Entries", [
    { name: "Key", text: (it) => it.key, kind: "name" },
    { name: "Value", text: (it) => it.text, draw: content },
    { name: "Written", text: (it) => time(it.written_ms), draw: (it) => when(it.written_ms) },
    { name: "By", text: (it) => it.node, draw: (it) => nodeLink(it.node), hideable: true },
  ], (it) => it.key, { empty: "No matching entries.", cards: true });
  const entries = panel("Entries", { note: "As this node has them" }, h("div", { class: "filters", role: "search" }, input), list.element, turn.element);
  const prefix = () => input.querySelector("input").value;
  const again = poll(signal, entries, (own) => get(path("maps", name) + query({ prefix: prefix(), after: turn.after, limit: 50 }), own), (page) => {
    list.update(page.items);
    turn.update(page, "key");
  });
  input.addEventListener("input", settled(() => {
    turn.begin();
    again();
  }));
  const element = h("div", {}, head(name, { mono: true, note: h("p", { class: "soft" }, "Map") }), entries.element);
  return { title: `Map ${name}`, element };
}
