// The list of users, and the page for one user: devices, channels, the inbox, refusals, and who got a message.

import { get, path, query } from "../api.js";
import { h } from "../dom.js";
import { number, plural, short, time, transport, words } from "../format.js";
import { badge, content, field, figure, head, listPage, nodeLink, pager, panel, poll, sessionLink, showOnce, table, topicLink, userLink, when } from "../parts.js";
import { failedCalls } from "./calls.js";
import { verdictBox } from "./messages.js";

/**
 * @typedef {{ name: string, topic: string, sessions: number, connected: number, messages: number, history_messages: number }} User
 * @typedef {{ session: any, memberships: { topic: string, pending: number, left: boolean }[] }} Device
 * @typedef {{ user: User, devices: Device[], expired_sessions: string[], refusals: any[], removals: any[],
 *   unanswered: string[] }} Details
 */

/** For how many devices a message is explained. Each explanation searches the records of all nodes. */
const EXPLAINED = 8;

/** What a verdict means for a message that was sent to a user. */
const HINTS = {
  never_joined: "This device has not subscribed to @me.",
  joined_later: "This device subscribed to @me afterwards. It has the message only if it asked for the history.",
  left_before: "This device had unsubscribed from @me.",
};

/** @param {Parameters<typeof listPage>[0]} route */
export function users(route) {
  return listPage(route, "user", "Users with sessions, then those with only an inbox", [
    { name: "User", text: (it) => it.name, draw: (it) => userLink(it.name) },
    { name: "State", text: stateOf, draw: (it) => badge(it.connected > 0 ? "good" : "offline", stateOf(it)) },
    { name: "Devices", text: (it) => number(it.sessions), kind: "num" },
    { name: "Connected", text: (it) => number(it.connected), kind: "num" },
    { name: "Inbox", text: (it) => number(it.messages), kind: "num" },
  ], "contains");
}

/** @param {User} user */
function stateOf({ connected }) {
  return connected > 0 ? "Online" : "Offline";
}

/** @param {{ signal: AbortSignal, id: string, search: URLSearchParams, leave: (hash: string) => void }} route */
export function user({ signal, id: name, search, leave }) {
  const message = search.get("message") ?? "";
  const placeOf = (/** @type {string} */ id) => `#/users/${encodeURIComponent(name)}${query({ message: id })}`;
  const figures = { state: figure("State"), devices: figure("Devices"), inbox: figure("Inbox"), refusals: figure("Refusals") };
  const lists = { devices: deviceTable(), channels: channelTable(), inbox: inboxTable(placeOf), refusals: refusalTable(), removals: removalTable() };
  const turn = pager("messages", () => again());
  const ask = h("form", { class: "form inline", "aria-label": "Explain", on: { submit: (event) => {
    event.preventDefault();
    leave(placeOf(ask.elements.message.value.trim()));
  } } }, field("message", "Trace any other message to this user", { required: true, placeholder: "Message ID" }), h("div", { class: "form-foot" }, h("button", { type: "submit" }, "Explain")));
  const inbox = panel("Inbox", { note: "Newest first" }, lists.inbox.element, turn.element, ask);
  const devices = panel("Devices", { note: "On all nodes. Bare WebSockets have no session, and are not listed", tools: h("a", { href: `#/sessions${query({ principal: name })}` }, "All sessions") }, lists.devices.element);
  const read = async (/** @type {AbortSignal} */ own) => {
    const told = await get(path("users", name), own);
    const page = told.user.messages === 0 ? { items: [] } : await get(path("topics", told.user.topic, "messages") + query({ after: turn.after, limit: 10 }), own);
    return { told, page };
  };
  const again = poll(signal, devices, read, ({ told, page }) => {
    const { sessions, connected, messages, history_messages: kept, topic } = told.user;
    const rows = told.devices.map((it) => ({ ...it.session, isNotified: it.memberships.some((one) => one.topic === topic && !one.left) }));
    figures.state.update(stateOf(told.user));
    figures.devices.update(number(sessions), `${number(connected)} connected`);
    figures.inbox.update(number(messages), inboxNote(told.user));
    figures.refusals.update(number(told.refusals.reduce((sum, it) => sum + it.times, 0)), "recently", told.refusals.length > 0 ? "warn" : null);
    lists.devices.update(rows);
    lists.channels.update(channelsOf(told));
    lists.refusals.update(told.refusals.map((it, key) => ({ ...it, key })).reverse());
    lists.removals.update(told.removals.map((it, key) => ({ ...it, key })));
    lists.inbox.update(page.items);
    turn.update(page, "message");
    inbox.notice(kept === 0 ? "The application keeps no inbox. A message reaches only the devices that subscribe to @me when it is sent." : null);
    if (kept > 0 && messages > kept) inbox.notice(`The inbox keeps the newest ${plural(kept, "message")}. Older ones stay while a device that is away or slow still waits for them.`);
    if (told.unanswered.length > 0) devices.notice(`The details are incomplete: no answer from ${told.unanswered.map(short).join(", ")}.`, "warn");
    else if (sessions > rows.length) devices.notice(`${rows.length} of ${plural(sessions, "device")} are shown.`);
  });
  const element = h("div", {},
    head(name, { note: h("p", { class: "soft" }, "User") }),
    message === "" ? null : deliveryPanel(signal, name, message),
    h("div", { class: "figures" }, Object.values(figures).map((it) => it.element)),
    devices.element, failedCalls(signal, () => ({ principal: name })).element, inbox.element,
    panel("Channels", { note: "The topics that the devices read" }, lists.channels.element).element,
    panel("Refusals", { note: "The latest on all nodes" }, lists.refusals.element).element,
    panel("Removals", { note: "By the application" }, lists.removals.element).element);
  return { title: `User ${name}`, element };
}

