// The list of topics, and the page for one topic: its messages, its readers and the actions on it.

import { get, path, post, put, query, remove } from "../api.js";
import { fill, h, say } from "../dom.js";
import { brief, bytes, duration, number, plural, short, time } from "../format.js";
import { ledger } from "../ledger.js";
import { may, nodeName } from "../live.js";
import { act, badge, content, facts, field, figure, form, head, ids, messageLink, nodeLink, pager, panel, poll, sessionLink, settled, showOnce, streamOf, table, topicLink, userLink, when } from "../parts.js";
import { stream } from "./streams.js";

export function topics({ signal, search, setSearch }) {
  const turn = pager("topics", () => again());
  const input = field("prefix", "Name prefix", { kind: "search", value: search.get("prefix") ?? "", placeholder: "/chat/", "data-filter": true });
  const state = field("state", "State", { kind: "select", value: search.get("state") ?? "", options: [["", "any"], ["closed", "closed"]] });
  const list = table("Topics", [
    { name: "Topic", text: (it) => it.name, draw: (it) => topicLink(it.name) },
    { name: "Sessions", text: (it) => number(it.sessions), kind: "num" },
    { name: "Messages", text: (it) => number(it.messages), kind: "num" },
    { name: "Size", text: (it) => bytes(it.bytes), kind: "num", hideable: true },
    { name: "Accepted", text: (it) => brief(it.accounting.accepted), kind: "num", hideable: true },
    { name: "Pending", text: (it) => brief(it.accounting.awaited), kind: "num", hideable: true },
    { name: "State", text: stateOf, draw: (it) => badge(stateOf(it)) },
  ], (it) => it.name, { empty: "No matching topics." });
  const it = panel("All topics", {}, h("div", { class: "filters", role: "search" }, input, state), list.element, turn.element);
  const prefix = () => input.querySelector("input").value;
  const closed = () => state.querySelector("select").value;
  const again = poll(signal, it, (own) => get(path("topics") + query({ prefix: prefix(), closed: closed() && true, after: turn.after, limit: 50 }), own), (page) => {
    list.update(page.items);
    turn.update(page, "topic");
  });
  const filter = settled(() => {
    turn.begin();
    setSearch({ prefix: prefix(), state: closed() });
    again();
  });
  for (const it of [input, state]) it.addEventListener("input", filter);
  const open = form("Open a closed topic", "operate", [field("name", "Name", { required: true, placeholder: "/chat/lobby" })], "Open", ({ name }) => put(path("topics", name)), {
    kind: "inline", done: ({ name }) => `${name} is open.`, reset: true, then: () => again(),
  });
  return { title: "Topics", element: h("div", {}, head("Topics"), it.element, schedulesPanel(signal), subscriptionsPanel(signal), open === null ? null : panel("Open a closed topic", { note: "All other topics are open, and are created on first use" }, open).element) };
}

/** @param {{ name: string, closed: boolean }} topic */
function stateOf({ name, closed }) {
  if (closed) return "closed";
  return streamOf(name) === null ? "open" : "stream";
}

function schedulesPanel(signal) {
  const cancel = (it) => act("Cancel", "operate", () => remove(path("topics", it.topic, "schedules", it.name)), {
    then: () => list.again(), label: `Cancel ${it.name}`, icon: "close", class: "icon-button danger",
    confirm: { title: `Cancel ${it.name}?`, says: `No node publishes it to ${it.topic} any more.`, action: "Cancel this message", done: `${it.name} is cancelled` },
  });
  const list = optionalList(signal, "Scheduled messages", "schedule", (it) => `${it.topic}\n${it.name}`, [
    { name: "Name", text: (it) => it.name, kind: "name" },
    { name: "Topic", text: (it) => it.topic, draw: (it) => topicLink(it.topic), kind: "name" },
    { name: "Next", text: (it) => time(it.due_ms), draw: (it) => when(it.due_ms) },
    { name: "Repeats", text: (it) => (it.period_ms === null ? "no" : `every ${duration(it.period_ms)}`) },
    { name: "Published", text: (it) => number(it.published), kind: "num", hideable: true },
    ...(may("operate") ? [{ name: "", text: () => "act", draw: (it) => h("div", { class: "row" }, cancel(it)), kind: "tools" }] : []),
  ]);
  return list.element;
}

function subscriptionsPanel(signal) {
  return optionalList(signal, "Exclusive subscriptions", "subscription", (it) => `${it.topics}\n${it.name}`, [
    { name: "Name", text: (it) => it.name, kind: "name" },
    { name: "Topics", text: (it) => it.topics, kind: "name" },
    { name: "Read by", text: (it) => it.node ?? "", draw: (it) => (it.node === null ? badge("warn", "no node") : nodeLink(it.node)) },
    { name: "Last change", text: (it) => time(it.changed_ms), draw: (it) => when(it.changed_ms) },
  ]).element;
}

