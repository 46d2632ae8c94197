// HTTP requests. `request` makes each of them, and says what a failure means for the connection.

import { isCrossOrigin, originOf, partsOf } from "./address.js";
import { MS_PER_CHARACTER, sleep, toUtf8 } from "./common.js";
import { ConnectionError, Refusal } from "./errors.js";
import { parseOrText } from "./json.js";

// How long a request may show no progress. A node gives a guard 10 s, and the storing of a push as much.
export const HTTP_TIMEOUT_MS = 25_000;
const LONGEST_RETRY_AFTER_MS = 3_600_000;
// The longest `Retry-After` for which a call of `history` waits.
const LONGEST_PAGE_WAIT_MS = 30_000;
// How many repeats of an unanswered request have the same wait, before that begins to double.
const EVEN_REPEATS = 3;
// How many bytes a browser posts for a page that is left, less a share for the page's own beacons.
const BEACON_BYTES = 60_000;
// How many POSTs a closed client makes for its last pushes, and its pause after one that stores none.
const LAST_POSTS = 8;
const LAST_POST_PAUSE_MS = 200;

// The close code for each HTTP status of a node.
const CODE_OF = { 400: 1002, 403: 4403, 410: 1000, 503: 1001 };

/**
 * @typedef {import("./transports.js").ConnectionLoss & { ok?: boolean, text?: string, isFromNode?: boolean, endsConnection?: boolean, isClosed?: boolean }} HttpResult
 * `isFromNode` is true for a node's refusal. `endsConnection` is true if only another credential or another node helps.
 * `isClosed` is true if the client is closed.
 *
 * @typedef {{ credentials?: RequestCredentials, token?: string }} Sender How a request shows who makes it.
 *
 * @typedef {RequestInit & Sender & { body?: string, timeout?: import("./common.js").AdaptiveTimeout, onPiece?: (piece: string) => void, onHeaders?: (headers: Headers) => void }} RequestOptions
 * `timeout` is for silence. `onPiece` gets the body of a success as it arrives, in place of `text`.
 *
 * @typedef {(query: object) => Promise<HttpResult>} SessionGet Makes a GET in the client's session.
 */

