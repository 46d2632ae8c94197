// The search dialog for pages, nodes, users, topics, streams, sessions and messages.

import { get, path, query } from "./api.js";
import { h, icon, keep, mark, say } from "./dom.js";
import { plural, short, transport } from "./format.js";
import { live } from "./live.js";
import { fresh, settled, show } from "./parts.js";

const FOUND_EACH = 6;

/** Opens the dialog. `pages` are `{ key, name }`. `go` navigates to the selected result's location. */
export function search(pages, go) {
  if (document.querySelector("dialog.palette") !== null) return;
  const listId = fresh("found");
  const input = h("input", {
    type: "text", role: "combobox", "aria-label": "Search users, topics, streams, sessions, messages, nodes", "aria-expanded": "true", "aria-controls": listId,
    "aria-autocomplete": "list", placeholder: "A user, topic, stream, session, message or node", spellcheck: "false", autocomplete: "off", autocapitalize: "none", autofocus: true,
  });
  const list = h("ul", { id: listId, role: "listbox", "aria-label": "Results" });
  const told = h("p", { class: "soft palette-foot", role: "status" });
  const dialog = h("dialog", { class: "palette", "aria-label": "Search" }, h("div", { class: "palette-field" }, icon("search"), input), list, told);
  let found = [];
  let at = 0;
  let asked = null;

  const take = (it) => {
    dialog.close();
    go(it.place);
  };
  const draw = () => {
    at = Math.max(0, Math.min(at, found.length - 1));
    keep(list, found, (it) => `${it.kind} ${it.place}`, (it) => {
      const line = h("li", { role: "option", id: fresh("option") }, icon(it.icon), h("span", { class: "palette-name" }, it.name), h("span", { class: "soft" }, it.more ?? it.kind));
      line.addEventListener("click", () => take(line.means));
      return line;
    }, (line, it) => {
      line.means = it;
      mark(line, "aria-selected", String(found[at] === it));
    });
    list.children[at]?.scrollIntoView({ block: "nearest" });
    mark(input, "aria-activedescendant", list.children[at]?.id);
  };
  const look = async () => {
    const text = input.value.trim();
    asked?.abort();
    asked = new AbortController();
    found = nearby(pages, text);
    at = 0;
    draw();
    say(told, "Arrow keys select, Enter opens, Escape closes");
    if (text.length < 1) return;
    const mine = asked.signal;
    const more = await Promise.all([users(text, mine), ...["topics", "streams", "sessions"].map((what) => far(what, text, mine))]);
    if (mine.aborted) return;
    found = [...found, ...more.flat()];
    draw();
    if (found.some((it) => it.isListCut)) say(told, `The first ${found.length} matches. There are more: keep typing`);
    else say(told, found.length === 0 ? "No matches" : plural(found.length, "match", "matches"));
  };
  input.addEventListener("input", settled(look, 80));
  input.addEventListener("keydown", (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step !== undefined) {
      event.preventDefault();
      at = (at + step + found.length) % Math.max(1, found.length);
      draw();
    } else if (event.key === "Enter" && found[at] !== undefined) {
      event.preventDefault();
      take(found[at]);
    }
  });
  dialog.addEventListener("close", () => {
    asked?.abort();
    dialog.remove();
  });
  show(dialog);
  input.focus();
  look();
}

/** Returns the matches that need no request: pages, nodes and a message id. */
function nearby(pages, text) {
  const wanted = text.toLowerCase();
  const has = (...names) => names.some((name) => String(name ?? "").toLowerCase().includes(wanted));
  const found = pages.filter((page) => has(page.name)).map((page) => ({ kind: "page", icon: page.key, name: page.name, place: `#/${page.key}` }));
  const nodes = (live.cluster?.nodes ?? []).filter((node) => wanted !== "" && has(node.id, node.address, node.role));
  found.push(...nodes.slice(0, FOUND_EACH).map((node) => ({ kind: "node", icon: "nodes", name: node.id, more: node.address, isListCut: nodes.length > FOUND_EACH, place: `#/nodes/${encodeURIComponent(node.id)}` })));
  if (/^[0-9a-f]{16}-\d+$/i.test(text)) found.unshift({ kind: "message", icon: "messages", name: text, place: `#/messages/${encodeURIComponent(text)}` });
  return found;
}

/** For each list of the API, the name of an item and a few words about it. */
const DESCRIBE = {
  users: (it) => [it.name, `user, ${it.connected > 0 ? "online" : "offline"}`],
  topics: (it) => [it.name, plural(it.sessions, "session")],
  streams: (it) => [it.name, `stream, ${it.state}`],
  sessions: (it) => [it.id, `${it.connection ? `${transport(it.connection.transport)} on ` : ""}${short(it.node)}`],
};

/**
 * @param {string} what a list of the API
 * @param {any} item
 */
function result(what, item) {
  const [name, more] = DESCRIBE[what](item);
  return { kind: what, icon: what, name, more, place: `#/${what}/${encodeURIComponent(name)}` };
}

/** Fetches the items of a list whose name or id begins with `text`. A user's name may have it anywhere. */
async function far(what, text, signal) {
  const by = what === "users" ? "contains" : "prefix";
  const page = await get(path(what) + query({ [by]: text, limit: FOUND_EACH }), signal).catch(() => ({}));
  return (page.items ?? []).map((it) => ({ ...result(what, it), isListCut: Boolean(page.next) }));
}

/**
 * Fetches the users whose names contain `text`. The user of exactly this name comes first, even if only a refusal or
 * a removal is known of them.
 * @param {string} text
 * @param {AbortSignal} signal
 */
async function users(text, signal) {
  const [listed, exact] = await Promise.all([far("users", text, signal), get(path("users", text), signal).catch(() => null)]);
  if (!exact?.user || exact.user.sessions + exact.user.messages + exact.refusals.length + exact.removals.length === 0) return listed;
  return [result("users", exact.user), ...listed.filter((it) => it.name !== text)];
}