/** Creates a panel for a paged API list. The panel is hidden while the list is empty. */
function optionalList(signal, title, thing, key, columns) {
  const turn = pager(`${thing}s`, () => again());
  const list = table(title, columns, key, { cards: true });
  const { element } = panel(title, {}, list.element, turn.element);
  element.hidden = true;
  const again = poll(signal, null, (own) => get(path(`${thing}s`) + query({ after: turn.after, limit: 20 }), own), (page) => {
    element.hidden = page.items.length === 0 && turn.after === null;
    list.update(page.items);
    turn.update(page, thing);
  });
  return { element, again };
}

export function topic({ signal, id: name }) {
  if (streamOf(name) !== null) return stream({ signal, id: streamOf(name) });
  const figures = {
    people: figure("People"),
    sessions: figure("Sessions"),
    messages: figure("Stored messages"),
    bytes: figure("Size"),
    pending: figure("Pending"),
    dropped: figure("Dropped"),
  };
  const kind = h("p", { class: "soft" }, "Topic");
  const tools = h("div", { class: "row" });
  const books = ledger("Message outcomes");
  const rules = rulesPanels();
  let drawn = null;
  const again = poll(signal, rules, (own) => get(path("topics", name), own), (told) => {
    const { sessions: readers, messages: kept, bytes: size, accounting: count } = told;
    books.update(count);
    const dropped = Object.values(count.dropped).reduce((a, b) => a + b, 0);
    figures.sessions.update(number(readers));
    figures.messages.update(number(kept), `${brief(count.accepted)} accepted`);
    figures.bytes.update(bytes(size));
    figures.pending.update(number(count.awaited), count.awaited === 0 ? "nobody waits" : "not yet acknowledged");
    figures.dropped.update(number(dropped), count.expired ? `${number(count.expired)} expired` : "", dropped > 0 ? "warn" : null);
    say(kind, typeof told.version === "number" ? `Shared state, version ${told.version}` : "Topic");
    rules.update(told);
    if (drawn === told.closed) return;
    drawn = told.closed;
    fill(tools, told.closed ? badge("closed") : null, topicTools(name, told.closed, () => again()));
  });
  const messages = messagesPanel(signal, name);
  const people = peoplePanel(signal, name, (total) => figures.people.update(number(total)));
  const sessions = sessionsPanel(signal, name);
  const publish = publishForm(name, () => messages.again());
  const element = h("div", {},
    head(name, { mono: true, note: kind, tools }),
    h("div", { class: "figures" }, Object.values(figures).map((it) => it.element)),
    publish === null ? null : panel("Publish", {}, publish).element,
    books.element, people.element, messages.element, sessions.element, rules.element);
  return { title: `Topic ${name}`, element };
}

/** Creates the panels of a topic's limits, filters and tasks. */
function rulesPanels() {
  const limits = panel("Limits", { note: "On this node" });
  const filters = table("Filters of the topic", [
    { name: "Filter", text: (it) => it.name, kind: "name" },
    { name: "Topics", text: (it) => it.pattern, kind: "name" },
    { name: "Sees deliveries", text: (it) => (it.deliveries ? "yes" : "no") },
  ], (it) => it.name, { empty: "No filter sees this topic." });
  const tasks = table("Tasks of the topic", [
    { name: "Task", text: (it) => it.name, kind: "name" },
    { name: "What it does", text: (it) => it.does },
  ], (it) => it.key, { empty: "No scheduled message, and no exclusive subscription." });
  const update = (told) => {
    const own = told.limits;
    showOnce(limits.body, {
      "At most": `${plural(own.messages, "message")}, ${bytes(own.bytes)}`,
      "Unread messages": `kept for ${duration(own.unread_for_ms)}`,
      History: told.history_messages === 0 ? "none" : `${plural(told.history_messages, "message")}, ${bytes(own.history_bytes)}, for ${duration(own.history_kept_for_ms)}`,
      "Last value": told.last_value,
    }, facts);
    filters.update(told.filters);
    tasks.update([...told.schedules.map(scheduleTask), ...told.subscriptions.map(subscriptionTask)]);
  };
  const element = h("div", { class: "two" }, limits.element,
    h("div", {}, panel("Filters", { note: "On this node, in their order" }, filters.element).element, panel("Tasks", {}, tasks.element).element));
  return { element, update, notice: limits.notice };
}

