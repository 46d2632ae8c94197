// The bridges to brokers, if there are any.

import { get, path } from "../api.js";
import { number } from "../format.js";
import { badge, nodeLink, panel, poll, table } from "../parts.js";

/** A list of the bridges, which is hidden while there are none. */
export function bridges(signal) {
  const list = table("Bridges", [
    { name: "Bridge", text: (it) => it.name, kind: "name" },
    { name: "From", text: (it) => (it.direction === "in" ? it.broker : it.topics), kind: "name" },
    { name: "To", text: (it) => (it.direction === "in" ? it.topics : it.broker), kind: "name" },
    { name: "State", text: (it) => it.state, draw: (it) => badge({ connected: "good", retrying: "bad" }[it.state] ?? "warn", it.state) },
    { name: "Node", text: (it) => it.node ?? "", draw: (it) => nodeLink(it.node) },
    { name: "Messages", text: (it) => number(it.messages), kind: "num" },
    { name: "Refused", text: (it) => number(it.refused), kind: "num", hideable: true },
    { name: "Lost", text: (it) => (it.lost === 0 && it.gaps > 0 ? "some" : number(it.lost)), kind: "num", hideable: true },
    { name: "Last error", text: (it) => it.last_error ?? "", kind: "name", hideable: true },
  ], (it) => it.name, { cards: true });
  const it = panel("Bridges", {}, list.element);
  it.element.hidden = true;
  poll(signal, null, (own) => get(path("bridges"), own), ({ items }) => {
    it.element.hidden = items.length === 0;
    list.update(items);
  }, 5_000);
  return it.element;
}
