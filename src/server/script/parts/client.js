// A client with its own connections. Its state machine has these phases:
//
//   restoring --> preparing --> dialing --> open
//       ^           ^ |            |         |
//       |           | v            v         v      any --- the node ends the session ---> ended
//       |           waiting <----------------+      any --- close ---> closed
//       +--- renew --- ended
//
// `renew` leads from `waiting`, `dialing` and `open` to `preparing`, and so does a node that wins a race. A page that may have
// lost its tab store goes back to `restoring`.

import { partsOf, toHttpUrl, topicOf, withQuery } from "./address.js";
import { HttpReader } from "./client/http-reader.js";
import { IdentityCheck } from "./client/identity-check.js";
import { HEARTBEAT_S, Liveness, TEST_AFTER_MS } from "./client/liveness.js";
import { PageExit } from "./client/page-exit.js";
import { Persistence } from "./client/persistence.js";
import { Phase } from "./client/phase.js";
import { Renewal } from "./client/renewal.js";
import { SingleUseDetector } from "./client/single-use.js";
import { encodeToken, firstResult, KeptToken, pauseAfterAsking } from "./client/token.js";
import { AdaptiveTimeout, listen, now, pageSize } from "./common.js";
import { NO_LOGIN } from "./current-user.js";
import { Dialer } from "./dialing.js";
import { STABLE_MS } from "./dialing/fallback.js";
import { ProbeRace } from "./dialing/probe-race.js";
import { ConnectionError, Outage, RANK, TimeoutError } from "./errors.js";
import { closedWith, HTTP_TIMEOUT_MS, readPage, readState, request, sendBeacon, unreachable } from "./http.js";
import { encodeWatchList, Postman, VERSION } from "./postman.js";
import { FollowedStates } from "./state.js";
import { FollowedStream } from "./streams.js";
import { chooseTransports, TRANSPORTS } from "./transports.js";

// The initial timeouts of `parameters` or `token`, and of an attempt. A node gives a guard 10 s.
const LOGIN_TIMEOUT_MS = 10_000;
const CONNECT_TIMEOUT_MS = 15_000;
// How long a client without a connection waits for a new token, if it has a valid one.
const FALL_BACK_AFTER_MS = 2000;
// In a hidden page, a wait up to this long is skipped.
const SHORT_WAIT_MS = 100;
// How long an abandoned request may still reach a node, and take the session from the next connection.
const LATE_REQUEST_MS = 30_000;
// A browser may cut the connection of a page that is left before it tells the page. So a loss this recent is no outage.
const CUT_BEFORE_EXIT_MS = 1000;
// How long after a long transfer the client may switch to a better transport.
const QUIET_BEFORE_UPGRADE_MS = 5000;
// How many rounds of attempts may fail before `onError` is called: about 5 s if the state already shows the outage.
const QUIET_ROUNDS = { connecting: 1, reconnecting: 5, offline: Infinity };

// Close codes after which the client does not reconnect, and the one that means that another connection
// has taken the session over.
const FINAL_CLOSE_CODES = [1000, 1002, 1003, 1007, 1008, 1009, 4403];
const SUPERSEDED = 4409;
// The reason with which a node ends the connections of a user who is rechecked.
const SIGN_IN_AGAIN = "access is checked again; reconnect";

// What `on` accepts.
const EVENTS = ["message", "state", "error", "gap", "presence", "fleeting", "move", "user", "nodes"];

