// The transports. Each connection object is used once. It calls `heard` whenever data arrives, `receive` for
// each frame, and `lost` once with a code and a reason, unless the client closed it first.

import { sleep } from "./common.js";
import { TURN_S, Turns } from "./turns.js";

// The longest body of a POST with several pushes, in characters. A longer push is posted alone.
const BATCH_LIMIT = 1 << 16;
// How long a confirmation waits to share a POST with a push, how long a POST may take, and how long the
// client waits before it retries a POST that was not accepted.
const CONFIRM_AFTER_MS = 100;
const POST_LIMIT_MS = 15_000;
const POST_AGAIN_MS = 50;
const LONGEST_POST_AGAIN_MS = 1000;

// The close code of a broken connection, and the close code for each HTTP status.
const BROKEN = 1006;
const CODE_OF = { 400: 1002, 403: 4403, 410: 1000, 503: 1001 };

class Socket {
  #socket;

  constructor(address, { heard, receive, lost }) {
    // With Atmosphere's protocol, the node sends heartbeats on an idle connection.
    const url = address({ "X-Atmosphere-Framework": "5.0.0", "X-atmo-protocol": "true" });
    url.protocol = url.protocol.replace("http", "ws");
    this.#socket = new WebSocket(url.href);
    this.#socket.onmessage = ({ data }) => {
      heard();
      // The handshake and the heartbeats of that protocol are not frames.
      if (typeof data === "string" && data.startsWith("{")) receive(data);
    };
    // A close event follows, with more detail.
    this.#socket.onerror = () => {};
    this.#socket.onclose = ({ code, reason }) => lost(code, reason);
  }

  send(text) {
    if (this.#socket.readyState !== WebSocket.OPEN) return false;
    this.#socket.send(text);
    return true;
  }

  join() {}

  close(code) {
    this.#socket.onmessage = this.#socket.onclose = null;
    this.#socket.close(code);
  }
}

/**
 * Requests that form one connection: an event stream or polls bring the node's frames, and POSTs, one
 * after the other, carry the client's. Each may reach another node.
 */
class Requests {
  #address;
  #hooks;
  #ending = new AbortController();
  // The node's id for the series of requests that form this connection, and how many polls it has answered.
  #series = null;
  #had = 0;
  // Waiting to be posted: the unacknowledged pushes, and the last confirmation.
  #pushes = [];
  #confirmation = null;
  #posting = null;
  /** How long a POST with several pushes may be. It shrinks if a proxy refuses one. */
  #batchLimit = BATCH_LIMIT;
  #timer = null;
  #turns;
  /** Aborts the current poll or event stream. */
  #listening = new AbortController();
  /** Whether that request was aborted before its answer. Then the node begins a new series. */
  #isCut = false;
  /** The latest fleeting message that is not posted yet. */
  #fleeting = null;
  #isHurrying = false;

  constructor(address, hooks, isStreamed) {
    this.#address = address;
    this.#hooks = hooks;
    this.#turns = Turns.at(address({}).host);
    this.#listen(isStreamed).catch((error) => this.#lose(BROKEN, error.message));
  }

