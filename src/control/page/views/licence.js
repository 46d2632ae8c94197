// The licence with its state, the seats that it grants, and the controls that install or remove one.

import { get, path, post, put, remove } from "../api.js";
import { h, icon } from "../dom.js";
import { number, plural, time } from "../format.js";
import { live, nodeName, watch } from "../live.js";
import { act, badge, facts, field, figure, form, head, nodeLink, panel, poll, showOnce, table, when } from "../parts.js";
import { notices } from "../warnings.js";

/**
 * @typedef {object} Licence
 * @property {string} id
 * @property {string} customer
 * @property {"valid" | "grace" | "expired" | "not_yet" | "other_cluster"} state
 * @property {number} max_nodes
 * @property {number} spare_nodes
 * @property {?number} issued_ms
 * @property {number} not_before
 * @property {?number} expires
 * @property {number} grace_days
 * @property {string[]} features
 * @property {?string} cluster
 */

/**
 * @typedef {object} Licensing
 * @property {?Licence} license
 * @property {?Licence} next
 * @property {?number} covered_until
 * @property {number} seats
 * @property {number} spare_seats
 * @property {number} used
 * @property {number} peak
 * @property {{ license: string, since_ms: number, peak: number }[]} earlier_peaks
 * @property {{ node: string, until_ms: number }[]} on_spare_seats
 * @property {string[]} standbys
 * @property {number} refusals
 * @property {{ node: string, address: string, at_ms: number }[]} recent_refusals
 */

const DAY_SECONDS = 86_400;

const STATES = {
  valid: { tone: "good", name: "Valid" },
  grace: { tone: "warn", name: "In its grace period" },
  expired: { tone: "bad", name: "Expired" },
  not_yet: { tone: "warn", name: "Not valid yet" },
  other_cluster: { tone: "bad", name: "For another cluster" },
};

/** The warnings that the licence's state already explains. */
const EXPLAINED = ["license_grace", "license_not_in_force"];

/** @param {{ signal: AbortSignal }} route */
export function licence({ signal }) {
  const state = panel("State", {});
  const seats = seatFigures();
  const current = panel("Licence", {});
  const next = panel("Next licence", { note: "It takes over without a restart" });
  const nodes = nodePanels();
  const installer = installForm(() => again());
  const install = panel("Install a licence", { note: "On all nodes, without a restart" }, installer ?? h("p", { class: "soft" }, "This needs an admin token."));
  const limited = h("div", { class: "stack", hidden: true },
    seats.element,
    h("div", { class: "two" }, h("div", {}, current.element, next.element), h("div", {}, install.element, nodes.elements)));

  const again = poll(signal, state, (own) => get(path("licensing"), own), (/** @type {?Licensing} */ told) => {
    const warnings = licenceWarnings();
    showOnce(state.body, { told, warnings }, () => [summary(told), notices(warnings, "licence").map((notice) => h("div", { class: "licence-warning" }, notice))]);
    limited.hidden = told === null;
    if (told === null) return;
    seats.update(told);
    nodes.update(told);
    const draw = (/** @type {?Licence} */ license) => [terms(license), license === null ? null : removeButton(license, again)];
    showOnce(current.body, told.license, draw);
    showOnce(next.body, told.next, draw);
    next.element.hidden = told.next === null;
  });
  watch(signal, (what, event) => {
    if (what === "event" && /^(node|license)\./.test(event.type)) again();
  });
  return { title: "Licence", element: h("div", {}, head("Licence"), state.element, limited) };
}

function licenceWarnings() {
  return (live.cluster?.warnings ?? []).filter(({ kind }) => kind.startsWith("license_") && !EXPLAINED.includes(kind));
}

/**
 * @param {Licence} license
 * @param {() => void} then
 */
function removeButton({ id, customer }, then) {
  const says = [`All nodes then ignore the licence ${id} of ${customer}, until it is installed again.`, "The licence that it had replaced applies again, if there is one."];
  const button = act("Remove", "admin", () => remove(path("licenses", id)), { confirm: { title: "Remove this licence?", says }, then });
  return button && h("div", { class: "form-foot" }, button);
}

