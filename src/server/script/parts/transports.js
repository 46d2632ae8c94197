// The transports. Each connection object is used once.

import { isCrossOrigin, partsOf } from "./address.js";
import { protocolsOf } from "./client/token.js";
import { listen, now, sleep, withTimeout } from "./common.js";
import { firstAnswer, postLast, request, sendBeacon } from "./http.js";
import { TabScheduler, TURN_S } from "./tab-scheduler.js";

// The longest body of a POST with several pushes, in characters. A longer push is posted alone.
const BATCH_LIMIT = 1 << 16;
// How long a confirmation waits to share a POST with a push, and how long the client waits before it retries a POST
// that was not accepted.
const CONFIRM_AFTER_MS = 100;
const POST_AGAIN_MS = 50;
const LONGEST_POST_AGAIN_MS = 1000;
// A short POST without an answer is sent again beside the first, as a balancer may have given it to a frozen node.
const SHORT_POST = 1 << 13;
const SECOND_POST_MS = 4000;
// After this many POSTs in a row have failed for a temporary cause, the application gets an error.
const POST_FAILURES = 15;
// How many polls in a row may get 503 before the connection ends. A balancer may give the next one to a node that works.
const REFUSED_POLLS = 2;
// A poll pauses if a new session has followed another within this time, as when a handler ends each at once.
const RESTART_MS = 10_000;
const LONGEST_RESTART_PAUSE_MS = 2000;
// How many kinds of fleeting messages wait for a POST. Beyond that, the oldest is dropped.
const FLEETING_KINDS = 32;
// How long the node has to end the stream or the poll, after the client has closed its session.
const CLOSE_MS = 1000;
const TOO_LARGE_FOR_PROXY = { error: "413: the message is longer than a proxy accepts", code: "too_large" };
const WEBSOCKET_PROBE_TIMEOUT_MS = 10_000;
// Heartbeats that follow each other within this time mean that the node is receiving a long message.
const RECEIVING_MS = 3000;
// How often a client sends a heartbeat while the node's pings are stuck behind a download.
const CLIENT_HEARTBEAT_MS = 10_000;
// A POST that says nothing.
const NO_CONFIRMATION = '{"confirm":0}';

/**
 * @typedef {object} ConnectionLoss Why a connection or an attempt has ended.
 * @property {number} [code] The close code, if a node has closed it.
 * @property {string} [reason]
 * @property {string} [why] The error message for the application.
 * @property {import("./errors.js").Refusal} [refusal] The refusal of the server's application, if it has given a code.
 * @property {string} [origin] The origin to which the node redirects the client.
 * @property {boolean} [isClientError] True if the cause is in the client, so that another node would fail too.
 * @property {number} [status] The HTTP status, of a node or of a proxy.
 * @property {number} [waitMs] The delay that the response's `Retry-After` asks for.
 * @property {boolean} [affectsAllTransports] True if another transport would fail too.
 * @property {boolean} [isTimeout] True if the client has given up waiting.
 *
 * @typedef {object} ConnectionHooks
 * @property {() => void} onData Called when the socket, the stream or a poll has received data.
 * @property {() => void} onPosted Called when a node has answered a POST.
 * @property {(key: string) => boolean} isSettled Returns true for a question that has had its answer, or was given up.
 * @property {(frame: string) => void} receive
 * @property {(loss: ConnectionLoss) => void} onLoss Called once, unless the client has closed the connection first.
 * @property {(loss: ConnectionLoss) => void} onRefused Called when a POST was refused, and will be retried.
 * @property {() => string | null} pausedList Returns the topics with which a new series should begin paused.
 * @property {() => Promise<void> | undefined} untilMarkAnswered Waits briefly for listeners that hold up a mark.
 * @property {import("./common.js").TransferProgress} progress
 * @property {boolean} hasOneTransport True if the client has no other transport.
 * @property {import("./common.js").AdaptiveTimeout} postTimeout
 * @property {RequestCredentials} [credentials]
 * @property {string} [token]
 * @property {(headers: Headers) => void} [onHeaders] Gets the headers of each successful stream, poll and POST.
 *
 * @typedef {object} Connection
 * @property {(text: string, key?: string | null, kind?: string) => boolean} trySend Returns false if the connection is not open.
 * @property {(had: string) => void} confirmLast Confirms all messages, if `had` is the last one that the node has sent.
 * @property {(hello: any) => void} [handleHello]
 * @property {(code?: number, frames?: string[]) => void} close With 1000, it ends the session, after these pushes,
 * which `trySend` has had.
 * @property {boolean} isOpen
 * @property {string} [postFailure] Why the last POST has failed, if it has.
 * @property {boolean} [isUntestable] True if other tabs listen in its place, if an answer shows only once it is complete, or if
 * the application takes long for each request.
 * @property {number} [expectedPostMs] How long a short POST may take, judging by the last request.
 * @property {() => void} [sendHeartbeat] Shows the node that the client is alive.
 *
 * @typedef {(more: object) => string} UrlBuilder Returns the URL of a request, with these further parameters.
 */