/** @param {{ name: string, due_ms: number, period_ms: ?number }} schedule */
function scheduleTask({ name, due_ms: due, period_ms: period }) {
  return { key: name, name, does: `publishes at ${time(due)}${period === null ? "" : `, and every ${duration(period)}`}` };
}

/** @param {{ name: string, topics: string, node: ?string }} subscription */
function subscriptionTask({ name, topics, node }) {
  return { key: `${topics}\n${name}`, name, does: node === null ? "subscribes, but no node reads" : `subscribes on ${nodeName(node)}` };
}

function topicTools(name, closed, then) {
  if (closed) return act("Open", "operate", () => put(path("topics", name)), { class: "primary", done: `${name} is open`, then });
  return [
    act("Reconnect all", "operate", () => post(path("topics", name, "resume")), {
      class: "quiet", then,
      confirm: { title: `Force all clients of ${name} to reconnect?`, says: "The nodes close these connections, and the clients reconnect. Their sessions continue and lose no messages.", done: `The clients of ${name} were disconnected, so that they reconnect` },
    }),
    act("Close", "operate", () => remove(path("topics", name)), {
      class: "danger quiet", then,
      confirm: { title: `Close ${name}?`, says: ["All sessions leave the topic, on every node. Nobody can publish to it or join it until it is opened again.", "Its sessions still receive the messages that were published before."], action: "Close this topic", done: `${name} is closed` },
    }),
  ];
}

function publishForm(name, then) {
  return form("Publish", "operate", [
    field("message", "Message", { kind: "area", required: true, wide: true, placeholder: "A message for the sessions of this topic" }),
    field("whom", "To", { kind: "select", options: [["all", "everybody"], ["to", "only these sessions"], ["except", "all but these sessions"]] }),
    field("ids", "Sessions", { placeholder: "Session IDs, separated by spaces" }),
  ], "Publish", ({ message, whom, ids: text }) => post(path("topics", name, "publish"), { message, ...(whom === "all" ? {} : { [whom]: ids(text) }) }), {
    done: (values, told) => `Published as ${told.id}.`, then,
  });
}

function messagesPanel(signal, name) {
  const turn = pager("messages", () => again());
  const list = table(`Messages of ${name}`, [
    { name: "Message", text: (it) => it.id, draw: (it) => messageLink(it.id) },
    { name: "Origin", text: (it) => it.origin, draw: (it) => nodeLink(it.origin), hideable: true },
    { name: "Content", text: (it) => it.text ?? it.base64, draw: content, kind: "words" },
    { name: "Size", text: (it) => bytes(it.bytes), kind: "num", hideable: true },
    { name: "Recipients", text: whom, hideable: true },
    { name: "Published", text: (it) => time(it.published_ms ?? it.stored_ms), draw: (it) => when(it.published_ms ?? it.stored_ms), hideable: true },
    { name: "Waiting", text: (it) => number(it.waiting) + (it.missed ? " (missed)" : ""), kind: "num" },
    ...(may("operate") ? [{ name: "", text: () => "act", draw: (it) => messageTools(name, it, () => again()), kind: "tools" }] : []),
  ], (it) => it.id, { empty: "No stored messages.", cards: true });
  const it = panel("Messages", { note: "Stored messages, newest first. Select an ID to see the message's recipients" }, list.element, turn.element);
  const again = poll(signal, it, (own) => get(path("topics", name, "messages") + query({ after: turn.after, limit: 20 }), own), (page) => {
    list.update(page.items);
    turn.update(page, "message");
  });
  return { element: it.element, again };
}

/** Describes a message's recipients. */
function whom({ to, named_in_all: named }) {
  return to === "only" ? plural(named, "session") : to === "except" ? `all but ${named}` : "everybody";
}

function messageTools(name, it, then) {
  return h("div", { class: "row" },
    act("Withdraw", "operate", () => remove(path("topics", name, "messages", it.id)), {
      then, label: `Withdraw ${it.id}`, icon: "close", class: "icon-button danger",
      confirm: { title: "Withdraw this message?", says: [`${it.id} is withdrawn from all sessions that have not received it, on every node. They get neither the message nor a gap.`], action: "Withdraw it", done: "The message was withdrawn" },
    }));
}

