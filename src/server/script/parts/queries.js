// Queries. Each is one POST beside the connection, which the client repeats until a node decides.
// `client/queries.rs` has the same rules.

import { listen, now, setLongTimeout, sleep } from "./common.js";
import { ConnectionError, Refusal, TimeoutError } from "./errors.js";
import { writeCall } from "./events.js";
import { channelQuery, parseRefusal } from "./http.js";
import { parseOrText } from "./json.js";

// How long a query waits for its answer by default. A node cancels its function after 25 s.
const QUERY_TIMEOUT_MS = 30_000;
const LONGEST_QUERY_PAUSE_MS = 2000;
// For how long a query is repeated after these refusals. During a deploy, another node may have the query.
const PASSING_REFUSALS = ["rate_limited", "unavailable"];
const PASSING_REFUSAL_MS = 5000;
// Begins the body of a query that has failed after its status was sent. A refusal may follow.
const LATE_FAILURE = "!";

/**
 * Runs a query, until it is aborted, times out, or the client has another user.
 * @param {import("./postman.js").Postman} postman
 * @param {{ topic: string, name: string, data: unknown }} query
 * @param {import("../exosphere.js").QueryOptions} options
 * @returns {Promise<any>}
 */
export function runQuery(postman, { topic, name, data }, { timeout = QUERY_TIMEOUT_MS, signal } = {}) {
  const body = writeCall(name, data);
  const sending = new AbortController();
  /** @type {(() => void)[]} */
  const stops = [() => sending.abort()];
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason ?? new DOMException("the query was aborted", "AbortError"));
    if (signal?.aborted) return abort();
    const expire = () => reject(new TimeoutError(`no answer came within ${timeout} ms`));
    const timer = setLongTimeout(expire, timeout);
    stops.push(() => clearTimeout(timer));
    stops.push(postman.listen("onUser", () => reject(new ConnectionError("the client is another user now"))));
    if (signal !== undefined) stops.push(listen(signal, { abort }));
    return void sendQuery(postman, topic, body, sending.signal).then(resolve, reject);
  }).finally(() => stops.forEach((stop) => stop()));
}

/** @type {(postman: import("./postman.js").Postman, topic: string, body: string, signal: AbortSignal) => Promise<any>} */
async function sendQuery(postman, topic, body, signal) {
  let firstRefusedAt;
  for (let pause = 100; !signal.aborted; pause = Math.min(2 * pause, LONGEST_QUERY_PAUSE_MS)) {
    const query = { "X-Exosphere-Query": 1, ...channelQuery(topic, postman.channels.receivedIn(topic)) };
    const response = await postman.client.post(query, body, signal);
    const { ok, text, status, why, isClosed, waitMs = 0 } = response;
    if (ok && !text.startsWith(LATE_FAILURE)) return parseOrText(text);
    const refusal = ok ? parseRefusal(text.slice(LATE_FAILURE.length)) : response.refusal;
    if (isClosed) throw new ConnectionError("the client is closed");
    if (status === 413) throw refusal ?? new Refusal(why, { code: "too_large", status });
    // Any other `Retry-After` is about one node, and the next attempt may reach another.
    const wait = status === 429 ? Math.max(pause, waitMs) : pause;
    const mayPass =
      PASSING_REFUSALS.includes(refusal?.code) && now() - (firstRefusedAt ??= now()) + wait <= PASSING_REFUSAL_MS;
    // After a 401, the client connects again with a newer credential.
    if (refusal !== undefined && status !== 401 && !mayPass) throw refusal;
    await sleep(wait);
  }
  return undefined;
}