class WebSocketConnection {
  #socket;
  #closing = new AbortController();
  #heartbeatSentAt = now();

  /**
   * @param {UrlBuilder} address
   * @param {ConnectionHooks} hooks
   */
  constructor(address, { onData, receive, onLoss, progress, hasOneTransport, token }) {
    // With Atmosphere's protocol, the node sends heartbeats on an idle connection.
    const query = {
      "X-Atmosphere-Framework": "5.0.0",
      "X-atmo-protocol": "true",
      "X-Exosphere-Closes": 1,
      "X-Exosphere-Parts": 1,
      "X-Exosphere-Patient": 2,
    };
    let parts = "";
    let heartbeatAt = -Infinity;
    let wasOpen = false;
    // This version says that a subprotocol has the token.
    if (token !== undefined) query["X-Exosphere-Postman"] = "1.bearer";
    const url = address(query).replace("http", "ws");
    this.#socket = token === undefined ? new WebSocket(url) : new WebSocket(url, protocolsOf(token));
    this.#socket.onmessage = ({ data }) => {
      wasOpen = true;
      onData();
      if (progress.isBusy && now() - this.#heartbeatSentAt > CLIENT_HEARTBEAT_MS) this.sendHeartbeat();
      if (data === "X") {
        if (now() - heartbeatAt < RECEIVING_MS) progress.advance();
        heartbeatAt = now();
      } else if (data[0] === "+") {
        parts += data.slice(1);
        progress.advance();
      } else if (data[0] === "=") {
        receive(parts + data.slice(1));
        parts = "";
      } else if (data[0] === "{") receive(data);
    };
    this.#socket.onclose = async () => {
      this.#socket.onclose = null;
      // A node announces its close by a frame, so the code of this one may be a proxy's.
      if (wasOpen || !hasOneTransport) return onLoss({});
      const loss = await this.#diagnoseRefusal(address({ "X-Atmosphere-Transport": "websocket" }), token);
      return this.#closing.signal.aborted || onLoss(loss);
    };
    // In Node.js 22, no close event follows the error of an attempt.
    this.#socket.onerror = () => wasOpen || this.#socket.onclose?.(/** @type {CloseEvent} */ ({}));
  }

  /**
   * Repeats the request without the upgrade, because a browser hides why a WebSocket was refused. A node that would admit the
   * client answers with 501, and opens no session.
   * @type {(url: string, token?: string) => Promise<ConnectionLoss>}
   */
  async #diagnoseRefusal(url, token) {
    const { signal } = this.#closing;
    // The WebSocket has sent the cookies. A node that allows all origins answers only without them, so its refusal is then not final.
    let answer = await request(url, { signal, token, credentials: "include" });
    if (answer.status === undefined && isCrossOrigin(url) && !signal.aborted)
      answer = { ...(await request(url, { signal, token, credentials: "omit" })), code: undefined };
    return answer.ok || answer.status === 501
      ? { why: `${partsOf(url).host} answers, but no WebSocket gets through` }
      : answer;
  }

  /** @type {(address: UrlBuilder) => Promise<boolean>} Returns whether a WebSocket gets through. It opens no session. */
  static async canConnect(address) {
    let socket;
    const opened = new Promise((resolve, reject) => {
      socket = new WebSocket(address({ "X-Exosphere-Postman": "probe" }).replace("http", "ws"));
      Object.assign(socket, { onopen: resolve, onclose: reject, onerror: reject });
    });
    return withTimeout(opened, WEBSOCKET_PROBE_TIMEOUT_MS, "a probe")
      .then(
        () => true,
        () => false,
      )
      .finally(() => socket?.close());
  }

  trySend(text) {
    if (!this.isOpen) return false;
    this.#socket.send(text);
    return true;
  }

  /** @param {string} had */
  confirmLast(had) {
    this.trySend(JSON.stringify({ confirm: 0, had }));
  }

  /** Sends a heartbeat, because the node's pings may be stuck behind a long message. */
  sendHeartbeat() {
    this.#heartbeatSentAt = now();
    this.trySend("X");
  }

  close(code) {
    this.#closing.abort();
    this.#socket.onmessage = this.#socket.onclose = null;
    this.#socket.close(code);
  }

  get isOpen() {
    return this.#socket.readyState === WebSocket.OPEN;
  }
}

