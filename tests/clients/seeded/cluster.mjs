// A stand-in for a cluster in virtual time: the application of `channel-site`, as a client sees it.
// `contract.mjs` holds it to a real node. The board is a channel of an `App`, and with `isApp` all channels are.
// Those have the handlers of `app.mjs`, and their refusals have codes.

import { BANNED, handleCall, httpError, UNAVAILABLE } from "./app.mjs";
import { Board, BOARD } from "./board.mjs";
import { Queues } from "./queues.mjs";

const SESSION_KEPT_MS = 120_000;
const HEARTBEAT_MS = 25_000;
export const KEY_KEPT_MS = 600_000;
export const RENEWAL_MS = 60_000;
const NEWS = "ask:0000000000000000.";
const MISSING = { error: "there is no such channel", code: "not_found" };
const MAGIC_BYTES = 11;
const PART_BYTES = 16384;

export class Cluster {
  /** What the handlers were given: `{ user, topic, text }`. */
  handled = [];
  /** The first outcome of each call that has a key. */
  keyedOutcomes = new Map();
  /** The state of each session at its end. */
  closedWhile = [];
  /** Each run of a handler, also for changes: `{ text, key, session, knows }`. `knows` has the sessions of that time. */
  runs = [];
  hasHadSessions = false;
  /** The node that greets clients, and what its acknowledgements say. */
  node = "a1";
  stored = { level: "local", nodes: 1 };
  /** Whether the node's peers are silent, so that it acknowledges no new push. */
  isUnreplicated = false;
  /** True for a cut-off node that acknowledges pushes, and dies before it has handled them. */
  isDoomed = false;
  #answers = 0;
  /** False if the node goes on sending a topic in which its client is behind, as it does beyond the limit of such topics. */
  pausesTopics = true;
  onConfirmed = (_frame) => {};
  /** Whether `hello` says that a cookie binds the session. */
  bindsSessions = false;
  /** The session of each push that the guard has refused, by its text. */
  dropped = new Map();
  /** The topics that have no history, and the pairs "user topic" that the guard refuses. */
  unkept = new Set();
  banned = new Set();
  /** How long the guard takes, and whether it fails. */
  guardMs = 0;
  isGuardFailing = false;
  /** How long an overloaded node takes to begin with a subscription. */
  subscribeMs = 0;
  /** How long a handler takes. */
  handlerMs = 0;
  /** How long the handlers and the guards of single topics take, and a load. */
  slowHandlers = new Map();
  slowGuards = new Map();
  loadMs = 0;
  /** What the next queries meet: a status, a node that is "frozen" or "freezing", or "buffered" by a proxy. Further ones get 200. */
  queryStatuses = [];
  openLoads = new Set();
  #signedOut = new Set();
  /** Each call that has begun: `{ topic, data, until, at }`. `overlaps` counts those that began beside another. */
  begun = [];
  overlaps = 0;
  /** The channels that the node lacks. */
  missing = new Set();
  /** The node's calendar when the clock begins. The page's differs. */
  epoch = 1_800_000_000_000;
  /** The topics that keep their last value. */
  valued = new Set();
  /** The topics whose guard fails while the others work, each with how long that takes. */
  failing = new Map();
  isApp = false;
  /** Why an `App` refuses loads: `{ status, message, code }`. */
  loadRefusal = null;
  admitsGuests = false;
  /** Whether `authenticate` says when a token expires. */
  knowsExpiry = false;
  /** What clients are told of the nodes. */
  #view = { size: 1, urls: [] };
  #clock;
  #dice;
  #sessions = new Map();
  #logs = new Map();
  #count = 0;
  /** The answer to each change, by its key. The application writes a change once, by `push_id()`. */
  #changed = new Map();
  /** How many attempts wait for the guard. */
  #waiting = 0;

  constructor(clock, dice, id = "ours") {
    this.id = id;
    this.#clock = clock;
    this.#dice = dice;
    this.board = new Board(this, clock, dice);
  }

