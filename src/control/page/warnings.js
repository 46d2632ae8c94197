// The cluster's warnings. Each is shown once, with the nodes that have it and a link to the page that helps.

import { h } from "./dom.js";
import { nodeLink } from "./parts.js";

/** @typedef {{ kind: string, node: string, message: string }} Warning */

/**
 * The page that helps with each kind of warning. The first match counts.
 * @type {[RegExp, string, string][]}
 */
const HELP = [
  [/^license_/, "licence", "Licence"],
  [/^(sessions|push_wait)$/, "sessions", "Sessions"],
  [/^(second_run|change)$/, "calls", "Calls"],
  [/^(topics|streams|topic_overflow|topic_name|unserved_topic|exclusive_names|state.*|publish.*)$/, "topics", "Topics"],
  [/^(no_majority|no_spare|set_aside|tables)$/, "tables", "Tables"],
  [/^(overload|connections|polls|accept|head|events|control_.*)$/, "statistics", "Statistics"],
  [/^(host|token.*|tls_file|certificate.*)$/, "configuration", "Configuration"],
  [/^/, "nodes", "Nodes"],
];

/**
 * Draws one notice for each kind of warning. Nodes that word it differently get a line each.
 * @param {Warning[]} all
 * @param {string} page The key of the page that shows them.
 */
export function notices(all, page) {
  return [...groups(all, "kind")].map(([kind, ofKind]) => {
    const [, key, name] = HELP.find(([kinds]) => kinds.test(kind));
    const lines = [...groups(ofKind, "message")].map(([message, same]) => line(message, same));
    const help = key === page ? null : h("a", { class: "warning-help", href: `#/${key}` }, `Go to ${name}`);
    return h("div", { class: "notice warn warning", "data-kind": kind }, h("div", {}, lines), help);
  });
}

/**
 * @param {Warning[]} warnings
 * @param {"kind" | "message"} field
 */
function groups(warnings, field) {
  /** @type {Map<string, Warning[]>} */
  const byValue = new Map();
  for (const warning of warnings) byValue.set(warning[field], [...(byValue.get(warning[field]) ?? []), warning]);
  return byValue;
}

/**
 * @param {string} message Its names of settings stand between backticks.
 * @param {Warning[]} same
 */
function line(message, same) {
  const sentence = message[0].toUpperCase() + message.slice(1);
  const parts = sentence.split("`").map((part, index) => (index % 2 === 1 ? h("code", {}, part) : part));
  const nodes = same.map(({ node }, index) => [index === 0 ? "" : ", ", nodeLink(node)]);
  return h("p", {}, parts, h("span", { class: "warning-nodes" }, same.length === 1 ? "On node " : "On nodes ", nodes));
}