  /** Sends a push if `key` is a string, a confirmation if it is undefined, or a fleeting message if it is null. */
  send(text, key) {
    if (key === null) this.#hurry(text);
    else if (key === undefined) {
      // An object, because confirmations of two series may have the same text.
      this.#confirmation = { text };
      this.#confirmLater();
    } else {
      if (!this.#pushes.some((push) => push.key === key)) this.#pushes.push({ key, text });
      this.#post();
    }
    return true;
  }

  /** Switches to the new series of requests that the node has begun. */
  join(series) {
    this.#series = series;
    this.#had = 0;
    this.#isCut = false;
    // The old confirmation belongs to the series before.
    this.#confirmation = null;
  }

  close(code) {
    if (this.#isOver) return;
    this.#ending.abort();
    this.#listening.abort();
    this.#turns?.leave();
    clearTimeout(this.#timer);
    if (code !== 1000) return;
    const farewell = this.#url({ "X-Atmosphere-Transport": "close" });
    // Not all browsers complete a `fetch` of a page that the user leaves.
    if (globalThis.navigator?.sendBeacon?.(farewell)) return;
    this.#fetch(farewell, { method: "POST", keepalive: true }).catch(() => {});
  }

  get #isOver() {
    return this.#ending.signal.aborted;
  }

  async #listen(isStreamed) {
    let keepsTurn = false;
    while (!this.#isOver) {
      if (keepsTurn) this.#turns.extend();
      else await this.#turns?.take(() => this.#listening.abort());
      keepsTurn = false;
      if (this.#isOver) return;
      this.#listening = new AbortController();
      const isScarce = this.#turns?.isScarce ?? false;
      try {
        if (isStreamed && !isScarce && !this.#isCut) await this.#stream();
        else await this.#poll(isScarce);
      } catch (error) {
        if (this.#isOver || !this.#listening.signal.aborted) throw error;
        // The node takes no pushes until this tab has asked again. It answers that poll without waiting for a message.
        keepsTurn = !this.#isCut;
        this.#isCut = true;
      }
    }
  }

  async #stream() {
    const answer = await this.#ask("sse");
    if (!answer.ok) return this.#refused(answer);
    const [reader, decoder] = [answer.body.getReader(), new TextDecoder()];
    let rest = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return this.#lose(BROKEN, "the event stream ended");
      const lines = (rest + decoder.decode(value, { stream: true })).split("\n");
      rest = lines.pop();
      this.#read(lines);
    }
  }

  async #poll(isScarce) {
    const series = this.#series;
    const answer = await this.#ask("long-polling", isScarce ? { "X-Heartbeat-Server": TURN_S } : {});
    if (!answer.ok) return this.#refused(answer);
    const lines = (await answer.text()).split("\n");
    if (!this.#read(lines) && answer.status === 200) throw new Error("the answer is not from a node");
    // The node does not count an answer without content.
    if (answer.status === 200) this.#had += 1;
    // Another node has answered, and the next poll may reach a third one, which has to know the confirmation.
    const hasMoved = series !== null && series !== this.#series;
    if (hasMoved && this.#confirmation !== null) await Promise.race([this.#post(), sleep(LONGEST_POST_AGAIN_MS)]);
  }

  #ask(transport, more = {}) {
    const url = this.#url({ "X-Atmosphere-Transport": transport, ...more });
    if (this.#isCut) url.searchParams.delete("X-Exosphere-Series");
    return this.#fetch(url, { cache: "no-store", signal: this.#listening.signal });
  }

  #fetch(url, init) {
    return fetch(url, { credentials: this.#hooks.credentials ?? "same-origin", ...init });
  }

  #url(query) {
    return this.#address({ ...query, ...(this.#series !== null && { "X-Exosphere-Series": `${this.#series}.${this.#had}` }) });
  }

  /** Passes each `data:` line on as one frame. Returns whether there were any. */
  #read(lines) {
    this.#hooks.heard();
    const events = lines.filter((line) => line.startsWith("data:"));
    for (const event of events) if (!this.#isOver) this.#hooks.receive(event.slice(5));
    return events.length > 0;
  }

  #refused(answer) {
    const { status, statusText } = answer;
    if (status < 500 && CODE_OF[status] === undefined) this.#hooks.refused(`${status} ${statusText}`.trim(), status, true);
    this.#lose(CODE_OF[answer.status] ?? BROKEN, answer.headers.get("X-Atmosphere-error") ?? `answered with ${answer.status}`);
  }

  #lose(code, reason) {
    if (this.#isOver) return;
    this.close();
    this.#hooks.lost(code, reason);
  }

  /** Posts a fleeting message. While an earlier one is in flight, only the latest is queued. */
  async #hurry(text) {
    this.#fleeting = text;
    if (this.#isHurrying) return;
    this.#isHurrying = true;
    while (this.#fleeting !== null && !this.#isOver) {
      const post = { method: "POST", body: this.#fleeting, signal: this.#ending.signal };
      this.#fleeting = null;
      await this.#fetch(this.#url({}), post).catch(() => {});
    }
    this.#isHurrying = false;
  }

  #confirmLater() {
    this.#timer ??= setTimeout(() => this.#post(), CONFIRM_AFTER_MS);
  }

  /** Posts everything, until the node has accepted it. */
  #post() {
    this.#posting ??= this.#postAll().finally(() => {
      this.#posting = null;
      if (this.#confirmation !== null && !this.#isOver) this.#confirmLater();
    });
    return this.#posting;
  }