/**
 * Requests that form one connection: an event stream or polls bring the node's frames, and POSTs, one
 * after the other, carry the client's. Each may reach another node.
 */
class HttpConnection {
  #address;
  #hooks;
  #closing = new AbortController();
  // The node's id for the series of requests that form this connection, and how many polls it has answered.
  #series = null;
  #answeredPolls = 0;
  // Waiting to be posted: the unacknowledged pushes, and the last confirmation.
  #pushes = [];
  #confirmation = null;
  /** @type {string | null} The last message that the page has, until a request has named it. */
  #had = null;
  #posting = null;
  /** The longest body of a POST with several pushes. It shrinks if a proxy refuses one. */
  #batchLimit = BATCH_LIMIT;
  #timer = null;
  #scheduler;
  /** How many polls in a row a node has refused without naming a better one. */
  #refusedPolls = 0;
  /** Aborts the current poll or event stream. */
  #listening = new AbortController();
  /** True if that request was aborted before its answer. The node then begins a new series. */
  #wasAborted = false;
  /** The beginning of a line whose end has not arrived. */
  #partialLine = "";
  /** True if that line is a frame. Looking at a long one again would copy it for each piece. */
  #isInFrame = false;
  /** @type {Map<string | undefined, string>} The latest fleeting message of each kind that is not posted yet. */
  #fleeting = new Map();
  #isPostingFleeting = false;
  #openedAt = now();
  #heartbeatSentAt = now();
  /** When the last new session began, the pause after it, and whether that is still due. */
  #restart = { at: -Infinity, pauseMs: 0, isDue: false };
  /** Twice the duration of the last short POST. `authenticate` and the guards run for each POST. */
  expectedPostMs = 0;
  /** @type {string | undefined} */
  postFailure;

  constructor(address, hooks, isStreamed) {
    this.#address = address;
    this.#hooks = hooks;
    this.#scheduler = TabScheduler.at(partsOf(address({})).host);
    this.#listen(isStreamed).catch(() => this.#handleLoss({}));
  }

  /** Sends a push if `key` is a string, a confirmation if it is undefined, or a fleeting message if it is null. */
  trySend(text, key, kind) {
    if (key === null) this.#postFleeting(text, kind);
    else if (key === undefined) {
      // An object, because confirmations of two series may have the same text.
      this.#confirmation = { text };
      this.#confirmLater();
    } else {
      const queued = this.#pushes.find((push) => push.key === key);
      if (queued === undefined) this.#pushes.push({ key, text });
      else queued.text = text;
      this.#post();
    }
    return true;
  }

