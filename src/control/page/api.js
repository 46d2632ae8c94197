// The client for a node's HTTP API.

const KEY = "exosphere.control.token";
const TIMEOUT_MS = 5_000;
const LENGTHY_TIMEOUT_MS = 120_000;

/** A failed request: the node's problem details (RFC 9457), or no response at all. */
export class Problem extends Error {
  constructor(status, title, detail) {
    super(detail || title);
    this.status = status;
    this.title = title;
  }

  /** Whether the request got no response. */
  get isSilence() {
    return this.status === 0;
  }

  /** Whether the node lacks the resource or does not support the request. */
  get isAbsent() {
    return this.status === 404 || this.status === 405 || this.status === 501;
  }
}

let token = null;
let refused = () => {};

/** Returns the token from the URL, and removes it from the address bar. Falls back to the stored token. */
export function findToken() {
  const url = new URL(location.href);
  const given = url.searchParams.get("token");
  if (given !== null) {
    url.searchParams.delete("token");
    history.replaceState(null, "", url.pathname + url.search + url.hash);
    setToken(given);
  }
  token ??= sessionStorage.getItem(KEY);
  return token;
}

export function setToken(given) {
  token = given;
  if (given === null) sessionStorage.removeItem(KEY);
  else sessionStorage.setItem(KEY, given);
}

/** Registers `listen` to be called when a node rejects the token. */
export function whenRefused(listen) {
  refused = listen;
}

/** The path of the API. A server may have Tower Control below a path of its own. */
const API = new URL("../api/v1/", import.meta.url).pathname;

/** Builds an API path. Each part is percent-encoded, so that it stays a single path segment. */
export function path(...parts) {
  return `${API}${parts.map((part) => encodeURIComponent(part)).join("/")}`;
}

export function query(facts) {
  const given = Object.entries(facts).filter(([, value]) => value !== null && value !== undefined && value !== "");
  const text = new URLSearchParams(given).toString();
  return text === "" ? "" : `?${text}`;
}

export const get = (where, signal) => ask("GET", where, undefined, signal);
export const post = (where, body = {}) => ask("POST", where, body);
/** Posts a request that may take long. @param {string} where */
export const postAndWait = (where) => ask("POST", where, undefined, undefined, LENGTHY_TIMEOUT_MS);
export const put = (where, body = {}) => ask("PUT", where, body);
export const patch = (where, body) => ask("PATCH", where, body);
export const remove = (where) => ask("DELETE", where);

async function ask(method, where, body, signal, timeoutMs = TIMEOUT_MS) {
  const ending = new AbortController();
  const end = () => ending.abort();
  const timeout = setTimeout(end, timeoutMs);
  if (signal?.aborted) end();
  signal?.addEventListener("abort", end);
  const headers = { Authorization: `Bearer ${token}`, Accept: "application/json" };
  const isJson = body !== undefined && !(body instanceof Blob);
  if (body !== undefined) headers["Content-Type"] = isJson ? "application/json" : "application/octet-stream";
  let answer;
  let text;
  try {
    answer = await fetch(where, {
      method,
      headers,
      body: isJson ? JSON.stringify(body) : body,
      signal: ending.signal,
      cache: "no-store",
      credentials: "omit",
    });
    text = await answer.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Problem(0, "No answer", "The node does not answer.");
  } finally {
    clearTimeout(timeout);
    signal?.removeEventListener("abort", end);
  }
  const told = parse(text);
  if (answer.ok) return told;
  if (answer.status === 401) refused();
  throw new Problem(answer.status, told?.title ?? answer.statusText, told?.detail ?? `The node answered ${answer.status}.`);
}

function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

/**
 * Reads the event stream until `signal` is aborted or the stream ends. Uses `fetch`, because an `EventSource`
 * cannot send the token in a header.
 */
export async function follow(where, after, signal, onOpen, onEvent) {
  const headers = { Authorization: `Bearer ${token}`, Accept: "text/event-stream" };
  if (after !== null) headers["Last-Event-ID"] = after;
  const answer = await fetch(where, { headers, signal, cache: "no-store", credentials: "omit" });
  if (answer.status === 401) refused();
  if (!answer.ok) throw new Problem(answer.status, answer.statusText, "");
  onOpen();
  const reader = answer.body.getReader();
  const decoder = new TextDecoder();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const blocks = (rest + decoder.decode(value, { stream: true })).split(/\r?\n\r?\n/);
    rest = blocks.pop();
    for (const block of blocks) tell(block, onEvent);
  }
}

function tell(block, onEvent) {
  let id = null;
  const data = [];
  for (const line of block.split(/\r?\n/)) {
    if (line.startsWith("data:")) data.push(line.slice(5).replace(/^ /, ""));
    if (line.startsWith("id:")) id = line.slice(3).trim();
  }
  const event = parse(data.join("\n"));
  if (event !== null && typeof event === "object") onEvent(event, id);
}