function peoplePanel(signal, name, tell) {
  const list = table(`People in ${name}`, [
    { name: "Person", text: (it) => it.principal ?? "guest", draw: (it) => (it.principal ? userLink(it.principal) : "guest"), kind: "name" },
    { name: "Sessions", text: (it) => it.sessions.join(" "), draw: (it) => sessionsOf(it) },
    { name: "Attributes", text: (it) => JSON.stringify(it.attributes), draw: (it) => (Object.keys(it.attributes).length > 0 ? facts(it.attributes) : ""), kind: "words" },
  ], (it) => it.principal ?? it.sessions[0], { empty: "Nobody is here.", cards: true });
  const note = h("p", { class: "soft", role: "status" });
  const why = table("Sessions of this person", [
    { name: "Session", text: (it) => it.id, draw: (it) => sessionLink(it.id, true) },
    { name: "Counts as present", text: (it) => (it.counts ? "yes" : "no") },
    { name: "State", text: (it) => it.state, draw: (it) => badge(it.state) },
    { name: "Node", text: (it) => it.node, draw: (it) => nodeLink(it.node) },
    { name: "Path", text: (it) => it.path, kind: "name", hideable: true },
    { name: "Connected", text: (it) => time(it.connection?.since_ms), draw: (it) => when(it.connection?.since_ms) },
  ], (it) => it.id, { empty: "No session is known.", cards: true });
  why.element.hidden = true;
  const ask = form("Explain", "read", [field("person", "Why is somebody here, or not?", { required: true, placeholder: "Principal or session ID" })], "Explain", ({ person }) => get(path("explain", "presence") + query({ person, topic: name })), {
    kind: "inline",
    done: (_, told) => `${told.present ? "Present" : "Absent"}: ${told.sentence}.`,
    then: ({ counted, others }) => {
      why.element.hidden = false;
      why.update([...counted.map((it) => ({ ...it, counts: true })), ...others.map((it) => ({ ...it, counts: false }))]);
    },
  });
  const it = panel("People", { note: "Each person is listed once, however many windows they have open" }, list.element, note, ask, why.element);
  poll(signal, it, (own) => get(path("people") + query({ topic: name, limit: 50 }), own), ({ items, total }) => {
    list.update(items);
    say(note, total > items.length ? `${items.length} of ${plural(total, "person", "people")}` : "");
    tell(total);
  });
  return { element: it.element };
}

/** Returns links to the first sessions of a person, and how many more there are. */
function sessionsOf({ sessions, session_count: count }) {
  const links = sessions.slice(0, 10).map((id) => sessionLink(id));
  const more = count > links.length ? h("span", { class: "soft" }, `and ${number(count - links.length)} more`) : null;
  return h("div", { class: "row" }, links, more);
}

function sessionsPanel(signal, name) {
  const turn = pager("sessions", () => again());
  const list = table(`Sessions of ${name}`, [
    { name: "Session", text: (it) => it.session, draw: (it) => sessionLink(it.session, true) },
    { name: "State", text: (it) => it.state, draw: (it) => badge(it.state) },
    { name: "Node", text: (it) => it.node, draw: (it) => nodeLink(it.node), hideable: true },
    { name: "Position", text: (it) => it.position, kind: "mono token", hideable: true },
    { name: "Pending", text: (it) => number(it.pending), kind: "num" },
    ...(may("operate") ? [{ name: "", kind: "tools", text: () => "act", draw: (it) => h("div", { class: "row" }, act("Remove", "operate", () => remove(path("topics", name, "sessions", it.session)), {
      then: () => again(), label: `Remove ${it.session}`, icon: "close", class: "icon-button danger",
      confirm: { title: "Remove this session from the topic?", says: `Session ${it.session} receives no new messages from ${name}. It stays connected.`, action: "Remove it", done: `Session ${short(it.session)} left ${name}` },
    })) }] : []),
  ], (it) => it.session, { empty: "No sessions.", cards: true });
  const add = form("Add a session", "operate", [field("session", "Add a session", { required: true, placeholder: "Session ID" })], "Add", ({ session }) => put(path("topics", name, "sessions", session.trim())), {
    kind: "inline", done: ({ session }) => `Session ${short(session.trim())} was added.`, reset: true, then: () => again(),
  });
  const exclude = form("Exclude a session from a message", "operate", [
    field("message", "Withhold message", { required: true, placeholder: "Message ID" }), field("session", "from session", { required: true, placeholder: "Session ID" }),
  ], "Exclude", ({ message, session }) => post(path("topics", name, "messages", message.trim(), "exclude"), { session: session.trim() }), { kind: "inline", done: "The session will not receive that message." });
  const it = panel("Sessions", { note: "With the read position of each" }, list.element, turn.element, add, exclude);
  const again = poll(signal, it, (own) => get(path("topics", name, "sessions") + query({ after: turn.after, limit: 20 }), own), (page) => {
    list.update(page.items);
    turn.update(page, "session");
  });
  return { element: it.element, again };
}