  async #postAll() {
    clearTimeout(this.#timer);
    this.#timer = null;
    let failures = 0;
    do {
      const isTaken = await this.#postSome().catch(() => false);
      failures = isTaken ? 0 : failures + 1;
      if (!isTaken) await sleep(Math.min(LONGEST_POST_AGAIN_MS, POST_AGAIN_MS * 2 ** failures) * (0.5 + Math.random() / 2));
    } while (!this.#isOver && this.#pushes.length > 0);
  }

  /** Posts one batch. Returns whether the node accepted some of it. */
  async #postSome() {
    const lines = [];
    let length = 0;
    for (const { text } of this.#pushes) {
      if (lines.length > 0 && length + text.length > this.#batchLimit) break;
      lines.push(text);
      length += text.length;
    }
    // A push of the greatest length is posted alone.
    const count = lines.length;
    const confirmation = length <= this.#batchLimit ? this.#confirmation : null;
    if (confirmation !== null) lines.unshift(confirmation.text);
    const limit = setTimeout(() => this.#lose(BROKEN, "a post was not answered"), POST_LIMIT_MS);
    const post = { method: "POST", body: lines.join("\n"), signal: this.#ending.signal };
    try {
      const answer = await this.#fetch(this.#url({}), post);
      const text = await answer.text();
      if (answer.status === 400) this.#lose(CODE_OF[400], text);
      else if (answer.status === 413 && count > 0) return this.#shrink(count, length);
      else if (answer.status === 401 || answer.status === 403) this.#hooks.refused(`${answer.status} to a POST: ${text.trim().slice(0, 200)}`, answer.status);
      if (!answer.ok) return false;
      this.#hooks.heard();
      if (confirmation !== null && this.#confirmation === confirmation) this.#confirmation = null;
      const acknowledged = text.split("\n").filter((line) => line !== "");
      this.#pushes.splice(0, acknowledged.length);
      for (const line of acknowledged) if (!this.#isOver) this.#hooks.receive(line);
      return true;
    } finally {
      clearTimeout(limit);
    }
  }

  /**
   * Handles a POST that is too long for a proxy: posts fewer pushes next, or refuses a push that was alone.
   * @param {number} count How many pushes it had.
   * @param {number} length Their length together.
   * @returns {true}
   */
  #shrink(count, length) {
    if (count > 1) this.#batchLimit = length / 2;
    else this.#hooks.receive(JSON.stringify({ refused: this.#pushes.shift().key, error: "413: the message is longer than a proxy accepts" }));
    return true;
  }
}

// The best is first.
export const TRANSPORTS = {
  websocket: {
    isThere: () => globalThis.WebSocket !== undefined,
    open: (address, hooks) => new Socket(address, hooks),
  },
  sse: {
    isThere: () => globalThis.ReadableStream !== undefined,
    open: (address, hooks) => new Requests(address, hooks, true),
  },
  "long-polling": {
    isThere: () => globalThis.fetch !== undefined,
    open: (address, hooks) => new Requests(address, hooks, false),
  },
};