/** @param {?Licensing} told */
function summary(told) {
  if (told === null) return box("good", "No limit", "This application does not limit its number of nodes, and needs no licence.");
  if (told.license === null) return box("quiet", "No licence is installed", `Without one, ${plural(told.seats, "node")} may serve clients.`);
  const { tone, name } = STATES[told.license.state];
  return box(tone, name, sentence(told));
}

/**
 * @param {string} tone
 * @param {string} title
 * @param {string} text
 */
function box(tone, title, text) {
  return h("div", { class: "verdict", "data-state": tone, role: "status" },
    icon({ good: "check", quiet: "licence" }[tone] ?? "warn"),
    h("div", {}, h("p", { class: "verdict-word" }, title), h("p", { class: "verdict-sentence" }, text)));
}

/**
 * Says what the state of the licence means for the cluster.
 * @param {Licensing} told
 */
function sentence({ license, next, seats, covered_until: until }) {
  const subject = `The licence of ${license.customer}`;
  const limit = `Running nodes continue, but no further node is admitted beyond ${plural(seats, "seat")}.`;
  const follows = next === null ? "" : " The next licence is installed.";
  switch (license.state) {
    case "valid":
      if (license.expires === null) return `${subject} does not end.${follows}`;
      if (next === null || until === license.expires) return `${subject} ends on ${day(license.expires)}.${follows}`;
      return `${subject} ends on ${day(license.expires)}. With the next one, there is a licence ${until === null ? "without an end" : `until ${day(until)}`}.`;
    case "grace":
      return `${subject} ended on ${day(license.expires)}. It stays in force until ${day(license.expires + license.grace_days * DAY_SECONDS)}.${follows || " Install a new one before then."}`;
    case "expired":
      return `${subject} ended on ${day(license.expires)}, and is no longer in force. ${limit}${follows}`;
    case "not_yet":
      return `${subject} begins on ${day(license.not_before)}. Until then, the cluster has ${plural(seats, "seat")}.`;
    default:
      return `${subject} is for the cluster "${license.cluster}". ${limit}${follows}`;
  }
}

function seatFigures() {
  const figures = { used: figure("Seats in use"), spare: figure("Spare seats"), peak: figure("Peak"), standbys: figure("Standbys"), refusals: figure("Refusals") };
  const update = (/** @type {Licensing} */ told) => {
    const { note, tone } = usage(told);
    figures.used.update(`${number(told.used)} of ${number(told.seats)}`, note, tone);
    figures.spare.update(number(told.spare_seats), "for minutes, in a deploy");
    figures.peak.update(number(told.peak), "most nodes at one time");
    figures.standbys.update(number(told.standbys.length), "waiting for a seat");
    figures.refusals.update(number(told.refusals), "since this node started", told.refusals > 0 ? "warn" : null);
  };
  return { element: h("div", { class: "figures" }, Object.values(figures).map((one) => one.element)), update };
}

/** @param {Licensing} told */
function usage({ used, seats, spare_seats: spare }) {
  if (used > seats + spare) return { note: `${number(used - seats - spare)} too many`, tone: "bad" };
  if (used > seats) return { note: `${number(used - seats)} on a spare seat`, tone: "warn" };
  return { note: used === seats ? "none free" : `${number(seats - used)} free`, tone: null };
}

/**
 * Shows what a licence allows.
 * @param {?Licence} license
 */
export function terms(license) {
  if (license === null) return h("p", { class: "empty" }, "None is installed.");
  return facts({
    Customer: license.customer,
    Nodes: license.max_nodes,
    "Spare seats": license.spare_nodes,
    Begins: license.not_before === 0 ? "no start date" : day(license.not_before),
    Ends: license.expires === null ? "never" : day(license.expires),
    Grace: plural(license.grace_days, "day"),
    Features: license.features,
    Cluster: license.cluster ?? "any",
    Issued: license.issued_ms ? day(license.issued_ms / 1000) : null,
    ID: license.id,
  });
}