  /** All messages that a topic has had, the oldest first. */
  log(topic) {
    if (!this.#logs.has(topic)) this.#logs.set(topic, []);
    return this.#logs.get(topic);
  }

  publish(topic, message, key = undefined, fields = {}) {
    const { now } = this.#clock;
    if (key !== undefined && this.log(topic).some(({ cause, keyed }) => cause === key && keyed > now - KEY_KEPT_MS)) return;
    const frame = { id: `${this.#dice.pick(["a1", "b2"])}-${++this.#count}`, topic, message, order: String(this.#count).padStart(32, "0"), ...(key !== undefined && { cause: key, keyed: now }), ...(this.valued.has(topic) && { value: true }), ...fields };
    this.log(topic).push(frame);
    for (const session of this.#sessions.values()) if (session.topics.has(topic)) this.#queue(session, frame);
  }

  get unconfirmed() {
    return [...this.#sessions.values()].flatMap(({ frames }) => frames).length;
  }

  /** Sends a fleeting message to those who are connected. */
  flit(topic, message, sender) {
    for (const { link, topics } of this.#sessions.values()) if (topics.has(topic)) link?.write({ fleeting: topic, message, sender });
  }

  /** Sends a frame to those who are connected. */
  write(frame) {
    for (const { link } of this.#sessions.values()) link?.write(frame);
  }

  /** How many sessions have a connection. */
  get connected() {
    return [...this.#sessions.values()].filter(({ link }) => link).length;
  }

  /** Joins a user's sessions to a topic, as a handler does. */
  join(user, topic) {
    for (const session of this.#sessions.values()) if (session.user === user) session.topics.add(topic);
  }

  removePerson(user, topic) {
    for (const session of this.#sessions.values()) if (session.user === user) this.#end(session, topic);
  }

  recheck(user) {
    for (const session of this.#sessions.values()) {
      if (session.user !== user) continue;
      session.recheck = `r${++this.#count}`;
      this.#detach(session, 1001, "access is checked again; reconnect");
    }
  }

  closeSessions(user) {
    for (const { id, user: own } of this.#sessions.values()) {
      if (own !== user) continue;
      this.#signedOut.add(`${user} ${id}`);
      this.#clock.after(30_000, () => this.#signedOut.delete(`${user} ${id}`));
    }
    for (const session of this.#sessions.values()) if (session.user === user) this.#close(Object.assign(session, { isEnded: true }), 4403, "signed out");
  }

  setNodes(urls) {
    this.#view = { size: urls.length, urls };
    for (const { link } of this.#sessions.values()) if (link?.seesNodes) link.write({ cluster: { ...this.#view, id: this.id } });
  }

  /** Forgets that sessions have joined a topic, as the peers of a node do that has died before it told them. */
  forgetMembers(topic) {
    for (const session of this.#sessions.values()) this.#leave(session, topic);
  }

  /** Forgets that sessions have left a channel, as an outdated store does. */
  forgetLeaves(topic) {
    for (const session of this.#sessions.values()) for (const set of [session.topics, session.channels]) set.add(topic);
  }

  /** Forgets all sessions, as a restart of all nodes does. */
  forgetSessions() {
    for (const session of this.#sessions.values()) this.#close(session);
  }

  /** @type {(id: string, user: string, channels: string[]) => void} Adds a session whose client has gone. */
  addSession(id, user, channels) {
    const session = this.#newSession(id, user);
    for (const topic of channels) {
      session.topics.add(topic);
      session.channels.add(topic);
    }
    this.#sessions.set(id, session);
  }

  isRead(topic) {
    return [...this.#sessions.values()].some(({ topics }) => topics.has(topic));
  }

  isOpen(session) {
    return this.#sessions.has(session);
  }

  /** Ends all connections, as a drain does, or as a second tab with the same session does. */
  sendAway(code, reason = "") {
    for (const session of this.#sessions.values()) this.#detach(session, code, reason);
  }

  /** Answers an upgrade. `client` gets `open`, `frame`, `close` or `refuse`. Returns what the client can do. */
  upgrade(query, cookie, client) {
    let link;
    let isGone = false;
    const request = { query, cookie };
    if (this.#isForOthers(query)) client.refuse();
    else if (query.get("X-Exosphere-Postman") === "probe") {
      client.open();
      client.close(1000, "");
    } else if (this.#identify(request) === undefined) client.refuse();
    else {
      this.#waiting += 1;
      this.#clock.after(this.guardMs, () => {
        this.#waiting -= 1;
        if (isGone) return;
        if (this.#identify(request) === undefined) return client.refuse();
        client.open();
        const closes = query.has("X-Exosphere-Closes") || undefined;
        const close = (code, reason) => {
          if (closes) client.frame(JSON.stringify({ close: code, reason }));
          client.close(code, reason);
        };
        const write = (frame) => {
          const text = JSON.stringify(frame);
          if (text.length <= PART_BYTES || !query.has("X-Exosphere-Parts")) return client.frame(text);
          for (let at = 0; at < text.length; at += PART_BYTES) client.frame((at + PART_BYTES < text.length ? "+" : "=") + text.slice(at, at + PART_BYTES));
          return undefined;
        };
        link = this.#attach(request, { write, beat: () => client.frame("X"), close }, { closes });
      });
    }
    return {
      send: (text) => link?.session.queues.read(() => {
        if (link.isCurrent() && text !== "X") this.#receive(link.session, JSON.parse(text), link).forEach(link.write);
      }),
      close: (code) => {
        isGone = true;
        if (!link?.isCurrent()) return;
        if (code === 1000) this.#close(link.session);
        else this.#detach(link.session);
      },
    };
  }

  /** Answers a request. `client` gets `head`, `chunk` and `end`. Returns what aborts the request. */
  request({ method, query, cookie, body }, client) {
    const answer = (status, text = "", coded = undefined) => {
      const { headers, body } = this.#isOfApp(query.get("X-Exosphere-Channel")) && coded ? httpError(text, coded) : { headers: { "X-Atmosphere-error": text }, body: text };
      client.head(status, status >= 400 ? headers : {});
      client.chunk(body);
      client.end();
      return () => {};
    };
    if (this.#isForOthers(query)) return answer(421, "this node is of another cluster");
    if (query.get("X-Exosphere-Postman") === "probe") {
      return answer(200, JSON.stringify({ cluster: this.id, busy: this.#waiting > 0 && this.guardMs > 0 }));
    }
    const request = { query, cookie };
    const who = this.#identify(request);
    if (who === undefined) return answer(401, "Unauthorized", { code: "unauthorized", data: "/sign-in" });
    const session = this.#find(request, who.user);
    const transport = query.get("X-Atmosphere-Transport");
    if (query.has("X-Exosphere-History")) {
      if (session === undefined) return answer(403, "only a session that is in the topic can read its history");
      return answer(200, JSON.stringify(this.page("/live", Number(query.get("X-Exosphere-History")), query.get("X-Exosphere-Position"))));
    }
    if (query.has("X-Exosphere-State")) {
      if (session === undefined) return answer(410, "only a session can load a state");
      if (this.isGuardFailing) return answer(503, "the state could not be loaded", UNAVAILABLE);
      if (this.loadRefusal !== null) return answer(this.loadRefusal.status, this.loadRefusal.message, this.loadRefusal);
      const loaded = this.board.load(who.user, query.get("X-Exosphere-State"), query.get("X-Exosphere-Rows"));
      const load = {};
      this.openLoads.add(load);
      this.#clock.after(this.guardMs + this.loadMs, () => this.openLoads.delete(load) && answer(200, loaded));
      return () => this.openLoads.delete(load);
    }
    if (query.has("X-Exosphere-Query")) {
      if (session === undefined) return answer(410, "unknown session");
      if (this.banned.has(`${who.user} ${query.get("X-Exosphere-Channel")}`)) return answer(403, "members only", BANNED);
      const turn = this.queryStatuses.shift();
      if (turn === 503) return answer(503, "this node has no database", UNAVAILABLE);
      if (turn === "frozen") return () => {};
      const text = turn === 403 ? '!{"error":"odd","message":"Not that."}' : JSON.stringify(`${who.user}: ${JSON.parse(body)[1]}`);
      const run = {};
      this.openLoads.add(run);
      this.#clock.after(Math.min(this.loadMs, turn === "buffered" ? Infinity : 1000), () => this.openLoads.has(run) && client.head(200, {}));
      for (let ms = 1001; ms < this.loadMs && turn !== "buffered"; ms += 1000) {
        this.#clock.after(ms, () => this.openLoads.has(run) && client.chunk(" "));
        if (turn === "freezing") return () => this.openLoads.delete(run);
      }
      this.#clock.after(this.loadMs + 1, () => this.openLoads.delete(run) && (client.chunk(text), client.end()));
      return () => this.openLoads.delete(run);
    }
    if (method === "POST") {
      if (session === undefined) return answer(410, "unknown session");
      const link = query.get("X-Exosphere-Series")?.startsWith(`${session.link?.series}.`) ? session.link : null;
      if (link !== null && query.has("X-Exosphere-Had")) this.#confirm(session, { confirm: 0, had: query.get("X-Exosphere-Had") }, link);
      if (transport === "close") return (this.#close(session), answer(200));
      session.request = request;
      const frames = body.split("\n").filter(Boolean).map((line) => JSON.parse(line));
      const fits = ({ id, fleeting }) => id === undefined || fleeting || session.queues.hasRoom;
      const stored = frames.flatMap((frame) => (fits(frame) ? this.#receive(session, frame, link) : []));
      const text = stored.map((frame) => `${JSON.stringify(frame)}\n`).join("");
      if (text !== "" || frames.every(fits)) return answer(200, text);
      session.link?.beat();
      this.#clock.after(1000, () => answer(200));
      return () => {};
    }
    if (transport === "websocket") return answer(501, "this is no upgrade");
    const event = (frame) => `data:${JSON.stringify(frame)}\n\n`;
    const series = { series: String(++this.#count).padStart(16, "0") };
    if (transport === "sse") {
      client.head(200, {});
      const close = (code, reason) => (client.chunk(event({ close: code, reason })), client.end());
      const link = this.#attach(request, { write: (frame) => client.chunk(event(frame)), beat: () => client.chunk(":\n\n"), close }, series);
      return () => link.isCurrent() && this.#detach(link.session);
    }
    const [name, had] = query.get("X-Exosphere-Series")?.split(".") ?? [];
    const isNext = name !== undefined && session?.link?.series === name && session.link.poll !== undefined;
    if (isNext && session.link.poll.had !== Number(had)) return answer(409, "an answer of this series was lost");
    const link = isNext ? session.link : this.#attachPolls(request, series, event);
    link.session.request = request;
    // A series that has begun with paused topics, and has had no mark, resumes them.
    if (isNext && link.marks === 0) this.#confirm(session, { confirm: 0 }, link);
    link.poll.wait(answer);
    return () => link.isCurrent() && link.poll.answer === answer && this.#detach(link.session);
  }

  #attachPolls(request, series, event) {
    let away;
    const poll = { had: 0, text: "", answer: null };
    const flush = (isDue) => {
      if (poll.answer === null || (poll.text === "" && !isDue)) return;
      poll.answer(poll.text === "" ? 204 : 200, poll.text);
      const awayMs = 10_000 + poll.text.length / 4;
      Object.assign(poll, { had: poll.had + Number(poll.text !== ""), text: "", answer: null });
      away = this.#clock.after(awayMs, () => link.isCurrent() && this.#detach(link.session));
    };
    const write = (frame) => ((poll.text += event(frame)), this.#clock.after(0, flush));
    poll.wait = (answer) => (this.#clock.cancel(away), (poll.answer = answer), flush());
    const link = Object.assign(this.#attach(request, { write, beat: () => flush(true), close: (close, reason) => write({ close, reason }) }, series), { poll });
    return link;
  }

  /** Returns the user of a request, which is "" for a guest. Returns undefined for a refusal. */
  #identify({ query, cookie }) {
    // What follows a slash makes tokens of one user differ.
    const user = query.get("user")?.split("/")[0] ?? cookie ?? "";
    const until = Number(query.get("until") ?? Infinity);
    if (until <= this.#clock.now || (user === "" && !this.admitsGuests)) return undefined;
    return { user, left: this.knowsExpiry && until !== Infinity ? until - this.#clock.now : undefined };
  }

  #isForOthers(query) {
    return (query.get("X-Exosphere-Cluster-Id") ?? this.id) !== this.id;
  }

  #find({ query, cookie }, user) {
    const session = this.#sessions.get(query.get("X-Atmosphere-tracking-id"));
    return session?.user === user && (session.browser ?? cookie) === cookie ? session : undefined;
  }

  /** @type {(id: string, user: string, browser?: string) => any} */
  #newSession(id, user, browser = undefined) {
    return { id, user, browser, topics: new Set(["/live"]), channels: new Set(), frames: [], keys: new Set(), queues: new Queues(this.#clock), running: 0, link: null };
  }

  #attach(request, wire, more) {
    const { user, left } = this.#identify(request);
    const known = this.#find(request, user);
    const session = known ?? this.#newSession(`s${++this.#count}`, user, this.bindsSessions ? request.cookie : undefined);
    this.#sessions.set(session.id, session);
    this.hasHadSessions = true;
    this.#detach(session, 4409, "a newer connection of this session has taken over");
    this.#clock.cancel(session.expiry);
    const seesNodes = request.query.has("X-Exosphere-Cluster");
    const link = { ...wire, ...more, asked: request.query, seesNodes, session, sent: new Set(), marks: 0, marked: null, isCurrent: () => session.link === link };
    Object.assign(session, { link, request });
    const isSignedOut = this.#signedOut.has(`${user} ${request.query.get("X-Atmosphere-tracking-id")}`);
    const access = { recheck: session.recheck, ended: isSignedOut ? [4403, "signed out"] : undefined };
    link.write({ hello: 1, ...access, time: this.#time, session: session.id, node: this.node, resumed: known !== undefined, expires: left, answers: true, channels: true, subscribed: known && Object.fromEntries([...session.channels].map((topic) => [topic, false])), user: user && `key of ${user}`, bound: session.browser !== undefined || undefined, cluster: seesNodes ? { ...this.#view, id: this.id } : undefined, ...more });
    const beat = () => link.isCurrent() && (link.beat(), this.#clock.after(HEARTBEAT_MS, beat));
    this.#clock.after(HEARTBEAT_MS, beat);
    if (left !== undefined) this.#clock.after(left, () => link.isCurrent() && this.#detach(session, 1001, "the credential has expired"));
    for (const topic of this.missing) if (this.#leave(session, topic)) this.#tell(session, { topic, ...MISSING });
    for (const topic of session.topics) if (this.banned.has(`${user} ${topic}`)) this.#end(session, topic);
    if (this.pausesTopics) link.paused = JSON.parse(request.query.get("X-Exosphere-Paused"));
    this.#write(session);
    return link;
  }

  #detach(session, code, reason) {
    if (session.link === null) return;
    if (code !== undefined) session.link.close(code, reason);
    session.link = null;
    session.expiry = this.#clock.after(SESSION_KEPT_MS, () => this.#close(session));
  }

  #close(session, code, reason) {
    this.closedWhile.push(session.link === null ? "detached" : "attached");
    this.#detach(session, code, reason);
    this.#sessions.delete(session.id);
  }

  #queue(session, frame) {
    if (typeof frame === "function" || "answer" in frame) frame.at = `answer-${++this.#answers}`;
    session.frames.push(frame);
    // While a mark is open, only this frame is new. Looking at all would make a long burst quadratic.
    if (session.link?.marked) this.#writeFrames(session.link, [frame]);
    else this.#write(session);
  }

  /** Writes those frames that are neither paused nor sent. Returns all that are not paused. */
  #writeFrames(link, all) {
    const frames = all.filter(({ topic }) => !link.paused?.includes(topic));
    for (const frame of frames.filter((frame) => !link.sent.has(frame))) {
      link.sent.add(frame);
      link.write(typeof frame === "function" ? { ...frame(), at: frame.at } : frame);
    }
    return frames;
  }

  #write(session, isDue = false) {
    const { link } = session;
    if (link === null) return;
    const frames = this.#writeFrames(link, session.frames);
    if (link.marked !== null || frames.length === 0) return;
    const patience = link.asked.get("X-Exosphere-Patient");
    const mayWait = ({ topic, at, answer }) => topic?.startsWith("/") || (patience === "2" && at && !answer?.startsWith(NEWS));
    if (!isDue && link.marks > 0 && patience !== null && frames.every(mayWait) && JSON.stringify(frames).length < PART_BYTES) {
      link.patience ??= this.#clock.after(6000, () => ((link.patience = null), link.isCurrent() && this.#write(session, true)));
      return;
    }
    link.marked = link.lastMarked = new Set(session.frames.filter((frame) => link.sent.has(frame)));
    link.write({ mark: ++link.marks, position: `p${this.#count + 1}` });
  }

  /** Confirms a mark, or all up to the message `had`. The topics of `except` stay unconfirmed, and are paused. */
  #confirm(session, { confirm, had = undefined, mark = confirm, except = undefined }, link) {
    if (except !== undefined && !this.pausesTopics) return;
    link.paused = except;
    const hasAll = had !== undefined && had === (session.frames.at(-1)?.id ?? session.frames.at(-1)?.at);
    if (hasAll || (mark > 0 && mark === link.marks)) {
      const covered = hasAll ? link.sent : link.lastMarked;
      const isConfirmed = (frame) => covered.has(frame) && !except?.includes(frame.topic);
      session.frames.filter(isConfirmed).forEach(this.onConfirmed);
      session.frames = session.frames.filter((frame) => !isConfirmed(frame));
      link.marked = null;
    }
    this.#write(session);
  }

  /** Handles a frame of a client. Returns the acknowledgements. */
  #receive(session, frame, link) {
    if (frame.confirm !== undefined) {
      if (link) this.#confirm(session, frame, link);
      return [];
    }
    if (frame.fleeting) return this.#passOn(session, frame);
    if (frame.was?.split(" ").some((id) => this.#sessions.get(id)?.keys.has(frame.id))) return [{ ack: frame.id, level: "local", nodes: 1, had: true }];
    if (this.isDoomed) return [{ ack: frame.id, level: "local", nodes: 1 }];
    if (!session.keys.has(frame.id)) this.#accept(session, frame);
    if (this.isUnreplicated) return [];
    session.keys.add(frame.id);
    return [{ ack: frame.id, ...this.stored }];
  }

  /** An `App` emits each fleeting call as an event of the same name. */
  #passOn({ user }, { binary }) {
    if (binary === undefined) return [];
    const [, topic, text] = /^t(.*)\n([^]*)$/.exec(Buffer.from(binary, "base64").toString("utf8", MAGIC_BYTES));
    if (this.#isOfApp(topic)) this.flit(topic, text, { principal: user });
    return [];
  }

  /** Requests about channels do not wait for handlers. */
  #accept(session, frame) {
    const envelope = frame.binary && Buffer.from(frame.binary, "base64").toString("utf8", MAGIC_BYTES);
    const topic = /^t(.*)\n/.exec(envelope)?.[1];
    const queue = envelope?.startsWith("r") ? "requests" : (this.#isOfApp(topic) && topic) || "pushes";
    const isRaw = topic === undefined || !frame.id.startsWith("ask:");
    session.queues.add(queue, isRaw, () => this.#handle(session, frame, envelope));
  }

  get #time() {
    return this.epoch + Math.floor(this.#clock.now);
  }

  /** Returns false for a call that is withdrawn, or past its deadline. */
  #tryBegin(session, id, topic, text) {
    const [, data, ...options] = JSON.parse(text);
    const until = options.at(-1)?.until;
    if (session.queues.withdrawn.has(id)) return false;
    if (this.#time > until) {
      this.#queue(session, { answer: id, error: "expired", code: "call_expired", data: { time: this.#time } });
      return false;
    }
    this.begun.push({ topic, data, until, at: this.#clock.now });
    if (session.running > 0) this.overlaps += 1;
    return true;
  }

  async #handle(session, { id, message }, envelope) {
    const answer = (said) => id.startsWith("ask:") && this.#queue(session, () => ({ answer: id, ...said() }));
    if (envelope?.startsWith("r")) {
      const { subscribe = [], unsubscribe = [], withdraw = [] } = JSON.parse(envelope.slice(1));
      for (const key of withdraw) session.queues.withdrawn.add(key);
      for (const name of unsubscribe) if (name !== "/live") this.#leave(session, topicOf(session, name));
      const outcomes = await Promise.all(subscribe.map((wanted) => this.#subscribe(session, wanted)));
      // Messages may overtake the answer.
      await this.#clock.sleep(this.#dice.pick([0, 0, 50]));
      return answer(() => ({ message: JSON.stringify(outcomes.map((outcome) => outcome())) }));
    }
    const [, topic, text] = envelope ? /^t(.*)\n([^]*)$/.exec(envelope) : [null, "/live", message];
    const isCall = this.#isOfApp(topic) && envelope !== undefined;
    if (isCall && !this.#tryBegin(session, id, topic, text)) return undefined;
    const handlerMs = this.slowHandlers.get(topic) ?? this.handlerMs;
    session.running += 1;
    if (handlerMs > 0) await this.#clock.sleep(handlerMs);
    session.running -= 1;
    if (isCall && this.#isFailing(topic)) return this.#refuse(session, { id, topic, text }, "try again", UNAVAILABLE);
    const refused = envelope && (await this.#admitPush(session, topic));
    if (refused) return this.#refuse(session, { id, topic, text }, refused, this.#coded(topic, BANNED));
    this.runs.push({ text: isCall ? JSON.parse(text)[1] : text, key: id, session: session.id, knows: [...this.#sessions.keys()] });
    if (isCall) {
      const said = (topic === BOARD && this.#changed.get(id)) || handleCall(this, session, topic, text);
      if (topic === BOARD) this.#changed.set(id, said);
      return answer(() => said);
    }
    this.handled.push({ user: session.user, session: session.id, topic, text });
    this.publish(topic, text);
    return answer(() => ({}));
  }

  #refuse(session, { id, topic, text }, reason, coded) {
    this.dropped.set(text, session.id);
    if (id.startsWith("ask:")) this.#queue(session, { answer: id, error: reason, ...coded });
    else this.#tell(session, { topic, refused: reason, failed: { id, reason, message: text, ...coded } });
  }

  #isFailing(topic) {
    return this.isGuardFailing || this.failing.has(topic);
  }

  /** @type {(topic: string | null | undefined) => boolean} */
  #isOfApp(topic) {
    return this.isApp || topic === BOARD;
  }

  /** Raw routes give no codes. */
  #coded(topic, fields) {
    return this.#isOfApp(topic) ? fields : {};
  }

  /** Returns why a stored push is refused, once the guard has decided. */
  async #admitPush(session, topic) {
    await this.#clock.sleep(this.guardMs);
    for (let renewedBy; ; await this.#clock.sleep(1000)) {
      const isKnown = this.#identify(session.request) !== undefined || (session.isEnded && session.topics.has(topic));
      if (isKnown && !this.isGuardFailing) return this.banned.has(`${session.user} ${topic}`) && "members only";
      if (!isKnown && !this.#sessions.has(session.id)) return "the client is gone";
      if (isKnown || session.link === null) continue;
      if (renewedBy === undefined) this.#tell(session, { topic, renew: true });
      if ((renewedBy ??= this.#clock.now + RENEWAL_MS) <= this.#clock.now) return "401 Unauthorized";
    }
  }

  /** Returns a function that makes the outcome. Its page is read when it is delivered. */
  async #subscribe(session, { topic: name, history, before, position, seen = [] }) {
    const guardMs = this.failing.get(name) ?? this.slowGuards.get(name) ?? this.guardMs;
    const { queues } = session;
    if (this.subscribeMs > 0) await this.#clock.sleep(this.subscribeMs);
    if (!(await queues.awaitGuard(name, guardMs))) {
      return queues.failures.get(name) ?? (() => ({ topic: name, again: true }));
    }
    queues.failures.delete(name);
    const topic = topicOf(session, name);
    const refuse = (error, more) => {
      if (!more?.again && !more?.renew && !before && name !== "/live") this.#leave(session, topic);
      const outcome = () => ({ topic: name, error, ...more });
      if (more?.again) queues.failures.set(name, outcome);
      return outcome;
    };
    if (this.missing.has(name)) return refuse(MISSING.error, MISSING);
    if (name === "/live") return refuse("this is the path of the connection: use the client itself", { code: "refused", joined: true });
    if (topic === "@user/") return refuse("only a client that has signed in has a user");
    if (this.#identify(session.request) === undefined) return refuse("401 Unauthorized", { renew: true });
    if (this.#isFailing(topic) && name !== "@me") return refuse("try again", { again: true, ...this.#coded(topic, { code: UNAVAILABLE.code }) });
    if (this.banned.has(`${session.user} ${topic}`)) return refuse("members only", this.#coded(topic, BANNED));
    const own = name === "@me" ? { readonly: "only the application sends to a user" } : {};
    if (before) return () => ({ topic: name, ...own, history: this.page(topic, history, before) });
    const kept = !this.unkept.has(topic) || undefined;
    const value = this.valued.has(topic) ? this.log(topic).at(-1) : undefined;
    const from = kept && position ? numberOf(position) : value ? numberOf(value.id) : this.#count + 1;
    const isHad = ({ id }) => numberOf(id) < from || seen.some((last) => last.slice(0, 2) === id.slice(0, 2) && numberOf(id) <= numberOf(last));
    session.channels.add(topic);
    if (!session.topics.has(topic)) {
      session.topics.add(topic);
      for (const frame of this.log(topic)) if (!isHad(frame)) this.#queue(session, { ...frame });
    }
    const apart = (this.#isOfApp(topic) && name !== "@me") || undefined;
    const outcome = { topic: name, position: `p${from}`, kept, apart, ...own, name: name === "@me" ? topic : undefined };
    if (!history) return () => outcome;
    return () => {
      if (!session.topics.has(topic)) return { topic: name, error: "the client has not subscribed to this topic", again: true };
      return { ...outcome, position: `p${this.#count + 1}`, history: this.page(topic, history, null) };
    };
  }

  page(topic, limit, before) {
    const end = before === null ? this.#count + 1 : numberOf(before);
    const all = this.unkept.has(topic) ? [] : this.log(topic).filter(({ id }) => numberOf(id) < end);
    const messages = all.slice(-limit);
    const start = messages.length > 0 ? numberOf(messages[0].id) : end;
    return { messages, start: `p${start}`, older: all.length > limit ? "kept" : "none", next: [`a1-${end}`, `b2-${end}`] };
  }

  #leave(session, topic) {
    session.frames = session.frames.filter((frame) => frame.topic !== topic);
    session.channels.delete(topic);
    return session.topics.delete(topic);
  }

  #end(session, topic) {
    if (this.#leave(session, topic)) this.#tell(session, { topic, error: "members only", ...this.#coded(topic, BANNED) });
  }

  #tell(session, outcome) {
    this.#queue(session, { answer: `${NEWS}${++this.#count}`, message: JSON.stringify([outcome]) });
  }
}

function topicOf({ user }, name) {
  return name === "@me" ? `@user/${user}` : name;
}

/** Returns the number in the id of a message, or in a position. */
function numberOf(text) {
  return Number(/\d+$/.exec(text)[0]);
}