export class Client {
  /** @type {FollowedStates | undefined} */
  #states;
  #options;
  #postman;
  #dialer;
  #race;
  #liveness;
  #identityCheck;
  #persistence;
  #reader;
  #singleUse = new SingleUseDetector();
  #keptToken = new KeptToken();
  #phase = new Phase("ended");
  /** @type {import("../exosphere.js").State} The state that was last reported to the application. */
  #state = "connecting";
  #timeouts = {
    login: new AdaptiveTimeout(LOGIN_TIMEOUT_MS),
    connect: new AdaptiveTimeout(CONNECT_TIMEOUT_MS),
    post: new AdaptiveTimeout(HTTP_TIMEOUT_MS),
  };
  /** @type {Phase | null} The last phase with a connection. */
  #lastOpen = null;
  /** When the client last abandoned a connection that was not known to be broken. */
  #abandonedAt = -Infinity;
  /** When the connection last broke, unless the user may have changed since. */
  #cutAt = -Infinity;
  /** True from a hello until the user may have signed in again. */
  #isSameLogin = false;
  #outage = new Outage((error) => this.#postman.fail(error));
  #unlisten = () => {};
  #renewal = new Renewal();
  #pageExit = new PageExit((mayReturn) => this.#handlePageExit(mayReturn));

  /**
   * @param {string | string[]} urls
   * @param {import("../exosphere.js").Options<any, any> & { onHeaders?: (headers: Headers) => void }} options `onHeaders` is for `plug`.
   * @param {Postman} [postman] The protocol state that `plug` has created for this client.
   */
  constructor(urls, options, postman = new Postman(options)) {
    const all = [urls].flat().map(toHttpUrl);
    if (all.length === 0) throw new TypeError("there is no URL to connect to");
    this.#options = options;
    this.#dialer = new Dialer(all, chooseTransports(options.transports), options.discover !== false);
    this.#race = new ProbeRace(
      this.#dialer,
      (url, blamesTransport) => this.#switchToWinner(url, blamesTransport),
      () => postman.handleOffline(),
    );
    this.#identityCheck = new IdentityCheck(this.#dialer, postman.currentUser, this.#outage);
    this.#persistence = new Persistence(postman, () => this.#restore());
    this.#liveness = new Liveness({
      test: () => (this.#phase.connection.isUntestable ? undefined : postman.channels.test()),
      idleMs: () => postman.outbox.idleMs(true),
      awaitsAnswer: () => postman.questions.isAnyOpen || postman.writtenStreams.size > 0,
      sendHeartbeat: () => this.#phase.connection.sendHeartbeat?.(),
      onSilent: () =>
        this.#abandon({ why: this.#phase.connection?.postFailure ?? "the node is silent", isTimeout: true }),
    });
    this.#reader = new HttpReader(this, this.#dialer, this.#liveness, {
      phase: () => this.#phase,
      isPaused: () => postman.inbox.isPaused,
      timeout: this.#timeouts.post,
      abandon: (loss) => this.#abandon(loss),
      reconnect: () => this.#reconnectWithNewToken(),
    });
    this.#postman = postman;
    postman.client = {
      trySend: (text, key, kind) => {
        // Only a confirmation has no key. That of a fleeting message is null.
        if (key !== undefined) this.#liveness.scheduleTest(TEST_AFTER_MS);
        return this.#phase.connection?.trySend(text, key, kind) ?? false;
      },
      onHello: (hello, expired) => this.#handleHello(hello, expired),
      onClose: (code, reason) => this.#handleLoss(closedWith(code, reason)),
      tryAccept: (hello) => this.#tryAccept(hello),
      postAs: ({ parameters, token }, signal) => {
        const { address, credentials } = this.#phase;
        const options = { method: "POST", credentials, token, signal, timeout: this.#timeouts.post };
        return request(address({}, parameters), options);
      },
      post: (query, body, signal) => this.#reader.get(query, { body, signal }),
      onCluster: (cluster) => this.#dialer.nodes.learn(this.#dialer.url, cluster),
      onAckOverdue: (since) =>
        now() - since >= (this.#phase.connection?.expectedPostMs ?? 0) && this.#liveness.handleLatePush(since),
      onCredentialStale: () => this.#phase.name === "open" && this.#reconnectWithNewToken(),
      onRepeatNeeded: () => this.#phase.name === "open" && this.#reconnect(),
    };
    this.#start();
  }

  /** @type {import("../exosphere.js").Client<any, any>["push"]} */
  push(message) {
    return this.#postman.push(message);
  }

  /** @type {import("../exosphere.js").Client<any, any>["ask"]} */
  ask(message, options) {
    return this.#postman.ask(message, options);
  }

  /** @type {import("../exosphere.js").Client<any, any>["pushFleeting"]} */
  pushFleeting(message) {
    return this.#postman.pushFleeting(message);
  }

  /** @type {(topic: string, options?: import("../exosphere.js").ChannelOptions<any>) => import("../exosphere.js").Channel<any, any>} */
  subscribe(topic, options) {
    return this.#postman.channels.subscribe(topic, options);
  }

  /** @type {(topic: string, reducers?: any, options?: import("../exosphere.js").StateOptions<any>) => any} */
  follow(topic, reducers, options = {}) {
    this.#states ??= new FollowedStates(this.#postman, (name, load) =>
      readState((query) => this.#reader.get(query), name, load),
    );
    return this.#states.follow(topic, reducers, options);
  }

  /** @type {(topic: string, name: string, options?: import("../exosphere.js").StreamOptions<any>) => import("../exosphere.js").LiveStream<any>} */
  stream(topic, name, options = {}) {
    return new FollowedStream(this.#postman, { topic, name }, options);
  }

  /** @type {(topic: string) => object | undefined} For a hook's first render: the view of a state that `keepFor` has kept. */
  keptView(topic) {
    return this.#states?.keptView(topic);
  }

  /** @type {import("../exosphere.js").Client<any, any>["on"]} */
  on(event, listener) {
    if (!EVENTS.includes(event)) throw new TypeError(`there is no event "${event}", only ${EVENTS.join(", ")}`);
    const remove = this.#postman.listen(`on${event[0].toUpperCase()}${event.slice(1)}`, listener);
    this.#updatePresence();
    return remove;
  }

  /** @type {import("../exosphere.js").Client<any, any>["history"]} */
  async history({ limit = 50, before = this.#postman.liveSince } = {}) {
    limit = pageSize(limit, 1);
    return this.#postman.channels.path.readOlder(
      (end) => readPage((query) => this.#reader.get(query), limit, end),
      before,
    );
  }

  /** @type {import("../exosphere.js").Client<any, any>["renew"]} */
  renew({ forget = false } = {}) {
    const { name, connection } = this.#phase;
    if (name === "closed") return Promise.resolve();
    const renewed = this.#renewal.wait();
    this.#isSameLogin = false;
    this.#cutAt = -Infinity;
    this.#keptToken.discard();
    this.#confirm();
    if (forget) connection?.close(1000);
    // A new cookie may not reach a learned node.
    this.#dialer.reset(null);
    this.#dialer.nodes.clearRetryAfter();
    this.#race.stop();
    this.#postman.renew(forget);
    // A callback may have closed the client.
    if (this.#phase.name === "ended") this.#start();
    else if (!["restoring", "closed"].includes(this.#phase.name)) this.#reconnect();
    if (forget && this.#state === "connected") this.#setState("connecting");
    return renewed;
  }

  /** @type {import("../exosphere.js").Client<any, any>["watch"]} */
  async watch(people) {
    this.#postman.channels.own.watched = people;
    await this.#updatePresence();
  }

  /** Ends the session. The pushes that are not acknowledged reject, but still go out if they can. */
  close() {
    if (this.#phase.name === "closed") return;
    const { outbox, isOpen, session } = this.#postman;
    this.#postman.answering.abandon();
    outbox.releaseAdopted();
    // The application may close its client in `pagehide`.
    if (!isOpen) this.#sendBeforeExit(true);
    const frames = isOpen ? outbox.transmitLast(session, true) : [];
    this.#end("closed", new ConnectionError("the client was closed"), { frames });
  }

  /** Keeps Vue from wrapping the client in a proxy, which would lack the private fields. */
  get [Symbol.toStringTag]() {
    return "ExosphereClient";
  }

  get state() {
    return this.#state;
  }

  get transport() {
    return this.#dialer.fallback.transport;
  }

  get url() {
    return this.#dialer.last?.url ?? this.#dialer.url;
  }

  get session() {
    return this.#postman.session;
  }

  get node() {
    return this.#postman.node;
  }

  get nodes() {
    return this.#postman.nodes;
  }

  get error() {
    return this.#outage.error;
  }

  get user() {
    return this.#postman.user;
  }

  get pending() {
    return this.#postman.outbox.pending;
  }

  get presence() {
    return this.#postman.channels.own.presence;
  }

  /**
   * Ends the current phase, with its timers and its connection, and begins the next.
   * @param {Phase["name"]} name
   * @param {Partial<Phase>} [kept] What the next phase takes over.
   * @returns {Phase}
   */
  #enter(name, kept = {}) {
    const { timers, connection } = this.#phase;
    if (this.#phase.name === "open") this.#identityCheck.handleLoss();
    this.#liveness.stop();
    timers.forEach(clearTimeout);
    if (connection !== kept.connection) {
      this.#confirm();
      connection?.close();
      this.#postman.handleLoss();
    }
    return (this.#phase = new Phase(name, kept));
  }

  #start() {
    this.#unlisten = listen(globalThis, {
      online: () => this.#handleOnline(),
      // A node on the same machine can still be reached.
      offline: () => (this.#state === "reconnecting" ? this.#setState("offline") : this.#liveness.scheduleTest(0)),
      pageshow: ({ persisted }) => (persisted ? this.#restore() : this.#wake()),
      visibilitychange: () => {
        this.#confirm();
        if (globalThis.document?.hidden) this.#pageExit.moveLast();
        else this.#wake();
      },
    });
    this.#outage.end();
    const phase = this.#enter("restoring");
    this.#setState("connecting");
    if (this.#phase === phase) this.#restore();
  }

  /** Acquires a tab store, in place of the one that the page may have had. Then connects. */
  async #restore() {
    const phase = this.#enter("restoring");
    const { persist } = this.#options;
    this.#isSameLogin = false;
    this.#pageExit.start();
    this.#keptToken.discard();
    this.#race.stop();
    if (persist !== undefined) await this.#persistence.acquire(persist, topicOf(this.url));
    // A page that the user has left meanwhile begins again when it is shown.
    if (this.#phase === phase && !this.#persistence.storage?.isReleased) this.#prepare();
  }

  /**
   * Saves or ends the session when the user leaves the page.
   * @param {boolean} mayReturn
   */
  #handlePageExit(mayReturn) {
    this.#postman.answering.abandon();
    const { needsBeacon } = this.#sendBeforeExit(this.#persistence.storage === null);
    this.#confirm();
    // A browser may leave the connection of a cached page open. Its user would then count as present.
    if (mayReturn) this.#enter("restoring");
    this.#postman.save();
    // The next page of this tab continues the tab store.
    if (mayReturn) this.#persistence.storage?.release();
    // A close could overtake the beacon, so that session is left to expire.
    if (mayReturn || needsBeacon || this.#persistence.storage !== null) return;
    // Without `persist`, no later page load could resume the session. Some browsers have closed the connection by now.
    const wasOpen = this.#phase.connection?.isOpen;
    this.#phase.connection?.close(1000);
    if (wasOpen || this.#lastOpen === null || this.session === null) return;
    sendBeacon(this.#lastOpen.address({ "X-Atmosphere-Transport": "close" }), this.#lastOpen);
  }

  /**
   * Sends the pushes of a page that is left, if it was connected until then.
   * @param {boolean} isLast False if a later page sends the calls that wait.
   * @returns {{ needsBeacon: boolean }}
   */
  #sendBeforeExit(isLast) {
    const { outbox, isOpen, session } = this.#postman;
    const frames = isOpen || now() - this.#cutAt < CUT_BEFORE_EXIT_MS ? outbox.transmitLast(session, isLast) : [];
    // A browser still sends what an open WebSocket has taken, but aborts the page's requests.
    const hasSocket = isOpen && this.transport === "websocket" && this.#phase.connection?.isOpen;
    const needsBeacon = frames.length > 0 && !hasSocket;
    if (needsBeacon) sendBeacon(this.#lastOpen.address({}), this.#lastOpen, frames);
    return { needsBeacon };
  }

  /** Gets the application's parameters and token, and then dials. */
  async #prepare() {
    if (this.#persistence.storage?.store.isTakenOver) return this.#restore();
    const phase = this.#enter("preparing");
    const { parameters, token } = this.#options;
    const login = parameters === undefined && token === undefined ? NO_LOGIN : await this.#fetchLogin(phase);
    if (this.#phase !== phase) return undefined;
    if ("why" in login) return this.#handleLoss({ affectsAllTransports: true, isClientError: true, why: login.why });
    return this.#dial(login);
  }

  /**
   * Reads the options `parameters` and `token`. If one fails, reports its error and returns which it was.
   * @type {(phase: Phase) => Promise<import("./current-user.js").Login | { why: string }>}
   */
  async #fetchLogin(phase) {
    const timeout = this.#timeouts.login;
    let what = "the function `parameters`";
    try {
      const parameters = { ...(await firstResult(() => this.#options.parameters?.(), timeout.ms, what, phase.timers)) };
      if (this.#options.token === undefined || this.#phase !== phase) return { parameters };
      what = "the option `token`";
      return { parameters, token: await this.#fetchToken(phase, what) };
    } catch (error) {
      if (error instanceof TimeoutError) timeout.grow();
      if (this.#phase === phase) this.#postman.fail(error);
      return { why: `${what} has failed` };
    }
  }

  /**
   * Returns the token for an attempt, or undefined for a guest. Without a connection, an outdated token is better than none.
   * @type {(phase: Phase, what: string) => Promise<string | undefined>}
   */
  async #fetchToken(phase, what) {
    const [kept, option] = [this.#keptToken, this.#options.token];
    if (typeof option !== "function") return encodeToken(option);
    const mayFallBack = kept.isValid && phase.name !== "open";
    if ((kept.isValid && !kept.isOutdated) || (mayFallBack && kept.isPaused)) return kept.reuse();
    kept.handleAsking();
    try {
      const ms = mayFallBack ? FALL_BACK_AFTER_MS : this.#timeouts.login.ms;
      const token = encodeToken(await firstResult(option, ms, what, phase.timers));
      if (this.#phase === phase) kept.replace(token);
      return token;
    } catch (error) {
      if (!mayFallBack || this.#phase !== phase) throw error;
      if (!(error instanceof TimeoutError)) this.#postman.fail(error);
      return kept.reuse();
    }
  }

  /**
   * Starts an attempt with the dialer's URL and transport.
   * @param {import("./current-user.js").Login} login
   */
  #dial(login) {
    const { parameters, token } = login;
    const {
      url,
      nodes,
      fallback: { transport, hasOneTransport, better },
      isLocalPeer,
    } = this.#dialer;
    const { credentials = isLocalPeer ? "include" : undefined } = this.#options;
    const postman = this.#postman;
    postman.currentUser.author.login = login;
    const wanted = this.#presenceFilter;
    // A new callback or watch list gets the presence even if that has not changed.
    if (wanted !== this.#lastOpen?.presenceFilter) postman.channels.path.presence = null;
    const address = (/** @type {object} */ more, own = parameters) =>
      withQuery(url, {
        ...own,
        "X-Exosphere-Postman": VERSION,
        "X-Atmosphere-tracking-id": this.#phase.unwantedSession ?? postman.session ?? "0",
        "X-Exosphere-Cluster": partsOf(url).host,
        "X-Exosphere-Cluster-Id": nodes.clusterAt(url),
        "X-Heartbeat-Server": HEARTBEAT_S,
        "X-Exosphere-Position": postman.position,
        "X-Exosphere-Presence": wanted,
        ...more,
      });
    const phase = this.#enter("dialing", { address, credentials, token, presenceFilter: wanted });
    const { connect } = this.#timeouts;
    this.#race.handleAttempt(url);
    this.#phase.after(connect.ms, () => {
      if (better.length === 0) connect.grow();
      const why = `${partsOf(url).path} gives no answer by ${transport}`;
      this.#outage.report(new TimeoutError(`${why}; trying again`));
      this.#abandon({ isTimeout: true, why });
    });
    try {
      phase.connection = TRANSPORTS[transport].open(address, {
        onData: () => {
          this.#liveness.handleData();
          this.#pageExit.moveLast();
        },
        onPosted: () => (this.#liveness.handlePosted(), this.#singleUse.handleAccepted()),
        isSettled: (key) => postman.outbox.isSettled(key),
        receive: (text) => this.#receive(text),
        onLoss: (loss) => this.#handleLoss(loss),
        onRefused: ({ why, status }) => this.#outage.report(new ConnectionError(`${why}; trying again`, { status })),
        pausedList: () => postman.pausedList(),
        untilMarkAnswered: () => postman.confirmer.answered,
        progress: postman.progress,
        hasOneTransport,
        postTimeout: this.#timeouts.post,
        onHeaders: this.#options.onHeaders,
        credentials,
        token,
      });
    } catch (error) {
      // A browser throws for a WebSocket that the page may not open.
      this.#handleLoss({ why: `${transport} cannot be opened: ${error.message}`, status: 0 });
    }
  }

  /** @param {string} text */
  #receive(text) {
    const { connection } = this.#phase;
    try {
      this.#postman.receive(text);
    } catch (error) {
      this.#postman.fail(error);
      if (connection === this.#phase.connection) this.#abandon({});
    }
  }

  /** @type {(hello: any) => boolean} Accepts a hello, or ends the node's session and fails the attempt. */
  #tryAccept(hello) {
    const [code, reason] = hello.ended ?? [];
    const isSignedOut = this.#isSameLogin && FINAL_CLOSE_CODES.includes(code);
    const ignoresToken = this.#phase.token !== undefined && hello.user === "";
    if (!isSignedOut && !ignoresToken && this.#identityCheck.tryAccept(hello)) return true;
    this.#phase.unwantedSession = hello.session;
    this.#phase.connection.close(1000);
    const why = `${partsOf(this.#dialer.url).host} does not recognize the ${ignoresToken ? "token" : "client"}`;
    if (isSignedOut) this.#handleLoss(closedWith(code, reason));
    else this.#handleLoss(ignoresToken ? { why, status: 401, affectsAllTransports: true } : { why });
    return false;
  }

  /**
   * Reports that the session is gone. Channels resume by themselves, but the client's own path misses messages.
   * For a page that has both `onGap` and `onState`, the state stands for that gap.
   * @param {"expired" | "superseded"} state
   */
  #reportLostSession(state) {
    const { path } = this.#postman.channels;
    this.#postman.emit("onState", state);
    if (path.has("onMessage") && !(path.has("onGap") && this.#options.onState !== undefined))
      path.reportGap({ topic: topicOf(this.url), from: "", to: "" });
  }

  /**
   * Handles a hello. An HTTP connection gets another one from each node that takes it over.
   * @param {{ series?: string, expires?: number, closes?: boolean, recheck?: string, cluster?: { id?: string } }} hello
   * @param {boolean} expired
   * @returns {() => void} A function that reports the new state to the application.
   */
  #handleHello(hello, expired) {
    this.#phase.connection.handleHello?.(hello);
    this.#isSameLogin = true;
    const isNew = this.#phase.name === "dialing";
    if (isNew) {
      if (this.#dialer.fallback.better.length === 0 && now() - this.#phase.since < CONNECT_TIMEOUT_MS)
        this.#timeouts.connect.reset();
      this.#lastOpen = this.#enter("open", this.#phase);
      if (hello.series === undefined) this.#singleUse.handleAccepted();
      if (this.#singleUse.isDetected) this.#phase.after(STABLE_MS, () => this.#acceptCredential());
      else this.#outage.end();
      this.#dialer.handleConnected();
      this.#race.handleConnected();
      this.#liveness.start();
      this.#persistence.storage?.planAdoption();
      this.#keptToken.handleAccepted(hello.expires);
      if (this.#keptToken.isOutdated) this.#phase.after(pauseAfterAsking(1), () => this.#renewLogin(2));
      else this.#renewal.plan(this.#phase, hello.expires, () => this.#renewLogin(1));
      if (this.#dialer.fallback.better.length > 0) this.#planUpgrade();
    }
    const phase = this.#phase;
    const isTokenOutdated = this.#keptToken.noteRecheck(hello.recheck);
    return () => {
      if (isNew) this.#liveness.resetTimeoutIfFast();
      if (expired) this.#reportLostSession("expired");
      // A poll can lead to a new session while the client stays connected.
      if (expired && this.#state === "connected") this.#postman.emit("onState", "connected");
      if (this.#phase === phase && !this.#singleUse.isDetected) this.#setState("connected");
      if (this.#phase === phase) this.#renewal.finish();
      this.#updatePresence();
      if (isTokenOutdated && this.#phase === phase) this.#reconnectWithNewToken();
    };
  }

  /** Reports a connection as healthy once it has lasted, although the credential seemed to be single-use. */
  #acceptCredential() {
    this.#singleUse.handleAccepted();
    this.#outage.end();
    this.#setState("connected");
  }

  /** Tries the better transports after a delay, and switches to the first that is worth it. */
  #planUpgrade() {
    const phase = this.#phase;
    const { fallback } = this.#dialer;
    this.#phase.after(fallback.upgradeDelayMs, async () => {
      fallback.beginUpgrade();
      for (const transport of fallback.better) {
        const isWorth = await (TRANSPORTS[transport].canConnect?.(phase.address) ?? fallback.isWorthTrying(transport));
        // A new connection would begin a long transfer again.
        if (this.#phase === phase && isWorth && this.#postman.outbox.idleMs(true) > QUIET_BEFORE_UPGRADE_MS)
          await this.#replaceConnection(transport);
        if (this.#phase !== phase) return;
      }
      this.#planUpgrade();
    });
  }

  /** The watch list that the application wants, encoded for the node. Null if no callback wants presence. */
  get #presenceFilter() {
    return this.#postman.callbacks("onPresence").length > 0
      ? encodeWatchList(this.#postman.channels.own.watched)
      : null;
  }

  /** Connects again if the application wants other presence than the connection has asked for. */
  #updatePresence() {
    const { name, presenceFilter: asked } = this.#phase;
    return name === "open" && this.#presenceFilter !== null && this.#presenceFilter !== asked
      ? this.#replaceConnection()
      : undefined;
  }

  /**
   * Connects again, and keeps the old connection until the application has the login for the new one.
   * @param {import("../exosphere.js").Transport} [transport]
   */
  async #replaceConnection(transport) {
    const phase = this.#phase;
    const login = await this.#fetchLogin(phase);
    if (this.#phase !== phase || "why" in login) return;
    if (transport !== undefined) this.#dialer.fallback.upgradeTo(transport);
    this.#abandonedAt = now();
    this.#dial(login);
  }

  /**
   * Replaces the connection by one with a new login. Repeats that while the application fails to give one.
   * @param {number} timesAsked Including this time.
   */
  async #renewLogin(timesAsked) {
    const phase = this.#phase;
    this.#keptToken.outdate();
    await this.#replaceConnection();
    if (this.#phase === phase) phase.after(pauseAfterAsking(timesAsked), () => this.#renewLogin(timesAsked + 1));
  }

  /** Drops the connection, and connects again at once. The state changes only if that fails. */
  #reconnect() {
    if (this.#phase.connection !== undefined) this.#abandonedAt = now();
    this.#prepare();
  }

  #reconnectWithNewToken() {
    this.#keptToken.outdate();
    this.#reconnect();
  }

  /**
   * Switches to the winner of a probe race, without waiting for the current attempt or backoff.
   * @param {string} url
   * @param {boolean} blamesTransport
   */
  #switchToWinner(url, blamesTransport) {
    this.#dialer.switchTo(url, blamesTransport);
    if (this.#phase.name !== "preparing") this.#reconnect();
  }

  /**
   * Drops a connection that may still work, and counts it as lost.
   * @param {import("./transports.js").ConnectionLoss} loss
   */
  #abandon(loss) {
    this.#abandonedAt = now();
    this.#handleLoss(loss);
  }

  /**
   * Handles the end of a connection, or of an attempt.
   * @param {import("./transports.js").ConnectionLoss} cause
   */
  #handleLoss(cause) {
    if (cause.code === 1001 && cause.reason === SIGN_IN_AGAIN) {
      this.#reconnectWithNewToken();
      return;
    }
    const { name, since, token } = this.#phase;
    const loss = name === "open" ? this.#singleUse.handleLoss(cause, now() - since) : cause;
    const isSingleUse = name === "open" && this.#singleUse.isDetected;
    const { code, reason, status, refusal } = loss;
    if (name === "open") this.#cutAt = (code ?? status) === undefined ? now() : -Infinity;
    const [dialer, postman] = [this.#dialer, this.#postman];
    const { url, isUnverified } = dialer;
    const isRefused = status === 401 || status === 403;
    if (isRefused) this.#keptToken.discard();
    // A node also closes a connection to demand a newer token.
    else if (code !== undefined || status < 500) this.#keptToken.outdate();
    if (name === "dialing" && token !== undefined && this.#keptToken.isReused && isRefused) {
      dialer.reset(url);
      this.#race.stop();
      this.#prepare();
      return;
    }
    if (FINAL_CLOSE_CODES.includes(code) && !isUnverified) {
      const why = new ConnectionError(reason || loss.why, { code, status: code === 4403 ? 403 : undefined });
      const last = this.#phase;
      const drained = postman.drain();
      // A listener may have closed or renewed the client.
      if (this.#phase !== last) return;
      this.#end("ended", why, { drained });
      if (postman.callbacks("onState").length === 0) postman.fail(why);
      return;
    }
    // The other connection keeps the session. Otherwise each would take it from the other forever.
    const isSuperseded = code === SUPERSEDED && now() - this.#abandonedAt > LATE_REQUEST_MS;
    if (code === SUPERSEDED) this.#abandonedAt = -Infinity;
    const error =
      refusal ??
      new ConnectionError(
        `${loss.why ?? (name === "open" ? "the connection is lost" : unreachable(url))}; trying again`,
        { code, status: status || undefined },
      );
    const rank = status === undefined ? RANK.unreachable : isUnverified ? RANK.learnedNodeRefuses : RANK.refused;
    this.#outage.record(error, isSingleUse ? RANK.singleUseCredential : name === "open" ? RANK.lost : rank);
    if (isUnverified) this.#outage.learnedNodeError = error;
    // A broken series (409) or an expired credential (401) on an open connection is routine, so it is not reported.
    if (status < 500 && !isUnverified && !(name === "open" && (status === 401 || status === 409)))
      this.#outage.report(error);
    if (status === 401 && isUnverified && token === undefined) this.#identityCheck.handleUnauthorized();
    const phase = this.#wait(name === "open" ? dialer.handleLoss(loss, now() - since) : dialer.handleFailure(loss));
    this.#race.handleFailure(dialer.hasTriedAll);
    // A browser hides a refusal that lacks the headers for CORS.
    if (dialer.hasTriedAll) this.#keptToken.outdate();
    if (isSuperseded) postman.forgetSession();
    if (isSuperseded) this.#reportLostSession("superseded");
    if (isSingleUse && this.#phase === phase) {
      this.#outage.report(error);
      this.#setState("unauthorized");
    }
    // A 401 on an open connection may only mean that its credential has expired.
    if (this.#phase !== phase || (name === "open" && status === 401)) return;
    if (dialer.hasTriedAll)
      this.#outage.endRound(loss.isClientError ? Infinity : (QUIET_ROUNDS[this.#state] ?? QUIET_ROUNDS.reconnecting));
    if (status === 401 && !isUnverified) {
      this.#isSameLogin = false;
      postman.currentUser.handleUnauthorized();
      postman.outbox.updateStore();
      this.#renewal.finish();
      this.#setState("unauthorized", refusal ?? new ConnectionError(loss.why, { status }));
    } else if (name === "open" || loss.isTimeout || dialer.hasTriedAll) {
      if (name === "open") postman.outbox.updateStore();
      else postman.handleOffline();
      this.#renewal.finish();
      if (this.#state === "connected")
        this.#setState(globalThis.navigator?.onLine === false ? "offline" : "reconnecting");
    }
  }

  /** @type {(ms: number) => Phase} Dials again after `ms`. */
  #wait(ms) {
    const phase = this.#enter("waiting");
    // A hidden page waits a second for the shortest timer.
    if (globalThis.document?.hidden && ms <= SHORT_WAIT_MS)
      queueMicrotask(() => this.#phase === phase && this.#prepare());
    else phase.after(ms, () => this.#prepare());
    return phase;
  }

  /** Tests the connection. Connects at once if the client is waiting to do so, unless a node has asked it to wait. */
  #wake() {
    this.#liveness.test();
    if (this.#phase.name === "waiting") this.#wait(this.#dialer.chooseNext(0));
  }

  /** Reconnects when the browser is online again. The network may have changed, and the old connection is then dead. */
  #handleOnline() {
    const { name } = this.#phase;
    this.#dialer.reset(this.#dialer.last?.url ?? null);
    this.#race.stop();
    if (name === "waiting") this.#wake();
    else if (name !== "restoring") this.#reconnect();
    if (name === "open") this.#outage.record(new ConnectionError("the network has changed"), RANK.lost);
    if (this.#state === "offline" || name === "open") this.#setState("reconnecting");
  }

  /** Confirms the received messages now, because the page or its connection may be gone before the next mark. */
  #confirm() {
    const had = this.#phase.connection && this.#postman.takeUnmarked();
    if (had) this.#phase.connection.confirmLast(had);
  }

  /** @type {(name: "ended" | "closed", why: Error, last: { drained?: Promise<any>, frames?: string[] }) => void} */
  #end(name, why, { drained, frames }) {
    this.#confirm();
    this.#phase.connection?.close(1000, frames);
    const phase = this.#enter(name);
    this.#race.stop();
    this.#unlisten();
    this.#pageExit.stop();
    this.#renewal.finish();
    this.#outage.error = why;
    this.#persistence.release();
    this.#postman.close(why, drained !== undefined);
    const report = () => this.#phase === phase && this.#setState("closed", why);
    if (drained === undefined) report();
    else drained.then(report);
  }

  /** @type {(state: import("../exosphere.js").State, why?: Error) => void} */
  #setState(state, why = this.error ?? undefined) {
    if (this.#state === state) return;
    this.#state = state;
    if (state === "unauthorized") this.#postman.answering.abandon();
    this.#postman.emit("onState", state, why);
  }
}