/** Creates the lists of spare seats, standbys, refused nodes and earlier peaks. Each is hidden while it is empty. */
function nodePanels() {
  const standbys = table("Standbys", [
    { name: "Node", text: (id) => nodeName(id), draw: (id) => nodeLink(id) },
    { name: "State", text: () => "standby", draw: () => badge("standby") },
  ], (id) => id);
  const refused = table("Refused nodes", [
    { name: "Time", text: (one) => time(one.at_ms), draw: (one) => when(one.at_ms) },
    { name: "Node", text: (one) => one.node, kind: "mono" },
    { name: "Address", text: (one) => one.address, kind: "mono" },
  ], (one) => `${one.node} ${one.at_ms}`, { cards: true });
  const spares = table("Spare seats", [
    { name: "Node", text: (one) => nodeName(one.node), draw: (one) => nodeLink(one.node) },
    { name: "Until", text: (one) => time(one.until_ms) },
  ], (one) => one.node);
  const peaks = table("Earlier peaks", [
    { name: "Licence", text: (one) => one.license, kind: "mono" },
    { name: "From", text: (one) => day(one.since_ms / 1000) },
    { name: "Peak", text: (one) => number(one.peak), kind: "num" },
  ], (one) => one.license, { cards: true });
  const spare = panel("On a spare seat", { note: "Each gives it up, unless a seat becomes free" }, spares.element).element;
  const earlier = panel("Earlier peaks", { note: "The most nodes under each licence before" }, peaks.element).element;
  const waiting = panel("Standbys", { note: "Waiting for the next free seat" }, standbys.element).element;
  const stopped = panel("Refused nodes", { note: "They stopped, because no seat was free" }, refused.element).element;
  const update = (/** @type {Licensing} */ told) => {
    standbys.update(told.standbys);
    refused.update(told.recent_refusals);
    spares.update(told.on_spare_seats);
    peaks.update(told.earlier_peaks);
    spare.hidden = told.on_spare_seats.length === 0;
    earlier.hidden = told.earlier_peaks.length === 0;
    waiting.hidden = told.standbys.length === 0;
    stopped.hidden = told.recent_refusals.length === 0;
  };
  return { elements: [spare, waiting, stopped, earlier], update };
}

/**
 * Creates the form for a pasted licence or a file. The node gets a file's bytes, because it reads more encodings.
 * @param {() => void} then
 */
function installForm(then) {
  const fields = [
    field("token", "Paste the licence", { kind: "area", wide: true, required: true, placeholder: "EXO1..." }),
    field("file", "Or choose its file", { kind: "file", wide: true }),
  ];
  const text = fields[0].querySelector("textarea");
  const file = fields[1].querySelector("input");
  text.addEventListener("input", () => {
    file.value = "";
  });
  file.addEventListener("change", () => {
    text.value = "";
    text.required = file.files.length === 0;
  });
  const body = (/** @type {{ token: string }} */ { token }) => (file.files.length > 0 ? file.files[0] : { token });
  return form("Install a licence", "admin", fields, "Install", (values) => put(path("license"), body(values)), {
    reset: true,
    confirm: async (values) => {
      // The installation reports each error again, and records it in the audit log.
      const { losses } = await post(path("license", "check"), body(values)).catch(() => ({ losses: [] }));
      if (losses.length === 0) return undefined;
      return { title: "Install this licence?", says: losses.map((loss) => `With it, ${loss}.`), done: "Installed" };
    },
    done: (_, told) => `Installed: ${told.detail}.`,
    then: () => {
      text.required = true;
      then();
    },
  });
}

/**
 * Formats a time as its day in UTC.
 * @param {number} seconds since the Unix epoch
 */
function day(seconds) {
  const date = new Date(seconds * 1000);
  return Number.isNaN(date.getTime()) ? "a day in the far future" : date.toISOString().split("T")[0];
}