/** @param {User} user */
function inboxNote({ messages, history_messages: kept }) {
  if (kept === 0) return "no inbox";
  return messages > kept ? `${number(kept)} kept, ${number(messages - kept)} more until delivered` : `keeps ${plural(kept, "message")}`;
}

function deviceTable() {
  return table("Devices of the user", [
    { name: "Session", text: (it) => it.id, draw: (it) => sessionLink(it.id) },
    { name: "State", text: (it) => it.state, draw: (it) => badge(it.state) },
    { name: "Reads @me", text: (it) => it.isNotified, draw: (it) => (it.isNotified ? badge("good", "Yes") : badge("warn", "No")) },
    { name: "Transport", text: (it) => transport(it.connection?.transport) },
    { name: "Node", text: (it) => it.node, draw: (it) => nodeLink(it.node) },
    { name: "Since", text: (it) => time(it.connection?.since_ms), draw: (it) => when(it.connection?.since_ms) },
    { name: "User agent", text: (it) => it.connection?.user_agent ?? "\u2013", hideable: true, kind: "agent" },
    { name: "Pending", text: (it) => number(it.pending), kind: "num" },
  ], (it) => it.id, { empty: "No device has a session.", cards: true });
}

function channelTable() {
  return table("Channels of the user", [
    { name: "Channel", text: (it) => it.topic, draw: (it) => [topicLink(it.topic), it.isOwn ? h("span", { class: "tag" }, "@me") : null] },
    { name: "Devices", text: (it) => number(it.devices), kind: "num" },
    { name: "Pending", text: (it) => number(it.pending), kind: "num" },
  ], (it) => it.topic, { empty: "No channels." });
}

/** @param {(message: string) => string} placeOf returns the page that explains a message */
function inboxTable(placeOf) {
  return table("Inbox of the user", [
    { name: "Sent", text: (it) => time(it.published_ms ?? it.stored_ms), draw: (it) => when(it.published_ms ?? it.stored_ms) },
    { name: "Content", text: (it) => it.text ?? it.base64, draw: content, kind: "words" },
    { name: "Waiting", text: (it) => plural(it.waiting, "device") + (it.missed ? ", missed by an expired one" : "") },
    { name: "Delivery", text: (it) => it.id, draw: (it) => h("a", { href: placeOf(it.id) }, "Who got it?") },
  ], (it) => it.id, { empty: "No message to this user is kept.", cards: true });
}