  /** @param {string} had */
  confirmLast(had) {
    if (this.#isClosed || this.#series === null) return;
    const url = this.#url({ "X-Exosphere-Had": had });
    this.#had = had;
    // If the session ends now, its close names the message. It could overtake a request of its own.
    queueMicrotask(() => {
      if (this.#had !== had) return;
      this.#had = null;
      sendBeacon(url, this.#hooks);
    });
  }

  /** Switches to the new series of requests that the node has begun. */
  handleHello({ series, resumed }) {
    if (!resumed) {
      const isDue = now() < this.#restart.at + RESTART_MS;
      this.#restart = {
        at: now(),
        pauseMs: isDue ? Math.min(LONGEST_RESTART_PAUSE_MS, 2 * this.#restart.pauseMs + 100) : 0,
        isDue,
      };
    }
    // A POST passes the guard twice, for reading and for writing.
    if (this.#series === null) this.expectedPostMs = 4 * (now() - this.#openedAt);
    this.#series = series;
    this.#answeredPolls = 0;
    this.#wasAborted = false;
    // The old confirmation belongs to the series before.
    this.#confirmation = null;
  }

  close(code, frames = []) {
    if (this.#isClosed) return;
    this.#closing.abort();
    this.#scheduler?.close();
    clearTimeout(this.#timer);
    if (code === 1000) this.#endSession(frames);
    else this.#listening.abort();
  }

  get isOpen() {
    return !this.#isClosed;
  }

  get isUntestable() {
    return this.#scheduler?.isContended || this.expectedPostMs > SECOND_POST_MS || !TRANSPORTS.sse.isSupported();
  }

  get #isClosed() {
    return this.#closing.signal.aborted;
  }

  /** @param {string[]} frames The pushes that the node must get first. */
  async #endSession(frames) {
    const { credentials, token, postTimeout } = this.#hooks;
    // The client forgets its session meanwhile.
    const closeUrl = this.#url({ "X-Atmosphere-Transport": "close", "X-Exosphere-Had": this.#had });
    this.#had = null;
    if (frames.length > 0) await postLast(this.#url({}), frames, { credentials, token, timeout: postTimeout });
    sendBeacon(closeUrl, this.#hooks);
    if (this.#series !== null) {
      // An abort would overtake the close, and the node would count a lost connection.
      /** @type {any} */
      const timer = setTimeout(() => this.#listening.abort(), CLOSE_MS);
      timer.unref?.();
    } else this.#listening.abort();
  }

  /** Reads streams or polls, one after the other, until the connection closes. */
  async #listen(isStreamed) {
    let keepsTurn = false;
    while (!this.#isClosed) {
      if (this.#restart.isDue) await sleep(this.#restart.pauseMs);
      this.#restart.isDue = false;
      if (keepsTurn) this.#scheduler.extend();
      else await this.#scheduler?.awaitTurn(() => this.#endTurn());
      keepsTurn = false;
      if (this.#isClosed) return;
      this.#listening = new AbortController();
      const isContended = this.#scheduler?.isContended ?? false;
      const loss = await this.#readOnce(
        isStreamed && !isContended && !this.#wasAborted ? "sse" : "long-polling",
        isContended,
      );
      if (loss === null) continue;
      if (!this.#listening.signal.aborted) this.#handleLoss(loss);
      // The node takes no pushes until this tab has asked again. It answers that poll without waiting for a message.
      keepsTurn = !this.#wasAborted;
      this.#wasAborted = true;
    }
  }

  /** Aborts the current request for another tab, unless it is a download. That would restart in each turn, and never end. */
  #endTurn() {
    if (this.#partialLine === "" && !this.#hooks.progress.isBusy) this.#listening.abort();
  }

  /**
   * Reads one stream or poll. Returns null if a poll may follow.
   * @type {(transport: string, isContended: boolean) => Promise<ConnectionLoss | null>}
   */
  async #readOnce(transport, isContended) {
    const series = this.#series;
    const isNextPoll = transport === "long-polling" && series !== null && !this.#wasAborted;
    const url = this.#url({
      "X-Atmosphere-Transport": transport,
      "X-Exosphere-Patient": 2,
      "X-Exosphere-Paused": isNextPoll ? this.#hooks.pausedList() : null,
      ...(transport === "sse" && { "X-Exosphere-Alive": 1 }),
      ...(isContended && { "X-Heartbeat-Server": TURN_S }),
      ...(this.#wasAborted && { "X-Exosphere-Series": null }),
    });
    let frames = 0;
    const { credentials, token } = this.#hooks;
    const onHeaders = (/** @type {Headers} */ headers) => this.#isClosed || this.#hooks.onHeaders?.(headers);
    const answer = await request(url, {
      credentials,
      token,
      onHeaders,
      signal: this.#listening.signal,
      onPiece: (piece) => (frames += this.#read(piece, transport === "sse")),
    });
    this.#partialLine = "";
    this.#isInFrame = false;
    const mayPollElsewhere = isNextPoll && answer.status === 503 && answer.isFromNode && !answer.endsConnection;
    this.#refusedPolls = mayPollElsewhere ? this.#refusedPolls + 1 : 0;
    if (mayPollElsewhere && this.#refusedPolls <= REFUSED_POLLS) return null;
    if (!answer.ok || this.#isClosed) return answer;
    if (frames === 0 && (answer.status === 200 || this.#series === null))
      return { why: "the answer is not from a node" };
    if (transport === "sse") return {};
    this.#hooks.onData();
    // The node does not count an answer without content.
    if (frames > 0) this.#answeredPolls += 1;
    // Another node has answered, and the next poll may reach a third one, which has to know the confirmation.
    const hasMoved = series !== null && series !== this.#series;
    if (hasMoved) await this.#hooks.untilMarkAnswered();
    if (this.#isClosed) return null;
    if (hasMoved && this.#confirmation !== null) await Promise.race([this.#post(), sleep(LONGEST_POST_AGAIN_MS)]);
    return null;
  }

  /**
   * Posts a body, and may repeat it while no answer comes. Returns the first answer, or null if the body is outdated before a repeat.
   * @type {(body: string, mayRepeat: boolean, isOutdated?: () => boolean) => Promise<import("./http.js").HttpResult | null>}
   */
  async #postBody(body, mayRepeat, isOutdated = () => false) {
    const { credentials, token, postTimeout, progress } = this.#hooks;
    const posting = new AbortController();
    const unlisten = listen(this.#closing.signal, { abort: () => posting.abort() });
    const post = async () => {
      const began = now();
      const own = await request(this.#url({}), {
        method: "POST",
        body,
        credentials,
        token,
        onHeaders: this.#hooks.onHeaders,
        timeout: postTimeout,
        signal: posting.signal,
      });
      if (own.ok && mayRepeat) this.expectedPostMs = 2 * (now() - began);
      return own;
    };
    const attempt = (/** @type {boolean} */ isRepeat) => {
      if (isRepeat && progress.isBusy) return undefined;
      return isRepeat && isOutdated() ? Promise.resolve(null) : post();
    };
    const answer = await firstAnswer(attempt, mayRepeat ? Math.max(SECOND_POST_MS, this.expectedPostMs) : null);
    unlisten();
    posting.abort();
    if (answer?.endsConnection) this.#handleLoss(answer);
    return answer;
  }

  #url(query) {
    return this.#address({ "X-Exosphere-Series": this.#series && `${this.#series}.${this.#answeredPolls}`, ...query });
  }

  /**
   * Passes each complete `data:` line on as one frame. Returns how many there were.
   * @type {(piece: string, isStream: boolean) => number}
   */
  #read(piece, isStream) {
    if (this.#isClosed) return 0;
    const lines = piece.split("\n");
    lines[0] = this.#partialLine + lines[0];
    this.#partialLine = lines.pop();
    this.#isInFrame = (this.#isInFrame && lines.length === 0) || this.#partialLine.startsWith("data:");
    this.#hooks.onData();
    const events = lines.filter((line) => line.startsWith("data:"));
    for (const event of events) if (!this.#isClosed) this.#hooks.receive(event.slice(5));
    if (this.#isInFrame) this.#hooks.progress.advance();
    // The node's heartbeat is a comment, and may be stuck behind a download.
    const isOverdue = this.#hooks.progress.isBusy && now() - this.#heartbeatSentAt > CLIENT_HEARTBEAT_MS;
    if (isStream && (isOverdue || lines.some((line) => line.startsWith(":")))) this.#answerHeartbeat();
    return events.length;
  }

  /** Shows the node that the client is alive. A proxy would hide that it has vanished. */
  #answerHeartbeat() {
    if (this.#isClosed) return;
    this.#heartbeatSentAt = now();
    // A long upload must not delay the answer.
    if (this.#posting !== null) return void this.#postBody(NO_CONFIRMATION, true);
    this.#confirmation ??= { text: NO_CONFIRMATION };
    this.#post();
  }

  /** @param {ConnectionLoss} loss */
  #handleLoss(loss) {
    if (this.#isClosed) return;
    this.close();
    this.#hooks.onLoss(loss);
  }

  /** Posts a fleeting message. While an earlier one is in flight, only the latest of each kind is queued. */
  async #postFleeting(text, kind) {
    this.#fleeting.set(kind, text);
    if (this.#fleeting.size > FLEETING_KINDS) this.#fleeting.delete(this.#fleeting.keys().next().value);
    if (this.#isPostingFleeting) return;
    this.#isPostingFleeting = true;
    while (this.#fleeting.size > 0 && !this.#isClosed) {
      const [[oldest, body]] = this.#fleeting;
      this.#fleeting.delete(oldest);
      await this.#postBody(body, false);
    }
    this.#isPostingFleeting = false;
  }

  #confirmLater() {
    this.#timer ??= setTimeout(() => {
      this.#timer = null;
      this.#post();
    }, CONFIRM_AFTER_MS);
  }

  /** Posts everything, until the node has accepted it. */
  #post() {
    this.#posting ??= this.#postAll().finally(() => {
      // A push may have come since the loop has ended.
      if (this.#pushes.length > 0 && !this.#isClosed) queueMicrotask(() => this.#post());
      this.#posting = null;
      if (this.#confirmation !== null && !this.#isClosed) this.#confirmLater();
    });
    return this.#posting;
  }

  async #postAll() {
    clearTimeout(this.#timer);
    this.#timer = null;
    let failures = 0;
    do {
      const refusal = await this.#postBatch();
      this.postFailure = refusal?.why;
      failures = refusal === null ? 0 : failures + 1;
      // The session is gone, or belongs to another user. A node with replication lag also answers 410 for a moment.
      if (refusal?.status === 410 && failures > 2) this.#handleLoss({});
      if (refusal !== null && failures === POST_FAILURES && !this.#isClosed) this.#hooks.onRefused(refusal);
      if (refusal !== null)
        await sleep(
          refusal.waitMs + Math.min(LONGEST_POST_AGAIN_MS, POST_AGAIN_MS * 2 ** failures) * (0.5 + Math.random() / 2),
        );
    } while (!this.#isClosed && this.#pushes.length > 0);
  }

  /**
   * Posts one batch. Returns the refusal, or null if the next batch may follow at once.
   * @returns {Promise<ConnectionLoss | null>}
   */
  async #postBatch() {
    // An answered question is not posted again. If its node has died, the next would run it a second time.
    // A subscription would then begin later than its first answer said, and miss the messages in between.
    const isSettled = (/** @type {{ key: string }} */ { key }) => this.#hooks.isSettled(key);
    this.#pushes = this.#pushes.filter((push) => !isSettled(push));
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
    if (lines.length === 0) return null;
    const answer = await this.#postBody(lines.join("\n"), length < SHORT_POST, () =>
      this.#pushes.slice(0, count).some(isSettled),
    );
    if (answer === null || this.#isClosed) return null;
    const { ok, status, code, text, why = "the answer is not from a node", waitMs = 0 } = answer;
    if (status === 413 && count > 0) return this.#handleTooLarge(count, length);
    if (code === 1002) this.#handleLoss({ code, why });
    else if (status >= 400 && status < 410) this.#hooks.onRefused({ status, why });
    // A node's 503 mostly means that the session is moving, which takes a moment.
    if (!ok || /^[^{]/.test(text))
      return { status, why, waitMs: code === 1001 && waitMs <= LONGEST_POST_AGAIN_MS ? 0 : waitMs };
    this.#hooks.onPosted();
    if (confirmation !== null && this.#confirmation === confirmation) this.#confirmation = null;
    const acknowledged = text.split("\n").filter((line) => line !== "");
    this.#pushes.splice(0, acknowledged.length);
    for (const line of acknowledged) if (!this.#isClosed) this.#hooks.receive(line);
    return null;
  }

  /**
   * Handles a POST that is too long for a proxy: posts fewer pushes next, or refuses a push that was alone.
   * @param {number} count How many pushes it had.
   * @param {number} length Their length together.
   * @returns {null}
   */
  #handleTooLarge(count, length) {
    if (count > 1) this.#batchLimit = length / 2;
    else this.#hooks.receive(JSON.stringify({ refused: this.#pushes.shift().key, ...TOO_LARGE_FOR_PROXY }));
    return null;
  }
}

/**
 * Returns the requested transports that this runtime supports.
 * @type {(asked?: import("../exosphere.js").Transport[]) => import("../exosphere.js").Transport[]}
 */
export function chooseTransports(asked) {
  const known = /** @type {import("../exosphere.js").Transport[]} */ (Object.keys(TRANSPORTS));
  const unknown = asked?.find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`there is no transport "${unknown}", only ${known.join(", ")}`);
  const transports = (asked ?? known).filter((name) => TRANSPORTS[name].isSupported());
  if (transports.length === 0) throw new TypeError("there is no transport to connect by");
  return transports;
}

/**
 * The transports, the best first.
 * @type {Record<import("../exosphere.js").Transport, { isSupported: () => boolean, open: (address: UrlBuilder, hooks: ConnectionHooks) => Connection, canConnect?: (address: UrlBuilder) => Promise<boolean> }>}
 */
export const TRANSPORTS = {
  websocket: {
    isSupported: () => globalThis.WebSocket !== undefined,
    open: (address, hooks) => new WebSocketConnection(address, hooks),
    canConnect: WebSocketConnection.canConnect,
  },
  sse: {
    isSupported: () => globalThis.ReadableStream !== undefined && globalThis.TextDecoder !== undefined,
    open: (address, hooks) => new HttpConnection(address, hooks, true),
  },
  "long-polling": {
    isSupported: () => globalThis.fetch !== undefined,
    open: (address, hooks) => new HttpConnection(address, hooks, false),
  },
};
