// The handlers of the stand-in cluster for the channels of its `App`, and what its cases share. Calls and events are `["name", data]`.

import { BOARD } from "./board.mjs";

/** How the guard of an `App` refuses, and how it fails. */
export const BANNED = { code: "members_only", data: { owner: "eve" } };
export const UNAVAILABLE = { code: "unavailable", temporary: true };

export function event(name, data) {
  return JSON.stringify([name, data]);
}

/** Returns the fields of the answer's frame. As with `Tx`, a call with a known key gets its first outcome. */
export function handleCall(cluster, session, topic, text) {
  const [name, data = null, options] = JSON.parse(text);
  const run = () => runHandler(cluster, session, topic, { name, data });
  if (options?.key === undefined) return run();
  const id = JSON.stringify([session.user, topic, name, options.key]);
  if (!cluster.keyedOutcomes.has(id)) cluster.keyedOutcomes.set(id, run());
  return cluster.keyedOutcomes.get(id);
}

function runHandler(cluster, { user, id: session }, topic, { name, data }) {
  if (name === "ping") return {};
  if (name === "echo") return { message: JSON.stringify(data) };
  if (name === "bid") return { error: "Bid more.", code: "too_low", data: 20 };
  if (name === "fail") return { error: "the handler has failed", code: "internal", temporary: true };
  if (name === "add" && topic === BOARD) return cluster.board.change(data);
  if (name !== "say") return { error: `there is no handler for ${name}`, code: "unknown_event" };
  cluster.handled.push({ user, session, topic, text: data });
  cluster.publish(topic, event("said", data));
  return { message: JSON.stringify(data.length) };
}

/** Returns the headers and the body of an HTTP error that has a code. */
export function httpError(message, { code, data = undefined, temporary = undefined }) {
  const headers = { "X-Atmosphere-error": message, "Content-Type": "application/json" };
  return { headers, body: JSON.stringify({ error: code, message, data, temporary }) };
}

/** Returns a record that gets the result of a promise, and when that came. A case in virtual time cannot await it. */
export function watch({ clock }, promise) {
  const began = clock.now;
  const seen = { isSettled: false, answer: undefined, error: undefined, ms: Infinity };
  const settle = (result) => Object.assign(seen, result, { isSettled: true, ms: clock.now - began });
  promise.then((answer) => settle({ answer }), (error) => settle({ error }));
  return seen;
}

/** Returns what a page can read from a refusal. */
export function factsOf({ name, message, code, data, temporary }) {
  return [name, message, code, data, temporary];
}