/** @type {(url: string, options: RequestOptions) => Promise<HttpResult>} Makes an HTTP request. Never rejects: the result describes a failure. */
export async function request(url, { timeout, onPiece, onHeaders, signal, token, ...init }) {
  if (token !== undefined) init.headers = { Authorization: `Bearer ${token}` };
  const controller = new AbortController();
  const abort = () => controller.abort();
  let text = "";
  let isTimeout = false;
  let timer;
  const restartTimer = (moreMs = 0) => {
    clearTimeout(timer);
    if (timeout !== undefined)
      timer = setTimeout(() => ((isTimeout = true), timeout.grow(), abort()), timeout.ms + moreMs);
  };
  signal?.addEventListener("abort", abort);
  // A browser shows no progress of an upload.
  restartTimer((init.body?.length ?? 0) * MS_PER_CHARACTER);
  try {
    const response = await fetchWithinOrigin(url, {
      // No cache keeps the answer to a POST, and Chromium would also skip its cache of preflights.
      cache: init.method === "POST" ? "default" : "no-store",
      ...init,
      credentials: init.credentials ?? "same-origin",
      signal: controller.signal,
    });
    restartTimer();
    if (!response.ok || isWebPage(response)) return await failureOf(url, response, { ...init, token });
    onHeaders?.(response.headers);
    await readPieces(response, (piece) => {
      restartTimer();
      if (onPiece === undefined) text += piece;
      else onPiece(piece);
    });
    return { ok: true, status: response.status, text };
  } catch {
    abort();
    return { why: unreachable(url), isTimeout, endsConnection: isTimeout };
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}

/**
 * Returns the first answer of several attempts, because a balancer may give a request to a frozen node. While no answer
 * comes, further attempts begin beside the earlier ones: three after the same wait, and then each after twice the last wait.
 * The caller aborts those that remain.
 * @template T
 * @param {(isRepeat: boolean) => Promise<T> | undefined} attempt Returns undefined to skip a repeat.
 * @param {number | null} firstWaitMs With null, there is only one attempt.
 * @returns {Promise<T>}
 */
export function firstAnswer(attempt, firstWaitMs) {
  let timer;
  let repeats = 0;
  return new Promise((resolve) => {
    const repeatIn = (/** @type {number} */ ms) => {
      timer = setTimeout(() => {
        repeatIn(++repeats < EVEN_REPEATS ? ms : 2 * ms);
        attempt(true)?.then(resolve);
      }, ms);
    };
    attempt(false).then(resolve);
    if (firstWaitMs !== null) repeatIn(firstWaitMs);
  }).finally(() => clearTimeout(timer));
}

/**
 * Sends a POST that completes even if the user leaves the page, with as many of the first frames as fit.
 * @type {(url: string, sender: Sender, frames?: string[]) => void}
 */
export function sendBeacon(url, { credentials, token }, frames = []) {
  const body = framesOfBeacon(frames).join("\n") || undefined;
  // Not all browsers complete a `fetch` of such a page. But only a `fetch` can have a header.
  const isQueued = token === undefined && globalThis.navigator?.sendBeacon?.(url, body);
  if (!isQueued) request(url, { method: "POST", body, keepalive: true, credentials, token });
}

/**
 * Posts the last pushes of a client that is closed. The first POST completes even if the user leaves the page.
 * @type {(url: string, frames: string[], options: RequestOptions) => Promise<void>}
 */
export async function postLast(url, frames, options) {
  let left = frames;
  for (let posts = 0; posts < LAST_POSTS && left.length > 0; posts += 1) {
    const batch = framesOfBeacon(left).join("\n");
    const keepalive = posts === 0 && batch !== "";
    const answer = await request(url, { ...options, method: "POST", body: batch || left[0], keepalive });
    if (answer.ok) left = left.slice(answer.text.split("\n").filter(Boolean).length);
    else if (answer.endsConnection || answer.status < 500) return;
    else await sleep(LAST_POST_PAUSE_MS);
  }
}

/** @type {(frames: string[]) => string[]} */
function framesOfBeacon(frames) {
  let bytes = 0;
  const end = frames.findIndex((frame) => (bytes += toUtf8(frame).length + 1) > BEACON_BYTES);
  return end < 0 ? frames : frames.slice(0, end);
}

/** @type {(url: string) => string} Returns the message for a network error. A browser does not reveal whether the cause was CORS. */
export function unreachable(url) {
  return `${partsOf(url).host} cannot be reached${isCrossOrigin(url) ? ", or does not allow the page's origin (see Builder::allow_origin)" : ""}`;
}

/**
 * Returns the loss that a close code and its reason stand for.
 * @type {(code: number | undefined, reason: string | undefined) => import("./transports.js").ConnectionLoss}
 */
export function closedWith(code, reason) {
  return {
    code,
    reason,
    why: reason || `closed with ${code}`,
    origin: code === 1001 ? /^go to (.*)/.exec(reason)?.[1] : undefined,
  };
}

/** @type {(get: SessionGet, limit: number, before: string | null) => Promise<any>} Reads a page of the history of the client's path. */
export async function readPage(get, limit, before) {
  for (let wait = 100; ; wait *= 2) {
    const {
      text,
      status,
      code,
      reason,
      why = "the answer is not from a node",
      waitMs = 0,
    } = await get({ "X-Exosphere-History": limit, "X-Exosphere-Position": before });
    const page = parseOrText(text);
    if (page?.messages !== undefined) return page;
    // The node may not yet have replicated the session, or messages that the client already has.
    if (code === 4403 && !reason.startsWith("only a session")) throw new Refusal(reason, { code: "forbidden" });
    if (code === 1000 || code === 1002 || wait > 5000 || waitMs > LONGEST_PAGE_WAIT_MS)
      throw new ConnectionError(`the history cannot be loaded: ${why}`, { status });
    await sleep(Math.max(wait, waitMs));
  }
}

/** @type {(get: SessionGet, topic: string, load: import("./state.js").StateRequest) => Promise<import("./state/copy.js").Loaded>} */
export async function readState(get, topic, { known, rows, ...received }) {
  const query = { "X-Exosphere-State": known, "X-Exosphere-Rows": rows, ...channelQuery(topic, received) };
  const {
    text,
    status,
    code,
    reason,
    refusal,
    why = "the answer is not from a node with states",
    waitMs,
    isTimeout,
  } = await get(query);
  const loaded = parseOrText(text);
  if (Number.isSafeInteger(loaded?.version)) return loaded;
  // After a 401, the client connects again with a newer credential.
  if (refusal !== undefined && status !== 401) throw Object.assign(refusal, { waitMs });
  if (code === 4403) throw new Refusal(reason, { code: "forbidden" });
  throw Object.assign(
    new ConnectionError(`the state of ${topic} cannot be loaded: ${isTimeout ? "no answer" : why}; trying again`, {
      status,
    }),
    { waitMs, isTimeout },
  );
}

/**
 * Returns the parameters that name the channel of a load or a query. A node reads its map only once it has what the client has received.
 * @type {(topic: string, received: import("./channel.js").Received) => object}
 */
export function channelQuery(topic, { position, seen }) {
  return {
    "X-Exosphere-Channel": encodeURIComponent(topic),
    "X-Exosphere-Position": position,
    "X-Exosphere-Seen": seen.slice(-32).join() || null,
  };
}

/** @type {(url: string, init: RequestInit) => Promise<Response>} Follows a redirect only to a node of the same origin. */
async function fetchWithinOrigin(url, init) {
  const response = await fetch(url, { ...init, redirect: "manual" });
  // A browser hides the target from a page, but can be told to stay within the page's origin.
  const isHidden = response.type === "opaqueredirect";
  const target = isRedirect(response) && new URL(response.headers.get("Location") ?? url, url).href;
  if (!target || originOf(target) !== originOf(url)) return response;
  const next = await fetch(target, { ...init, ...(isHidden ? { mode: "same-origin" } : { redirect: "manual" }) }).catch(
    () => response,
  );
  return (next.ok && !isWebPage(next)) || next.headers.has("X-Atmosphere-error") ? next : response;
}

/**
 * Describes a failed response, and what it means for the connection.
 * @type {(url: string, response: Response, options: RequestOptions) => Promise<HttpResult>}
 */
async function failureOf(url, response, { method, credentials, token }) {
  const { host, path } = partsOf(url);
  const { status, headers } = response;
  const text = (await response.text()).trim();
  // Only a node's refusal is final, and only a node sends this header.
  const isFromNode = headers.has("X-Atmosphere-error");
  const refusal = isFromNode ? refusalIn(response, text) : undefined;
  const reason =
    refusal?.message ??
    (isFromNode && status !== 404 ? text || headers.get("X-Atmosphere-error") : response.statusText);
  const closed = closedWith(isFromNode ? CODE_OF[status] : undefined, reason);
  const isDiverted = response.ok || isRedirect(response);
  const failure =
    `${reason ? "" : "status "}${status}${method === "POST" ? " to a POST:" : ""} ${reason.slice(0, 200)}`.trim();
  const what = isDiverted ? `${response.ok ? "a web page" : "a redirect"}, perhaps for a sign-in` : failure;
  const lacksCookies = (credentials ?? token) === undefined && isCrossOrigin(url) && (status === 401 || status === 410);
  return {
    ...closed,
    status,
    isFromNode,
    refusal,
    why: `${path} is answered with ${what}${lacksCookies ? ` (to send cookies to ${host}, set credentials: "include")` : ""}`,
    waitMs: retryAfter(response),
    isClientError: status === 401,
    affectsAllTransports: status === 401 || (isFromNode && status !== 501),
    endsConnection: status === 401 || isDiverted || closed.origin !== undefined,
  };
}

/** @type {(response: Response, text: string) => Refusal | undefined} Reads the body of a node's error, if that has a code. */
function refusalIn({ status, headers }, text) {
  return /^application\/json/.test(headers.get("Content-Type")) ? parseRefusal(text, status) : undefined;
}

/** @type {(text: string, status?: number) => Refusal | undefined} */
export function parseRefusal(text, status) {
  const { error: code, message, data, temporary } = parseOrText(text) ?? {};
  return typeof code === "string" && typeof message === "string"
    ? new Refusal(message, { code, data, temporary, status })
    : undefined;
}

/** @type {(response: Response) => boolean} */
function isRedirect({ type, status }) {
  return type === "opaqueredirect" || (status >= 300 && status < 400);
}

/** @type {(response: Response) => boolean} */
function isWebPage({ status, headers }) {
  return status === 200 && /^text\/html/.test(headers.get("Content-Type"));
}

/** @type {(response: Response, use: (piece: string) => void) => Promise<void>} */
async function readPieces(response, use) {
  // React Native has no streams.
  if (response.body?.getReader === undefined || globalThis.TextDecoder === undefined) return use(await response.text());
  const [reader, decoder] = [response.body.getReader(), new TextDecoder()];
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return undefined;
    use(decoder.decode(value, { stream: true }));
  }
}

/** @type {(response: Response) => number} Returns how many ms an answer asks the client to wait. */
function retryAfter({ headers }) {
  const asked = headers.get("Retry-After");
  // A date is by the server's clock.
  const ms = Number(asked) * 1000 || Date.parse(asked) - (Date.parse(headers.get("Date")) || Date.now());
  return ms > 0 ? Math.min(ms, LONGEST_RETRY_AFTER_MS) : 0;
}