function removalTable() {
  return table("Removals of the user", [
    { name: "Time", text: (it) => time(it.at_ms), draw: (it) => when(it.at_ms) },
    { name: "From", text: (it) => it.topic ?? "everywhere", kind: "name" },
    { name: "Reason", text: (it) => it.reason, kind: "words name" },
  ], (it) => it.key, { empty: "No recent removal.", cards: true });
}

function refusalTable() {
  return table("Refusals of the user", [
    { name: "Time", text: (it) => time(it.at_ms), draw: (it) => when(it.at_ms) },
    { name: "Reason", text: (it) => `${words(it.action)}: ${it.reason}`, kind: "words name" },
    { name: "Topic", text: (it) => it.topic ?? "\u2013", kind: "name" },
    { name: "Node", text: (it) => it.node, draw: (it) => nodeLink(it.node) },
    { name: "Count", text: (it) => number(it.times), kind: "num" },
  ], (it) => it.key, { empty: "No node remembers that it has refused or slowed this user.", cards: true });
}

/**
 * Returns the topics of all devices, each with the backlog of its slowest device.
 * @param {Details} details
 */
function channelsOf({ user: { topic: own }, devices }) {
  const channels = new Map();
  for (const { topic, pending, left } of devices.flatMap((device) => device.memberships)) {
    if (left || topic.startsWith("~")) continue;
    const known = channels.get(topic) ?? { devices: 0, pending: 0 };
    channels.set(topic, { topic, isOwn: topic === own, devices: known.devices + 1, pending: Math.max(known.pending, pending) });
  }
  return [...channels.values()].sort((a, b) => a.topic.localeCompare(b.topic));
}

/**
 * Creates the panel that says for each device of a user why it got a message, or did not.
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {string} message
 */
function deliveryPanel(signal, name, message) {
  const own = panel("Who got it?", { note: `Message ${message}` });
  const read = async () => {
    /** @type {Details} */
    const told = await get(path("users", name), signal);
    const verdicts = [];
    const expired = told.expired_sessions;
    for (const session of [...told.devices.map((it) => it.session.id), ...expired].slice(0, EXPLAINED)) {
      const { verdict, cause, sentence, topic } = await get(path("explain") + query({ message, session }), signal);
      const refusal = told.refusals.filter((it) => it.action === "refused" && it.topic === topic).at(-1);
      const hint = topic === told.user.topic ? HINTS[verdict] : verdict in HINTS && refusalSentence(refusal);
      verdicts.push({ verdict, cause, sentence, hint, session });
    }
    return { verdicts: verdicts.length > 0 ? verdicts : [withoutDevice(told)], sessions: told.user.sessions + expired.length };
  };
  poll(signal, own, read, ({ verdicts, sessions }) => {
    if (sessions > EXPLAINED) own.notice(`${EXPLAINED} of ${plural(sessions, "device")} are shown.`);
    showOnce(own.body, verdicts, () => verdicts.map((it) => verdictBox(it,
      it.hint ? h("p", { class: "verdict-sentence" }, it.hint) : null,
      it.session ? h("p", {}, h("a", { href: `#/messages/${encodeURIComponent(message)}${query({ session: it.session })}` }, `Timeline of device ${short(it.session)}`)) : null)));
  }, 5_000);
  return own.element;
}

/** @param {Details} details */
function withoutDevice({ user: { history_messages: kept }, refusals }) {
  const later = kept > 0 ? "A device gets the inbox when it resumes @me, or asks for its history." : "The application keeps no inbox.";
  const sentence = `No device of this user has a session now. An expired session is traced for ten minutes. ${later}`;
  return { verdict: "offline", sentence, hint: refusalSentence(refusals.filter((it) => it.action === "refused").at(-1)) };
}

/** @param {{ at_ms: number, topic: ?string, reason: string }} [refusal] */
function refusalSentence(refusal) {
  return refusal && `At ${time(refusal.at_ms)}, the user was refused${refusal.topic ? ` at ${refusal.topic}` : ""}: ${refusal.reason}`;
}
