// exosphere.js: a client for exosphere nodes that loses no message and delivers none twice.
//
//   const lobby = exosphere.connect("/live").subscribe("/chat/lobby");
//   lobby.on("said", (text) => show(text));
//   await lobby.call("say", "hello");
//
// Load it as a classic script, which makes the global `exosphere`, or import `exosphere.mjs`.
// `exosphere.d.ts` declares all functions and options. `proto/wire/postman.rs` describes the frames.

(() => {
  "use strict";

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

  class Client {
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

  // Connects a client's position and pushes to the browser's storage, if the application has set `persist`.

  const STORAGE_TIMEOUT_S = 10;

  class Persistence {
    /** @type {TabStorage | null} */
    storage = null;
    #postman;
    #onTakenOver;

    /**
     * @param {import("../postman.js").Postman} postman
     * @param {() => void} onTakenOver
     */
    constructor(postman, onTakenOver) {
      this.#postman = postman;
      this.#onTakenOver = onTakenOver;
    }

    /**
     * Acquires a tab store, in place of the one that the page may have had. After a failure, the client continues without one.
     * @param {string} name
     * @param {string} path
     * @returns {Promise<void>}
     */
    async acquire(name, path) {
      const postman = this.#postman;
      let storage = null;
      postman.detach();
      this.release();
      try {
        this.storage = storage = new TabStorage(name, path);
        postman.awaitStorage(storage);
        const isOpen = await withStorageTimeout(storage.tryAcquire());
        // The user may have left the page, and a callback may close the client.
        if (isOpen && !storage.isReleased) postman.endStaging(storage);
        if (storage.isReleased) return;
        if (isOpen) {
          storage.store.onTakenOver = () => this.storage === storage && this.#onTakenOver();
          postman.restore(storage);
        } else this.release();
      } catch (error) {
        if (this.storage === storage) this.release();
        postman.fail(error);
      }
    }

    release() {
      const { storage } = this;
      if (storage === null) return;
      this.storage = null;
      storage.release();
      this.#postman.endStaging(storage);
    }
  }

  /**
   * Rejects if the storage takes too long. Counts single seconds, so that time in a frozen page does not count.
   * @type {(acquiring: Promise<boolean>) => Promise<boolean>}
   */
  function withStorageTimeout(acquiring) {
    return new Promise((resolve, reject) => {
      let seconds = 0;
      const timer = setInterval(() => {
        if (++seconds < STORAGE_TIMEOUT_S) return;
        clearInterval(timer);
        reject(new TimeoutError(`the browser's storage took longer than ${STORAGE_TIMEOUT_S * 1000} ms`));
      }, 1000);
      acquiring.then(resolve, reject).then(() => clearInterval(timer));
    });
  }

  // One phase of a client's state machine. It owns its timers and its connection.

  class Phase {
    /** @type {any[]} */
    timers = [];
    since = now();
    /** @type {string | undefined} A session that the node has begun and the client has rejected. The close request names it. */
    unwantedSession = undefined;

    /**
     * @param {"restoring" | "preparing" | "dialing" | "open" | "waiting" | "ended" | "closed"} name
     * @param {Partial<Phase>} [inherited] The connection of the phase before, if this phase keeps it.
     */
    constructor(name, { connection, address, presenceFilter, credentials, token } = {}) {
      this.name = name;
      /** @type {import("../transports.js").Connection | undefined} */
      this.connection = connection;
      /** @type {((more: object, parameters?: object) => string) | undefined} Returns the URL of a request of this connection. */
      this.address = address;
      /** @type {string | null | undefined} The encoded watch list with which the connection was opened. */
      this.presenceFilter = presenceFilter;
      /** @type {RequestCredentials | undefined} */
      this.credentials = credentials;
      /** @type {string | undefined} */
      this.token = token;
    }

    /** @type {(ms: number, callback: () => void) => void} Calls `callback` in `ms`, if the phase lasts that long. */
    after(ms, callback) {
      const { timers } = this;
      const timer = setLongTimeout(() => (timers.splice(timers.indexOf(timer), 1), callback()), ms);
      timers.push(timer);
    }
  }

  // Notices that an open connection has died without an event.
  //
  // A node sends periodic heartbeats. If a connection looks dead, the client does not wait for the next one. It sends a
  // test, which is a request that the node answers on the connection. While the node owes any answer, a short silence
  // already looks dead. A test overtakes the calls before it, so a slow handler causes no reconnect.

  // The heartbeat interval that the client requests.
  const HEARTBEAT_S = 25;
  // After this silence, the heartbeat is overdue, and the client tests the connection.
  const OVERDUE_MS = HEARTBEAT_S * 1000 + 3000;
  // How long a connection that cannot be tested may be silent.
  const SILENCE_TIMEOUT_MS = 65_000;
  // How long a connection may be silent before it is tested, after a push or while the client waits for an answer.
  const TEST_AFTER_MS = 3000;
  const TEST_TIMEOUT_MS = 5000;

  /**
   * @typedef {object} LivenessHooks
   * @property {() => Promise<unknown> | undefined} test Sends a test, and returns its answer. Returns undefined if the connection cannot be tested.
   * @property {() => number} idleMs Returns the time since a long transfer last occupied the connection.
   * @property {() => boolean} awaitsAnswer
   * @property {() => void} sendHeartbeat Shows the node that the client is alive.
   * @property {() => void} onSilent Called when the connection counts as dead.
   */

  class Liveness {
    /** The longest silence. It grows, because on a very slow network one piece of a long message looks like silence. */
    #silenceTimeout = new AdaptiveTimeout(SILENCE_TIMEOUT_MS);
    /** When the connection last received data: by the monotonic clock, and by the wall clock, which runs during system sleep. */
    #dataAt = 0;
    #dataAtWallClock = 0;
    /** When a node last answered anything, including a POST, which has its own TCP connection. */
    #answeredAt = 0;
    #isOpen = false;
    #checkTimer = undefined;
    /** The timer that sends a test, or waits for its answer. Incoming data cancels it. */
    #testTimer = undefined;
    #hooks;

    /** @param {LivenessHooks} hooks */
    constructor(hooks) {
      this.#hooks = hooks;
    }

    start() {
      this.#isOpen = true;
      this.#check();
    }

    /** Tests the connection if the timeout has grown. A fast answer resets the timeout: the last connection was dead, not slow. */
    resetTimeoutIfFast() {
      const began = now();
      if (!this.#isOpen || this.#extraMs === 0) return;
      this.#hooks.test()?.then(
        () => now() - began < TEST_TIMEOUT_MS && this.#silenceTimeout.reset(),
        () => {},
      );
    }

    stop() {
      this.#isOpen = false;
      clearTimeout(this.#checkTimer);
      this.#cancelTest();
    }

    /** Records that the connection has received data. */
    handleData() {
      this.#dataAt = this.#answeredAt = now();
      this.#dataAtWallClock = Date.now();
      this.#cancelTest();
    }

    handlePosted() {
      this.#answeredAt = now();
    }

    /**
     * Drops the connection if a push that was sent at `since` is overdue, and no node has answered anything since.
     * @param {number} since
     */
    handleLatePush(since) {
      if (this.#isOpen && this.#answeredAt < since && now() - this.#answeredAt >= this.#extraMs) this.#timeOut();
    }

    /**
     * Tests the connection after `ms`, unless it receives data first.
     * @param {number} ms
     */
    scheduleTest(ms) {
      if (!this.#isOpen || this.#testTimer !== undefined) return;
      this.#testTimer = setTimeout(() => {
        const answer = this.#hooks.test();
        if (answer === undefined) this.#cancelTest();
        else this.#awaitData(now());
        answer?.catch(() => {});
      }, ms);
    }

    /** Tests the connection at once, or after a delay if it has just received data. */
    test() {
      this.scheduleTest(this.#silenceMs > TEST_AFTER_MS ? 0 : TEST_AFTER_MS);
    }

    /** @type {(since: number) => boolean} */
    hasAnswerSince(since) {
      return this.#answeredAt > since;
    }

    /** The time since the last data, including system sleep, after which the connection may be dead without a close event. */
    get #silenceMs() {
      return Math.max(now() - this.#dataAt, Date.now() - this.#dataAtWallClock);
    }

    get #extraMs() {
      return this.#silenceTimeout.ms - SILENCE_TIMEOUT_MS;
    }

    /**
     * Waits for any data after a test that was sent at `since`. Drops the connection if none comes in time.
     * @param {number} since
     */
    #awaitData(since) {
      // If a POST was answered meanwhile, the network is not slow.
      const mayBeSlow = this.#answeredAt < since;
      const left = TEST_TIMEOUT_MS + (mayBeSlow ? this.#extraMs : 0) - Math.min(now() - since, this.#hooks.idleMs());
      if (left > 0)
        this.#testTimer = setTimeout(() => this.#awaitData(since), Math.min(Math.ceil(left), TEST_TIMEOUT_MS));
      else if (mayBeSlow) this.#timeOut();
      else this.#hooks.onSilent();
    }

    /** Acts on the silence so far: sends a heartbeat, tests the connection or drops it. Then plans the next check. */
    #check() {
      const left = Math.ceil(this.#silenceTimeout.ms - this.#silenceMs);
      const untilOverdue = Math.ceil((this.#hooks.awaitsAnswer() ? TEST_AFTER_MS : OVERDUE_MS) - this.#silenceMs);
      if (this.#silenceMs > HEARTBEAT_S * 1500) this.#hooks.sendHeartbeat();
      if (untilOverdue <= 0) this.scheduleTest(0);
      if (left > 0)
        this.#checkTimer = setTimeout(
          () => this.#check(),
          Math.min(left, TEST_AFTER_MS, untilOverdue > 0 ? untilOverdue : Infinity),
        );
      else this.#timeOut();
    }

    #cancelTest() {
      clearTimeout(this.#testTimer);
      this.#testTimer = undefined;
    }

    #timeOut() {
      this.#silenceTimeout.grow();
      this.#hooks.onSilent();
    }
  }

  // The requests with which a client reads history, shared states and the answers of queries, outside its connection.

  // After this time, a GET whose answer has not begun is sent again. A shorter one would repeat loads that are only slow.
  const SECOND_GET_MS = 4000;
  // For how long a space from a node shows that its query still runs. The node sends one each second.
  const PADDING_HOLDS_MS = 2500;
  // With so many GETs open, a repeat replaces the one before. A browser has six connections to a host for all requests.
  const OPEN_GETS = 3;
  // How often failing reads may make the client reconnect.
  const RECONNECT_EVERY_MS = 5000;

  /**
   * @typedef {object} HttpReaderHooks
   * @property {() => import("./phase.js").Phase} phase Returns the client's current phase.
   * @property {() => boolean} isPaused Returns true while the user is unknown.
   * @property {import("../common.js").AdaptiveTimeout} timeout
   * @property {(loss: import("../transports.js").ConnectionLoss) => void} abandon
   * @property {() => void} reconnect
   */

  class HttpReader {
    /** When a read last made the client reconnect. */
    #reconnectedAt = -Infinity;
    #openGets = 0;
    #client;
    #dialer;
    #liveness;
    #hooks;

    /**
     * @param {{ state: string, error: Error | null }} client
     * @param {import("../dialing.js").Dialer} dialer
     * @param {import("./liveness.js").Liveness} liveness
     * @param {HttpReaderHooks} hooks
     */
    constructor(client, dialer, liveness, hooks) {
      this.#client = client;
      this.#dialer = dialer;
      this.#liveness = liveness;
      this.#hooks = hooks;
    }

    /**
     * Sends a GET, after waiting for an open connection. With a `body`, it sends a channel's query as a POST.
     * @param {object} query
     * @param {{ body?: string, signal?: AbortSignal }} options
     * @returns {Promise<import("../http.js").HttpResult>}
     */
    async get(query, { body, signal } = {}) {
      const hooks = this.#hooks;
      for (
        const until = now() + HTTP_TIMEOUT_MS;
        hooks.phase().name !== "open" && this.#client.state !== "closed" && now() < until && !signal?.aborted;
      )
        await sleep(100);
      const phase = hooks.phase();
      const notConnected = { why: this.#client.error?.message ?? "the client is not connected" };
      if (phase.name !== "open" || signal?.aborted)
        return { ...notConnected, code: 1000, isClosed: this.#client.state === "closed" };
      const sentAt = now();
      const reading = new AbortController();
      if (signal !== undefined) listen(signal, { abort: () => reading.abort() });
      let repeatFrom = 0;
      /** @type {AbortController | undefined} */
      let lastRepeat;
      const attempt = (/** @type {boolean} */ isRepeat) => {
        const { name, address, credentials, token } = hooks.phase();
        if ((isRepeat ? now() < repeatFrom : repeatFrom === Infinity) || name !== "open" || reading.signal.aborted)
          return undefined;
        // The client's own node may be frozen.
        if (isRepeat) this.#liveness.scheduleTest(0);
        if (this.#openGets >= OPEN_GETS) lastRepeat?.abort();
        const own = new AbortController();
        if (isRepeat) lastRepeat = own;
        listen(reading.signal, { abort: () => own.abort() });
        let text = "";
        const onPiece = (/** @type {string} */ piece) => {
          text = text === "" ? piece.trimStart() : text + piece;
          repeatFrom = Math.max(repeatFrom, text === "" ? now() + PADDING_HOLDS_MS : Infinity);
        };
        const method = body === undefined ? "GET" : "POST";
        const options = { method, body, credentials, token, timeout: hooks.timeout, signal: own.signal, onPiece };
        this.#openGets += 1;
        return request(address(query), options).then((result) => {
          this.#openGets -= 1;
          const isReplaced = own.signal.aborted && !reading.signal.aborted;
          // An unfit node that gets the repeat must not end the attempt that is only slow.
          const isSpare = isRepeat && result.status === 503;
          return isReplaced || isSpare ? new Promise(() => {}) : { ...result, text };
        });
      };
      const repeatAtNextNode = async () => {
        while (!reading.signal.aborted && (hooks.phase() === phase || hooks.phase().name !== "open")) {
          if (this.#client.state === "closed") reading.abort();
          await sleep(100);
        }
        return attempt(false) ?? repeating;
      };
      const repeating = firstAnswer(attempt, SECOND_GET_MS);
      const answer = await Promise.race([repeating, repeatAtNextNode()]);
      reading.abort();
      if (signal?.aborted) return answer;
      const { ok, status, isFromNode, isTimeout, origin } = answer;
      // After `renew`, the answer may be for the previous user.
      if (phase !== hooks.phase()) return ok && !hooks.isPaused() ? answer : notConnected;
      // A node's rate limit applies only to reads, but a proxy's applies to connections too.
      if (!isFromNode) this.#dialer.applyRetryAfter(answer.waitMs, status);
      // A 410 means that the browser has another user's cookie. A read that always fails must not cause a reconnect loop.
      if (
        (answer.endsConnection || status === 410) &&
        now() - this.#reconnectedAt > RECONNECT_EVERY_MS &&
        !(isTimeout && this.#liveness.hasAnswerSince(sentAt))
      ) {
        this.#reconnectedAt = now();
        if (isTimeout || origin !== undefined) hooks.abandon(answer);
        else hooks.reconnect();
      }
      return answer;
    }
  }

  // Decides whether a client stays at a learned node that has not resumed its session.

  // How long a client retries the application's URLs before it gives up a session whose cookie does not reach other nodes.
  const BOUND_SESSION_WAIT_MS = 2500;
  const COOKIE_ADVICE = 'To send cookies to it, give them a Domain, and set credentials: "include"';

  class IdentityCheck {
    /** True if only requests with the browser's cookie find the session. */
    #isCookieBound = false;
    #lostAt = 0;
    #dialer;
    #currentUser;
    #outage;

    /**
     * @param {import("../dialing.js").Dialer} dialer
     * @param {import("../current-user.js").CurrentUser} currentUser
     * @param {import("../errors.js").Outage} outage
     */
    constructor(dialer, currentUser, outage) {
      this.#dialer = dialer;
      this.#currentUser = currentUser;
      this.#outage = outage;
    }

    /** Records when the connection ended. */
    handleLoss() {
      this.#lostAt = now();
    }

    /** Handles a 401 of a learned node. */
    handleUnauthorized() {
      this.#reportMissingCookie({ status: 401 });
    }

    /**
     * Returns true if the client may stay at the node of this hello. Reports a cookie that may be missing.
     * @type {(hello: { resumed: boolean, user?: string, bound?: boolean }) => boolean}
     */
    tryAccept({ resumed, user, bound = false }) {
      const { url, nodes, isUnverified } = this.#dialer;
      // The user may have changed in another tab. A node of this cluster that gets the same cookies is trusted to report that.
      const isSignedIn = Boolean(user) && nodes.sharesCookies(url);
      const isUnknown = isUnverified && !isSignedIn && !this.#currentUser.expects(user, nodes.sharesCookies(url));
      const lacksCookie = isUnverified && this.#isCookieBound && !bound;
      if (!resumed && (isUnknown || lacksCookie)) this.#reportMissingCookie({});
      if (!resumed && (isUnknown || (lacksCookie && now() - this.#lostAt < BOUND_SESSION_WAIT_MS))) return false;
      this.#isCookieBound = bound;
      return true;
    }

    /**
     * Reports that the cookie may not reach the current URL.
     * @param {{ status?: number }} details
     */
    #reportMissingCookie(details) {
      const { url } = this.#dialer;
      // Only pages have cookies.
      if (isCrossOrigin(url))
        this.#outage.report(
          new ConnectionError(`${partsOf(url).host} does not recognize the client. ${COOKIE_ADVICE}`, details),
        );
    }
  }

  // Notices a credential that nodes accept only once, such as a single-use ticket. Without a WebSocket, a connection is
  // many requests with one credential. The first request is then accepted and the next gets 401, on every connection.

  // After this many such connections in a row, the application gets an error.
  const SINGLE_USE_AFTER = 3;

  class SingleUseDetector {
    /** How many connections in a row have ended early with 401. */
    #refused = 0;

    /** True if the credential counts as single-use. A new HTTP connection is then reported only once it has lasted. */
    get isDetected() {
      return this.#refused >= SINGLE_USE_AFTER;
    }

    /** Resets the count, because the credential has served a second request, or the connection needs only one. */
    handleAccepted() {
      this.#refused = 0;
    }

    /**
     * Counts the end of a connection. Returns the loss, with an explanation and a delay if the credential is single-use.
     * @param {import("../transports.js").ConnectionLoss} loss
     * @param {number} lastedMs
     * @returns {import("../transports.js").ConnectionLoss}
     */
    handleLoss(loss, lastedMs) {
      this.#refused = loss.status === 401 && lastedMs < STABLE_MS ? this.#refused + 1 : 0;
      if (!this.isDetected) return loss;
      const why = "the node accepts each credential only once, but without a WebSocket, one must serve many requests";
      return { ...loss, why, refusal: undefined, waitMs: STABLE_MS };
    }
  }

  // Renews a client's credential before it expires, and resolves the promises of `renew`.

  // How much later a credential must expire than the one that it replaces.
  const MIN_EXTENSION_MS = 1000;

  class Renewal {
    /** The expiry of the last credential that was renewed. */
    #renewedExpiry = -Infinity;
    #finished = new Deferred();

    /**
     * Calls `renew` shortly before the credential expires, if the phase lasts that long.
     * @param {import("./phase.js").Phase} phase
     * @param {number | undefined} leftMs The time until the credential expires, if it does.
     * @param {() => void} renew
     */
    plan(phase, leftMs, renew) {
      const expires = now() + leftMs;
      // If renewing did not extend the expiry, further renewals would only reconnect in a loop.
      if (leftMs === undefined || expires < this.#renewedExpiry + MIN_EXTENSION_MS) return;
      phase.after(leftMs * (0.8 + Math.random() / 10), () => {
        this.#renewedExpiry = expires;
        renew();
      });
    }

    /** @type {() => Promise<void>} Waits for the next call of `finish`. */
    wait() {
      return this.#finished.promise;
    }

    /** Resolves the promises of `wait`, because the client has connected or has failed to. */
    finish() {
      this.#finished.resolve();
      this.#finished = new Deferred();
    }
  }

  // Chooses the node and the transport of the next attempt, and how long to wait before it.

  const FIRST_DELAY_MS = 100;
  const LONGEST_DELAY_MS = 4000;

  /**
   * A round tries each URL with the best transport, then with the next one, and so on. It begins with the preferred URL: the node
   * of the last connection, the target of a drain, or the winner of a `ProbeRace`. Then come the application's URLs.
   *
   * Other learned nodes get one attempt in the first round, while their addresses are fresh, unless their probes time out.
   * In later rounds, a learned node is tried only if it wins a probe race.
   */
  class Dialer {
    nodes;
    fallback;
    /** The URL of the current attempt or connection. */
    url;
    /** @type {{ url: string, transport: import("../exosphere.js").Transport } | null} The URL and transport of the last connection. */
    last = null;
    /** True if a whole round has failed, and the next one has not begun. */
    hasTriedAll = false;
    /** @type {string | null} The URL to try first. */
    #preferred = null;
    /** The URLs for which the current transport has failed in this round. */
    #tried = new Set();
    /** True if an answer has shown that no other transport would help. */
    #skipsOtherTransports = false;
    /** @type {Set<string>} The URLs whose probes have had no answer since the last connection. */
    #unresponsive = new Set();
    /** True while the learned URLs get attempts without winning a probe race. */
    #triesLearned = true;
    /** True if the last attempt has failed because of the client's credential. Other nodes would reject it too. */
    #isCredentialRejected = false;
    #failedRounds = 0;
    /** How many connections in a row were short. */
    #shortConnections = 0;

    /**
     * @param {string[]} urls
     * @param {import("../exosphere.js").Transport[]} transports
     * @param {boolean} discovers
     */
    constructor(urls, transports, discovers) {
      this.nodes = new Nodes(urls, discovers);
      this.fallback = new TransportFallback(transports);
      this.url = urls[0];
    }

    /** True if the URL is a learned one that the client's credential may not reach. A refusal from it is then not final. */
    get isUnverified() {
      return !this.nodes.isOwn(this.url) && this.url !== this.last?.url;
    }

    /** True if the URL is another node on the same loopback host as the page's own node. */
    get isLocalPeer() {
      const { nodes, url } = this;
      return !nodes.isOwn(url) && isLoopback(url) && nodes.sharesCookies(url) && !nodes.own.some(isCrossOrigin);
    }

    /** Records that a node has accepted the client. */
    handleConnected() {
      this.last = { url: this.url, transport: this.fallback.transport };
      this.#resetRounds(this.url);
    }

    /**
     * Handles a failed attempt, and chooses the next URL and transport. Returns the delay before the next attempt.
     * @param {import("./transports.js").ConnectionLoss} loss
     * @returns {number}
     */
    handleFailure({ isTimeout, affectsAllTransports, isClientError, status, waitMs, origin }) {
      const { nodes, url, isUnverified } = this;
      this.applyRetryAfter(waitMs, status);
      this.#isCredentialRejected = Boolean(isClientError) && !isUnverified;
      if (this.#isCredentialRejected) this.#triesLearned = false;
      this.#skipsOtherTransports ||= !isUnverified && (affectsAllTransports || waitMs > 0);
      this.#preferred = nodes.learnTarget(url, origin) ?? this.#preferred;
      this.#tried.add(url);
      nodes.putLast(url);
      this.hasTriedAll = false;
      if (this.#candidates.some((other) => nodes.retryAfterOf(other) === 0)) return this.chooseNext(FIRST_DELAY_MS / 2);
      this.hasTriedAll = this.#skipsOtherTransports || !this.fallback.tryFallBack(isTimeout || status === 501);
      this.#resetTried();
      if (!this.hasTriedAll) return this.chooseNext(0);
      this.fallback.startOver();
      this.#preferred = null;
      this.#triesLearned = false;
      return this.chooseNext(FIRST_DELAY_MS * 2 ** ++this.#failedRounds);
    }

    /**
     * Handles the end of an open connection, and chooses the next URL. Returns the delay before the next attempt.
     * @param {import("./transports.js").ConnectionLoss} loss
     * @param {number} lastedMs
     * @returns {number}
     */
    handleLoss({ code, status, waitMs, origin }, lastedMs) {
      const isBroken = code === undefined;
      this.applyRetryAfter(waitMs, status);
      this.fallback.handleLoss(isBroken, lastedMs);
      this.#shortConnections = lastedMs < STABLE_MS ? this.#shortConnections + 1 : 0;
      if (code === 1001) {
        this.#preferred = this.nodes.learnTarget(this.url, origin);
        this.nodes.putLast(this.url);
      }
      const backoffMs = FIRST_DELAY_MS * 2 ** Math.max(0, this.#shortConnections - 2);
      return this.chooseNext(isBroken ? Math.min(1000, backoffMs) : backoffMs);
    }

    /**
     * Skips a learned URL whose probe has timed out. A probe that fails in another way may only lack a credential.
     * @param {string} url
     */
    handleProbeTimeout(url) {
      this.#unresponsive.add(url);
    }

    /**
     * Makes the winner of a race the next URL.
     * @param {string} url
     * @param {boolean} blamesTransport True if the current transport seems to be blocked, so that the next one is used.
     */
    switchTo(url, blamesTransport) {
      if (url !== this.url) this.nodes.putLast(this.url);
      if (blamesTransport && this.fallback.tryFallBack(true)) this.#resetTried();
      this.#tried.delete(url);
      this.url = this.#preferred = url;
    }

    /**
     * Starts over with the best transport, because the network or the credential has changed.
     * @param {string | null} preferred
     */
    reset(preferred) {
      this.fallback.reset();
      this.#resetRounds(preferred);
      this.url = preferred ?? this.nodes.own[0];
    }

    /**
     * Chooses the URL that may be tried soonest. Returns `ms` with jitter, plus that URL's `Retry-After`.
     * @param {number} ms
     * @returns {number}
     */
    chooseNext(ms) {
      const { nodes } = this;
      // A probe may have ruled out the last URL that was left.
      if (this.#candidates.length === 0) this.#resetTried();
      this.url = this.#candidates.reduce((best, url) =>
        nodes.retryAfterOf(url) < nodes.retryAfterOf(best) ? url : best,
      );
      const retryAfter = nodes.retryAfterOf(this.url);
      // A short `Retry-After` counts towards the longest delay. Half of that delay remains, to spread the clients out.
      const longest = LONGEST_DELAY_MS - Math.min(retryAfter, LONGEST_DELAY_MS / 2);
      return retryAfter * (1 + Math.random() / 10) + Math.min(longest, ms) * (0.5 + Math.random() / 2);
    }

    /** @type {(waitMs?: number, status?: number) => void} Blocks the current URL for `waitMs`. A rate limit (429) blocks the learned URLs too. */
    applyRetryAfter(waitMs, status) {
      const isLimited = status === 429 && !this.isUnverified;
      this.nodes.setRetryAfter([this.url, ...(isLimited ? this.nodes.learned : [])], waitMs);
    }

    /**
     * Returns the URLs to probe. Between two rounds, the application's URLs are left out, because each round tries them.
     * @param {boolean} isDialing
     * @returns {string[]}
     */
    probeTargets(isDialing) {
      const { nodes } = this;
      const urls = [...(isDialing ? [this.url, ...nodes.own] : []), ...(this.#isCredentialRejected ? [] : nodes.learned)];
      return [...new Set(urls)].filter((url) => nodes.retryAfterOf(url) === 0);
    }

    /** The URLs that the current transport has yet to try, in order. */
    get #candidates() {
      const { nodes } = this;
      const triesLearned = this.#triesLearned && this.fallback.transport === this.last?.transport;
      const urls = [
        this.#preferred,
        ...nodes.own,
        ...(triesLearned ? nodes.learned.filter((url) => !this.#unresponsive.has(url)) : []),
      ];
      return urls.filter((url) => url !== null && !this.#tried.has(url));
    }

    /** @param {string | null} preferred */
    #resetRounds(preferred) {
      this.#preferred = preferred;
      this.#failedRounds = 0;
      this.#triesLearned = true;
      this.#unresponsive.clear();
      this.#isCredentialRejected = this.hasTriedAll = false;
      this.#resetTried();
    }

    #resetTried() {
      this.#tried.clear();
      this.#skipsOtherTransports = false;
    }
  }

  // The URLs that a client knows: the application's own, and those that it has learned from nodes.

  // How many other nodes a client remembers.
  const LEARNED_LIMIT = 16;

  class Nodes {
    /** @type {string[]} The application's URLs. A URL that fails moves to the end of its list. */
    own;
    /** @type {string[]} The URLs that nodes have named. */
    learned = [];
    /** @type {string | undefined} The cluster that has named the learned URLs. */
    #clusterId = undefined;
    #discovers;
    /** @type {Map<string, number>} When each URL may be tried again, by its `Retry-After`. */
    #notBefore = new Map();

    /**
     * @param {string[]} urls
     * @param {boolean} discovers
     */
    constructor(urls, discovers) {
      this.own = [...urls];
      this.#discovers = discovers;
    }

    /**
     * Replaces the learned URLs.
     * @param {string} source The URL of the node that names them.
     * @param {{ urls: string[], id: string }} cluster
     */
    learn(source, { urls, id }) {
      const named = urls.map((origin) => this.#urlAt(source, origin));
      const others = named.filter((url) => url !== null && !this.isOwn(url) && (isLoopback(source) || !isLoopback(url)));
      // Rotate the list at random, so that the clients of a dead node spread over the others.
      others.push(...others.splice(0, Math.random() * others.length));
      this.learned = others.slice(0, LEARNED_LIMIT);
      this.#clusterId = id;
    }

    /**
     * Remembers the node to which `source` redirects the client. Returns its URL, or null if the client may not go there.
     * @param {string} source
     * @param {string | undefined} origin
     * @returns {string | null}
     */
    learnTarget(source, origin) {
      const url = this.#urlAt(source, origin);
      if (url !== null && !this.isOwn(url)) this.learned = [...new Set([url, ...this.learned])].slice(0, LEARNED_LIMIT);
      return url;
    }

    /** @param {string} url */
    putLast(url) {
      const list = this.isOwn(url) ? this.own : this.learned;
      if (list.includes(url)) list.push(...list.splice(list.indexOf(url), 1));
    }

    /**
     * Blocks these URLs for `waitMs`.
     * @param {string[]} urls
     * @param {number | undefined} waitMs
     */
    setRetryAfter(urls, waitMs) {
      if (!(waitMs > 0)) return;
      for (const url of urls) this.#notBefore.set(url, now() + waitMs);
    }

    /** Forgets each `Retry-After`, because it was meant for another credential. */
    clearRetryAfter() {
      this.#notBefore.clear();
    }

    /** @type {(url: string) => number} Returns the ms that remain of a URL's `Retry-After`. */
    retryAfterOf(url) {
      return Math.max(0, (this.#notBefore.get(url) ?? 0) - now());
    }

    /** @type {(url: string) => boolean} */
    isOwn(url) {
      return this.own.includes(url);
    }

    /** @type {(url: string) => string | undefined} Returns the cluster id to expect at a learned URL, whose address another cluster may reuse. */
    clusterAt(url) {
      return this.isOwn(url) ? undefined : this.#clusterId;
    }

    /** @type {(url: string) => boolean} Returns true if a browser sends the same cookies to this URL as to one of the application's. */
    sharesCookies(url) {
      return this.own.some((own) => hostNameOf(own) === hostNameOf(url));
    }

    /**
     * Returns the client's URL at a node that another one has named, or null if the client may not go there.
     * @param {string} source
     * @param {string | undefined} origin
     * @returns {string | null}
     */
    #urlAt(source, origin) {
      const url = destinationOf(source, origin);
      if (url === null) return null;
      return this.own.find((own) => originOf(own) === originOf(url)) ?? (this.#discovers ? url : null);
    }
  }

  // Chooses the transport: falls back when one fails, and upgrades to a better one later.

  // A connection that breaks sooner than this counts against its transport. After this many in a row, the client falls back.
  const STABLE_MS = 3000;
  const SHORT_CONNECTIONS_LIMIT = 5;
  // How long a client with a fallback transport waits before it tries the better ones: at first, and at most.
  const FIRST_UPGRADE_MS = 1000;
  const LONGEST_UPGRADE_MS = 300_000;

  /** @typedef {import("../../exosphere.js").Transport} Transport */

  class TransportFallback {
    /** The available transports, the best first. */
    #transports;
    /** The index of the transport in use. */
    #current = 0;
    /** The index of the transport that each reconnect begins with. Better ones hang or break, so trying them first is slow. */
    #first = 0;
    /** How many short connections count against the best transport. */
    #shortConnections = 0;
    #upgradeIntervalMs = FIRST_UPGRADE_MS;
    #upgradeTriedAt = -Infinity;

    /** @param {Transport[]} transports */
    constructor(transports) {
      this.#transports = transports;
    }

    get transport() {
      return this.#transports[this.#current];
    }

    get hasOneTransport() {
      return this.#transports.length === 1;
    }

    /** The transports that are better than the current one, the best first. */
    get better() {
      return this.#transports.slice(0, this.#current);
    }

    /** How long to wait before the better transports are tried. A reconnect does not restart that wait. */
    get upgradeDelayMs() {
      return Math.max(FIRST_UPGRADE_MS, this.#upgradeTriedAt + this.#upgradeIntervalMs - now());
    }

    /**
     * Switches to the next transport. Returns false if there is none.
     * @param {boolean} isLasting True if later connections should not begin with the failed one.
     * @returns {boolean}
     */
    tryFallBack(isLasting) {
      if (this.#current + 1 === this.#transports.length) return false;
      this.#current += 1;
      if (isLasting) this.#first = this.#current;
      return true;
    }

    /** Starts over with the best transport. If all have failed, the transport was not the cause. */
    startOver() {
      this.#current = this.#first = 0;
    }

    /** Forgets all failures, because the network or the credential has changed. */
    reset() {
      this.startOver();
      this.#clearFailures();
    }

    /**
     * Handles the end of a connection.
     * @param {boolean} isBroken False if a node has closed it.
     * @param {number} lastedMs
     */
    handleLoss(isBroken, lastedMs) {
      if (lastedMs < STABLE_MS && isBroken) this.#countShortConnection();
      else if (lastedMs >= STABLE_MS && this.#current === 0) this.#clearFailures();
      this.#current = this.#first;
    }

    /** Records that the better transports are tried now, and lengthens the next wait. */
    beginUpgrade() {
      this.#upgradeTriedAt = now();
      this.#upgradeIntervalMs = Math.min(LONGEST_UPGRADE_MS, this.#upgradeIntervalMs * 4);
    }

    /**
     * Returns true if the client should drop a working connection to try a transport that it cannot probe.
     * @param {Transport} transport
     * @returns {boolean}
     */
    isWorthTrying(transport) {
      return this.#transports.indexOf(transport) >= this.#first || this.#upgradeIntervalMs === LONGEST_UPGRADE_MS;
    }

    /** @param {Transport} transport */
    upgradeTo(transport) {
      this.#current = this.#first = this.#transports.indexOf(transport);
    }

    #countShortConnection() {
      if (this.#current === 0) {
        if (++this.#shortConnections >= SHORT_CONNECTIONS_LIMIT && this.#transports.length > 1) this.#first = 1;
      } else if (this.#shortConnections >= SHORT_CONNECTIONS_LIMIT) {
        // The next transport breaks as well, so the network is to blame.
        this.#first = 0;
        this.#shortConnections = -2 * SHORT_CONNECTIONS_LIMIT;
      }
    }

    #clearFailures() {
      this.#shortConnections = 0;
      this.#upgradeIntervalMs = FIRST_UPGRADE_MS;
    }
  }

  // Finds a node that answers, so that no attempt waits for the timeout of another (as in RFC 8305).
  //
  // Only one attempt may take the session, so only probes race: cheap requests without credentials. They are sent in waves,
  // while an attempt is unanswered and between two rounds. A node that answers a probe wins, and gets the next attempt.

  // How long an attempt may be unanswered before the first wave. Jitter adds up to half of that.
  const HEAD_START_MS = 1000;
  const WAVE_MS = 3000;
  // The longest time between two probes of a wave, and between its first and its last.
  const STAGGER_MS = 250;
  const SPREAD_MS = 1500;
  const HTTP_PROBE_TIMEOUT_MS = 2 * WAVE_MS;
  // The least time that an attempt gets at a URL whose node is ready. A balancer may have sent it to a frozen node, a
  // proxy may drop it, and Firefox delays WebSockets to an address that has failed.
  const MIN_ATTEMPT_MS = 2000;
  // An attempt takes more round trips than a probe.
  const ROUND_TRIPS = 3;

  /**
   * @typedef {{ url: string, since: number, waves: number, isRefused: boolean }} Attempt `isRefused` is true once a probe of its URL has failed.
   *
   * @typedef {object} Winner
   * @property {string} url
   * @property {number} at The earliest time at which it may replace the current attempt.
   * @property {boolean} blamesTransport True if the attempt's own URL has answered the first wave. The transport may then be blocked.
   */

  class ProbeRace {
    /** @type {Attempt | null} */
    #attempt = null;
    /** @type {Winner | null} */
    #winner = null;
    /** @type {string[]} The URLs that this wave has yet to probe. */
    #queue = [];
    /** @type {Set<AbortController>} */
    #probes = new Set();
    #timers = { wave: undefined, stagger: undefined, win: undefined };
    #lastWaveAt = -Infinity;
    /** @type {Map<string, number>} How often each URL has won since the last connection. */
    #wins = new Map();
    /** How long the last successful attempt took. */
    #lastConnectMs = 0;
    #dialer;
    #onWin;
    #onSilence;

    /**
     * @param {import("../dialing.js").Dialer} dialer
     * @param {(url: string, blamesTransport: boolean) => void} onWin
     * @param {() => void} onSilence Called if a probe of one of the application's URLs times out, and no node has answered.
     */
    constructor(dialer, onWin, onSilence) {
      this.#dialer = dialer;
      this.#onWin = onWin;
      this.#onSilence = onSilence;
    }

    /**
     * Plans the first wave of probes for an attempt that starts now.
     * @param {string} url
     */
    handleAttempt(url) {
      this.#attempt = { url, since: now(), waves: 0, isRefused: false };
      this.#planWave(HEAD_START_MS * (1 + Math.random() / 2));
      this.#setWinner(this.#winner?.url === url ? null : this.#winner);
    }

    /**
     * Handles a failed attempt. Probing continues only if the round is over.
     * @param {boolean} isRoundOver
     */
    handleFailure(isRoundOver) {
      const failed = this.#attempt?.url;
      this.#attempt = null;
      clearTimeout(this.#timers.wave);
      if (isRoundOver) this.#planWave(this.#lastWaveAt + WAVE_MS - now());
      this.#setWinner(this.#winner?.url === failed ? null : this.#winner);
    }

    /** Handles an attempt that has led to a connection. */
    handleConnected() {
      this.#lastConnectMs = now() - this.#attempt.since;
      this.#wins.clear();
      this.#lastWaveAt = -Infinity;
      this.stop();
    }

    stop() {
      this.#attempt = null;
      this.#stopProbing();
    }

    #stopProbing() {
      this.#winner = null;
      this.#queue = [];
      for (const timer of Object.values(this.#timers)) clearTimeout(timer);
      for (const probe of this.#probes) probe.abort();
    }

    /** @param {number} ms */
    #planWave(ms) {
      clearTimeout(this.#timers.wave);
      this.#timers.wave = setTimeout(() => this.#startWave(), Math.max(0, ms));
    }

    /** Begins to probe all URLs, and plans the next wave. */
    #startWave() {
      this.#lastWaveAt = now();
      this.#planWave(WAVE_MS);
      if (this.#attempt !== null) this.#attempt.waves += 1;
      this.#queue = this.#dialer.probeTargets(this.#attempt !== null);
      this.#probeNext(Math.min(STAGGER_MS, SPREAD_MS / this.#queue.length));
      // With one probe for each attempt, round robin over two nodes would give every attempt to the frozen one.
      if (this.#wins.get(this.#attempt?.url) % 2 === 1) this.#probe(this.#attempt.url);
    }

    /**
     * Probes the next URL of the wave. The one after it follows in `staggerMs`, or as soon as this probe fails.
     * @param {number} staggerMs
     */
    async #probeNext(staggerMs) {
      clearTimeout(this.#timers.stagger);
      const url = this.#queue.shift();
      if (url === undefined) return;
      this.#timers.stagger = setTimeout(() => this.#probeNext(staggerMs), staggerMs);
      const began = now();
      const isFirstWave = this.#attempt?.waves === 1;
      const verdict = await this.#probe(url);
      if (url === this.#attempt?.url) this.#attempt.isRefused = verdict === "failed";
      if (verdict === "failed") this.#probeNext(staggerMs);
      else if (verdict !== "given up")
        this.#handleProbeAnswer(url, verdict, now() + ROUND_TRIPS * (now() - began), isFirstWave);
    }

    /**
     * Sends one probe. "alive" means that the URL answers, but not as a node that is ready.
     * @type {(url: string) => Promise<"ready" | "alive" | "failed" | "given up">}
     */
    async #probe(url) {
      const { nodes } = this.#dialer;
      const controller = new AbortController();
      const timer = setTimeout(() => {
        this.#dialer.handleProbeTimeout(url);
        if (nodes.isOwn(url) && this.#winner === null) this.#onSilence();
        controller.abort();
      }, HTTP_PROBE_TIMEOUT_MS);
      // The application's query may have a token.
      const probe = withQuery(url.split("?")[0], {
        "X-Exosphere-Postman": "probe",
        "X-Exosphere-Cluster-Id": nodes.clusterAt(url),
      });
      this.#probes.add(controller);
      const { status, text, waitMs } = await request(probe, {
        credentials: "omit",
        signal: controller.signal,
      });
      this.#probes.delete(controller);
      clearTimeout(timer);
      if (controller.signal.aborted) return "given up";
      nodes.setRetryAfter([url], waitMs);
      const body = parseOrText(text);
      if (body?.cluster !== undefined) return body.busy ? "alive" : "ready";
      // A proxy may demand a credential.
      const isAlive = nodes.isOwn(url) && status < 500 && status !== 429;
      return isAlive ? "alive" : "failed";
    }

    /**
     * Handles the answer to a probe.
     * @param {string} url
     * @param {"ready" | "alive"} verdict
     * @param {number} at The earliest time at which the URL may replace the current attempt.
     * @param {boolean} isFirstWave
     */
    #handleProbeAnswer(url, verdict, at, isFirstWave) {
      const isAttemptUrl = url === this.#attempt?.url;
      this.#queue = [];
      // The node may be working on the attempt, and another one would only add to that.
      if (isAttemptUrl && verdict === "alive" && isFirstWave) this.#stopProbing();
      else if (this.#winner === null || (isAttemptUrl && this.#winner.url !== url))
        this.#setWinner({ url, at, blamesTransport: isAttemptUrl && isFirstWave });
    }

    /**
     * Sets the winner, and plans the switch to it for when the current attempt has had its time.
     * @param {Winner | null} winner
     */
    #setWinner(winner) {
      clearTimeout(this.#timers.win);
      this.#winner = winner;
      if (winner === null) return;
      const { url, at, blamesTransport } = winner;
      const wins = this.#wins.get(url) ?? 0;
      // The grace period doubles with repeated wins, so that an attempt that is only slow succeeds in the end.
      const graceMs =
        (blamesTransport ? Math.max(MIN_ATTEMPT_MS, 2 * this.#lastConnectMs) : HEAD_START_MS) *
        2 ** Math.max(0, wins - 1);
      const attempt = this.#attempt;
      const left = attempt === null ? 0 : Math.max(attempt.isRefused ? 0 : at, attempt.since + graceMs) - now();
      const win = () => {
        if (this.#winner !== winner || this.#attempt !== attempt) return;
        if (attempt !== null) this.#wins.set(url, wins + 1);
        this.stop();
        this.#onWin(url, blamesTransport);
      };
      // A hidden page waits a second for the shortest timer.
      if (left > 0) this.#timers.win = setLongTimeout(win, left);
      else queueMicrotask(win);
    }
  }

  // URLs, as text. React Native's `URL` has no setters.

  /**
   * Returns an absolute URL with the scheme http or https, and without a fragment.
   * @param {string | URL | null | undefined} url
   * @returns {string}
   */
  function toHttpUrl(url) {
    if (url === undefined || url === null) throw new TypeError("there is no URL to connect to");
    const { href } = new URL(url, globalThis.location?.href);
    const absolute = /^(ws|http)s?:\/\//.test(String(url)) ? String(url) : href;
    return absolute.replace(/^ws/, "http").replace(/#.*/, "");
  }

  /** @type {(url: string) => { scheme: string, host: string, path: string, query: string }} */
  function partsOf(url) {
    const [, scheme, host, path, query] = /^(\w*):?\/*(?:[^/?]*@)?([^/?]*)([^?]*)\??(.*)/.exec(url);
    return { scheme, host, path, query };
  }

  /**
   * Returns a URL with these parameters in place of those of the same name. Null and undefined remove one.
   * @param {string} url
   * @param {Record<string, any>} parameters
   * @returns {string}
   */
  function withQuery(url, parameters) {
    const names = Object.keys(parameters).map(encodeURIComponent);
    const kept = partsOf(url)
      .query.split("&")
      .filter((pair) => pair !== "" && !names.includes(pair.split("=")[0]));
    const added = Object.values(parameters).flatMap((value, at) =>
      value === undefined || value === null ? [] : `${names[at]}=${encodeURIComponent(value)}`,
    );
    return `${url.split("?")[0]}?${[...kept, ...added].join("&")}`;
  }

  /** @type {(url: string) => string} Returns the topic of a client's path. */
  function topicOf(url) {
    const { path } = partsOf(url);
    try {
      return decodeURIComponent(path);
    } catch {
      return path;
    }
  }

  /** @type {(url: string) => string} Returns the host without its port. */
  function hostNameOf(url) {
    return partsOf(url).host.replace(/:\d+$/, "");
  }

  /** @type {(url: string) => string} */
  function originOf(url) {
    const { scheme, host } = partsOf(url);
    return `${scheme}://${host}`;
  }

  /** @type {(url: string) => boolean} */
  function isLoopback(url) {
    return /^((.*\.)?localhost\.?|127[.\d]+|\[::1\])$/i.test(hostNameOf(url));
  }

  /** @type {(url: string) => boolean} Returns true if this is a page, and the URL has another host or port. */
  function isCrossOrigin(url) {
    const { host } = partsOf(url);
    return host !== (globalThis.location?.host ?? host);
  }

  /**
   * Returns the URL of the same path on another node, or null if the client may not go there.
   * @param {string} url
   * @param {string | undefined} origin
   * @returns {string | null}
   */
  function destinationOf(url, origin) {
    const [, scheme, host] = /^(https?):\/\/([^\s/\\?#@]+)\/?$/.exec(origin ?? "") ?? [];
    const own = partsOf(url);
    // A page that uses TLS may not connect without it.
    if (scheme === undefined || (own.scheme === "https" && scheme !== "https")) return null;
    return `${scheme}://${host}${own.path}?${own.query}`;
  }

  // The transports. Each connection object is used once.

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
  function chooseTransports(asked) {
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
  const TRANSPORTS = {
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

  // Shares the few connections that a browser has to a host among its tabs.

  // How many tabs may listen to a host at once. A browser's other two connections are for pushes, and for
  // everything else that a page loads.
  const LISTENERS_LIMIT = 4;
  // When tabs must take turns: the length of a turn, the cutoff if the node has not answered, and the longest
  // wait for a turn. The wait is bounded because a node gives up on a client that sends no request for 10 s.
  const TURN_S = 1;
  const LONGEST_TURN_MS = 1500;
  const LONGEST_WAIT_MS = 8000;
  // How long a node may wait for its peers before it resumes a session.
  const RESUMING_MS = 3000;
  // How long a new tab waits for the others to report, and after how long a silent tab counts as closed.
  const ANSWERS_MS = 50;
  const GONE_AFTER_MS = 70_000;
  // While one tab waits, all running tabs report at least this often. A tab that is silent for too long is frozen, and loses its turn.
  const REPORT_MS = 500;
  const FROZEN_AFTER_MS = 1900;

  /**
   * Schedules the tabs of an origin so that they take turns listening to a host.
   *
   * Over HTTP/1.1 a browser has six connections to a host, for all tabs together, and each tab that
   * listens keeps one busy. So only a few tabs listen at once, and the one that has waited longest is next.
   * The tabs report to each other whether they listen or wait. These reports may be late: then one tab too
   * many listens for a moment, or one too few.
   */
  class TabScheduler {
    #id = randomId();
    #channel;
    #others = new Map();
    #isListening = false;
    /** Since when this tab has been listening or waiting. A new tab is first. */
    #since = 0;
    /** Starts the turn, while this tab waits for one. */
    #beginTurn = null;
    /** Aborts this tab's request when its turn is over. */
    #endTurn = null;
    #broadcastAt = -Infinity;
    #isClosed = false;
    #unlisten;

    /** Returns the scheduler for a host, or null if connections are not scarce or tabs cannot reach each other. */
    static at(host) {
      if (globalThis.BroadcastChannel === undefined || globalThis.location === undefined) return null;
      /** @type {any[]} */
      const [page] = performance.getEntriesByType?.("navigation") ?? [];
      const isMultiplexed = /^h[23]/.test(page?.nextHopProtocol) && host === location.host;
      if (isMultiplexed) return null;
      try {
        return new TabScheduler(host);
      } catch {
        // Firefox throws if it may not store anything.
        return null;
      }
    }

    constructor(host) {
      this.#channel = new BroadcastChannel(`exosphere turns ${host}`);
      this.#channel.onmessage = ({ data }) => this.#handleReport(data);
      this.#unlisten = listen(globalThis, { pagehide: () => this.#broadcast({ isGone: true }) });
    }

    /** Whether there are more tabs than may listen at once. */
    get isContended() {
      return this.#others.size >= LISTENERS_LIMIT;
    }

    /** Waits until this tab may listen. Calls `end` when it is another tab's turn. */
    async awaitTurn(end) {
      const isNew = this.#endTurn === null;
      const began = now();
      this.#endTurn = end;
      this.#isListening = false;
      if (!isNew) this.#since = Date.now();
      this.#broadcast({ isNew });
      if (isNew) await sleep(ANSWERS_MS);
      await new Promise((resolve) => {
        const again = setInterval(() => {
          this.#broadcast();
          for (const other of this.#others.values()) other.isFrozen = now() - other.reportedAt > FROZEN_AFTER_MS;
          if (this.#isClosed || now() - began > LONGEST_WAIT_MS) this.#beginTurn();
          else this.#checkTurn();
        }, TURN_S * 1000);
        this.#beginTurn = () => {
          clearInterval(again);
          this.#beginTurn = null;
          this.#isListening = true;
          this.#since = Date.now();
          this.#broadcast();
          resolve(null);
        };
        this.#checkTurn();
      });
    }

    /** Extends this tab's turn by one request that resumes its session. */
    extend() {
      this.#since = Date.now() + RESUMING_MS;
    }

    close() {
      this.#broadcast({ isGone: true });
      this.#isClosed = true;
      this.#channel.close();
      this.#unlisten();
      this.#beginTurn?.();
    }

    #broadcast(more = {}) {
      this.#broadcastAt = now();
      if (!this.#isClosed)
        this.#channel.postMessage({ id: this.#id, isListening: this.#isListening, since: this.#since, ...more });
    }

    #handleReport(report) {
      this.#others.set(report.id, { ...report, reportedAt: now() });
      for (const [id, { isGone, reportedAt }] of this.#others) {
        if (isGone || now() - reportedAt > GONE_AFTER_MS) this.#others.delete(id);
      }
      if (report.isNew || (!report.isListening && now() - this.#broadcastAt > REPORT_MS)) this.#broadcast();
      this.#checkTurn();
    }

    /** Begins or ends this tab's turn if it is time. */
    #checkTurn() {
      const others = [...this.#others.values()].filter(({ isFrozen }) => !isFrozen);
      if (this.#beginTurn !== null) {
        const isBefore = ({ id, since }) => since < this.#since || (since === this.#since && id < this.#id);
        const before = others.filter((other) => other.isListening || isBefore(other));
        if (before.length < LISTENERS_LIMIT) this.#beginTurn();
      } else if (this.#isListening && Date.now() - this.#since >= LONGEST_TURN_MS) {
        if (others.some(({ isListening }) => !isListening)) this.#endTurn();
      }
    }
  }

  // The acknowledged protocol (postman), on any connection. `proto/wire/postman.rs` describes the frames.

  const VERSION = 1;

  // How long the end of a session waits for the last events of its channels, before the client reports it.
  const LAST_EVENTS_MS = 1000;
  // The longest list of paused topics that a node reads from a poll, in characters.
  const PAUSED_LENGTH_LIMIT = 2048;
  // How much of the reason for refusing a question is sent.
  const REASON_LENGTH = 10_000;
  // The delay before the client asks again whose login an author has used.
  const VERIFY_RETRY_MS = 1000;
  // After this many characters, a node sends a mark at once, unless its last mark is stuck in a backlog.
  const MARK_AFTER = 1 << 14;
  const OTHER_USER = "the client is another user now";
  const SESSION_ENDED = "the session ended before an answer came";
  const TAKEN_OVER = "another page has taken the push over, or has signed out";

  /**
   * @typedef {object} ClientHooks What the protocol needs from its client.
   * @property {(text: string, key?: string | null, kind?: string) => boolean} trySend Returns false if no connection is open.
   * @property {(hello: any) => boolean} tryAccept Returns false if the client has rejected the hello, and dropped the connection.
   * @property {(login: import("./current-user.js").Login, signal: AbortSignal) => Promise<import("./http.js").HttpResult>}
   * postAs Sends an empty POST to the session, with this login.
   * @property {(query: object, body: string, signal: AbortSignal) => Promise<import("./http.js").HttpResult>} post Sends a channel's query.
   * @property {(cluster: { urls: string[], id: string }) => void} onCluster
   * @property {(hello: any, expired: boolean) => () => void} onHello Returns a function that reports the new state to the application.
   * @property {(code: number, reason: string) => void} onClose
   * @property {(since: number) => void} onAckOverdue Called if a push that was sent at `since` is not acknowledged in time.
   * @property {() => void} onCredentialStale Called if the node demands a newer credential.
   * @property {() => void} onRepeatNeeded Called if only a new connection can bring frames that a channel has dropped.
   */

  /** The protocol, independent of the connection. */
  class Postman {
    /** @type {ClientHooks} The constructor of the client sets it. */
    client;
    session = null;
    node = null;
    /** @type {number | null} How many nodes the cluster has. */
    nodes = null;
    /** The key of the user, once a node has named one to this page. */
    user = null;
    /** The position that was last confirmed to the node. */
    position = null;
    /** The first position received in this session. History pages end here by default. */
    liveSince = null;
    /** A number that grows with each connection. Frames received on an earlier connection cannot be confirmed. */
    connectionId = 0;
    isOpen = false;
    currentUser = new CurrentUser();
    answering = new Answering({
      isLost: async (node) => this.isOpen && this.channels.isLost(node),
      onAbandoned: (id) => void this.#sendAnswer(`answer:${id}`, '"abandoned"').catch(() => {}),
    });
    /** @type {Set<object>} The followed streams that are being written, so that a short silence is suspect. */
    writtenStreams = new Set();
    progress = new TransferProgress();
    inbox = new Inbox(() => this.#handleDelivered());
    /** @type {Set<import("./listener.js").Listener>} The listeners that are getting their last events. */
    draining = new Set();
    confirmer = new Confirmer(
      () => this.inbox.owedTopics,
      (text) => this.client.trySend(text),
    );
    /** @type {{ position: string, session: string } | null} The last mark's position, until the path has reached it. */
    #marked = null;
    /** @type {string | undefined} The id of the last message, unless a mark has followed it. */
    #unmarked;
    #unmarkedLength = 0;
    /** The callbacks that were added later, by the name of their option. */
    #listeners = new Map();
    #options;
    /** @type {import("./storage/store.js").TabStore | null} */
    #store = null;
    /** @type {Error | null} The error with which the client last ended. */
    #closed = null;
    /** @type {string | null | undefined} The position that the page last saved, while it reacquires a tab store. */
    #lastSaved = undefined;
    /** The node's notices that were handled. A new connection repeats those that were not confirmed. */
    #notices = new DuplicateFilter();
    /** True if the page has forgotten its user before the store was open. */
    #mustClearStore = false;
    /** @type {string | undefined} The user's latest recheck, as a hello has named it. */
    #recheck = undefined;

    /** @param {import("../exosphere.js").PostmanOptions<any, any>} options */
    constructor(options) {
      this.#options = options;
      this.outbox = new Outbox(options, this.currentUser, {
        progress: this.progress,
        session: () => (this.isOpen ? this.session : null),
        isJoining: (topic) => this.isOpen && this.channels.isJoining(topic),
        isApart: (topic) => this.channels.isApart(topic),
        trySend: (text, key) => this.isOpen && this.client.trySend(text, key),
        onAckOverdue: (since) => this.isOpen && this.client.onAckOverdue(since),
        emit: (name, push) => push.message !== INTERNAL && this.emit(name, push),
      });
      this.questions = new Questions(this.outbox, {
        isConnected: () => this.isOpen,
        isApart: (topic) => this.channels.isApart(topic),
        withdraw: (keys) => this.channels.withdraw(keys),
      });
      this.channels = new Channels(this);
      this.channels.own.watched = options.watch;
    }

    /** @type {import("../exosphere.js").Client<any, any>["push"]} */
    push(message) {
      return this.outbox.push(this.encode(message), { shown: message });
    }

    /** @type {(message: any, askOptions?: { timeout?: number }, options?: import("./outbox.js").PushOptions) => Promise<any>} */
    ask(message, askOptions = {}, options = { shown: message }) {
      const answer = this.questions.ask(this.encode(message), askOptions, options).then((reply) => this.decode(reply));
      // The channel's `onError` has a refusal, too.
      if (options.subscription !== undefined) answer.catch(() => {});
      return answer;
    }

    /**
     * Sends a fleeting message, and returns false if not connected. On a slow network, it replaces a queued one of its kind.
     * @type {(message: any, kind?: string) => boolean}
     */
    pushFleeting(message, kind) {
      // A node demands a key, as for a push.
      const text = `{"id":"fleeting ${randomId()}","fleeting":true,${writeBody(this.encode(message))}}`;
      if (isTooLong(text)) throw new RangeError("the message is longer than a node accepts");
      return this.isOpen && this.client.trySend(text, null, kind);
    }

    /**
     * Adds a callback next to the one in the options. Returns a function that removes it.
     * @param {string} name
     * @param {Function} callback
     * @returns {() => void}
     */
    listen(name, callback) {
      const wait = new RemovableWait();
      // A wrapper, so that the same callback can be added twice.
      const own = (...args) => wait.follow(callback(...args), (error) => this.fail(error));
      this.#listeners.set(name, [...(this.#listeners.get(name) ?? []), own]);
      return () => {
        this.#listeners.set(
          name,
          this.#listeners.get(name).filter((other) => other !== own),
        );
        wait.remove();
      };
    }

    /** @type {(name: string) => Function[]} */
    callbacks(name) {
      return [this.#options[name]?.bind(this.#options), ...(this.#listeners.get(name) ?? [])].filter(Boolean);
    }

    /** @type {(name: string, ...args: any[]) => void} */
    emit(name, ...args) {
      this.channels.path.emit(name, ...args);
    }

    /** @type {(error: any, message?: any) => undefined} Reports an error to `onError`, or else to the console. */
    fail(error, message) {
      const callbacks = this.callbacks("onError");
      if (callbacks.length === 0) logError(error);
      return void callEach(callbacks, [error, message], logError);
    }

    /** @type {(message: any) => any} */
    encode(message) {
      return this.#options.json && typeof message === "string" ? JSON.stringify(message) : message;
    }

    /** @type {(message: any) => any} */
    decode(message) {
      return this.#options.json && typeof message === "string" ? parseJson(message) : message;
    }

    /**
     * Handles a frame from a node. Throws if the text is not a frame.
     * @param {string} text
     */
    receive(text) {
      let frame = JSON.parse(text);
      // Only these fields have the application's values. A message is a string, which its reader parses.
      if (frame.data !== undefined || frame.people !== undefined) frame = parseJson(text);
      // A node may send no further mark while listeners hold one up.
      const expectsMark = this.confirmer.openMark === undefined;
      const isMessage = (frame.id ?? frame.answer) !== undefined;
      if (frame.mark !== undefined) this.#unmarkedLength = 0;
      else if (isMessage) this.#unmarkedLength += text.length;
      if (isMessage && this.#unmarkedLength > MARK_AFTER && expectsMark) this.progress.advance();
      else this.progress.finish();
      if ((frame.id ?? frame.at ?? frame.mark) !== undefined) this.#unmarked = frame.id ?? frame.at;
      if (frame.hello !== undefined) this.#handleHello(frame);
      else if (frame.cluster !== undefined) this.#handleCluster(frame.cluster);
      else if (frame.id !== undefined || frame.gap !== undefined) {
        const channel = this.channels.of(frame.topic ?? frame.gap);
        // The session's own topic carries the node's answers.
        if (frame.gap?.startsWith("~")) this.channels.handleLostAnswers();
        this.inbox.put(channel, frame);
      } else if (frame.fleeting !== undefined) {
        for (const listener of this.channels.of(frame.fleeting).listeners) listener.handleFleeting(frame);
      } else if (frame.mark !== undefined) this.#handleMark(frame);
      else if (frame.presence !== undefined) this.#handlePresence(frame);
      else if (frame.ack !== undefined) this.#acknowledge(frame);
      else if (frame.refused !== undefined) this.outbox.refuse(frame);
      else if (frame.answer?.startsWith(NOTICE_PREFIX)) {
        if (this.#notices.isFirst({ cause: frame.answer, id: randomId() }))
          this.channels.handleNotices(parseJson(frame.message));
      } else if (frame.answer !== undefined) this.questions.receive(frame);
      else if (frame.close !== undefined) this.client.onClose(frame.close, frame.reason);
      // Later versions may send other frames. This one ignores them.
    }

    /** @type {(frame: any) => boolean} Lets the application answer a question. Returns false for any other message. */
    tryAnswer(frame) {
      if (frame.ask === undefined) return false;
      const question = readMessage(frame);
      const reply = this.answering.reply(question, frame.ask);
      if (reply === undefined && this.#options.onQuestion === undefined) return false;
      const askApplication = async () => this.encode((await this.#options.onQuestion(this.decode(question))) ?? "");
      // The next message does not wait for the answer, which may need input from the user.
      this.#answer(frame.ask, reply?.then((value) => writeJson(value)) ?? askApplication());
      return true;
    }

    /** @returns {string | undefined} The last message, if no mark has followed it and the listeners have had all. */
    takeUnmarked() {
      const last = this.#unmarked;
      if (last === undefined || !this.inbox.isIdle) return undefined;
      this.#unmarked = undefined;
      this.#unmarkedLength = 0;
      return last;
    }

    /** @returns {string | null} The paused topics that are still behind, encoded for `X-Exosphere-Paused`. */
    pausedList() {
      const topics = this.confirmer.paused.filter((topic) => this.inbox.isBehindIn(topic));
      while (encodeWatchList(topics).length > PAUSED_LENGTH_LIMIT) topics.pop();
      return topics.length === 0 ? null : encodeWatchList(topics);
    }

    /** Handles the end of a connection. */
    handleLoss() {
      this.#unmarked = undefined;
      this.isOpen = false;
      this.connectionId += 1;
      this.confirmer.forgetMark();
      this.inbox.handleLoss();
    }

    /** Records that no node can be reached, so no other user can have signed in. */
    handleOffline() {
      this.currentUser.handleOffline();
      this.outbox.updateStore();
    }

    /** Forgets the session, because another connection has taken it over, or it has ended. */
    forgetSession() {
      this.answering.handleSessionEnd();
      this.session = this.position = null;
      this.save();
    }

    /**
     * Pauses delivery until the next hello, because the user may have changed. With `forgets`, also discards all data of the previous user.
     * @param {boolean | "page"} forgets The hooks pass "page", which leaves what other pages have saved.
     */
    renew(forgets) {
      const hadUser = this.user !== null || this.session !== null;
      this.handleLoss();
      this.inbox.pause();
      this.#stopDraining();
      this.outbox.reopen();
      // A page that loads before the next hello cannot presume who its user is.
      this.#store?.namespace.setUser(undefined);
      if (forgets) {
        this.currentUser.forget();
        this.user = null;
        this.#mustClearStore ||= forgets !== "page" && this.#store === null;
        this.#reset();
        this.forgetSession();
        this.#rejectOtherUsers(() => false);
        if (forgets !== "page") this.#store?.clearAll();
        this.save();
        this.channels.handleNewSession();
      } else {
        this.currentUser.renew();
        this.channels.reopen();
      }
      this.channels.resubscribeEnded();
      if (forgets && hadUser) this.emit("onUser", null);
    }

    /**
     * Lets the listeners have what has reached the page, because the node has ended the session.
     * @returns {Promise<unknown> | undefined} A promise, if the client should wait before it reports its end.
     */
    drain() {
      this.channels.drain();
      const all = allOf([...this.draining].map(({ draining }) => draining.promise));
      return all && allOf([this.channels.path.draining?.promise, Promise.race([all, sleep(LAST_EVENTS_MS)])]);
    }

    /** @type {(why: Error, isDraining: boolean) => void} */
    close(why, isDraining) {
      if (!isDraining) this.#stopDraining();
      if (this.channels.path.draining === null) this.channels.path.release();
      this.#closed = why;
      const store = this.#store;
      this.handleLoss();
      this.#store = null;
      this.#lastSaved = undefined;
      this.inbox.clear();
      this.forgetSession();
      this.outbox.close(why);
      store?.removePosition();
      this.questions.fail(why);
      this.questions.handleSessionEnd();
      this.channels.close(why);
    }

    /**
     * Stages the pushes while the storage opens. That takes a moment, and the user may leave the page meanwhile.
     * @param {import("./storage.js").TabStorage} storage
     */
    awaitStorage(storage) {
      if (this.#lastSaved !== undefined) return;
      this.currentUser.restore(undefined, storage.namespace.user);
      this.outbox.beginStaging(storage);
    }

    /**
     * Stops staging, because the storage is open now, or never will be.
     * @param {import("./storage.js").TabStorage} storage
     */
    endStaging({ staging }) {
      this.outbox.endStaging(staging, new ConnectionError(TAKEN_OVER));
    }

    /**
     * Continues with what earlier pages have stored, and stores all changes from now on.
     * @param {import("./storage.js").TabStorage} storage
     */
    restore(storage) {
      const { store } = storage;
      const { state, namespace } = store;
      const mustClear = this.#mustClearStore;
      const isFirst = this.#lastSaved === undefined;
      const isTakenOver = !mustClear && !isFirst && this.#lastSaved !== store.found;
      this.#mustClearStore = false;
      this.#store = store;
      namespace.onError = (error) => {
        this.outbox.handleStorageFailure();
        this.fail(error);
      };
      if (mustClear) {
        store.clearAll();
        namespace.setUser(undefined);
      } else if (isFirst) {
        const { session = null, node = null, position = null, user } = state ?? {};
        Object.assign(this, { session, node, position });
        if (state?.done !== undefined) this.channels.restore(state);
        this.currentUser.restore(user, namespace.user);
      }
      // Another page has confirmed messages of the session. The channels go on from their own positions.
      if (isTakenOver) this.session = null;
      this.save();
      storage.watch(
        () => this.currentUser.key,
        (pushes) => this.#awaitAnswers(this.outbox.adopt(pushes)),
      );
      this.#awaitAnswers(
        this.outbox.restore(
          mustClear ? [] : storage.pushes,
          store,
          isTakenOver ? new ConnectionError(TAKEN_OVER) : undefined,
        ),
      );
      if (!isTakenOver) return;
      const { own } = this.channels;
      const position = this.position ?? "";
      this.inbox.put(own, { gap: storage.path, from: position, to: state?.position ?? position });
    }

    /** Stops storing, because another page may have the tab store now. */
    detach() {
      if (this.#store === null) return;
      this.#lastSaved = this.#store.written;
      this.#store = null;
      this.outbox.detach();
    }

    save() {
      const { session, node, position } = this;
      this.#store?.save({ session, node, position, user: this.currentUser.key, ...this.channels.saved() });
    }

    /**
     * Sends the pushes that other pages have left, and reports the calls and changes that fail.
     * @param {any[]} pushes
     */
    #awaitAnswers(pushes) {
      for (const push of pushes) {
        if (!isNamed(push.key)) continue;
        // The page that has sent it may have had the answer.
        const mayBeAnswered = push.sentIn !== undefined;
        this.questions.resume(push).catch((error) => {
          const isUnanswered = error instanceof TimeoutError || error.message === SESSION_ENDED;
          if (error !== this.#closed && !(mayBeAnswered && isUnanswered)) this.fail(error, this.outbox.messageOf(push));
        });
      }
      if (!this.isOpen) return;
      const { key } = this.currentUser;
      const unnamed = new Set(pushes.filter(({ user }) => key !== undefined && user !== key).map(({ author }) => author));
      this.#rejectOtherUsers((author) => !unnamed.has(author));
      this.outbox.transmit();
      this.#emitOpen();
    }

    /**
     * Handles an acknowledgement. With `had`, an earlier session has accepted the push, and has received the answer too.
     * @param {any} frame
     */
    #acknowledge(frame) {
      if (frame.level !== "local") this.channels.handleReplicated(frame.ack);
      this.outbox.acknowledge(frame);
      if (frame.had) this.questions.fail(new Error(SESSION_ENDED), (_, key) => key === frame.ack);
    }

    #emitOpen() {
      for (const callback of this.#listeners.get("onOpen") ?? []) callback();
    }

    /** Asks again for all channels and states, also refused ones, because the user's rights may have changed. */
    #handleRecheck() {
      this.channels.reopen();
      this.channels.resubscribeEnded();
      for (const callback of this.#listeners.get("onRecheck") ?? []) callback();
    }

    /** @param {any} hello */
    #handleHello(hello) {
      const { session, node, resumed, user } = hello;
      if (hello.hello !== VERSION) throw new Error(`the node speaks version ${hello.hello} of postman`);
      if (!this.client.tryAccept(hello)) return;
      const { hasChanged, isCurrentUser } = this.currentUser.handleHello(user, resumed);
      const [from, isOther] = [this.node, hasChanged && this.user !== null];
      const expired = this.session !== null && !resumed && !hasChanged;
      const notifyClient = this.client.onHello(hello, expired);
      if (resumed && from !== node) this.channels.handleMove(hello.subscribed, !this.isOpen);
      if (resumed && from !== node && !this.isOpen) this.outbox.handleLostNode();
      // Nothing is sent until the pushes of other users are removed.
      this.handleLoss();
      const { connectionId } = this;
      Object.assign(this, { session, node, user: user ?? this.user });
      this.questions.handleHello(hello);
      if (!resumed) {
        this.position = this.liveSince = null;
        this.channels.path.duplicates.resetLive();
      }
      if (hasChanged) this.#reset();
      if (user !== undefined) this.#store?.namespace.setUser(user);
      this.#rejectOtherUsers(isCurrentUser);
      if (isOther) this.emit("onUser", user);
      if (!resumed) {
        this.answering.handleSessionEnd();
        this.questions.fail(new Error(SESSION_ENDED), ({ isStored }) => isStored);
        this.outbox.rejectAnswered(new Error(SESSION_ENDED));
        this.channels.handleNewSession();
      }
      if (hasChanged) this.channels.resubscribeEnded();
      // An expired session may have taken a recheck with it.
      else if (expired || (hello.recheck ?? this.#recheck) !== this.#recheck) this.#handleRecheck();
      this.#recheck = hello.recheck ?? this.#recheck;
      if (this.connectionId === connectionId) this.#handleCluster(hello.cluster ?? {});
      // A callback may have closed or renewed the client.
      if (this.connectionId !== connectionId) return;
      this.isOpen = true;
      this.save();
      // Waiting pushes are sent before those that the application makes when it learns of the connection.
      this.outbox.transmit(connectionId);
      for (const author of this.outbox.unverifiedAuthors) this.#verifyAuthor(author, connectionId);
      this.channels.handleOpen();
      notifyClient();
      if (from !== null && from !== node && !hasChanged) this.emit("onMove", { from, to: node });
      if (this.isOpen) this.inbox.resume();
      this.#emitOpen();
    }

    /**
     * Checks whether an author is the session's user, by an empty POST with the author's login.
     * Only the session's user may post to it. No POST waits for another: a frozen node could hold that one until
     * the token has expired.
     * @param {import("./current-user.js").Author} author
     * @param {number} connectionId
     */
    async #verifyAuthor(author, connectionId) {
      const isWanted = () => this.connectionId === connectionId && this.outbox.unverifiedAuthors.has(author);
      while (isWanted()) {
        const posts = new AbortController();
        const post = async () => (isWanted() ? this.client.postAs(author.login, posts.signal) : {});
        const { ok, status } = await firstAnswer(post, VERIFY_RETRY_MS);
        posts.abort();
        if (this.connectionId === connectionId && status < 500 && status !== 429) {
          author.isUnverified = false;
          this.#rejectOtherUsers((other) => ok || other !== author);
          this.outbox.transmit(connectionId);
        } else await sleep(VERIFY_RETRY_MS);
      }
    }

    /**
     * Records the cluster's size and URLs. The hello of a node that has just started may lack them.
     * @param {{ size?: number, urls?: string[], id?: string }} cluster
     */
    #handleCluster({ size = null, urls, id }) {
      const before = this.nodes;
      this.nodes = size;
      if (urls !== undefined) this.client.onCluster({ urls, id });
      if (size !== before && size !== null) this.emit("onNodes", size);
    }

    /** Forgets what the previous user has read, or was about to read. */
    #reset() {
      this.liveSince = null;
      this.#stopDraining();
      this.inbox.clear();
      this.channels.reset();
    }

    /**
     * Rejects the pushes and questions of all authors but the current user.
     * @param {(author: import("./current-user.js").Author) => boolean} isCurrentUser
     */
    #rejectOtherUsers(isCurrentUser) {
      const why = new ConnectionError(OTHER_USER);
      this.outbox.rejectOtherUsers(isCurrentUser, why);
      this.questions.rejectOtherUsers(isCurrentUser, why);
    }

    /**
     * Passes a presence frame to its channel. Only the latest presence matters, so it bypasses the inbox.
     * @param {any} frame
     */
    #handlePresence({ presence: topic, count, people = null, error }) {
      if (error === undefined) this.channels.of(topic).handlePresence({ topic, count, people });
      else this.fail(new Refusal(error, { code: "refused" }));
    }

    /** @param {{ mark: number, position?: string }} frame */
    #handleMark({ mark, position }) {
      // A node repeats a mark that is not confirmed. The repeat covers no further frames.
      if (mark !== this.confirmer.openMark) this.inbox.handleMark();
      this.confirmer.handleMark(mark);
      if (position !== undefined && !this.inbox.hasDropped(this.channels.own)) {
        this.#marked = { position, session: this.session };
        this.liveSince ??= position;
      }
      this.#handleDelivered();
    }

    /** Saves how far the listeners have come, and then confirms it. */
    #handleDelivered() {
      if (this.#marked !== null && !this.inbox.isOwed(this.channels.own)) {
        if (this.#marked.session === this.session) this.position = this.#marked.position;
        this.#marked = null;
      }
      this.save();
      this.confirmer.advance();
      if (this.inbox.needsRepeat) this.client.onRepeatNeeded();
    }

    /** Delivers no more last events, because the page has closed the client, or may have another user. */
    #stopDraining() {
      if (this.channels.path.draining !== null) this.channels.path.release();
      for (const listener of this.draining) listener.stopDraining();
    }

    /** @type {(id: string, answering: Promise<any>) => Promise<void>} Sends the answer if there is one, or a refusal if the promise rejects. */
    async #answer(id, answering) {
      const { session } = this;
      const send = (/** @type {string} */ name, /** @type {unknown} */ reply) =>
        reply !== undefined && session === this.session ? this.#sendAnswer(name, reply) : undefined;
      const refuse = (/** @type {any} */ error) =>
        send(`refusal:${id}`, String(error?.message ?? error).slice(0, REASON_LENGTH));
      const answer = async (/** @type {unknown} */ reply) => {
        try {
          await send(`answer:${id}`, reply);
        } catch (error) {
          // An answer that cannot be sent, such as one that is too large, must not leave the node waiting.
          refuse(error)?.catch(() => {});
          throw error;
        }
      };
      await answering.then(answer, refuse).catch((error) => this.fail(error));
    }

    /** @type {(name: string, reply: unknown) => Promise<unknown>} */
    #sendAnswer(name, reply) {
      // Only the session that was asked can answer, and it has one user.
      return this.outbox.push(reply, {
        name,
        author: { user: this.currentUser.key, isInSession: true },
        overtakes: true,
      });
    }
  }

  /**
   * Encodes a watch list for `X-Exosphere-Presence`: the principals as ASCII JSON, or "1" for everybody.
   * @param {string[] | undefined} people
   * @returns {string}
   */
  function encodeWatchList(people) {
    const escape = (/** @type {string} */ unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
    return people === undefined ? "1" : JSON.stringify(people).replace(/[^ -~]/g, escape);
  }

  // Tracks which user a client's session and pushes belong to. Only a node's hello names the user, who may change at `renew`.

  // A key that matches no user.
  const NOBODY = "?";
  // Calls of `renew` within this time mean one sign-in, unless a connection has failed in between.
  const ONE_SIGN_IN_MS = 3000;

  /** @type {Login} */
  const NO_LOGIN = { parameters: {} };

  /**
   * @typedef {{ parameters: Record<string, any>, token?: string }} Login What the application gives for an attempt.
   *
   * @typedef {object} Author The person who uses the page from one call of `renew` to the next. Each push has an author.
   * @property {string} [user] The author's user key. If it is missing, the next hello supplies it.
   * @property {boolean} [isInSession] True if the author has the current session.
   * @property {boolean} [wasOffline] True if no node could be reached before one named the author.
   * @property {number} [since] When the author began to use the page.
   * @property {string} [previousUser] The user before this author, if no node has ever named the author.
   * @property {Login} [login] The login of the author's last attempt.
   * @property {boolean} [isUnverified] True until the node has confirmed that this login is the session's user's. The author's pushes wait.
   */

  class CurrentUser {
    /** @type {string | undefined} The user of the session and of all positions. */
    key = undefined;
    /** @type {Author} The author of new pushes. */
    author = { since: now() };
    /** @type {string | undefined} The last user of any tab. A page that loads offline probably has the same user. */
    #presumed = undefined;
    #wasRenewed = false;
    /** @type {Author["login"]} The login of the connection that got the last hello. */
    #login = undefined;

    /**
     * @param {string | undefined} key The user of the stored session.
     * @param {string | undefined} presumed
     */
    restore(key, presumed) {
      this.key ??= key;
      if (!this.#wasRenewed) this.#presumed = presumed;
    }

    /** @type {(author: Author) => string | undefined} Returns the key with which a push is stored. */
    keyOf(author) {
      const { user, isInSession, previousUser = this.key } = author;
      if (user === undefined && (isInSession || this.#presumed !== undefined)) return this.#presumed;
      const isUnnamed = user === undefined || author.previousUser !== undefined;
      return (
        (isUnnamed && author.wasOffline && hasSameLogin(author, this.#login ?? NO_LOGIN) ? previousUser : user) ?? NOBODY
      );
    }

    /** @type {(user: string | undefined) => Author} Returns the author of a push that was stored with this key. */
    static authorOfStored(user) {
      return { user: user ?? NOBODY, isInSession: user === undefined };
    }

    /** Begins a new author, because the user may have changed. */
    renew() {
      const { author } = this;
      // No node will ever name the previous author.
      if (
        author.user === undefined &&
        (author.wasOffline || author.isInSession || now() - author.since > ONE_SIGN_IN_MS)
      ) {
        Object.assign(author, { user: NOBODY, previousUser: this.key });
      }
      if (author.user !== undefined) this.author = { since: now() };
      this.#presumed = undefined;
      this.#wasRenewed = true;
    }

    forget() {
      this.renew();
      this.key = undefined;
      this.author.user = NOBODY;
      this.author = { since: now() };
    }

    handleOffline() {
      this.author.wasOffline = true;
      this.author.user ??= this.#presumed;
    }

    /** Handles a 401. No other user has signed in, so new pushes still belong to the previous one. */
    handleUnauthorized() {
      const { author } = this;
      if (author.user !== undefined) return;
      // The pushes that a page makes while it loads belong to the user who signs in next.
      author.user = this.#wasRenewed ? NOBODY : this.#presumed;
      this.author = { user: (author.wasOffline ? undefined : (this.#presumed ?? this.key)) ?? NOBODY };
    }

    /**
     * Returns whether a hello that does not resume the session names the user whom the page expects.
     * @param {string | undefined} user
     * @param {boolean} hasCookies False if a guest may be a user whose cookie is missing.
     * @returns {boolean}
     */
    expects(user, hasCookies) {
      return user === (this.key ?? user) || (!this.author.isInSession && (Boolean(user) || hasCookies));
    }

    /**
     * Handles a hello. Returns whether the user has changed, and which authors are that user.
     * @param {string | undefined} user Missing if the application authenticates nobody.
     * @param {boolean} resumed
     * @returns {{ hasChanged: boolean, isCurrentUser: (author: Author) => boolean }}
     */
    handleHello(user, resumed) {
      const hasChanged = !resumed && user !== undefined && this.key !== undefined && this.key !== user;
      const { login } = this.author;
      const before = this.#login;
      this.#login = login;
      this.key = user ?? this.key;
      this.author.user ??= user;
      this.author = { user: user ?? (resumed ? this.key : undefined), isInSession: true, login };
      this.#presumed = undefined;
      // If the same user comes before and after an author whom no node has named, that author was probably this user.
      const isCurrentUser = (/** @type {Author} */ author) => {
        const isKnown = user === undefined || (author.user ?? user) === user || (resumed && author.isInSession);
        author.isUnverified = !isKnown && !hasSameLogin(author, before) && !hasSameLogin(author, login);
        return isKnown || author.previousUser === user;
      };
      return { hasChanged, isCurrentUser };
    }
  }

  /**
   * Returns false if a stored push is known to be another user's.
   * @param {string | undefined} authorOfStored
   * @param {string | undefined} key
   * @returns {boolean}
   */
  function mayBelongTo(authorOfStored, key) {
    return [key, NOBODY, undefined].includes(authorOfStored);
  }

  /** @type {(author: Author, known: Author["login"]) => boolean} Returns false if an author had other parameters or another token. */
  function hasSameLogin({ login }, known) {
    return writeJson(login ?? known) === writeJson(known);
  }

  // The channels of a client. `proto/wire/channels.rs` describes the requests and their outcomes.

  const MAGIC = [255, ...toUtf8("exosphere\0")];
  // The prefix of the keys of a node's notices.
  const NOTICE_PREFIX = "ask:0000000000000000.";

  // The initial timeout of a request, and the timeout after which a withdrawal is repeated.
  const REQUEST_TIMEOUT_MS = 30_000;
  const WITHDRAWAL_TIMEOUT_MS = 10_000;
  // How many channels are remembered, and how many one request subscribes to.
  const CHANNELS_LIMIT = 256;
  const REQUEST_CHANNELS = 32;
  // How long a healthy node may take to replicate a request to its peers.
  const REPLICATION_MS = 1000;

  /** Keeps the node's subscriptions in sync with the listeners. Only one request is in flight, so requests cannot be reordered. */
  class Channels {
    /** @type {Map<string, Channel>} */
    #all = new Map();
    #postman;
    /** @type {WeakSet<Channel>} The channels for which the node has a queue of their own. */
    #apart = new WeakSet();
    /** @type {WeakMap<Channel, MissingChannel>} */
    #missing = new WeakMap();
    /** @type {WeakMap<Channel, number>} When each channel was last in a request. */
    #askedAt = new WeakMap();
    #isBusy = false;
    #isReporting = false;
    /** How many requests in a row have had no answer. */
    #failures = 0;
    #retry = undefined;
    #timeout = new AdaptiveTimeout(REQUEST_TIMEOUT_MS);
    /** @type {{ key: string, at: number } | null} The last request, until a second node is known to have it. */
    #unreplicated = null;
    #answeredAt = -Infinity;
    /** @type {Error | null} Why the client has ended. */
    #closed = null;

    /** @param {import("./postman.js").Postman} postman */
    constructor(postman) {
      this.#postman = postman;
      /** The client's own path, and its listener. */
      this.own = new Channel(null, this, postman);
      this.path = new Listener(postman, null, {});
      this.own.add(this.path);
      this.path.phase = "open";
    }

    /** @type {(topic: string) => Channel} Returns the channel that the frames of a topic belong to. */
    of(topic) {
      const channel = this.#all.get(channelOf(topic));
      return channel?.ownsTopic(topic) ? channel : this.own;
    }

    /**
     * Adds a listener to a channel.
     * The hooks also pass the options `lasts` and `after`: their channels can be paused, and resume at a bookmark.
     * A shared state passes `isRaw`: it reads and writes JSON itself. It also passes `onStall`, and both pass `onEvent`.
     * @param {string} name
     * @param {import("../exosphere.js").ChannelOptions<any>} options
     * @returns {import("../exosphere.js").Channel<any, any>}
     */
    subscribe(name, options = {}) {
      if (typeof name !== "string") throw new TypeError("a channel needs a name, such as /project/7 or @me");
      pageSize(options.history ?? 0, 0);
      const { lasts, after, isRaw } = /** @type {any} */ (options);
      const [postman, channel] = [this.#postman, this.#channelNamed(name)];
      const listener = new Listener(postman, name, options);
      if (after !== undefined) listener.continueAt(after);
      this.#add(channel, listener);
      if (this.#closed === null) this.sync();
      else queueMicrotask(() => this.#closed !== null && channel.end(this.#closed));
      const wrap = (/** @type {any} */ message) => encodeChannelMessage(name, isRaw ? message : postman.encode(message));
      const isLive = () => listener.state === "subscribed";
      /** @type {(message: any, send: (envelope: Uint8Array, options: object) => Promise<any>) => Promise<any>} */
      const write = (message, send) => {
        try {
          this.#checkWritable(channel, listener);
          const asChange = isRaw && { change: { topic: name, text: message }, withDeadline: deadlineIn(name, message) };
          return send(wrap(message), { subscription: { channel, listener }, shown: message, ...asChange });
        } catch (error) {
          return refusal(error);
        }
      };
      const callEphemeral = (/** @type {string} */ event, /** @type {any} */ data) => {
        const envelope = encodeChannelMessage(name, writeCall(event, data));
        return isLive() && postman.pushFleeting(envelope, `${name}\n${event}`);
      };
      const handle = {
        topic: name,
        get ready() {
          return listener.ready.promise;
        },
        get state() {
          return listener.state;
        },
        get presence() {
          return channel.presence;
        },
        call: (/** @type {string} */ event, /** @type {any} */ data, /** @type {any} */ options) =>
          this.#call({ channel, listener }, event, data, options),
        query: async (/** @type {string} */ query, /** @type {any} */ data, /** @type {any} */ options) => {
          if (listener.phase === "ended") throw listener.why;
          this.#checkWritable(channel, listener);
          return runQuery(postman, { topic: name, name: query, data }, options);
        },
        callEphemeral,
        on: (/** @type {string} */ event, /** @type {Function} */ callback) => listener.events.add(event, callback),
        answer: (/** @type {string} */ question, /** @type {any} */ run) => {
          if (name !== "@me") throw new TypeError(`only the channel "@me" gets questions, not "${name}"`);
          return postman.answering.add(question, { run, isActive: () => listener.phase !== "gone" });
        },
        push: (/** @type {any} */ message) =>
          write(message, (envelope, options) => postman.outbox.push(envelope, options)),
        ask: (/** @type {any} */ message, /** @type {object} */ own) =>
          write(message, (envelope, options) => postman.ask(envelope, own, options)),
        pushFleeting: (/** @type {any} */ message) => isLive() && postman.pushFleeting(wrap(message)),
        history: (/** @type {any} */ options) => this.#readOlder(channel, listener, options),
        unsubscribe: () => channel.remove(listener),
      };
      return lasts ? Object.assign(handle, { bookmark: () => listener.bookmark() }) : handle;
    }

    /** @type {(name: string) => import("./channel.js").Received} */
    receivedIn(name) {
      return this.#channelNamed(name).received;
    }

    /** @type {(name: string | undefined) => boolean} */
    isJoining(name) {
      return this.#all.get(name)?.isJoining ?? false;
    }

    /** @type {(name: string | undefined) => boolean} Returns true if the client's node has a queue for this channel. */
    isApart(name) {
      return this.#apart.has(this.#all.get(name));
    }

    /** @type {(keys: string[]) => Promise<unknown>} Resolves once each of these calls has begun, or never will. */
    withdraw(keys) {
      return this.#askNode({ withdraw: keys }, WITHDRAWAL_TIMEOUT_MS);
    }

    /**
     * Lets the node warn of a gap that only this client has seen: two runs of a handler have sent it different data.
     * @param {string} topic
     */
    reportOtherData(topic) {
      if (this.#isReporting) return;
      this.#isReporting = true;
      const done = () => (this.#isReporting = false);
      this.#askNode({ differs: topic }, REQUEST_TIMEOUT_MS).then(done, done);
    }

    /** @type {(node: string) => Promise<boolean>} Asks whether a node with an open question is lost. */
    isLost(node) {
      return this.#askNode({ asker: node }, REQUEST_TIMEOUT_MS).then(
        () => false,
        (error) => error.code === "not_found",
      );
    }

    /**
     * Sends an empty request, to test whether the node answers.
     * @returns {Promise<unknown>}
     */
    test() {
      return this.#askNode({ subscribe: [], unsubscribe: [] }, REQUEST_TIMEOUT_MS);
    }

    /** Schedules a request that sends the changed subscriptions to the node. */
    sync() {
      if (this.#isBusy) return;
      this.#isBusy = true;
      clearTimeout(this.#retry);
      // Later, so that the channels of a page share a request.
      queueMicrotask(() => this.#syncNow());
    }

    /**
     * Handles the outcomes that the node sends unasked.
     * @param {any[]} outcomes
     */
    handleNotices(outcomes) {
      for (const outcome of outcomes) {
        const { topic, error, refused, failed, renew } = outcome;
        const channel = this.#all.get(topic);
        const pushed = failed && readMessage(failed);
        if (channel !== undefined && !renew && error !== undefined) this.#recordOutcome(channel, outcome, null);
        if (renew) this.#postman.client.onCredentialStale();
        else if (error !== undefined) channel?.revoke(readRefusal(error, outcome));
        else if (refused !== undefined && channel?.listeners.length)
          this.#fail(channel, readRefusal(refused, failed ?? outcome), pushed);
        else if (failed !== undefined) this.#postman.fail(readRefusal(failed.reason, failed), pushed);
      }
      this.sync();
    }

    /** Asks the node again for all channels, because an answer may be lost or out of date. */
    reopen() {
      for (const channel of this.#all.values()) channel.reopen();
      this.#postman.questions.fail(new ConnectionError("the session has changed"), ({ shown }) => shown === INTERNAL);
      this.sync();
    }

    /** Handles a gap in the session's own topic, which carries the node's answers. */
    handleLostAnswers() {
      this.reopen();
      this.#postman.outbox.freePlaces();
    }

    /** Handles a connection, whose node may have the channels that others have lacked. */
    handleOpen() {
      for (const channel of [...this.#all.values()]) this.#missing.get(channel)?.check();
      this.sync();
    }

    handleNewSession() {
      this.reopen();
      this.#failures = 0;
      for (const channel of [...this.#all.values()]) channel.handleNewSession();
    }

    /**
     * Records that other nodes have replicated the request with this key.
     * @param {string} key
     */
    handleReplicated(key) {
      if (this.#unreplicated?.key === key) this.#unreplicated = null;
    }

    /**
     * Handles a session that continues at another node, which may lack requests that the last node had not replicated.
     * @param {Record<string, boolean>} subscribed The topics of the channels that the node knows of, each with
     * whether the application has joined it too.
     * @param {boolean} wasLost
     */
    handleMove(subscribed, wasLost) {
      // A polling client can reach the next node before its last subscription does.
      if (wasLost || now() - this.#answeredAt > REPLICATION_MS) this.#reconcile(subscribed);
      const unreplicated = this.#unreplicated;
      if (unreplicated === null || !(wasLost || now() - unreplicated.at > REPLICATION_MS)) return;
      // A request that only the last node has stored would never be answered.
      this.#postman.questions.fail(
        new ConnectionError("the node has changed"),
        ({ isStored }, key) => isStored && key === unreplicated.key,
      );
    }

    /** Subscribes again for the listeners that have ended. */
    resubscribeEnded() {
      this.#closed = null;
      for (const channel of [...this.#all.values()]) channel.resubscribeEnded();
    }

    /** Hands the frames that have reached the page to the listeners, before the client ends. */
    drain() {
      for (const channel of [...this.#all.values(), this.own]) channel.drain();
    }

    /** Forgets all data of the previous user. */
    reset() {
      for (const channel of [this.own, ...this.#all.values()]) channel.reset();
    }

    /** @param {Error} why */
    close(why) {
      this.#closed = why;
      clearTimeout(this.#retry);
      for (const channel of this.#all.values()) channel.handleLeft();
      for (const channel of [...this.#all.values()]) if (this.#closed !== null) channel.end(why);
    }

    /** Returns what the next page load needs to continue. */
    saved() {
      return {
        done: this.own.segment.last.entries(),
        causes: this.path.duplicates.causes(),
        channels: [...this.#all.values()].flatMap((channel) => channel.save()),
      };
    }

    /** @param {ReturnType<Channels["saved"]>} saved */
    restore({ done, causes, channels = [] }) {
      this.own.segment.last.include(done);
      this.path.duplicates = new DuplicateFilter(done, causes);
      for (const saved of channels) {
        const channel = this.#channelNamed(saved.name);
        for (const listener of channel.restore(saved)) this.#add(channel, listener);
      }
    }

    /** @type {(subscription: import("./outbox.js").PendingSubscription, name: string, data: any, own?: any) => Promise<any>} */
    async #call(subscription, name, data, own = {}) {
      const { channel, listener } = subscription;
      const text = writeCall(name, data, own.key);
      if (listener.phase === "ended") throw listener.why;
      this.#checkWritable(channel, listener);
      this.#postman.answering.handleCall();
      const options = { subscription, shown: text, isCall: true, withDeadline: deadlineIn(channel.name, text) };
      const answer = await this.#postman.questions.ask(encodeChannelMessage(channel.name, text), own, options);
      return parseOrText(answer) ?? null;
    }

    /** @type {(channel: Channel, listener: Listener) => void} Throws if the listener cannot send now, and must not wait either. */
    #checkWritable({ name, guardFailures }, { phase, state, why, options }) {
      const reason = `the channel ${name} is ${state}`;
      if (phase === "ended") throw readRefusal(reason, why instanceof Refusal ? why : undefined);
      if (phase === "gone" && !options.lasts) throw new Refusal(reason, { code: "refused" });
      if (phase !== "open" && guardFailures.refusal !== undefined) throw guardFailures.refusal;
    }

    /** @param {Record<string, boolean>} subscribed Joins the channels that a node lacks, and leaves those that the page no longer wants. */
    #reconcile(subscribed) {
      const known = new Set(Object.keys(subscribed).map(channelOf));
      for (const channel of this.#all.values()) if (channel.isMember && !known.has(channel.name)) channel.rejoin();
      for (const [topic, isJoined] of Object.entries(subscribed)) {
        const channel = this.#channelNamed(channelOf(topic));
        if (channel.isIdle) channel.leaveAgain(this.#postman.session, topic, isJoined);
      }
    }

    /** @type {(channel: Channel, listener: Listener) => void} */
    #add(channel, listener) {
      const { saved } = channel;
      // A listener that asks for history does not resume where an earlier page load has stopped.
      if (saved !== null && listener.history === 0 && listener.start === null) {
        listener.continueAt({
          offset: saved.offset,
          duplicates: new DuplicateFilter(saved.offset.last, saved.causes),
          start: null,
          queue: [],
        });
      }
      channel.add(listener);
    }

    /** @type {(name: string) => Channel} Returns a channel, and creates it if needed. */
    #channelNamed(name) {
      if (!this.#all.has(name)) {
        if (this.#all.size >= CHANNELS_LIMIT)
          this.#all.delete([...this.#all.values()].find(({ isIdle }) => isIdle)?.name);
        this.#all.set(name, new Channel(name, this, this.#postman));
      }
      return this.#all.get(name);
    }

    /** Sends one request with the due subscriptions and unsubscriptions, and applies its outcomes. */
    async #syncNow() {
      const postman = this.#postman;
      const all = [...this.#all.values()];
      const joining = this.#nextToJoin(all);
      // Channels that only linger would count towards the session's limits, such as that of what it shows in presence.
      if (joining.length > 0) all.forEach((channel) => channel.stopLingering());
      const leaving = all.filter(({ isLeaving }) => isLeaving).slice(0, 128);
      if (!postman.isOpen || joining.length + leaving.length === 0) {
        this.#isBusy = false;
        const retryAt = Math.min(...all.filter(({ isDue }) => isDue).map(({ guardFailures }) => guardFailures.retryAt));
        if (postman.isOpen && Number.isFinite(retryAt)) this.#syncIn(Math.ceil(retryAt - now()));
        return;
      }
      const { session, node } = postman;
      const asked = joining
        .flatMap((channel) => channel.requestEntries(session).map((entry) => ({ channel, entry })))
        .slice(0, 128);
      for (const { channel } of asked) this.#askedAt.set(channel, now());
      let needs = [];
      this.#unreplicated = { key: postman.questions.nextKey, at: now() };
      postman.save();
      try {
        const outcomes = await this.#sendRequest({
          subscribe: asked.map(({ entry }) => entry.wanted),
          unsubscribe: leaving.map(({ name }) => name),
        });
        this.#answeredAt = now();
        if (postman.session === session) leaving.forEach((channel) => channel.handleLeft());
        needs = asked.map(({ channel, entry }, at) => {
          this.#recordOutcome(channel, outcomes[at], postman.node === node ? node : null);
          const need = channel.handleOutcome(entry, outcomes[at]);
          if (need === "wait" && channel.guardFailures.count === 6 && !channel.guardFailures.isFailing)
            this.#fail(channel, new ConnectionError(`${channel.name}: ${outcomes[at].error}; trying again`));
          return need;
        });
        this.#failures = 0;
      } catch (error) {
        this.#failures += 1;
        // Otherwise the session has changed.
        if (error instanceof TimeoutError && postman.isOpen)
          joining.forEach((channel) =>
            this.#fail(channel, new TimeoutError(`${channel.name}: ${error.message}; trying again`)),
          );
      }
      postman.save();
      this.#isBusy = false;
      if (needs.includes("renew")) postman.client.onCredentialStale();
      if (this.#failures === 0) this.sync();
      else if (this.#closed === null) this.#syncIn(retryPauseMs(this.#failures));
    }

    /** @param {number} ms */
    #syncIn(ms) {
      this.#retry = setTimeout(() => this.sync(), ms);
    }

    /** @type {(all: Channel[]) => Channel[]} Returns the channels of the next request: those that have waited longest. */
    #nextToJoin(all) {
      const due = all.filter(({ isDue, guardFailures }) => isDue && guardFailures.retryAt <= now());
      const askedAt = (/** @type {Channel} */ channel) => this.#askedAt.get(channel) ?? -1;
      return due.sort((one, other) => askedAt(one) - askedAt(other)).slice(0, REQUEST_CHANNELS);
    }

    /**
     * Records whether the node has a channel, and a queue for it.
     * @param {Channel} channel
     * @param {any} outcome
     * @param {string | null} node The node that has decided, if that is known.
     */
    #recordOutcome(channel, { position, apart, error, code, again }, node) {
      const postman = this.#postman;
      if (apart) this.#apart.add(channel);
      else if (position !== undefined) this.#apart.delete(channel);
      postman.outbox.regroup(channel.name);
      if (again) return;
      if (isMissingChannel({ code, message: error })) {
        const currentNode = () => (postman.isOpen ? postman.node : null);
        const missing =
          this.#missing.get(channel) ??
          new MissingChannel(currentNode, () => {
            channel.resubscribeEnded();
            this.sync();
          });
        this.#missing.set(channel, missing);
        missing.handleRefusal(node);
      } else {
        this.#missing.get(channel)?.stop();
        this.#missing.delete(channel);
      }
    }

    /** @type {(channel: Channel, listener: Listener, options?: { limit?: number, before?: string }) => Promise<any>} */
    async #readOlder(channel, listener, { limit = 50, before = undefined } = {}) {
      limit = pageSize(limit, 1);
      // The listener's own `onMessage` may call this, and `ready` waits for that callback. So wait only if there is no start yet.
      if (listener.start === null || listener.phase === "ended") await this.#untilReady(listener);
      const read = async (/** @type {string} */ end) => {
        for (let wait = 100; ;) {
          const [outcome] = await this.#sendRequest({
            subscribe: [{ topic: channel.name, history: limit, before: end }],
          }).catch((why) => {
            if (why instanceof TimeoutError || why instanceof Refusal || this.#closed !== null) throw why;
            // The session or the credential has changed. The listener notices if the user has changed too.
            return /** @type {any[]} */ ([{ error: why.message, again: true }]);
          });
          const { error, again, renew, refused, history, code } = outcome;
          if (refused !== undefined) listener.fail(new Refusal(refused, { code: "refused" }));
          if (history !== undefined) return history;
          // The guard still runs.
          if (again && error === undefined) continue;
          if (renew && wait === 100) this.#postman.client.onCredentialStale();
          else if (!again) throw readRefusal(error, outcome);
          else if (wait > LONGEST_RETRY_MS)
            throw code === undefined ? new ConnectionError(error) : readRefusal(error, { ...outcome, temporary: true });
          await sleep(wait);
          wait *= 2;
        }
      };
      if (before !== undefined) return listener.readOlder(read, before);
      // One after the other, because each page ends where the one before has begun.
      const page = listener.paging.then(async () => {
        if (listener.start === null) throw new ConnectionError(`the channel ${channel.name} is ${listener.state}`);
        const older = await listener.readOlder(read, listener.start);
        listener.start = older.start;
        return older;
      });
      listener.paging = page.catch(() => {});
      return page;
    }

    /** @type {(listener: Listener) => Promise<void>} Waits until a listener is subscribed. The timeout is extended during a long transfer. */
    #untilReady(listener) {
      const { ms } = this.#timeout;
      return withTimeout(listener.ready.promise, ms, listener.name).catch((error) => {
        if (error instanceof TimeoutError && this.#postman.outbox.idleMs(true) < ms) return this.#untilReady(listener);
        throw error;
      });
    }

    /** @type {(request: object) => Promise<any[]>} */
    async #sendRequest(request) {
      try {
        return parseJson(await this.#askNode(request, this.#timeout.ms));
      } catch (error) {
        if (error instanceof TimeoutError && this.#postman.isOpen) this.#timeout.grow();
        throw error;
      }
    }

    /** @type {(request: object, timeoutMs: number) => Promise<string>} */
    #askNode(request, timeoutMs) {
      const envelope = encodeEnvelope(`r${JSON.stringify(request)}`);
      return this.#postman.questions.ask(envelope, { timeout: timeoutMs }, { shown: INTERNAL, overtakes: true });
    }

    /** @type {(channel: Channel, error: Error, pushed?: string | Uint8Array) => void} */
    #fail(channel, error, pushed) {
      for (const listener of channel.listeners) listener.fail(error, pushed);
    }
  }

  /** @type {(name: string, text: string) => (until: number) => Uint8Array} Returns the `withDeadline` of a call. */
  function deadlineIn(name, text) {
    return (until) => encodeChannelMessage(name, addDeadline(text, until));
  }

  /** @type {(topic: string) => string} Returns the name of the channel that has this topic. */
  function channelOf(topic) {
    return topic.startsWith("@user/") ? "@me" : topic;
  }

  /** @type {(name: string, message: any) => Uint8Array} Puts a message into the envelope of a channel. */
  function encodeChannelMessage(name, message) {
    const bytes = binaryOf(message);
    if (bytes !== null) return encodeEnvelope(`b${name}\n`, bytes);
    return encodeEnvelope(`t${name}\n${typeof message === "string" ? message : writeMessage(message)}`);
  }

  /** @type {(head: string, body?: Uint8Array) => Uint8Array} */
  function encodeEnvelope(head, body = new Uint8Array()) {
    const text = toUtf8(head);
    const envelope = new Uint8Array(MAGIC.length + text.length + body.length);
    envelope.set(MAGIC);
    envelope.set(text, MAGIC.length);
    envelope.set(body, MAGIC.length + text.length);
    return envelope;
  }

  /** @type {(message: string | Uint8Array) => string | Uint8Array} Returns the message in an envelope, or any other as it is. */
  function decodeEnvelope(message) {
    if (typeof message === "string" || !MAGIC.every((byte, at) => message[at] === byte)) return message;
    const body = message.subarray(message.indexOf("\n".charCodeAt(0)) + 1);
    return message[MAGIC.length] === "t".charCodeAt(0) ? fromUtf8(body) : body;
  }

  // One topic of a session, and its listeners. The client's own path is the first channel: it has one listener, is always
  // joined, and gets the frames of all topics that are no other channel's. `channels.js` asks the node.
  //
  //            subscribe            no listener for a second, or refused
  //   idle ----------------> joined ------------------------------------> leaving
  //     ^                     ^  ^                subscribe                |   |
  //     |       dormant ------+  +-----------------------------------------+   |
  //     |    (from the page before)                        the node has left   |
  //     +----------------------------------------------------------------------+

  // How many ended listeners may wait for `renew`.
  const ENDED_LIMIT = 1000;
  // How many messages are kept for a listener that waits for the node, and for one that is paused.
  const HELD_LIMIT = 10_000;
  const PAUSED_LIMIT = 100;
  // How long a channel outlasts its last listener, so that a component that mounts again costs nothing.
  const LINGER_MS = 1000;
  // How long the channel of an earlier page load waits for the page to subscribe to it again.
  const DORMANT_MS = 3000;
  // Within this time, a second refusal of the credential is final.
  const RENEWED_MS = 30_000;

  /**
   * @typedef {import("./listener.js").Listener} Listener
   *
   * @typedef {object} Segment The frames that a channel has read without a gap.
   * @property {string | null} position The position at which it began. Null until the node has accepted the channel.
   * @property {OriginProgress} last The last message of each origin since.
   * @property {number} count How many frames it has had.
   * @property {any[]} log Its latest frames, while a listener may need them.
   * @property {boolean} [isJoined] True if the application has joined the session to the topic, too.
   * @property {boolean} [hasPausedListener] True if a listener has paused.
   * @property {ReadOffset} [from] The offset at which it continues another segment.
   *
   * @typedef {{ segment: Segment | null, count: number, position: string, last: [string, number][] }} ReadOffset How far a listener has read.
   *
   * @typedef {{ position: string | null, seen: string[] }} Received A channel's position, and the last message of each origin since.
   *
   * @typedef {{ wanted: any, listeners: Listener[], count: number, at: number }} SubscribeEntry One entry of a request.
   */

  class Channel {
    /** @type {"idle" | "dormant" | "joined" | "leaving"} */
    #state = "idle";
    /** @type {Set<Listener>} */
    #listeners = new Set();
    /** @type {Listener[]} The ended listeners that `renew` subscribes again. */
    #ended = [];
    /** @type {Segment} */
    #segment = newSegment();
    /** The session for which joining the topic was requested, and the session that has joined it. */
    #requestedSession = null;
    #joinedSession = null;
    /** @type {SubscribeEntry[]} The request entries whose outcomes are still awaited. */
    #entries = [];
    /** @type {{ name?: string, readonly?: string, joined?: boolean }} The node's last outcome: the topic of "@me", why the client may not push, and whether the application has joined. */
    #lastOutcome = {};
    #renewedAt = -Infinity;
    /** True from the page's `renew()` until the node has admitted the channel again. */
    #isRenewing = false;
    #timer = undefined;
    #wake = () => {};
    #channels;
    #outbox;
    #inbox;
    /** @type {import("../exosphere.js").Presence | null} */
    presence = null;
    /** @type {string[] | undefined} The principals whose presence the application watches. Undefined means everybody. */
    watched;
    /** @type {{ offset: ReadOffset, causes: import("./inbox.js").Cause[] } | null} Where the previous page load has stopped. */
    saved = null;

    /**
     * @param {string | null} name
     * @param {import("./channels.js").Channels} channels
     * @param {import("./postman.js").Postman} postman
     */
    constructor(name, channels, postman) {
      this.name = name;
      this.#channels = channels;
      this.#outbox = postman.outbox;
      this.#inbox = postman.inbox;
      this.guardFailures = new GuardFailures(
        () => postman.connectionId,
        (refusal) => this.#handleStall(refusal),
      );
    }

    get listeners() {
      return [...this.#listeners];
    }

    get segment() {
      return this.#segment;
    }

    get isIdle() {
      return this.#state === "idle";
    }

    get isLeaving() {
      return this.#state === "leaving";
    }

    /** True if a listener waits for the node. */
    get isDue() {
      return this.listeners.some(({ phase }) => phase !== "open");
    }

    /** True if a listener waits for the session to join the topic. It would miss the messages that a push causes now. */
    get isJoining() {
      return !this.isMember && this.isDue;
    }

    get isMember() {
      return this.#joinedSession !== null;
    }

    /** @type {Received} */
    get received() {
      const { position, last } = this.#segment;
      const seen = last.entries().map(([key, number]) => `${key.split(" ")[0]}-${number}`);
      return { position, seen: seen.slice(-256) };
    }

    /** @type {(topic: string) => boolean} Returns whether a frame of this topic is the channel's, and not the path's. */
    ownsTopic(topic) {
      return (
        this.#requestedSession !== null && this.#matchesTopic({ topic }) && !(this.isLeaving && this.#lastOutcome.joined)
      );
    }

    /** @param {Listener} listener */
    add(listener) {
      const { offset } = listener;
      clearTimeout(this.#timer);
      this.#state = "joined";
      // A page that subscribes again no longer wants its refused listeners back.
      if (!listener.options.lasts) this.#ended = this.#ended.filter(({ options }) => options.lasts);
      if (offset !== null && this.#segment.position === null && this.#requestedSession === null)
        this.#segment = newSegment(offset);
      const missed = offset === null ? null : this.#framesSince(offset);
      listener.offset = null;
      listener.stopDraining();
      listener.phase = missed === null ? "new" : "behind";
      this.#listeners.add(listener);
      // The pause defers delivery, because `subscribe` has not returned the channel yet.
      if (offset !== null)
        listener.enqueue(
          { pause: true },
          ...(missed ?? [{ gap: this.name, from: offset.position, to: this.#segment.position ?? offset.position }]),
        );
      this.#wake();
    }

    /** @param {Listener} listener */
    remove(listener) {
      this.#ended = this.#ended.filter((other) => other !== listener);
      const wasIn = this.#tryDetach(listener);
      listener.leave();
      if (!wasIn) return;
      this.#segment.hasPausedListener ||= listener.options.lasts;
      // Later, so that the pushes wait for a component that mounts again.
      queueMicrotask(() => this.flush());
      if (this.#listeners.size === 0) this.#leaveIn(LINGER_MS);
    }

    /**
     * Releases or rejects the pushes whose subscriptions the node has decided. A push that is sent earlier could cause
     * messages that its listener misses.
     * @param {Error} [why] The error for all these pushes, if the channel accepts none.
     */
    flush(why) {
      const outbox = this.#outbox;
      const { readonly } = this.#lastOutcome;
      /** @type {(subscription: import("./outbox.js").PendingSubscription, phase: string) => boolean} */
      const isIn = ({ channel, listener }, phase) => channel === this && listener.phase === phase;
      const isDecided = (/** @type {any} */ pending) =>
        isIn(pending, "open") || isIn(pending, "ended") || (isIn(pending, "gone") && !this.isDue);
      if (why !== undefined) return outbox.rejectAwaiting(isDecided, why);
      if (readonly !== undefined)
        outbox.rejectAwaiting((pending) => isIn(pending, "open"), new Refusal(readonly, { code: "forbidden" }));
      return outbox.release(isDecided);
    }

    /**
     * Hands a message or a gap to the listeners. The channel's later ones wait for the promise, if this returns one.
     * @param {any} frame
     * @param {Segment} segment The channel's run when the frame came.
     * @returns {Promise<unknown> | undefined}
     */
    handle(frame, segment) {
      const { own } = this.#channels;
      if (this.#isForPath({ frame, segment })) return void this.#inbox.forward(own, [frame]);
      if (this.#isOver(segment)) return undefined;
      if (this.#state === "dormant")
        return new Promise((resolve) => (this.#wake = () => resolve(undefined))).then(() => this.handle(frame, segment));
      const { listeners } = this;
      const limit =
        segment.position === null || listeners.some(({ phase }) => phase === "new")
          ? HELD_LIMIT
          : segment.hasPausedListener
            ? PAUSED_LIMIT
            : 0;
      segment.count += 1;
      if (this !== own) segment.log.splice(0, segment.log.push(frame) - limit);
      if (frame.gap !== undefined && segment.position !== null) segment.position = frame.to;
      const finish = () =>
        void (frame.gap === undefined && segment.last.tryAdvance({ id: frame.id, topic: this.name ?? frame.topic }));
      const waits = listeners.map(
        (listener) => this.#listeners.has(listener) && listener.phase !== "new" && listener.enqueue(frame),
      );
      return waits.some(Boolean) ? Promise.all(waits).then(finish) : finish();
    }

    /**
     * Hands over all frames that have reached the page, so that these listeners get them before their end.
     * @param {Listener[]} ending
     */
    drain(ending = this.listeners) {
      if (ending.length === 0 || this.#inbox.isPaused) return;
      for (const { frame, segment } of this.#inbox.take(this, () => true)) this.handle(frame, segment);
      for (const listener of ending) listener.drain();
    }

    /** @param {import("../exosphere.js").Presence} presence */
    handlePresence({ topic, count, people }) {
      const { watched } = this;
      const isWatched = (/** @type {any} */ { principal }) => watched?.includes(principal) ?? true;
      // Until a new watch list reaches the node, frames are for the one before. A total of everybody is of no use then.
      if (this.isLeaving || (watched !== undefined && people === null)) return;
      const shown = people?.filter(isWatched) ?? null;
      const presence = (this.presence = { topic, count: watched === undefined ? count : shown.length, people: shown });
      for (const listener of this.listeners) if (listener.phase !== "gone") listener.handlePresence(presence, isWatched);
    }

    /**
     * Returns this channel's entries for the next request. Listeners with different history sizes get different entries.
     * @param {string} session
     * @returns {SubscribeEntry[]}
     */
    requestEntries(session) {
      const { listeners } = this;
      const isFresh = this.#requestedSession !== session;
      if (this.#joinedSession !== session && listeners.every(({ phase }) => phase === "new")) this.#restart();
      const { position, count } = this.#segment;
      const isExact = isFresh && position === null;
      const sizeOf = (/** @type {Listener} */ { phase, history, start }) =>
        phase === "new" ? history || Number(!isExact) : Number(start === null);
      const due = listeners.filter(({ phase }) => phase !== "open");
      const presence = listeners.some(({ options }) => options.onPresence !== undefined);
      // A member sends its position too, because a removal may be on its way. The node ignores that of a real member.
      const from = position === null ? {} : this.received;
      const sizes = [...new Set(due.map(sizeOf))].sort((a, b) => a - b);
      this.#requestedSession = session;
      this.saved = null;
      this.#entries = sizes.map((history) => ({
        wanted: { topic: this.name, history, presence, ...from },
        listeners: due.filter((one) => sizeOf(one) === history),
        count,
        at: now(),
      }));
      return this.#entries;
    }

    /**
     * Applies the node's outcome for an entry. Returns "renew" if the client needs a newer credential, and "wait" if it
     * should ask again later.
     * @param {SubscribeEntry} entry
     * @param {any} outcome
     * @returns {"renew" | "wait" | undefined}
     */
    handleOutcome(entry, outcome) {
      if (!this.#entries.includes(entry)) return undefined;
      const { error, again, renew, position, kept, readonly, refused, history, joined, name } = outcome;
      const [segment, { wanted }] = [this.#segment, entry];
      this.#lastOutcome = { name: name ?? this.#lastOutcome.name, readonly, joined };
      segment.isJoined = joined;
      if (renew && now() - this.#renewedAt > RENEWED_MS) {
        this.#renewedAt = now();
        this.#entries = [];
        return "renew";
      }
      const isRefused = error !== undefined && !again;
      if (segment.position === null && (isRefused || position !== undefined))
        this.#forwardToPath(isRefused || this.#listeners.size === 0);
      this.#forwardWaiting();
      // A refused channel has no presence of its own. The page may have subscribed to the client's path by mistake.
      if (segment.position === null && isRefused && joined && this.presence !== null)
        this.#channels.own.handlePresence(this.presence);
      if (isRefused) return void this.end(readRefusal(error, outcome));
      // A deferred decision may outlast another credential, so only a success allows the next renewal.
      if (error === undefined) this.#renewedAt = -Infinity;
      if (position === undefined && error !== undefined) {
        this.guardFailures.handleFailure(outcome, entry.at);
        return "wait";
      }
      if (position === undefined) return void this.guardFailures.handleRunning(entry.at);
      this.guardFailures.end();
      this.#isRenewing = false;
      const isFirst = this.#joinedSession !== this.#requestedSession;
      this.#joinedSession = this.#requestedSession;
      // If the topic keeps no history, the new session may have missed messages. If messages follow a gap, the gap was already reported.
      if (
        isFirst &&
        wanted.position !== undefined &&
        !kept &&
        (segment.position !== position || position === wanted.position)
      )
        this.#reportGap(wanted.position, position);
      segment.position ??= position;
      const held = this.#framesSince({ segment, count: entry.count })?.filter((frame) => this.#matchesTopic(frame));
      for (const listener of entry.listeners) {
        if (!this.#entries.includes(entry) || !this.#listeners.has(listener)) continue;
        if (listener.phase === "new" && (held === undefined || (wanted.history > 0 && history === undefined))) continue;
        if (listener.phase === "new") listener.begin(history, position, held);
        listener.start ??= position;
        if (refused !== undefined && (listener.history > 0 || listener.options.onPresence))
          listener.fail(new Refusal(refused, { code: "refused" }));
        if (!this.#listeners.has(listener)) continue;
        listener.open(history);
        if (listener.presence === null && this.presence !== null && this.#listeners.has(listener))
          listener.handlePresence(this.presence);
      }
      this.flush();
      return undefined;
    }

    /**
     * Ends the listeners that the node has admitted. The others ask again, because the removal may be older than they
     * are. That includes a listener that continues where an earlier page load has stopped, and one that was renewed.
     * @param {Error} why
     */
    revoke(why) {
      const isAdmitted = (/** @type {Listener} */ { phase, state }) =>
        phase === "open" || (phase === "behind" && state === "subscribed" && !this.#isRenewing);
      this.end(why, this.listeners.filter(isAdmitted));
    }

    /**
     * @param {Error} why
     * @param {Listener[]} ending
     */
    end(why, ending = this.listeners) {
      if (why instanceof Refusal) this.drain(ending);
      for (const listener of ending) {
        // One of the last events may have made the page unsubscribe.
        if (!this.#tryDetach(listener)) continue;
        listener.phase = "ended";
        listener.why = why;
      }
      this.guardFailures.end();
      this.#ended = [...this.#ended, ...ending].slice(-ENDED_LIMIT);
      this.#joinedSession = null;
      this.#entries = [];
      if (this.#listeners.size === 0) this.leave(why);
      else this.flush(why);
      for (const listener of ending) listener.afterDraining(() => listener.end(why));
    }

    /** @param {Error} [why] The error with which waiting pushes are rejected. Without it, they are sent. */
    leave(why) {
      clearTimeout(this.#timer);
      this.#state = this.#requestedSession === null ? "idle" : "leaving";
      this.#joinedSession = this.presence = null;
      this.guardFailures.end();
      this.#restart();
      this.flush(why);
      this.#forwardWaiting();
      this.#wake();
    }

    /** @type {(session: string, topic: string, isJoined: boolean) => void} Leaves a topic in which a node still has the session. */
    leaveAgain(session, topic, isJoined) {
      this.#requestedSession = session;
      this.#lastOutcome = { ...this.#lastOutcome, name: topic, joined: isJoined };
      this.#state = "leaving";
    }

    /** Leaves at once if the channel only lingers. */
    stopLingering() {
      if (this.#state === "joined" && this.#listeners.size === 0) this.leave();
    }

    /** Records that the node has removed the session from the topic. */
    handleLeft() {
      this.#requestedSession = this.#joinedSession = null;
      this.#lastOutcome.joined = false;
      if (this.isLeaving) this.#state = "idle";
    }

    /** Asks the node again for all listeners. */
    reopen() {
      this.#entries = [];
      for (const listener of this.#listeners) if (listener.phase === "open") listener.phase = "behind";
    }

    /** Joins the topic again from the channel's position, as the session may or may not be in it. */
    rejoin() {
      this.reopen();
      this.#joinedSession = null;
    }

    /** Handles a session that is in no topic yet. */
    handleNewSession() {
      this.reopen();
      this.handleLeft();
      for (const listener of this.listeners) listener.setState("subscribing");
    }

    /** Subscribes again for the listeners that have ended, and for those that an unread removal would end. */
    resubscribeEnded() {
      this.#isRenewing = true;
      const ended = this.#ended.splice(0);
      for (const listener of ended) this.add(listener);
      for (const listener of ended) listener.setState("subscribing");
    }

    /** Forgets all data of the previous user. */
    reset() {
      for (const listener of [...this.#listeners, ...this.#ended]) listener.reset();
      if (this.name !== null) for (const listener of this.#listeners) listener.phase = "new";
      this.#lastOutcome = {};
      this.saved = this.presence = null;
      this.guardFailures.end();
      if (this.#state === "dormant") this.leave();
      this.#restart();
    }

    /** Returns what the next page load needs to continue, if anything. */
    save() {
      const { position, last } = this.saved?.offset ?? this.#offset();
      const causes = this.listeners[0]?.duplicates.causes().slice(-8);
      return position === null && this.#requestedSession === null
        ? []
        : [
            {
              name: this.name,
              session: this.#requestedSession,
              isMember: this.#joinedSession !== null,
              position,
              last,
              causes,
            },
          ];
    }

    /**
     * Restores what `save` has returned, in this version or in `784da0be`. Returns the listeners that were added before.
     * @param {any} saved
     */
    restore({ session, isMember = true, position, last, causes = [] }) {
      const offset = {
        segment: null,
        count: 0,
        position,
        last: last.map((/** @type {[string, number]} */ [key, number]) => [`${key.split(" ")[0]} ${this.name}`, number]),
      };
      this.#requestedSession = session;
      this.#joinedSession = isMember ? session : null;
      this.#segment = newSegment(offset);
      if (position !== null) this.saved = { offset, causes };
      const early = this.listeners;
      if (early.length > 0) return early;
      this.#state = "dormant";
      this.#leaveIn(DORMANT_MS);
      return early;
    }

    /**
     * Rejects the pushes that wait for this channel, which keeps retrying.
     * @param {Refusal} refusal
     */
    #handleStall(refusal) {
      this.#outbox.rejectWaiting(this.name, refusal);
      for (const listener of this.listeners) {
        if (["new", "behind"].includes(listener.phase) && this.guardFailures.tryMarkNotified(listener))
          listener.reportStall(refusal);
      }
    }

    /** @type {(listener: Listener) => boolean} Removes a listener, and records its offset. Returns false if it was not in the channel. */
    #tryDetach(listener) {
      if (!this.#listeners.delete(listener)) return false;
      if (listener.phase !== "new") listener.offset = this.#offset();
      return true;
    }

    /** @type {(frame: any) => boolean} Returns false for the topic of another user, which "@me" does not stand for. */
    #matchesTopic({ topic, gap }) {
      return [undefined, topic ?? gap].includes(this.#lastOutcome.name);
    }

    /** @returns {ReadOffset} */
    #offset() {
      const segment = this.#segment;
      return { segment, count: segment.count, position: segment.position, last: segment.last.entries() };
    }

    /**
     * Returns the frames after an offset, or null if some are no longer kept.
     * @type {(offset: Pick<ReadOffset, "segment" | "count">) => any[] | null}
     */
    #framesSince({ segment, count }) {
      const { from, log, count: end } = this.#segment;
      const isContinued = from !== undefined && from.segment === segment && from.count <= count;
      const missed = segment === this.#segment ? end - count : isContinued ? end : Infinity;
      return missed <= log.length ? log.slice(log.length - missed) : null;
    }

    /**
     * Gives the client's own path the frames that came before the node's first outcome, and do not belong to this channel.
     * @param {boolean} isOver
     */
    #forwardToPath(isOver) {
      const { own } = this.#channels;
      const isForPath = (/** @type {any} */ frame) => (isOver && this.#lastOutcome.joined) || !this.#matchesTopic(frame);
      this.#inbox.forward(own, this.#segment.log.filter(isForPath));
    }

    /** Gives the path the waiting frames that have turned out to be its own, before later ones can overtake them. */
    #forwardWaiting() {
      const arrivals = this.#inbox.take(this, (arrival) => this.#isForPath(arrival));
      this.#inbox.forward(
        this.#channels.own,
        arrivals.map(({ frame }) => frame),
      );
    }

    /** @type {(arrival: import("./inbox.js").Arrival) => boolean} */
    #isForPath({ frame, segment }) {
      return !this.#matchesTopic(frame) || (this.#isOver(segment) && segment.isJoined);
    }

    /** @type {(segment: Segment) => boolean} */
    #isOver(segment) {
      return segment !== this.#segment || this.isLeaving;
    }

    /** @type {(from: string, to: string) => void} */
    #reportGap(from, to) {
      const gap = { gap: this.name, from, to };
      const segment = this.#segment;
      Object.assign(segment, { position: to, count: segment.count + 1 });
      segment.log.push({ ...gap, gap: this.#lastOutcome.name ?? this.name });
      for (const listener of this.listeners) if (listener.phase === "behind") listener.enqueue(gap);
    }

    #restart() {
      this.#segment = newSegment();
      this.#entries = [];
    }

    /** @param {number} ms */
    #leaveIn(ms) {
      this.#timer = setTimeout(() => {
        // Drop the saved offset, unless the page has not subscribed to this channel yet.
        if (this.#state !== "dormant") this.saved = null;
        this.leave();
        this.#channels.sync();
      }, ms);
      this.#timer.unref?.();
    }
  }

  /** @type {(from?: ReadOffset) => Segment} */
  function newSegment(from) {
    return { position: from?.position ?? null, last: new OriginProgress(from?.last), count: 0, log: [], from };
  }

  // A subscription whose guard keeps failing.
  //
  //         the guard fails              3 s after the first request
  //   none -----------------> failing -------------------------------> stalled
  //     ^                        |                                        |
  //     +------------------------+------- the guard decides --------------+

  // How long pushes and calls wait for a guard that fails.
  const STALL_MS = 3000;
  // The longest backoff before the next request.
  const LONGEST_RETRY_MS = 5000;

  /** Decides when one subscription is requested again, and when the pushes and calls that wait for it are rejected. */
  class GuardFailures {
    /** How often in a row the node has said "ask again" with an error. Unlike `isFailing`, this covers raw guards. */
    count = 0;
    #retry = { at: 0, connectionId: -1 };
    /** @type {{ refusal: import("../errors.js").Refusal, since: number, connectionId: number } | null} */
    #failure = null;
    /** @type {number | undefined} When the client first asked for the decision that the guard still owes. */
    #runningSince;
    #isOverdue = false;
    /** The listeners that were notified of this stall. */
    #notified = new WeakSet();
    #timer = undefined;
    #connectionId;
    #onStall;

    /**
     * @param {() => number} connectionId Returns a number that grows with each connection.
     * @param {(refusal: import("../errors.js").Refusal) => void} onStall Called when the time is up, and for each later failure.
     */
    constructor(connectionId, onStall) {
      this.#connectionId = connectionId;
      this.#onStall = onStall;
    }

    /** When the client may ask again. A new connection may lead to a healthy node, so it ends the backoff. */
    get retryAt() {
      return this.count > 0 && this.#retry.connectionId === this.#connectionId() ? this.#retry.at : -Infinity;
    }

    get isFailing() {
      return this.#failure !== null;
    }

    /** The error for pushes that would wait for a stalled subscription. Only a failure on this connection counts: offline, calls wait. */
    get refusal() {
      return this.#isOverdue && this.#failure.connectionId === this.#connectionId() ? this.#failure.refusal : undefined;
    }

    /**
     * Handles the outcome "ask again". Only the guard of an `App` gives a code.
     * @param {{ error: string, code?: string, data?: any }} outcome
     * @param {number} askedAt
     */
    handleFailure(outcome, askedAt) {
      // A request has several entries for a channel whose listeners want different histories.
      if (this.retryAt <= now()) this.count += 1;
      this.#retry = { at: now() + retryPauseMs(this.count), connectionId: this.#connectionId() };
      if (outcome.code === undefined) return;
      const refusal = readRefusal(outcome.error, { ...outcome, temporary: true });
      const since = this.#failure?.since ?? this.#runningSince ?? askedAt;
      this.#failure = { refusal, since, connectionId: this.#connectionId() };
      clearTimeout(this.#timer);
      const left = since + STALL_MS - now();
      if (left > 0) this.#timer = setTimeout(() => this.#expire(), left);
      else this.#expire();
    }

    /** @param {number} askedAt Handles the outcome "ask again" without an error. */
    handleRunning(askedAt) {
      const since = this.#runningSince ?? askedAt;
      this.end();
      this.#runningSince = since;
    }

    /** @type {(listener: object) => boolean} Marks a listener as notified of this stall. Returns false if it already was. */
    tryMarkNotified(listener) {
      const isFirst = !this.#notified.has(listener);
      this.#notified.add(listener);
      return isFirst;
    }

    end() {
      clearTimeout(this.#timer);
      this.count = 0;
      this.#runningSince = undefined;
      this.#failure = null;
      this.#isOverdue = false;
      this.#notified = new WeakSet();
    }

    #expire() {
      this.#isOverdue = true;
      if (this.refusal !== undefined) this.#onStall(this.refusal);
    }
  }

  /** @type {(failures: number) => number} */
  function retryPauseMs(failures) {
    return Math.min(LONGEST_RETRY_MS, 25 * 2 ** failures);
  }

  // One reader of a channel: a call of `subscribe`, or the client's own callbacks. Listeners do not affect each other's messages.
  //
  //           the node agrees          a new session, or `renew`
  //   new ---------------------> open <=========================> behind
  //                               |        the node agrees           ^
  //   any --- refused, or the client ends ---> ended --- `renew` ----+
  //   any --- unsubscribe ---> gone
  //
  // An ended listener that had not begun is new again, and so is each listener of another user.
  // An ended listener first drains: it gets the events that have reached the page, and only then reports its end.

  // How long one promise of the application may delay `ready`, for which it may itself be waiting, and the channel's end.
  const READY_PATIENCE_MS = 250;
  const END_PATIENCE_MS = 5000;

  /**
   * @typedef {object} Bookmark Where a listener has stopped, so that it or another one can go on there.
   * @property {import("./channel.js").ReadOffset | null} offset
   * @property {DuplicateFilter} duplicates
   * @property {string | null} start
   * @property {any[]} queue
   * @property {boolean} [hasAllHistory]
   */

  class Listener {
    /** @type {"new" | "behind" | "open" | "ended" | "gone"} */
    phase = "new";
    /** @type {import("../exosphere.js").ChannelState} The state that was last reported to the application. */
    state = "subscribing";
    /** @type {Error | undefined} The error with which the listener last ended. */
    why = undefined;
    /** True if it last ended because the node lacks its channel. Further nodes that lack it are not reported. */
    #wasMissing = false;
    /** @type {import("./channel.js").ReadOffset | null} Where the listener has stopped, while it is not in its channel. */
    offset = null;
    duplicates = new DuplicateFilter();
    /** @type {string | null} The position at which the next older page of history ends. */
    start = null;
    /** @type {import("../exosphere.js").Presence | null} */
    presence = null;
    ready = new Deferred();
    /** @type {Promise<unknown>} The last call of `history`. */
    paging = Promise.resolve();
    /** True if the topic had nothing before the history with which the listener began. */
    hasAllHistory = false;
    /** @type {Deferred | null} Set while the listener drains. */
    draining = null;
    #queue = new ListenerQueue({
      mayDeliver: () => (this.#isAdmitted || this.phase === "behind") && !this.#postman.inbox.isPaused,
      deliver: (item) => this.#deliver(item),
      onStuck: () => {
        const what = this.name === null ? "the messages of the client's own path" : `the channel ${this.name}`;
        this.fail(new TimeoutError(`a listener's promise has held up ${what} for ${CALLBACK_LIMIT_MS} ms`));
      },
    });

    /** @type {import("../exosphere.js").Person[]} The last list of people. Later calls may have had only a count. */
    #people = [];
    #postman;

    /**
     * @param {import("./postman.js").Postman} postman
     * @param {string | null} name The channel's name, or null for the client's own path.
     * @param {any} options
     */
    constructor(postman, name, options) {
      this.#postman = postman;
      this.name = name;
      this.options = options;
      this.events = new EventListeners(options);
      /** @type {number} */
      this.history = pageSize(options.history ?? 0, 0);
    }

    /** @param {Bookmark} bookmark */
    continueAt({ offset, duplicates, start, queue, hasAllHistory = false }) {
      Object.assign(this, { offset, duplicates, start, hasAllHistory });
      this.#queue.items = queue;
    }

    /** @returns {Bookmark} */
    bookmark() {
      const { offset, duplicates, start, hasAllHistory } = this;
      return { offset, duplicates, start, hasAllHistory, queue: this.#queue.items };
    }

    /** Forgets all that the listener has received, because the client has another user. */
    reset() {
      this.release();
      this.continueAt({ offset: null, duplicates: new DuplicateFilter(), start: null, queue: [] });
      this.presence = null;
      this.#people = [];
    }

    /**
     * Begins with a page of history, or else at `position`, and goes on with the messages that have come meanwhile.
     * @param {any} page
     * @param {string} position
     * @param {any[]} held
     */
    begin(page, position, held) {
      const older =
        this.history > 0 ? page.messages.map((/** @type {any} */ frame) => ({ ...frame, history: true })) : [];
      if (this.history > 0 && page.gap) older.push({ gap: this.name, from: page.start, to: position });
      this.hasAllHistory = this.history > 0 && page.older !== "kept";
      this.start ??= this.history > 0 ? page.start : position;
      // The page covers a gap before its end, so this listener does not report that gap.
      this.#queue.items.push(
        ...older,
        { next: page?.next ?? [] },
        ...held.filter(({ gap }) => gap === undefined || page === undefined),
      );
    }

    /**
     * Handles the node's acceptance. The listener counts as subscribed once its queue is delivered, or is stuck.
     *
     * A node sends a topic's last value only to a session that joins without a position. Any other new listener has asked
     * for a page of history, and takes the value from that. Older values that are still on their way then count as duplicates.
     * @param {any} page
     */
    open(page) {
      const latest = page?.messages.at(-1);
      if (latest?.value) this.#queue.items.push({ ...latest, isLastValue: true }, { next: page.next });
      this.phase = "open";
      this.#queue.afterQueued(READY_PATIENCE_MS, () => {
        if (!this.#isAdmitted) return;
        this.ready.resolve();
        this.setState("subscribed");
      });
    }

    /**
     * Queues and delivers frames. Returns a promise if the application is not done yet.
     * @type {(...frames: any[]) => Promise<unknown> | undefined}
     */
    enqueue(...frames) {
      const waits = this.#queue.put(frames);
      // A callback may have removed the listener.
      return ["gone", "ended"].includes(this.phase) ? undefined : waits;
    }

    /** Goes on with the queue although the channel is about to end. A stuck listener is given up. */
    drain() {
      if (!this.#queue.isBusy || this.draining !== null) return;
      const draining = (this.draining = new Deferred());
      this.#postman.draining.add(this);
      this.#queue.afterQueued(END_PATIENCE_MS, () => this.draining === draining && this.release());
    }

    /** Ends the draining. Undelivered items stay, for the case that the listener is subscribed again. */
    stopDraining() {
      this.#postman.draining.delete(this);
      this.draining?.resolve();
      this.draining = null;
    }

    /** Stops waiting for the application, so that the channel goes on. */
    release() {
      this.stopDraining();
      this.#queue.release();
      // The path has no phase in which items could stay.
      if (this.name === null) this.#queue.items = [];
    }

    /**
     * Reads the next older page that has something new.
     * @param {(before: string | null) => Promise<any>} read
     * @param {string | null} before
     * @returns {Promise<import("../exosphere.js").History<any> & { events?: object[] }>}
     */
    async readOlder(read, before) {
      const { duplicates } = this;
      let hasGap = false;
      for (;;) {
        const { messages, start, older, gap, topic } = await read(before);
        if (duplicates !== this.duplicates) throw new ConnectionError("the client is another user now");
        // Not to `onGap`, which may read the history again, and so would never end.
        if (gap && !hasGap) this.fail(gapError(this.name ?? topic));
        hasGap ||= gap === true;
        const frames = messages
          .map((/** @type {any} */ frame) => this.#withTopic(frame))
          .filter((/** @type {any} */ frame) => duplicates.isOlder(frame));
        const decoded = frames.flatMap(
          (/** @type {any} */ frame) =>
            this.#decode(frame, (message) => ({ message, id: frame.id, topic: frame.topic, order: frame.order })) ?? [],
        );
        const page = { messages: decoded, start, older, hasGap };
        if (decoded.length > 0 || older !== "kept" || start === before)
          return this.name === null ? page : { ...page, events: eventsOf(frames) };
        before = start;
      }
    }

    /**
     * @param {import("../exosphere.js").Presence} presence
     * @param {(person: import("../exosphere.js").Person) => boolean} isWatched
     */
    handlePresence(presence, isWatched = () => true) {
      // Each new connection repeats the presence, and so does each node that a poll reaches.
      if (writeJson(presence) === writeJson(this.presence)) return;
      const before = this.#people.filter(isWatched);
      const { people } = presence;
      const [joined, left] = people === null ? [[], []] : [missingFrom(before, people), missingFrom(people, before)];
      this.presence = presence;
      this.#people = people ?? before;
      this.emit("onPresence", { ...presence, joined, left });
    }

    /**
     * Delivers a fleeting message.
     * @param {any} frame
     */
    handleFleeting(frame) {
      const info = { topic: this.name ?? frame.fleeting, ...(frame.sender && { from: frame.sender }) };
      this.#decode(frame, (message) => this.emit("onFleeting", message, info));
      this.#emitEvent(frame, info);
    }

    /**
     * Reports that the guard keeps failing.
     * @param {Refusal} refusal
     */
    reportStall(refusal) {
      if (this.options.onStall === undefined) this.fail(refusal);
      else this.emit("onStall", refusal);
    }

    /**
     * Reports a gap to `onGap`, or else as an error. A hook repairs its lists first, in `beforeGap`.
     * @type {(gap: import("../exosphere.js").Gap) => Promise<unknown> | undefined}
     */
    reportGap(gap) {
      this.options.beforeGap?.();
      return this.has("onGap") ? this.emit("onGap", gap) : this.fail(gapError(gap.topic));
    }

    /** @type {(name: string) => boolean} Returns whether the application has passed this callback. */
    has(name) {
      return this.#callbacks(name).some(Boolean);
    }

    /** @param {Error} why */
    end(why) {
      const isRefused = why instanceof Refusal;
      const isRepeat = this.#wasMissing && isMissingChannel(why);
      this.#wasMissing = isMissingChannel(why);
      this.ready.reject(why);
      if (isRefused && !isRepeat && this.options.onState === undefined) this.fail(why);
      this.setState(isRefused ? "refused" : "closed", why);
    }

    /** @type {(report: () => void) => void} Reports the end after the draining, unless the listener is back by then. */
    afterDraining(report) {
      const { why } = this;
      const finish = () => {
        if (this.phase !== "ended" || this.why !== why) return;
        this.release();
        report();
      };
      if (this.draining === null) finish();
      else this.draining.promise.then(finish);
    }

    leave() {
      this.phase = "gone";
      this.state = "closed";
      this.events.clear();
      this.release();
      this.ready.resolve();
    }

    /** @type {(state: import("../exosphere.js").ChannelState, why?: Error) => void} */
    setState(state, why) {
      if (this.state === state || this.phase === "gone") return;
      if (state === "subscribing") this.ready = new Deferred();
      if (state === "subscribed") this.#wasMissing = false;
      this.state = state;
      this.emit("onState", state, why);
    }

    /** @type {(name: string, ...args: any[]) => Promise<unknown> | undefined} Calls a callback, and reports what it throws. */
    emit(name, ...args) {
      return this.#call(name, args);
    }

    /** @type {(error: any, pushed?: string | Uint8Array) => undefined} */
    fail(error, pushed) {
      if (this.options.onError === undefined) return this.#postman.fail(error, pushed);
      return void callEach([() => this.options.onError(error, pushed)], [], logError);
    }

    get #isAdmitted() {
      return this.phase === "open" || this.draining !== null;
    }

    /** @type {(item: any) => Promise<unknown> | undefined} */
    #deliver(item) {
      if (item.gap !== undefined) {
        const topic = this.name ?? item.gap;
        this.duplicates.forgetValue(topic);
        return this.reportGap({ topic, from: item.from, to: item.to });
      }
      if (item.pause) return Promise.resolve();
      if (item.next !== undefined) return void this.duplicates.skipTo(item.next, this.name);
      const frame = this.#withTopic(item);
      const { id, topic, cause, order, history = false } = frame;
      // An earlier page load may have had the last value, so its id does not make it a duplicate.
      const isNew = frame.isLastValue ? this.duplicates.isLatest(frame) : this.duplicates.isNew(frame);
      if (!isNew && this.duplicates.hasOtherData(frame)) {
        this.#postman.channels.reportOtherData(topic);
        return this.reportGap({ topic, from: "", to: "" });
      }
      if (!isNew || (this.name === null && this.#postman.tryAnswer(frame))) return undefined;
      const info = { id, topic, cause, order, ...(this.name !== null && { history }) };
      const waits = this.#decode(frame, (message, raw) => this.#call("onMessage", [message, info], raw));
      return this.events.isEmpty ? waits : allOf([waits, this.#emitEvent(frame, info)]);
    }

    /** @type {(frame: any, info: object) => Promise<unknown> | undefined} */
    #emitEvent({ message }, info) {
      const events = this.events.isEmpty ? [] : readEvents(message);
      return allOf(events.map((event) => this.events.emit(event, info, (error) => this.fail(error))));
    }

    /** @type {(frame: any) => any} Returns a frame with the topic by which the application knows it. */
    #withTopic(frame) {
      return this.name === null ? frame : { ...frame, topic: this.name };
    }

    /**
     * Decodes a frame's message, and passes it to `use`. Reports what either throws.
     * @type {(frame: any, use: (message: any, raw: any) => any) => any}
     */
    #decode(frame, use) {
      // The second argument of a channel's `onError` means a push.
      const raw = readMessage(frame);
      const shown = this.name === null ? raw : undefined;
      try {
        return use(this.options.isRaw ? raw : this.#postman.decode(raw), shown);
      } catch (error) {
        return this.fail(error, shown);
      }
    }

    /** @type {(name: string, args: any[], raw?: any) => Promise<unknown> | undefined} */
    #call(name, args, raw) {
      return callEach(this.#callbacks(name), args, (error) => this.fail(error, raw));
    }

    /** @type {(name: string) => (Function | undefined)[]} */
    #callbacks(name) {
      return this.name === null ? this.#postman.callbacks(name) : [this.options[name]?.bind(this.options)];
    }
  }

  /** @type {(frames: any[]) => object[]} Returns the events among the messages of a page. */
  function eventsOf(frames) {
    return frames.flatMap((frame) =>
      readEvents(frame.message).map((event) => ({ ...event, id: frame.id, order: frame.order })),
    );
  }

  /**
   * Returns the people in `all` who are not in `some`.
   * @type {(some: import("../exosphere.js").Person[], all: import("../exosphere.js").Person[]) => import("../exosphere.js").Person[]}
   */
  function missingFrom(some, all) {
    const keyOf = (/** @type {import("../exosphere.js").Person} */ { principal, guest }) =>
      principal === undefined ? `guest ${guest}` : `user ${principal}`;
    const known = new Set(some.map(keyOf));
    return all.filter((person) => !known.has(keyOf(person)));
  }

  // Named events and calls. On the wire, both are the text `["name", data]`.

  const MAX_CALL_KEY_BYTES = 128;

  /**
   * @typedef {object} NamedEvent
   * @property {string} name
   * @property {any} data
   * @property {number} [version] The version of the shared state, if the event is a change.
   *
   * @typedef {(error: any) => undefined} ErrorReporter Reports what a callback has thrown.
   */

  /** The listeners that `on` has added to one channel or shared state. */
  class EventListeners {
    /** @type {Set<{ name: string, listener: Function, wait: RemovableWait }>} */
    #all = new Set();
    #onEventWait = new RemovableWait();
    #options;

    /** @param {{ onEvent?: (event: NamedEvent, info: object) => unknown }} options Hooks and shared states receive all events through `onEvent`. */
    constructor(options) {
      this.#options = options;
    }

    get isEmpty() {
      return this.#all.size === 0 && this.#options.onEvent === undefined;
    }

    /** @type {(name: string, listener: Function) => () => void} Returns a function that removes the listener. */
    add(name, listener) {
      checkName(name);
      if (typeof listener !== "function") throw new TypeError(`the listener of "${name}" is not a function`);
      const entry = { name, listener, wait: new RemovableWait() };
      this.#all.add(entry);
      return () => {
        this.#all.delete(entry);
        entry.wait.remove();
      };
    }

    clear() {
      for (const { wait } of this.#all) wait.remove();
      this.#onEventWait.remove();
      this.#all.clear();
      this.#options = {};
    }

    /**
     * Calls the listeners of an event. Returns a promise if a listener does.
     * @type {(event: NamedEvent, info: { id?: string }, fail: ErrorReporter) => Promise<unknown> | undefined}
     */
    emit(event, info, fail) {
      const { name, data, version } = event;
      const fullInfo = version === undefined ? info : { ...info, version };
      const entries = [...this.#all].filter((entry) => entry.name === name);
      /** @type {(wait: RemovableWait, result: unknown) => unknown} Nothing waits for a fleeting event. */
      const follow = (wait, result) => (info.id === undefined ? result : wait.follow(result, fail));
      const onEvent = () => follow(this.#onEventWait, this.#options.onEvent?.(event, fullInfo));
      // A listener may remove a later one.
      const named = entries.map(
        ({ listener, wait }) =>
          () =>
            wait.isRemoved || follow(wait, listener(data, fullInfo)),
      );
      return callEach([onEvent, ...named], [], fail);
    }
  }

  /** The wait for the latest promise of one callback. It ends when the callback is removed. */
  class RemovableWait {
    isRemoved = false;
    #release = () => {};

    /**
     * Returns a promise if the callback's result is one. `failLate` gets a rejection that comes after the removal.
     * @type {(result: any, failLate: ErrorReporter) => Promise<unknown> | undefined}
     */
    follow(result, failLate) {
      if (typeof result?.then !== "function") return undefined;
      return new Promise((resolve, reject) => {
        result.then(resolve, (/** @type {any} */ error) => (this.isRemoved ? failLate(error) : reject(error)));
        this.#release = () => resolve(undefined);
        if (this.isRemoved) this.#release();
      });
    }

    remove() {
      this.isRemoved = true;
      this.#release();
    }
  }

  /** @type {(message: unknown) => NamedEvent[]} Returns the event that a message is, or the forms of its change. */
  function readEvents(message) {
    const value = parseOrText(message);
    if (!Number.isSafeInteger(value?.version)) return [eventOf(value)].filter(Boolean);
    return formsOf(value.change).map((event) => ({ ...event, version: value.version }));
  }

  /** @type {(change: any) => NamedEvent[]} Returns a change as an event, and then the event that replaces that, if it has one. */
  function formsOf(change) {
    return [eventOf(change), eventOf(change?.[2])].filter(Boolean);
  }

  /** @type {(value: unknown) => NamedEvent | null} */
  function eventOf(value) {
    return Array.isArray(value) && typeof value[0] === "string" ? { name: value[0], data: value[1] ?? null } : null;
  }

  /** @type {(name: string, data: unknown, key?: string) => string} Returns the text of a call. */
  function writeCall(name, data, key) {
    checkName(name);
    if (key === undefined) return writeJson([name, data]);
    const bytes = toUtf8(typeof key === "string" ? key : "");
    // Half of a surrogate pair does not survive UTF-8.
    if (bytes.length === 0 || bytes.length > MAX_CALL_KEY_BYTES || fromUtf8(bytes) !== key) {
      throw new TypeError(`a call's key is a text of 1 to ${MAX_CALL_KEY_BYTES} bytes`);
    }
    return writeJson([name, data, { key }]);
  }

  /** @type {(call: string, until: number) => string} Adds a deadline to the text of a call. */
  function addDeadline(call, until) {
    return `${call.slice(0, -1)},{"until":${until}}]`;
  }

  /**
   * Calls all callbacks, even if one throws. Returns a promise if any of them does.
   * @param {(Function | undefined)[]} callbacks
   * @param {any[]} args
   * @param {ErrorReporter} fail
   * @returns {Promise<unknown> | undefined}
   */
  function callEach(callbacks, args, fail) {
    const waits = callbacks.map((callback) => {
      try {
        return callback?.(...args)?.then?.(null, fail);
      } catch (error) {
        return fail(error);
      }
    });
    return allOf(waits);
  }

  /** @type {ErrorReporter} */
  function logError(error) {
    return void console.error("exosphere:", error);
  }

  /** @type {(waits: unknown[]) => Promise<unknown> | undefined} Returns a promise only if there is something to wait for. */
  function allOf(waits) {
    return waits.some(Boolean) ? Promise.all(waits) : undefined;
  }

  /** @param {unknown} name */
  function checkName(name) {
    if (typeof name !== "string") throw new TypeError('a call or an event needs a name, such as "say"');
  }

  // Shared state: connects a copy to its channel, its loads and its followers.

  const PAGE_ROWS = 50;

  /**
   * @typedef {import("../exosphere.js").StateView<any>} View
   * @typedef {import("../exosphere.js").CallOptions} CallOptions
   * @typedef {{ status: "refused" | "closed", error: Error | null }} StateEnd
   * @typedef {import("./state/copy.js").Load & import("./channel.js").Received} StateRequest
   * @typedef {(topic: string, load: StateRequest) => Promise<import("./state/copy.js").Loaded>} StateReader
   * @typedef {{ reduce: Function, demand: RowDemand, events: EventListeners, ready: Deferred, show: (view: View) => void, fail: (error: any) => undefined, onGap: Function }} Follower
   */

  /** @type {View} */
  const UNLOADED = {
    state: undefined,
    confirmed: undefined,
    version: undefined,
    status: "loading",
    error: null,
    hasOlder: false,
  };

  /** The states that a client follows. Followers of one topic with the same reducers share one. */
  class FollowedStates {
    /** @type {Set<FollowedState>} */
    #all = new Set();
    #kept;
    #postman;
    #read;

    /**
     * @param {import("./postman.js").Postman} postman
     * @param {StateReader} read
     */
    constructor(postman, read) {
      this.#kept = new KeptCopies(postman);
      this.#postman = postman;
      this.#read = read;
    }

    /**
     * Adds a follower of a topic's state.
     * A hook passes `kind`, which identifies its reducers: those are other functions in each render. It calls `wantRows` when
     * a render has other `rows`.
     * @param {string} topic
     * @param {any} reducers
     * @param {import("../exosphere.js").StateOptions<any> & { kind?: unknown }} options
     * @returns {import("../exosphere.js").LiveState<any> & { wantRows: Function }}
     */
    follow(topic, reducers, options) {
      const { kind = reducers, rows = PAGE_ROWS } = options;
      const keepFor = checkKeepFor(options.keepFor ?? 0);
      const follower = this.#newFollower(reducerOf(reducers), new RowDemand(checkRows(rows)), options);
      const known = [...this.#all].find((state) => state.topic === topic && state.kind === kind && !state.hasEnded);
      const followed = known ?? new FollowedState(this.#postman, { topic, kind, kept: this.#kept }, this.#read);
      const { demand, events, ready } = follower;
      // `older` and `shrink` may be the handler of a click.
      const rowsOf = (/** @type {unknown} */ count) => checkRows(typeof count === "number" ? count : demand.rows);
      const isOpen = () => followed.followers.has(follower);
      /** @type {View} */
      const closed = { ...UNLOADED, status: "closed" };
      this.#all.add(followed);
      followed.add(follower);
      return {
        ready: ready.promise,
        get view() {
          return isOpen() ? followed.view : closed;
        },
        get state() {
          return isOpen() ? followed.view.state : undefined;
        },
        change: followed.change.bind(followed),
        call: followed.call.bind(followed),
        query: followed.query.bind(followed),
        callEphemeral: followed.callEphemeral.bind(followed),
        on: (name, listener) => events.add(name, listener),
        older: (count) => (isOpen() ? followed.older(demand, rowsOf(count)) : Promise.resolve()),
        shrink: (count) => void (isOpen() && followed.shrink(demand, rowsOf(count))),
        wantRows: (count = PAGE_ROWS) =>
          void (isOpen() && count !== demand.rows && followed.resize(demand, checkRows(count))),
        close: () => {
          ready.resolve();
          events.clear();
          if (isOpen()) followed.remove(follower, keepFor);
          if (followed.followers.size === 0) this.#all.delete(followed);
        },
      };
    }

    /** @type {(topic: string) => View | undefined} Returns the view with which a follower begins, unless it has pending changes. */
    keptView(topic) {
      const saved = this.#kept.peek(topic);
      if (saved === undefined || this.#postman.questions.changesOf(topic) !== undefined) return undefined;
      const { version, confirmed, window } = saved;
      return {
        ...UNLOADED,
        state: confirmed,
        confirmed,
        version,
        status: "ready",
        hasOlder: window.hasOlder,
        stale: true,
      };
    }

    /** @type {(reduce: Function, demand: RowDemand, options: import("../exosphere.js").StateOptions<any> & { onEvent?: any }) => Follower} */
    #newFollower(reduce, demand, options) {
      const ready = new Deferred();
      const fail = (/** @type {any} */ error) => {
        try {
          if (options.onError === undefined) throw error;
          options.onError(error);
        } catch (again) {
          this.#postman.fail(again);
        }
        return undefined;
      };
      // Only the first node that lacks the channel is reported.
      let wasMissing = false;
      const show = (/** @type {View} */ view) => {
        if (view.status === "refused" || view.status === "closed")
          (view.error ? ready.reject : ready.resolve)(view.error);
        if (view.status === "refused" && !(wasMissing && isMissingChannel(view.error))) fail(view.error);
        if (view.status !== "loading") wasMissing = isMissingChannel(view.error);
        try {
          options.onChange?.(view);
        } catch (error) {
          fail(error);
        }
      };
      const events = new EventListeners(options);
      // The state itself is loaded again, so only listeners miss something.
      const onGap = (/** @type {import("../exosphere.js").Gap} */ gap) =>
        options.onGap === undefined ? events.isEmpty || fail(gapError(gap.topic)) : options.onGap(gap);
      return { reduce, demand, events, ready, show, fail, onGap };
    }
  }

  class FollowedState {
    view = UNLOADED;
    /** @type {Set<Follower>} */
    followers = new Set();
    /** @type {StateEnd | null} */
    #end = null;
    /** @type {Deferred | null} */
    #paging = null;
    /** The questions whose changes the copy shows. */
    #adopted = new WeakSet();
    #revision = "";
    #timer = undefined;
    /** The entries, if the state turns out to be a map. The copy then gets them as a whole, and its version stays 0. */
    #map = new MapCopy();
    #optimistic = new OptimisticState();
    /** Until when the followers that have left want the copy to be kept. */
    #keepUntil = -Infinity;
    #kept;
    #copy;
    #postman;
    #channel;
    #read;
    #stops;

    /**
     * @param {import("./postman.js").Postman} postman
     * @param {{ topic: string, kind: unknown, kept: KeptCopies }} what
     * @param {StateReader} read
     */
    constructor(postman, { topic, kind, kept }, read) {
      this.#kept = kept;
      this.#postman = postman;
      this.#read = read;
      this.topic = topic;
      this.kind = kind;
      this.#copy = this.#newCopy();
      const saved = kept.take(topic);
      if (saved !== undefined) this.#copy.restore(saved);
      this.#channel = postman.channels.subscribe(
        topic,
        /** @type {object} */ ({
          lasts: true,
          isRaw: true,
          onMessage: (/** @type {any} */ text) => this.#handleMessage(parseOrText(text)),
          onEvent: (/** @type {any} */ event, /** @type {object} */ info) => this.#emitEvent(event, info),
          onStall: (/** @type {Error} */ error) => this.#handleStall(error),
          onGap: (/** @type {object} */ gap) => this.#handleGap(gap),
          onState: (/** @type {any} */ status, /** @type {Error} */ error) => {
            if (status === "refused" || status === "closed") this.#restart({ status, error });
            else if (this.#end === null) this.#advance();
            else this.#restart(null);
          },
          // A change that is refused rejects its own promise.
          onError: (/** @type {Error} */ error) => error instanceof Refusal || this.#fail(error),
        }),
      );
      this.#stops = [
        postman.listen("onUser", () => this.#restart(null)),
        postman.listen("onOpen", () => this.#handleOpen()),
      ];
      this.#stops.push(postman.listen("onRecheck", () => this.#reload()));
      this.#stops.push(postman.listen("onOwnChange", (/** @type {string} */ of) => of === topic && this.#advance()));
    }

    get hasEnded() {
      return this.#end !== null;
    }

    /** @param {Follower} follower */
    add(follower) {
      const { view } = this;
      this.followers.add(follower);
      this.#copy.fillTo(this.#leastRows);
      if (view === UNLOADED && !this.#copy.isRestored) return;
      queueMicrotask(() => {
        if (view !== UNLOADED && this.view === view && this.followers.has(follower)) follower.show(view);
        this.#advance();
      });
    }

    /**
     * Removes a follower. The last one closes the state.
     * @param {Follower} follower
     * @param {number} keepFor
     */
    remove(follower, keepFor) {
      const kept = this.#keptRows;
      this.#keepUntil = Math.max(this.#keepUntil, now() + keepFor);
      this.followers.delete(follower);
      if (this.followers.size === 0) this.#close();
      else this.#fit(kept);
    }

    /** @type {(name: string, data?: any, options?: CallOptions) => Promise<any>} */
    async change(name, data, options) {
      const call = writeCall(name, data, options?.key);
      if (this.#end?.error) throw this.#end.error;
      const answering = this.#channel.ask(call, options);
      // Copies with other reducers show the change, too.
      this.#postman.emit("onOwnChange", this.topic);
      const answer = parseOrText(await answering) ?? null;
      await this.#map.untilShown();
      if (Number.isSafeInteger(answer?.version)) return answer;
      // The handler has changed nothing. The copy may not be loaded yet.
      return { version: this.#map.isLoaded ? (this.view.version ?? 0) : Math.max(0, this.#copy.version), data: answer };
    }

    /** @type {(name: string, data?: any, options?: CallOptions) => Promise<any>} */
    async call(name, data, options) {
      if (this.#end?.error) throw this.#end.error;
      return this.#channel.call(name, data, options);
    }

    /** @type {(name: string, data?: any, options?: import("../exosphere.js").QueryOptions) => Promise<any>} */
    async query(name, data, options) {
      if (this.#end?.error) throw this.#end.error;
      return this.#channel.query(name, data, options);
    }

    /** @type {(name: string, data?: any) => boolean} */
    callEphemeral(name, data) {
      return this.#end === null && this.#channel.callEphemeral(name, data);
    }

    /** @type {(demand: RowDemand, rows: number) => Promise<void>} */
    older(demand, rows) {
      const { window, confirmed, room } = this.#copy;
      if (window.hasOlder && room === 0) return refusal(new RangeError(`a window has at most ${WINDOW_ROWS} rows`));
      if (window.cursor === undefined) return Promise.resolve();
      const { promise } = (this.#paging ??= new Deferred());
      demand.beginPage(confirmed.length + rows);
      this.#copy.fillTo(this.#leastRows);
      this.#copy.pageBack(rows);
      this.#advance();
      return promise;
    }

    /** @type {(demand: RowDemand, rows: number) => void} */
    shrink(demand, rows) {
      demand.shrink(rows);
      this.#fit(Infinity);
    }

    /** @type {(demand: RowDemand, rows: number) => void} */
    resize(demand, rows) {
      const kept = this.#keptRows;
      demand.resize(rows);
      this.#fit(kept);
    }

    /**
     * Fits the window to its followers. Drops rows only if they want fewer than `before`.
     * @param {number} before
     */
    #fit(before) {
      const kept = this.#keptRows;
      if (kept < before) this.#copy.shrink(kept);
      this.#copy.fillTo(this.#leastRows);
      this.#advance();
    }

    get #keptRows() {
      return Math.max(1, ...[...this.followers].map(({ demand }) => demand.rowsToKeep(this.#copy)));
    }

    get #leastRows() {
      return Math.max(1, ...[...this.followers].map(({ demand }) => demand.minRows));
    }

    #close() {
      for (const stop of this.#stops) stop();
      this.#kept.keep(this.topic, this.#copy.save(), this.#keepUntil);
      this.#channel.unsubscribe();
      this.#restart({ status: "closed", error: null });
    }

    #newCopy() {
      return new StateCopy((state, change) => {
        const [{ reduce }] = this.followers;
        try {
          return reduce(state, change, { pending: false });
        } catch (error) {
          this.#reportReducerError(error);
          throw error;
        }
      }, this.#leastRows);
    }

    /** Retries after a reconnect. The node or the credential may have changed, so a load that was refused may work now. */
    #handleOpen() {
      this.#copy.handleOpen();
      if (this.#end !== null && this.#channel.state === "subscribed") this.#restart(null);
      else this.#advance();
    }

    /**
     * Discards the copy. Loads it again, unless `end` says why the state has ended.
     * @param {StateEnd | null} end
     */
    #restart(end) {
      this.#end = end;
      for (const { demand } of this.followers) demand.shrink(demand.rows);
      this.#copy = this.#newCopy();
      this.#map.release();
      this.#map = new MapCopy();
      this.#optimistic = new OptimisticState();
      this.#adopted = new WeakSet();
      this.#endPaging(end?.error ?? new ConnectionError("the state is closed, or the client is another user now"));
      this.#show({ ...UNLOADED, ...end });
      this.#advance();
    }

    /**
     * Applies a change or a version. The version of a map is its checksum. Ignores other messages, which are for other listeners.
     * @param {any} message
     */
    #handleMessage(message) {
      if (this.#end !== null) return;
      if (Number.isSafeInteger(message?.version)) {
        if (message.reset === true) this.#map.handleGap();
        if (!this.#map.isLoaded) this.#copy.handleMessage(message);
        else if (message.reset === true) this.#copy.reload();
        else if (!this.#copy.isLoading && !this.#map.tryConfirm(message.version)) this.#reload();
      } else if (!this.#map.tryHandleEvent(message)) return;
      this.#advance();
    }

    /** Plans a load of the whole state, which replaces the writes that a table holds back. */
    #reload() {
      this.#map.handleGap();
      this.#copy.reload();
    }

    /** @type {(event: import("./events.js").NamedEvent, info: object) => Promise<unknown> | undefined} */
    #emitEvent(event, info) {
      if (this.#end !== null) return undefined;
      return allOf([...this.followers].map(({ events, fail }) => events.emit(event, info, fail)));
    }

    /**
     * Reloads the state after a gap, and calls `onGap`. Event listeners do not get the missed changes.
     * @param {object} gap
     */
    #handleGap(gap) {
      if (this.#end !== null) return;
      this.#map.handleGap();
      if (this.#map.isLoaded) this.#copy.reload();
      else this.#copy.handleGap();
      this.#advance();
      for (const { onGap, fail } of [...this.followers]) callEach([onGap], [gap], fail);
    }

    /**
     * Reports that the guard keeps failing. The first load clears the error.
     * @param {Error} error
     */
    #handleStall(error) {
      if (this.view.status === "loading") this.#show({ ...this.view, error });
      this.#fail(error);
    }

    /** Shows the page's unanswered changes, also those of an earlier page load or of a state that was closed. */
    #adoptChanges() {
      const changes = this.#postman.questions.changesOf(this.topic);
      for (const question of changes?.trailing((question) => !this.#adopted.has(question)) ?? []) {
        this.#adopted.add(question);
        const settle = this.#copy.addOwnChange(parseJson(question.change.text));
        const answered = async (/** @type {any} */ answer) => {
          // A change of the page must give way to what it has written, without a moment in between.
          const showing = this.#map.untilShown();
          if (showing !== undefined) await showing;
          settle(Number.isSafeInteger(answer?.version) ? answer.version : -1);
          this.#advance();
        };
        question.answer.promise.then((/** @type {any} */ text) => answered(parseOrText(text)), answered);
      }
    }

    /** Applies the due changes, starts a due load, renders the view, and plans the next call. */
    #advance() {
      const copy = this.#copy;
      clearTimeout(this.#timer);
      if (this.#end !== null) return;
      this.#adoptChanges();
      const entriesAt = this.#showEntries();
      const arrivalAt = Math.min(copy.advance(), entriesAt);
      const viewAt = this.#optimistic.update(copy, (state, pending) => this.#applyPending(state, pending));
      const loadAt = (this.#canLoad ? copy.loadAt : undefined) ?? Infinity;
      const next = Math.min(loadAt, arrivalAt, viewAt);
      if (next !== Infinity)
        this.#timer = setTimeout(
          () => (next === loadAt ? this.#load(copy) : this.#advance()),
          Math.max(0, Math.ceil(next - now())),
        );
      if (copy.wantedRows === 0) this.#endPaging();
      if (loadAt <= now() && copy.version >= 0) this.#load(copy);
      else this.#render(copy);
      if (this.view.status === "ready" && !this.#isFilling) for (const { ready } of this.followers) ready.resolve();
    }

    /** @returns {number} Passes the changed entries of a map to the copy, or returns when they are due. */
    #showEntries() {
      const dueAt = this.#map.stateDueAt;
      if (dueAt > now()) return dueAt;
      this.#copy.handleEntries(this.#map.takeState());
      return Infinity;
    }

    /** True while the rows that a follower lacks can be expected soon. */
    get #isFilling() {
      return this.#copy.missingRows > 0 && this.#copy.failures === 0 && this.#canLoad;
    }

    /** True once the node has accepted the channel. An earlier load would miss what is published in between. */
    get #canLoad() {
      return this.#postman.isOpen && this.#channel.state === "subscribed";
    }

    /** @param {StateCopy} copy */
    #render({ failures, room, isPagingRefused, isRestored }) {
      const { state, confirmed } = this.#optimistic;
      let { version } = this.#optimistic;
      const hasOlder = room > 0 && !isPagingRefused;
      const revision = `${this.#optimistic.revision} ${failures} ${hasOlder} ${isRestored}`;
      if (version < 0 || (revision === this.#revision && confirmed === this.view.confirmed)) return;
      this.#revision = revision;
      // A map has no version of its own, so this counts its confirmed states.
      if (this.#map.isLoaded) version = (this.view.version ?? -1) + Number(confirmed !== this.view.confirmed);
      const error = failures > 0 ? this.view.error : null;
      this.#show({ state, confirmed, version, status: "ready", error, hasOlder, ...(isRestored && { stale: true }) });
    }

    /** @type {(state: any, pending: import("./state/own-changes.js").OwnChange) => any} */
    #applyPending(state, pending) {
      const [{ reduce }] = this.followers;
      try {
        return reduce(state, pending.change, { pending: true });
      } catch (error) {
        // A change that has fitted at first may not fit a later state. The handler decides.
        if (!pending.wasTried) this.#reportReducerError(error);
        return state;
      } finally {
        pending.wasTried = true;
      }
    }

    /** @param {StateCopy} copy */
    async #load(copy) {
      if (!this.#canLoad) return this.#advance();
      const map = this.#map;
      const load = copy.beginLoad();
      if (map.isLoaded) load.known = "none";
      const request = { ...load, ...this.#postman.channels.receivedIn(this.topic) };
      map.beginLoad();
      this.#advance();
      try {
        const loaded = await this.#read(this.topic, request);
        map.handleLoaded(loaded);
        copy.handleLoaded(map.isLoaded ? { ...loaded, version: 0, state: map.takeState() } : loaded);
      } catch (error) {
        if (copy !== this.#copy) return undefined;
        // The client's own node has the channel, but a balancer may give a load to an older one.
        const isRefused = error instanceof Refusal && !error.temporary && !isMissingChannel(error);
        if (isRefused && !load.isPage) return this.#restart({ status: "refused", error });
        // A single timeout has already taken longer than several other failures.
        const isLasting = copy.handleFailure(error.waitMs ?? 0).isLasting || isRefused || error.isTimeout;
        if (isLasting && load.isPage && (isRefused || this.#paging !== null)) {
          Object.assign(copy, { wantedRows: 0, failures: 0, isPagingRefused: isRefused });
          this.#endPaging(error);
        } else if (isLasting && this.view.error === null) {
          this.#show({ ...this.view, error });
          this.#fail(error);
        }
      }
      return this.#advance();
    }

    /** @param {Error} [error] */
    #endPaging(error) {
      for (const { demand } of this.followers) demand.endPage(this.#copy.window.start);
      if (error === undefined) this.#paging?.resolve();
      else this.#paging?.reject(error);
      this.#paging = null;
    }

    /** @param {View} view */
    #show(view) {
      this.view = view;
      // A callback may cause a newer view. All followers have then received that one, and must not get this one.
      for (const follower of this.followers) if (this.view === view) follower.show(view);
    }

    /** @param {any} error */
    #reportReducerError(error) {
      if (!(error instanceof MissingReducer)) queueMicrotask(() => this.#fail(error));
    }

    /** @param {any} error */
    #fail(error) {
      for (const follower of this.followers) follower.fail(error);
    }
  }

  // The reducers of a shared state, by the name of their call or event.

  /** No reducer fits a change, so a load must bring it. That is no error of the application. */
  class MissingReducer extends Error {}

  /**
   * Returns one function that applies any change.
   * @param {any} reducers What the application has passed to `follow`.
   * @returns {import("../../exosphere.js").Reducer<any, any>}
   */
  function reducerOf(reducers) {
    const table = reducers || {};
    checkTable(table);
    return (state, change, info) => {
      // Otherwise an event named "toString" would have a reducer.
      const event = formsOf(change)
        .reverse()
        .find(({ name }) => Object.keys(table).includes(name));
      if (event === undefined) throw new MissingReducer();
      return table[event.name](state, event.data, info);
    };
  }

  /** @param {any} table */
  function checkTable(table) {
    const hasFunctions =
      isObject(table) && !Array.isArray(table) && Object.values(table).every((reduce) => typeof reduce === "function");
    if (!hasFunctions || "onChange" in table || "onError" in table) {
      throw new TypeError("`follow` needs reducers, such as { added: (state, data) => ... }, and then its options");
    }
  }

  // One user's copy of a shared state: applies its changes in the order of their versions, and decides what to load when.
  // `client/state/follower.rs` has the same rules.
  //
  // A change or a load may contain one of the page's own changes, which is shown already. Only the handler's answer says
  // so. So whatever arrives waits briefly for the answers to the changes that were made before.

  // How long an incoming change waits for answers. A load waits until they have come, and so does a change that equals one of the page's own.
  const OWN_ANSWER_MS = 1000;
  // How long the client waits for a missing change, for further deletions, for further resets, and at most after a failed
  // load. Each client waits up to twice that.
  const MISSING_CHANGE_MS = 500;
  const REFILL_MS = 500;
  const RESET_MS = 50;
  const LONGEST_RELOAD_MS = 5000;
  // How long an answer may be ahead of its change, once the channel has been late. On a congested connection, answers
  // overtake changes, and each load would add to the congestion.
  const LATE_CHANGE_MS = 10_000;
  // How many changes wait for a missing one. Beyond that, a load brings them.
  const AHEAD_LIMIT = 10_000;
  // How many of the latest changes are remembered, to recognize one that comes again.
  const RECENT_CHANGES_LIMIT = 64;
  /** The most rows of a window. Beyond that, the oldest ones leave it. */
  const WINDOW_ROWS = 5000;

  /**
   * @typedef {{ version: number, state?: any, cursor?: string, start?: number, orders?: Record<string, string>, floor?: string }} Loaded The result of a load. `state` is missing if the client already had this version. Only a map or a table has `orders`, and only a table has `floor`.
   * @typedef {{ version: number, confirmed: any, window: RowWindow, isVersioned: boolean }} SavedCopy
   * @typedef {object} Load
   * @property {number | "none"} known The version for which the node may leave the state out.
   * @property {string} rows
   * @property {boolean} isPage True for an older page.
   * @property {number} count How many rows an older page is to bring.
   * @property {number} version The copy's version when the load began.
   * @property {number} highestVersion The highest known version when the load began.
   * @property {number} start The window's start when the load began.
   */

  /** Notices that a version is used a second time, because the state was restored or made again. */
  class VersionReuseDetector {
    /** Changes above this version may come after a load that contains them. The next load replaces Infinity. */
    floor = Infinity;
    /** @type {Map<number, string>} */
    #recent = new Map();

    /**
     * Records a change. Returns true if its version was already used for another change.
     * @type {(version: number, text: string, has: number) => boolean}
     */
    isReused(version, text, has) {
      const before = this.#recent.get(version);
      const isOther = before === undefined ? version <= Math.min(has, this.floor) : before !== text;
      if (isOther) {
        this.#recent.clear();
        this.floor = version;
      }
      if (this.#recent.set(version, text).size > RECENT_CHANGES_LIMIT) {
        const [oldest] = this.#recent.keys();
        this.#recent.delete(oldest);
        this.floor = Math.max(this.floor, oldest);
      }
      return isOther;
    }
  }

  class StateCopy {
    /** -1 until the first load. */
    version = -1;
    confirmed = undefined;
    window = new RowWindow();
    /** How many older rows are asked for. */
    wantedRows = 0;
    /** True if the node has refused the last older page of this connection. */
    isPagingRefused = false;
    /** True from `restore` until the first load. */
    isRestored = false;
    failures = 0;
    /** @type {number | undefined} When the next load begins. */
    loadAt = 0;
    own = new OwnChanges();
    /** The highest version that the client knows to exist. */
    #highestVersion = -1;
    /** The highest version that the last load for missing changes was to bring. */
    #overdueVersion = -1;
    /** True once a change has arrived that the copy had taken for lost. */
    #hasBeenLate = false;
    /** @type {"none" | "gap" | "reset"} Why the copy needs a load, until that begins. After a reset, no change fits the state. */
    #staleness = "reset";
    /** @type {Load | null} */
    #load = null;
    /** @type {Loaded & { count: number } | null} An older page, until the copy has reached its version. */
    #page = null;
    /** @type {number | undefined} When the rows that the window lacks are loaded. */
    #fillAt = undefined;
    #reuseDetector = new VersionReuseDetector();
    /** @type {Map<number, any>} The changes that wait for an earlier version, by their versions. */
    #ahead = new Map();
    /** @type {{ accept: () => void, until: number, lastOwn?: import("./own-changes.js").OwnChange, entries: number }[]} The messages and loads that wait for the answers to the page's own changes. */
    #arrivals = [];
    /** How many states of a map have arrived, and how many of them `confirmed` has had. */
    #entries = { arrived: 0, accepted: 0 };
    #apply;
    #rows;

    /**
     * @param {(state: any, change: any) => any} apply If it throws, a load brings the change.
     * @param {number} rows How many rows the window of a list has at least.
     */
    constructor(apply, rows) {
      this.#apply = apply;
      this.#rows = rows;
    }

    /** How many older rows the window can take. */
    get room() {
      return this.window.hasOlder ? WINDOW_ROWS - this.confirmed.length : 0;
    }

    get isLoading() {
      return this.#load !== null;
    }

    /** How many rows the window lacks that a load can bring. */
    get missingRows() {
      return this.window.hasOlder && !this.isPagingRefused ? Math.max(0, this.#rows - this.confirmed.length) : 0;
    }

    /** @returns {SavedCopy | undefined} What a later copy can show until its first load. */
    save() {
      const { version, confirmed, window } = this;
      // As after a gap, a list is loaded in any case. The version of a map is always 0.
      const isVersioned = version > 0 && window.cursor === undefined && !this.#isHeld;
      return version < 0 ? undefined : { version, confirmed, window, isVersioned };
    }

    /** @param {SavedCopy} saved */
    restore({ isVersioned, ...saved }) {
      Object.assign(this, saved, { isRestored: true });
      if (isVersioned) this.#staleness = "gap";
    }

    /**
     * Sets how many rows the window has at least.
     * @param {number} rows
     */
    fillTo(rows) {
      if (rows > this.#rows) this.#loadRowsNow();
      this.#rows = rows;
    }

    /**
     * Asks for this many older rows.
     * @param {number} rows
     */
    pageBack(rows) {
      this.wantedRows = Math.max(this.wantedRows, rows);
      this.#loadRowsNow();
    }

    /**
     * Shows a change of the page. Returns a function that takes the version in its answer, or -1 for none.
     * @type {(change: any) => (version: number) => void}
     */
    addOwnChange(change) {
      const before = this.version;
      const own = this.own.add(change);
      return (version) => {
        const expectedBy = this.#hasBeenLate ? now() + LATE_CHANGE_MS : undefined;
        this.own.handleAnswer(own, { version, entriesBefore: this.#entries.arrived, expectedBy });
        if (!this.#hasBeenLate) this.#highestVersion = Math.max(this.#highestVersion, version);
        if (version >= 0 && version < before) this.#reset();
      };
    }

    /** @param {{ version: number, change?: any, reset?: boolean }} message */
    handleMessage({ version, change, reset }) {
      const text = writeJson(change);
      if (change !== undefined && version <= this.#overdueVersion) this.#hasBeenLate = true;
      this.#queueArrival(this.own.hasText(text) ? Infinity : OWN_ANSWER_MS, () => {
        this.#highestVersion = Math.max(this.#highestVersion, version);
        if (reset === true) {
          this.#reuseDetector = new VersionReuseDetector();
          this.#reset();
        } else if (change === undefined) {
          this.#reuseDetector.floor = Math.max(this.#reuseDetector.floor, version);
          if (version < this.version) this.#markGap();
        } else {
          if (this.#reuseDetector.isReused(version, text, this.version)) this.#reset();
          if ((version > this.version || this.#isHeld) && this.#ahead.size < AHEAD_LIMIT)
            this.#ahead.set(version, change);
        }
      });
    }

    /** @param {Record<string, any>} entries The new state of a map, which has no versions. */
    handleEntries(entries) {
      this.#entries.arrived += 1;
      this.#queueArrival(OWN_ANSWER_MS, () => {
        this.confirmed = entries;
        this.#entries.accepted += 1;
      });
    }

    handleGap() {
      this.#queueArrival(0, () => {
        this.#reuseDetector = new VersionReuseDetector();
        // A list may have been made again, up to the same version. Its window is small enough to load in any case.
        if (this.window.cursor === undefined) this.#markGap();
        else this.#reset();
      });
    }

    /** Loads the whole state again, whatever its version is. The user may see it differently now, or a map may be stale. */
    reload() {
      this.#queueArrival(0, () => this.#reset());
    }

    /** Retries a failed load soon, because a new connection may have another node or credential. */
    handleOpen() {
      this.isPagingRefused = false;
      if (this.failures > 0) this.loadAt = now() + MISSING_CHANGE_MS * Math.random();
    }

    /**
     * Begins a load. The caller must then call `handleLoaded` or `handleFailure`.
     * @returns {Load}
     */
    beginLoad() {
      const {
        version,
        window: { start },
      } = this;
      const isPage = !this.#isStale;
      const count = Math.max(this.wantedRows, this.missingRows);
      const rows = isPage
        ? `,${previousCursor(start)},${count}`
        : `${this.window.hasOlder ? start : ""},,${version < 0 ? this.#rows : WINDOW_ROWS}`;
      this.#load = {
        known: isPage || this.#staleness === "reset" ? "none" : version,
        rows,
        isPage,
        count,
        version,
        highestVersion: this.#highestVersion,
        start,
      };
      if (!isPage) this.#overdueVersion = this.#staleness === "none" ? this.#highestVersion : -1;
      this.#fillAt = undefined;
      this.#staleness = "none";
      return this.#load;
    }

    /** @param {Loaded} loaded */
    handleLoaded(loaded) {
      this.#queueArrival(Infinity, () => {
        const load = this.#load;
        this.#load = null;
        this.failures = 0;
        if (!load.isPage) this.#acceptState(loaded, load);
        else if (loaded.version < this.version || loaded.cursor !== this.window.cursor) this.#reset();
        else if (load.start === this.window.start) {
          this.#page = { ...loaded, count: load.count };
          this.#highestVersion = Math.max(this.#highestVersion, loaded.version);
        }
      });
    }

    /**
     * Plans a retry of a failed load. The first few failures are not lasting, because a node may just have died or be
     * busy, unless it asks for a long wait.
     * @type {(waitMs: number) => { isLasting: boolean }}
     */
    handleFailure(waitMs) {
      const { isPage, known } = this.#load;
      const backoffMs = Math.min(LONGEST_RELOAD_MS, 100 * 2 ** this.failures++);
      this.#load = null;
      if (!isPage && this.#staleness !== "reset") this.#staleness = known === "none" ? "reset" : "gap";
      this.loadAt = now() + Math.max(waitMs, backoffMs) * (1 + Math.random());
      return { isLasting: backoffMs > MISSING_CHANGE_MS || waitMs > LONGEST_RELOAD_MS };
    }

    /**
     * Keeps only this many of the newest rows, and cancels the request for older ones.
     * @param {number} rows
     */
    shrink(rows) {
      this.confirmed = this.window.trim(this.confirmed, rows);
      this.#page = null;
      this.wantedRows = 0;
    }

    /**
     * Applies the arrivals and changes that are due, and plans the next load. Returns when the next arrival or late change is due.
     * @returns {number}
     */
    advance() {
      const arrivals = this.#arrivals;
      this.#applyAhead();
      for (let clear = this.#countClearArrivals(); clear > 0 || arrivals[0]?.until <= now(); clear--) {
        arrivals.shift().accept();
        this.#applyAhead();
      }
      // The page's overdue changes count as missing.
      this.#highestVersion = Math.max(this.#highestVersion, this.own.takeOverdue());
      this.own.settle({ version: this.version, highestVersion: this.#highestVersion, entries: this.#entries.accepted });
      this.wantedRows = Math.min(this.wantedRows, this.room);
      this.#planLoad();
      return Math.min(this.own.dueAt, arrivals[0]?.until ?? Infinity);
    }

    /**
     * Returns how many arrivals lead to a state of which it is clear which of the page's changes it contains. What a change
     * has written to a map is in some state before its answer, so only the last of those is sure to have it.
     * @returns {number}
     */
    #countClearArrivals() {
      let clear = 0;
      for (const [at, { lastOwn, entries }] of this.#arrivals.entries()) {
        const needed = lastOwn?.entriesNeeded ?? 0;
        if (needed === Infinity) break;
        if (needed <= entries) clear = at + 1;
      }
      return clear;
    }

    #planLoad() {
      const after = (/** @type {number} */ ms) => now() + ms * (1 + Math.random());
      // All followers of a list see a deletion at once, so each waits for a random time.
      this.#fillAt = this.missingRows > 0 ? (this.#fillAt ?? after(REFILL_MS)) : undefined;
      if (this.#load !== null) this.loadAt = undefined;
      else if (this.#isStale) this.loadAt ??= after(this.#staleness === "reset" ? RESET_MS : MISSING_CHANGE_MS);
      else if (this.wantedRows > 0) this.loadAt ??= now();
      else this.loadAt = this.missingRows > 0 ? (this.loadAt ?? this.#fillAt) : undefined;
    }

    /** Loads older rows without waiting for further deletions, because a follower waits for them. */
    #loadRowsNow() {
      this.#fillAt = now();
      if (!this.#isStale && this.failures === 0) this.loadAt = undefined;
    }

    /** True while changes must wait: for a state that they fit, or for an older page, which must join the window at its own version. */
    get #isHeld() {
      return this.#staleness === "reset" || this.#load?.known === "none";
    }

    get #isStale() {
      return this.#staleness !== "none" || this.#highestVersion > this.version;
    }

    /** @type {(waitMs: number, accept: () => void) => void} */
    #queueArrival(waitMs, accept) {
      this.#arrivals.push({ accept, until: now() + waitMs, lastOwn: this.own.newest, entries: this.#entries.arrived });
    }

    #markGap() {
      if (this.#staleness === "none") this.#staleness = "gap";
    }

    #reset() {
      // A load that waits for a missing change need not wait any longer.
      if (this.#staleness !== "reset" && this.failures === 0) this.loadAt = undefined;
      this.#staleness = "reset";
      this.#ahead.clear();
    }

    /** @type {(loaded: Loaded, load: Load) => void} */
    #acceptState(loaded, load) {
      const hasGoneBack = loaded.version < load.version;
      this.isRestored = false;
      if (hasGoneBack) this.#reuseDetector = new VersionReuseDetector();
      if ("state" in loaded && (load.known === "none" || hasGoneBack || loaded.version > this.version)) {
        this.confirmed = this.window.replace(this.confirmed, loaded, load.start);
        this.version = loaded.version;
        this.#page = null;
        this.#fillAt = now();
      }
      if (this.#reuseDetector.floor === Infinity) this.#reuseDetector.floor = this.version;
      this.#applyAhead();
      // The load contains all that was committed before it began, so a higher version that was known then was wrong.
      // What a map has sent meanwhile was a checksum.
      if (this.#highestVersion === load.highestVersion || "orders" in loaded) this.#highestVersion = this.version;
      for (const ahead of this.#ahead.keys())
        if (ahead <= this.version || ahead > this.#highestVersion) this.#ahead.delete(ahead);
    }

    #applyAhead() {
      while (!this.#isHeld) {
        if (this.#page?.version === this.version) {
          this.confirmed = this.window.trim(this.window.prepend(this.confirmed, this.#page), WINDOW_ROWS);
          this.wantedRows = Math.max(0, this.wantedRows - this.#page.count);
          this.isPagingRefused = false;
          this.#page = null;
        }
        if (!this.#ahead.has(this.version + 1)) break;
        const change = this.#ahead.get(this.version + 1);
        const { start } = this.window;
        this.#ahead.delete(this.version + 1);
        try {
          this.confirmed = this.window.trim(this.#apply(this.confirmed, change), WINDOW_ROWS);
        } catch {
          break;
        }
        this.version += 1;
        if (start !== this.window.start) this.#page = null;
        if (this.#staleness === "none" && this.failures === 0) this.loadAt = undefined;
      }
    }
  }

  /** The window of a long list: all rows from one cursor to the newest row. Any other state passes through unchanged. */
  class RowWindow {
    /** @type {string | undefined} The field that orders the rows, if the state is a list. */
    cursor = undefined;
    /** The lowest cursor that belongs to the window. */
    start = -Infinity;

    get hasOlder() {
      return this.start > -Infinity;
    }

    /** @type {(rows: any, most: number) => any} Returns the newest rows that belong to the window. */
    trim(rows, most) {
      if (this.cursor === undefined) return rows;
      if (rows.length > most) this.start = laterCursor(this.start, rows[rows.length - most][this.cursor]);
      const kept = rows.filter((/** @type {any} */ row) => !(row[this.cursor] < this.start));
      return kept.length === rows.length ? rows : kept;
    }

    /** @type {(rows: any[], page: Loaded) => any[]} */
    prepend(rows, { state, start = -Infinity }) {
      this.start = start;
      return [...state, ...rows];
    }

    /**
     * Returns a loaded state. Rows that have not changed stay the same objects, so that a page need not draw them again.
     * @param {any} before
     * @param {Loaded} loaded
     * @param {number} asked The start when the load began. The window may have shrunk since.
     */
    replace(before, { state, cursor, start = -Infinity }, asked) {
      const old = new Map(
        this.cursor === undefined ? [] : before.map((/** @type {any} */ row) => [row[this.cursor], row]),
      );
      this.start = asked === this.start || cursor === undefined ? start : laterCursor(start, this.start);
      this.cursor = cursor;
      if (cursor === undefined) return state;
      return this.trim(
        state.map((/** @type {any} */ row) => (isSameJson(row, old.get(row[cursor])) ? old.get(row[cursor]) : row)),
        WINDOW_ROWS,
      );
    }
  }

  /** @type {(one: any, other: any) => any} A cursor beyond 2^53 is a `BigInt`, which `Math.max` does not take. */
  function laterCursor(one, other) {
    return one > other ? one : other;
  }

  /** @type {(cursor: number | bigint) => number | bigint} */
  function previousCursor(cursor) {
    return typeof cursor === "bigint" ? cursor - BigInt(1) : cursor - 1;
  }

  /** The rows of a list that one follower wants. The window has those of all its followers. */
  class RowDemand {
    #isPaging = false;
    /** The size of a page, and how many rows the follower wants at first. */
    #rows = 0;
    /** How many of the newest rows it wants. */
    #newest = 0;
    /** The cursor to which the follower has paged back. With a count, new rows would push out those that the user is reading. */
    #from = Infinity;

    /** @param {number} rows */
    constructor(rows) {
      this.resize(rows);
    }

    get rows() {
      return this.#rows;
    }

    /** The number of rows below which the window is filled again. */
    get minRows() {
      return Math.min(this.#rows, this.#newest);
    }

    /** @param {number} rows */
    resize(rows) {
      this.#rows = rows;
      this.#newest = rows;
    }

    /** @param {number} total How many rows the window will have. */
    beginPage(total) {
      this.#isPaging = true;
      this.#newest = Math.max(this.#newest, Math.min(this.#rows, total));
    }

    /**
     * Ends paging, and keeps the rows from the window's new `start`.
     * @param {number} start
     */
    endPage(start) {
      if (this.#isPaging) this.#from = start;
      this.#isPaging = false;
    }

    /** @param {number} rows */
    shrink(rows) {
      this.#isPaging = false;
      this.#newest = rows;
      this.#from = Infinity;
    }

    /** @type {(copy: StateCopy) => number} Returns how many of the newest rows must stay. */
    rowsToKeep({ confirmed, window: { cursor } }) {
      if (this.#isPaging) return Infinity;
      const paged = cursor === undefined ? [] : confirmed.filter((/** @type {any} */ row) => row[cursor] >= this.#from);
      return Math.max(this.#newest, paged.length);
    }
  }

  /** @type {(rows: number) => number} */
  function checkRows(rows) {
    if (!Number.isInteger(rows) || rows < 1 || rows > WINDOW_ROWS)
      throw new RangeError(`a window has 1 to ${WINDOW_ROWS} rows`);
    return rows;
  }

  /** @type {(loaded: any, shown: any) => boolean} Returns true if two values are equal, except for a `pending: false` that a reducer has added. */
  function isSameJson(loaded, shown) {
    if (!isObject(loaded) || !isObject(shown)) return loaded === shown;
    if (Array.isArray(loaded) !== Array.isArray(shown) || (Array.isArray(loaded) && loaded.length !== shown.length))
      return false;
    return Object.keys({ ...loaded, ...shown }).every(
      (key) => isSameJson(loaded[key], shown[key]) || (key === "pending" && !(key in loaded) && !shown[key]),
    );
  }

  // The option `keepFor`: the copies of states that have outlived their followers.

  class KeptCopies {
    /** @type {Map<string, { saved: import("./copy.js").SavedCopy, until: number }>} */
    #byTopic = new Map();

    /** @param {import("../postman.js").Postman} postman */
    constructor(postman) {
      // The user may no longer be allowed to see them.
      for (const event of ["onUser", "onRecheck"]) postman.listen(event, () => this.#byTopic.clear());
    }

    /** @type {(topic: string, saved: import("./copy.js").SavedCopy | undefined, until: number) => void} */
    keep(topic, saved, until) {
      if (saved !== undefined) this.#byTopic.set(topic, { saved, until });
      this.#dropExpired();
    }

    /** @type {(topic: string) => import("./copy.js").SavedCopy | undefined} */
    take(topic) {
      const saved = this.peek(topic);
      this.#byTopic.delete(topic);
      return saved;
    }

    /** @type {(topic: string) => import("./copy.js").SavedCopy | undefined} */
    peek(topic) {
      this.#dropExpired();
      return this.#byTopic.get(topic)?.saved;
    }

    #dropExpired() {
      for (const [topic, { until }] of this.#byTopic) if (until <= now()) this.#byTopic.delete(topic);
    }
  }

  /** @type {(ms: number) => number} */
  function checkKeepFor(ms) {
    if (typeof ms !== "number" || !(ms >= 0)) throw new RangeError("`keepFor` must be a number of milliseconds");
    return ms;
  }

  // One user's copy of a map. `client/state/map_copy.rs` has the same rules.
  //
  // Of each key, the write with the highest order wins, in whatever order events and loads arrive. A load contains all
  // that the client had received when it began, so it replaces those writes.
  //
  // A table is followed in the same way, with two more rules. The writes of a transaction are merged together. And a load
  // contains all writes up to its floor, so those are ignored.

  // The least time between two states, for each key. A state is a whole copy, so a large one comes less often.
  const PAUSE_PER_KEY_MS = 0.01;
  // So many new keys of one state are put into their places one by one. For more, it is faster to sort all.
  const FEW_KEYS = 64;

  /** @typedef {{ key: string, order: string, value?: any, isRecent: boolean }} MapWrite A removal has no value. A recent write has arrived since the last load began. */

  class MapCopy {
    /** False until a load has shown that the state is a map. */
    isLoaded = false;
    /** @type {Map<string, MapWrite>} The entries, and the removals since the last checksum. */
    #writes = new Map();
    /** @type {MapWrite[]} The same writes. They are in the order of their keys, unless `#inserted` is beyond `FEW_KEYS`. */
    #sorted = [];
    /** How many new keys since the last state did not belong at the end. */
    #inserted = 0;
    /** @type {MapWrite[]} The writes that wait for the last one of their transaction. */
    #held = [];
    /** The order up to which the latest load contains all writes. It is empty unless that load was of a table. */
    #floor = "";
    /**
     * How far a table has recovered from a gap. The writes after a gap may be only the end of a transaction. So they are
     * dropped until a load begins, and not shown until it ends.
     * @type {"whole" | "awaitsLoad" | "loading"}
     */
    #recovery = "whole";
    #isChanged = false;
    #pausedUntil = 0;
    /** @type {Deferred | null} */
    #showing = null;

    /** When the changed entries are due to be shown. */
    get stateDueAt() {
      return this.isLoaded && this.#isChanged && this.#recovery === "whole" ? this.#pausedUntil : Infinity;
    }

    /** @returns {Promise<void> | undefined} Resolves once the entries that have changed so far are shown. */
    untilShown() {
      return this.stateDueAt === Infinity ? undefined : (this.#showing ??= new Deferred()).promise;
    }

    /** Lets those go on who wait for changed entries. */
    release() {
      this.#showing?.resolve();
      this.#showing = null;
    }

    /** @type {(message: unknown) => boolean} Returns false unless the message is a write or a removal. */
    tryHandleEvent(message) {
      const { name, data } = eventOf(message) ?? {};
      if (!["map:set", "map:remove"].includes(name) || typeof data?.order !== "string") return false;
      if (this.#recovery === "awaitsLoad" || data.order <= this.#floor) return true;
      const write = { key: data.key, order: data.order, value: data.value, isRecent: true };
      if (data.more === true) this.#held.push(write);
      else this.#endTransaction(write);
      return true;
    }

    /** Drops the held writes after a gap or a reset. A load must follow, and a table shows nothing new until then. */
    handleGap() {
      const mayBeTable = !this.isLoaded || this.#floor !== "" || this.#held.length > 0 || this.#recovery === "loading";
      this.#held = [];
      if (!mayBeTable) return;
      this.#recovery = "awaitsLoad";
      this.release();
    }

    beginLoad() {
      if (this.#recovery === "awaitsLoad") this.#recovery = "loading";
      for (const write of this.#writes.values()) write.isRecent = false;
    }

    /** @param {import("./copy.js").Loaded} loaded A deploy may have turned the state into a map, or back. */
    handleLoaded({ state, orders, floor = "" }) {
      const before = this.#writes;
      if (state === undefined) return;
      this.isLoaded = orders !== undefined;
      if (this.#recovery === "loading") this.#recovery = "whole";
      this.#floor = floor;
      this.#held = this.#held.filter(({ order }) => order > floor);
      this.release();
      this.#writes = new Map();
      this.#sorted = [];
      for (const key in orders) {
        const order = orders[key];
        const known = before.get(key);
        // A value that has not changed stays the same object, so that a page need not draw it again.
        this.#add({ key, order, value: known?.order === order ? known.value : state[key], isRecent: false });
      }
      for (const write of before.values()) if (write.isRecent && write.order > floor) this.#merge(write);
    }

    /**
     * Returns false if the entries lack the node's checksum. If they have it, forgets the removals. Ignores a checksum
     * that arrives within a transaction.
     * @type {(checksum: number) => boolean}
     */
    tryConfirm(checksum) {
      if (this.#held.length > 0) return true;
      let own = 0;
      for (const { order, value } of this.#writes.values()) if (value !== undefined) own ^= hashOfOrder(order);
      if (own >>> 0 !== checksum) return false;
      for (const [key, { value }] of this.#writes) if (value === undefined) this.#writes.delete(key);
      this.#sorted = this.#sorted.filter(({ value }) => value !== undefined);
      return true;
    }

    /** @returns {Record<string, any>} The entries in the order of their keys. They count as shown now. */
    takeState() {
      if (this.#inserted > FEW_KEYS) this.#sorted.sort((one, other) => (one.key < other.key ? -1 : 1));
      this.#inserted = 0;
      this.#isChanged = false;
      this.release();
      this.#pausedUntil = now() + Math.floor(PAUSE_PER_KEY_MS * this.#sorted.length);
      // An object without a prototype fills faster, and takes the key "__proto__" like any other.
      const state = Object.create(null);
      for (const { key, value } of this.#sorted) if (value !== undefined) state[key] = value;
      return Object.setPrototypeOf(state, Object.prototype);
    }

    /** @param {MapWrite} last Merges the held writes and the last one. */
    #endTransaction(last) {
      // After a reconnect, an earlier transaction may come again. Its last write does not end the held one.
      if (last.order < this.#held[0]?.order && this.#writes.get(last.key)?.order >= last.order) return;
      for (const write of this.#held.splice(0)) this.#merge(write);
      this.#merge(last);
    }

    /** @param {MapWrite} write */
    #merge(write) {
      const known = this.#writes.get(write.key);
      if (known?.order >= write.order) return;
      if (known === undefined) this.#add(write);
      else Object.assign(known, write);
      this.#isChanged = true;
    }

    /** @param {MapWrite} write The first one of its key. */
    #add(write) {
      const sorted = this.#sorted;
      if (sorted.at(-1)?.key > write.key && ++this.#inserted <= FEW_KEYS)
        sorted.splice(placeOf(write.key, sorted), 0, write);
      else sorted.push(write);
      this.#writes.set(write.key, write);
    }
  }

  /** @type {(key: string, sorted: MapWrite[]) => number} Returns how many writes have a lower key. */
  function placeOf(key, sorted) {
    let low = 0;
    for (let high = sorted.length; low < high;) {
      const middle = (low + high) >>> 1;
      if (sorted[middle].key < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** @type {(order: string) => number} FNV-1a. */
  function hashOfOrder(order) {
    let hash = 0x811c9dc5;
    for (let at = 0; at < order.length; at++) hash = Math.imul(hash ^ order.charCodeAt(at), 0x01000193);
    return hash;
  }

  // The state that a page shows: the confirmed one, with the page's pending changes on top.
  //
  // A new change runs one reducer. But each confirmed change moves the base, and all pending ones must run again. With many
  // of them, that happens at pauses, so that it takes only a share of the page's time.

  // So many pending changes always run again at once.
  const FEW_CHANGES = 8;
  // The pause after running them again, as a multiple of the time that it took.
  const PAUSE_FACTOR = 8;

  class OptimisticState {
    version = -1;
    confirmed = undefined;
    state = undefined;
    /** Rises whenever those fields are set. */
    revision = 0;
    /** How many pending changes `state` has, and the number of the last one. */
    #count = 0;
    #last = 0;
    #pausedUntil = 0;

    /**
     * Catches up with a copy. Returns when to call this again, if it has put some of that off.
     * @param {import("./copy.js").StateCopy} copy
     * @param {(state: any, pending: import("./own-changes.js").OwnChange) => any} apply
     * @returns {number}
     */
    update({ version, confirmed, own: { pending, newest } }, apply) {
      if (version < 0) return Infinity;
      const added = pending.trailing(({ number }) => number > this.#last);
      const isOutdated =
        version !== this.version || confirmed !== this.confirmed || pending.size - added.length < this.#count;
      this.#last = newest?.number ?? 0;
      if (!isOutdated || (pending.size > FEW_CHANGES && now() < this.#pausedUntil)) {
        if (added.length > 0) this.#add(added, apply);
        return isOutdated ? this.#pausedUntil : Infinity;
      }
      const began = now();
      Object.assign(this, { version, confirmed, state: confirmed });
      this.#count = 0;
      this.#add([...pending], apply);
      this.#pausedUntil = now() + PAUSE_FACTOR * (now() - began);
      return Infinity;
    }

    /** @type {(changes: import("./own-changes.js").OwnChange[], apply: (state: any, pending: any) => any) => void} */
    #add(changes, apply) {
      this.#count += changes.length;
      this.revision += 1;
      for (const pending of changes) this.state = apply(this.state, pending);
    }
  }

  // The changes that a page has made, until the confirmed state contains them or never will.
  //
  // An answered change first waits for the states of a map that came before its answer, and then for its version.

  /**
   * @typedef {object} OwnChange
   * @property {any} change
   * @property {string} text
   * @property {number} number
   * @property {number} entriesNeeded The highest `entriesBefore` of it and all earlier ones. Infinite until all are answered.
   * @property {number} [version] The version in its answer, or -1 for none.
   * @property {number} [entriesBefore] How many states of a map came before its answer.
   * @property {number} [expectedBy] Until then, its version causes no load.
   * @property {boolean} [wasTried] True once its reducer has run.
   */

  class OwnChanges {
    /** @type {Queue<OwnChange>} */
    pending = new Queue();
    /** @type {OwnChange | undefined} The last one that the page has made. It need not be pending. */
    newest = undefined;
    /** @type {Queues<string, OwnChange>} */
    #byText = new Queues();
    /** @type {Queue<OwnChange>} The first one without an answer, and all later ones. */
    #unclear = new Queue();
    /** @type {Queue<OwnChange>} */
    #awaitingEntries = new Queue();
    /** @type {OwnChange[]} The lowest version first. */
    #awaitingVersion = [];
    /** @type {Queue<OwnChange>} Those with `expectedBy`. */
    #expected = new Queue();
    #entriesNeeded = 0;
    /** The highest known version at the last `settle`. */
    #highestVersion = -1;

    /** When the next expected change is overdue. */
    get dueAt() {
      return this.#expected.first?.expectedBy ?? Infinity;
    }

    /** @type {(change: any) => OwnChange} */
    add(change) {
      const own = { change, text: writeJson(change), number: (this.newest?.number ?? 0) + 1, entriesNeeded: Infinity };
      this.pending.add(own);
      this.#byText.add(own.text, own);
      this.#unclear.add(own);
      return (this.newest = own);
    }

    /** @type {(own: OwnChange, answer: Pick<OwnChange, "version" | "entriesBefore" | "expectedBy">) => void} */
    handleAnswer(own, answer) {
      this.#awaitingEntries.add(Object.assign(own, answer));
      if (own.expectedBy !== undefined) this.#expected.add(own);
      for (const clear of this.#unclear.leading(({ version }) => version !== undefined)) {
        this.#unclear.delete(clear);
        clear.entriesNeeded = this.#entriesNeeded = Math.max(this.#entriesNeeded, clear.entriesBefore);
      }
    }

    /** @returns {number} Stops expecting the changes that are overdue. Returns their highest version, or -1. */
    takeOverdue() {
      let highest = -1;
      for (const own of this.#expected.leading(({ expectedBy }) => expectedBy <= now())) {
        this.#expected.delete(own);
        highest = Math.max(highest, own.version);
      }
      return highest;
    }

    /**
     * Drops the changes that are confirmed, or that a load has not found.
     * @param {{ version: number, highestVersion: number, entries: number }} copy `entries` counts the states of a map that it has had.
     */
    settle({ version, highestVersion, entries }) {
      const isAwaited = (/** @type {OwnChange} */ own) =>
        version < own.version && (own.version <= highestVersion || this.#expected.has(own));
      const waiting = this.#awaitingVersion;
      // A load that lowers the highest version may affect any of them.
      const unsure = highestVersion < this.#highestVersion ? waiting.splice(0) : [];
      this.#highestVersion = highestVersion;
      while (waiting[0]?.version <= version) this.#drop(waiting.shift());
      for (const own of [...unsure, ...this.#awaitingEntries.leading(({ entriesBefore }) => entriesBefore <= entries)]) {
        this.#awaitingEntries.delete(own);
        let at = waiting.length;
        while (isAwaited(own) && waiting[at - 1]?.version > own.version) at -= 1;
        if (isAwaited(own)) waiting.splice(at, 0, own);
        else this.#drop(own);
      }
    }

    /** @type {(text: string) => boolean} */
    hasText(text) {
      return this.#byText.has(text);
    }

    /** @param {OwnChange} own */
    #drop(own) {
      this.pending.delete(own);
      this.#byText.remove(own.text, own);
      this.#expected.delete(own);
    }
  }

  // Follows the text stream of a channel. `client/streams.rs` has the same rules.
  //
  // The client subscribes to the stream's topic, and reads its history backwards until it has the latest run's start.

  const STREAM_PAGE = 1000;
  const STREAM_RETRY_MS = 1000;

  /** @typedef {import("../exosphere.js").StreamView} StreamView */

  /** @type {StreamView} */
  const UNREAD_STREAM = { id: null, text: "", data: [], status: "loading", error: null };

  /** The latest text of one stream, for one call of `client.stream`. */
  class FollowedStream {
    view = UNREAD_STREAM;
    /** @type {{ assembly: StreamAssembly, channel: import("../exosphere.js").Channel<any, any> } | null} Null once it is closed. */
    #reading = null;
    #postman;
    #topic;
    #name;
    #options;
    #unlisten;

    /**
     * @param {import("./postman.js").Postman} postman
     * @param {{ topic: string, name: string }} stream
     * @param {import("../exosphere.js").StreamOptions} options
     */
    constructor(postman, { topic, name }, options) {
      if (typeof topic !== "string" || !topic.startsWith("/") || !/^[\w-]+$/.test(name ?? ""))
        throw new TypeError('a stream needs a topic and a name, such as ("/ticket/7", "draft")');
      this.#postman = postman;
      this.#topic = topic;
      this.#name = name;
      this.#options = options;
      this.#unlisten = postman.listen("onUser", () => this.#restart());
      this.#read();
    }

    /** @type {() => Promise<boolean>} */
    stop = async () => {
      if (this.view.id === null) return false;
      return runQuery(this.#postman, { topic: this.#topic, name: "exosphere:stop", data: [this.#name, this.view.id] });
    };

    close = () => {
      this.#unlisten();
      this.#reading?.channel.unsubscribe();
      this.#reading = null;
      this.#postman.writtenStreams.delete(this);
      this.view = { ...UNREAD_STREAM, status: "closed" };
    };

    /** Keeps Vue from wrapping this in a proxy, which would lack the private fields. */
    get [Symbol.toStringTag]() {
      return "ExosphereStream";
    }

    #restart() {
      this.#read();
      this.#show(UNREAD_STREAM);
    }

    /** Subscribes with the history, in place of an earlier subscription. The view stays until the run is whole again. */
    #read() {
      const before = this.#reading?.channel;
      const assembly = new StreamAssembly();
      const channel = this.#postman.channels.subscribe(
        `@stream/%${this.#topic}/${this.#name}`,
        /** @type {object} */ ({
          lasts: true,
          isRaw: true,
          history: STREAM_PAGE,
          onMessage: (/** @type {any} */ text, /** @type {{ order: string }} */ { order }) => {
            assembly.add(parseOrText(text), order);
            if (assembly.hasHistory && assembly.isWhole) this.#render(assembly);
          },
          onGap: () => this.#read(),
          onState: (/** @type {any} */ state, /** @type {Error} */ error) => this.#handleState(state, error),
          onError: (/** @type {Error} */ error) => this.#fail(error),
        }),
      );
      this.#reading = { assembly, channel };
      before?.unsubscribe();
    }

    /** @type {(state: import("../exosphere.js").ChannelState, error: Error) => void} */
    #handleState(state, error) {
      if (state === "subscribed") this.#readOlder();
      else if (state !== "subscribing") this.#show({ ...UNREAD_STREAM, status: state, error });
      else if (this.view.status === "refused" || this.view.status === "closed") this.#restart();
      // A page that does not look at its view would not notice a wrong name.
      if (state === "refused" && this.#options.onChange === undefined) this.#fail(error);
    }

    /** Reads the history back to the start of the latest run. */
    async #readOlder() {
      const reading = this.#reading;
      const { assembly, channel } = reading;
      if (assembly.hasHistory) return;
      const isCurrent = () => this.#reading === reading && channel.state === "subscribed";
      let hasOlder = !(/** @type {any} */ (channel).bookmark().hasAllHistory);
      while (hasOlder && !assembly.isWhole) {
        const page = await channel.history({ limit: STREAM_PAGE }).catch(() => sleep(STREAM_RETRY_MS));
        if (!isCurrent()) return;
        for (const { message, order } of page?.messages ?? []) assembly.add(parseOrText(message), order);
        hasOlder = page === undefined || page.older === "kept";
      }
      assembly.hasHistory = true;
      this.#render(assembly);
    }

    /** @param {StreamAssembly} assembly */
    #render(assembly) {
      const { id, text, data, status, reason } = assembly.view(this.view);
      const shown = this.view;
      if (id === shown.id && status === shown.status && text.length === shown.text.length && data === shown.data) return;
      this.#show({
        id,
        text,
        data,
        status,
        error: reason === undefined ? null : new Refusal(reason, { code: "failed" }),
      });
    }

    /** @param {StreamView} view */
    #show(view) {
      this.view = view;
      if (view.status === "writing") this.#postman.writtenStreams.add(this);
      else this.#postman.writtenStreams.delete(this);
      callEach([this.#options.onChange], [view], (error) => this.#postman.fail(error));
    }

    /** @param {Error} error */
    #fail(error) {
      if (this.#options.onError === undefined) this.#postman.fail(error);
      else this.#options.onError(error);
    }
  }

  // Puts the latest run of a stream together from its messages, which may come in any order, and twice.
  //
  // A run comes as parts while it is written, and merged after its end. The two forms are collected apart.

  /**
   * @typedef {{ end: "finished" | "stopped" | "failed", reason?: string }} StreamEnd
   * @typedef {{ next: number, text: string, json: [number, unknown][] }} PartSpan The parts of one message.
   * @typedef {Omit<import("../../exosphere.js").StreamView, "error"> & { reason?: string }} RunView
   */

  /** @type {StreamEnd} */
  const WRITER_GONE = { end: "failed", reason: "the writer's node is gone" };
  /** @type {StreamEnd} */
  const PART_NOT_KEPT = { end: "failed", reason: "a part of the stream is no longer kept" };

  class StreamAssembly {
    /** True once the history has been read as far as the run needs it. */
    hasHistory = false;
    #run = 0;
    #written = new PartSequence();
    #merged = new PartSequence();
    /** The orders of the writer's last message, and of the last notice that its node is gone. */
    #heardAt = "";
    #goneAt = "";

    /** True if no part of the run is known to be missing. */
    get isWhole() {
      return this.#best.isWhole;
    }

    /** @type {(entry: any, order: string) => void} */
    add(entry, order) {
      const { run, start, parts, end, count = 0, notice, merged, json = [] } = entry ?? {};
      if (!(run >= this.#run)) return;
      if (run > this.#run) this.#begin(run);
      if (start !== undefined) this.#written.hasStart = true;
      if (end !== undefined) this.#written.end ??= { count, ...end };
      if (notice === "gone" && order > this.#goneAt) this.#goneAt = order;
      if (parts !== undefined) {
        const [first, texts] = parts;
        if (order > this.#heardAt) this.#heardAt = order;
        this.#written.add(first, { next: first + texts.length, text: texts.join(""), json });
      }
      if (merged !== undefined) {
        this.#merged.hasStart ||= merged.first === 0;
        this.#merged.add(merged.first, { ...merged, json });
        if (merged.end !== undefined) this.#merged.end = { count: merged.next, ...merged.end };
      }
    }

    /** @type {(shown: RunView) => RunView} Returns what follows the view that is shown. The text of one run only grows. */
    view(shown) {
      const isShownOpen = shown.status === "writing";
      if (this.#run === 0 && shown.id === null) return { ...shown, status: "idle" };
      if (this.#run === 0) return isShownOpen ? { ...shown, status: "failed", reason: PART_NOT_KEPT.reason } : shown;
      const id = String(this.#run);
      const known = shown.id === id ? shown : { text: "", data: [] };
      const best = this.#best;
      const openEnd = this.#goneAt > this.#heardAt ? WRITER_GONE : undefined;
      const end = best.isWhole ? (best.end ?? openEnd) : PART_NOT_KEPT;
      const text = best.text.length > known.text.length ? best.text : known.text;
      const data = best.data.length > known.data.length ? [...best.data] : known.data;
      return { id, text, data, status: end?.end ?? "writing", reason: end?.reason };
    }

    get #best() {
      return this.#merged.end !== undefined && this.#merged.isWhole ? this.#merged : this.#written;
    }

    /** @param {number} run */
    #begin(run) {
      this.#run = run;
      this.#written = new PartSequence();
      this.#merged = new PartSequence();
      this.#heardAt = this.#goneAt = "";
    }
  }

  /** The parts of one form of a run. */
  class PartSequence {
    hasStart = false;
    text = "";
    /** @type {unknown[]} */
    data = [];
    /** @type {StreamEnd & { count: number } | undefined} The end, and after how many parts it comes. */
    end = undefined;
    /** How many parts `text` and `data` have. */
    #count = 0;
    /** @type {Map<number, PartSpan>} The parts that follow a missing one, by their first number. */
    #waiting = new Map();

    get isWhole() {
      return this.hasStart && this.#waiting.size === 0 && (this.end?.count ?? 0) <= this.#count;
    }

    /** @type {(first: number, span: PartSpan) => void} */
    add(first, span) {
      if (first >= this.#count && span.next > first) this.#waiting.set(first, span);
      while (this.#waiting.has(this.#count)) {
        const { next, text, json } = this.#waiting.get(this.#count);
        this.#waiting.delete(this.#count);
        this.#count = next;
        this.text += text;
        for (const [, part] of json) this.data.push(part);
      }
    }
  }

  // Answers the questions that the server asks a device. `message/question.rs` describes the two rounds.

  // How many tickets and how many answers are remembered. At the limit, the oldest is forgotten.
  const REMEMBERED_QUESTIONS = 4096;
  // How often a page with an open question asks whether the asking node is still there.
  const CHECK_ASKER_MS = 5000;
  // Marks the error with which `useQuestion` gives up a question that it no longer shows.
  const ABANDONED_MARK = Symbol.for("exosphere.abandoned");
  // Pages that were used longer ago are equally far from their person.
  const LONGEST_IDLE_MS = 3_600_000;

  /**
   * @typedef {{ run: (data: any, info: import("../exosphere.js").QuestionInfo) => unknown, isActive: () => boolean }} AnswerFunction
   * @typedef {{ ticket: string, id: string, withinMs: number, data: any, withdrawn?: boolean }} SecondRound
   * @typedef {{ run: AnswerFunction["run"], at: number, atWallClock: number, isUsed?: boolean }} Ticket An offer that was accepted.
   * @typedef {{ id: string, answer: Promise<unknown>, aborting: AbortController }} BegunQuestion
   */

  /**
   * @typedef {object} AnsweringHooks
   * @property {(node: string) => Promise<boolean>} isLost False also if no node could be asked.
   * @property {(askId: string) => void} onAbandoned Tells the asker that no answer will come.
   */

  /** A client's functions for questions, and what it has promised and answered. */
  class Answering {
    /** @type {Map<string, AnswerFunction>} */
    #functions = new Map();
    /** @type {Map<string, Ticket>} */
    #tickets = new Map();
    /** @type {Map<string, BegunQuestion>} By their ids without the checksums. */
    #begun = new Map();
    /** @type {Map<string, { askId: string, begun: BegunQuestion }>} The second rounds for whose answers a node waits, by their tickets. */
    #open = new Map();
    #usedAt = now();
    #hooks;

    /** @param {AnsweringHooks} hooks */
    constructor(hooks) {
      this.#hooks = hooks;
    }

    /** Notes that this page has called the server, so that its person is likely to look at it. */
    handleCall() {
      this.#usedAt = now();
    }

    /** @type {(name: string, added: AnswerFunction) => () => void} Sets the function of a question. Returns one that removes it. */
    add(name, added) {
      if (typeof name !== "string" || typeof added.run !== "function")
        throw new TypeError('`answer` needs a name and a function, such as ("stop", (data) => ...)');
      this.#functions.set(name, added);
      return () => void (this.#functions.get(name) === added && this.#functions.delete(name));
    }

    /**
     * Handles a message, if it is a round of a question. The promise has the reply, or undefined if there is none.
     * @type {(message: unknown, askId: string) => Promise<unknown> | undefined}
     */
    reply(message, askId) {
      const { "exosphere:offer": offer, "exosphere:begin": begin } = parseOrText(message) ?? {};
      if (offer !== undefined) return Promise.resolve(this.#accept(offer));
      return begin === undefined ? undefined : this.#begin(begin, askId);
    }

    /** Aborts all open questions, and tells their askers, because the page or its login ends. */
    abandon() {
      for (const ticket of [...this.#open.keys()]) this.#giveUp(ticket, "the question can no longer be answered");
    }

    /** Aborts all open questions, because their session has ended. */
    handleSessionEnd() {
      for (const ticket of [...this.#open.keys()]) this.#abort(ticket, "the session has ended");
    }

    /** @type {(name: string) => unknown} */
    #accept(name) {
      const known = this.#functions.get(name);
      if (!known?.isActive()) return "unknown";
      const ticket = `${randomId()}@${distanceOfPerson(now() - this.#usedAt)}`;
      rememberLatest(this.#tickets, ticket, { run: known.run, at: now(), atWallClock: Date.now() });
      return { ticket };
    }

    /** @type {(round: SecondRound, askId: string) => Promise<unknown>} Runs the function if it is still in time. */
    async #begin({ ticket, id, withinMs, data, withdrawn }, askId) {
      if (withdrawn) return void this.#abort(ticket, "the question was withdrawn");
      const accepted = this.#tickets.get(ticket);
      if (accepted?.isUsed || this.#open.has(ticket)) return undefined;
      // An earlier page load has made the ticket, and may have used it.
      if (accepted === undefined) return "abandoned";
      accepted.isUsed = true;
      const { run, at, atWallClock } = accepted;
      const place = id.slice(0, id.lastIndexOf("."));
      if (!this.#begun.has(place)) {
        // The monotonic clock may stop while the system sleeps, and the wall clock may go back.
        if (Math.max(now() - at, Date.now() - atWallClock) >= withinMs) return "late";
        const aborting = new AbortController();
        const answer = new Promise((resolve) => resolve(run(data, { id, signal: aborting.signal })));
        rememberLatest(this.#begun, place, { id, answer, aborting });
      }
      const begun = this.#begun.get(place);
      if (begun.id !== id) return "otherData";
      this.#open.set(ticket, { askId, begun });
      const timer = setLongTimeout(() => this.#abort(ticket, "the question's time is over"), withinMs);
      timer.unref?.();
      const stopWatching = this.#watchAsker(ticket, askId);
      try {
        const answer = (await begun.answer) ?? null;
        return this.#open.has(ticket) ? { answer } : undefined;
      } catch (error) {
        if (!this.#open.has(ticket)) return undefined;
        if (begun.aborting.signal.aborted || error?.[ABANDONED_MARK]) return "abandoned";
        throw error;
      } finally {
        stopWatching();
        clearTimeout(timer);
        this.#open.delete(ticket);
      }
    }

    /**
     * Gives a question up once its node was lost at two checks in a row, because a dead node withdraws nothing. By then, a
     * second run of a handler has asked again. Returns a function that ends the checks.
     * @type {(ticket: string, askId: string) => () => void}
     */
    #watchAsker(ticket, askId) {
      /** @type {any} */
      let timer;
      const checkLater = (/** @type {boolean} */ wasLost) => {
        if (!this.#open.has(ticket)) return;
        timer = setTimeout(async () => {
          const isLost = await this.#hooks.isLost(askId.split(".")[0]);
          if (isLost && wasLost) this.#giveUp(ticket, "the node that has asked is gone");
          checkLater(isLost);
        }, CHECK_ASKER_MS);
        timer.unref?.();
      };
      checkLater(false);
      return () => clearTimeout(timer);
    }

    /** @type {(ticket: string, why: string) => void} */
    #giveUp(ticket, why) {
      const askId = this.#open.get(ticket)?.askId;
      this.#abort(ticket, why);
      if (askId !== undefined) this.#hooks.onAbandoned(askId);
    }

    /** @type {(ticket: string, why: string) => void} Ends a second round. Its function goes on if a later run has asked again. */
    #abort(ticket, why) {
      const begun = this.#open.get(ticket)?.begun;
      this.#open.delete(ticket);
      if ([...this.#open.values()].every((other) => other.begun !== begun))
        begun?.aborting.abort(new DOMException(why, "AbortError"));
    }
  }

  /** @type {(idleMs: number) => number} Ranks a user's pages: first by focus, then by visibility, then by their last call. */
  function distanceOfPerson(idleMs) {
    const page = globalThis.document;
    if (page?.hasFocus === undefined) return 0;
    const group = page.hidden ? 2 : Number(!page.hasFocus());
    return group * LONGEST_IDLE_MS + Math.min(Math.floor(idleMs) + 1, LONGEST_IDLE_MS);
  }

  /** @type {<T>(latest: Map<string, T>, key: string, value: T) => void} */
  function rememberLatest(latest, key, value) {
    const [oldest] = latest.set(key, value).keys();
    if (latest.size > REMEMBERED_QUESTIONS) latest.delete(oldest);
  }

  // Queries. Each is one POST beside the connection, which the client repeats until a node decides.
  // `client/queries.rs` has the same rules.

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
  function runQuery(postman, { topic, name, data }, { timeout = QUERY_TIMEOUT_MS, signal } = {}) {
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

  // HTTP requests. `request` makes each of them, and says what a failure means for the connection.

  // How long a request may show no progress. A node gives a guard 10 s, and the storing of a push as much.
  const HTTP_TIMEOUT_MS = 25_000;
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
  async function request(url, { timeout, onPiece, onHeaders, signal, token, ...init }) {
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
  function firstAnswer(attempt, firstWaitMs) {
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
  function sendBeacon(url, { credentials, token }, frames = []) {
    const body = framesOfBeacon(frames).join("\n") || undefined;
    // Not all browsers complete a `fetch` of such a page. But only a `fetch` can have a header.
    const isQueued = token === undefined && globalThis.navigator?.sendBeacon?.(url, body);
    if (!isQueued) request(url, { method: "POST", body, keepalive: true, credentials, token });
  }

  /**
   * Posts the last pushes of a client that is closed. The first POST completes even if the user leaves the page.
   * @type {(url: string, frames: string[], options: RequestOptions) => Promise<void>}
   */
  async function postLast(url, frames, options) {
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
  function unreachable(url) {
    return `${partsOf(url).host} cannot be reached${isCrossOrigin(url) ? ", or does not allow the page's origin (see Builder::allow_origin)" : ""}`;
  }

  /**
   * Returns the loss that a close code and its reason stand for.
   * @type {(code: number | undefined, reason: string | undefined) => import("./transports.js").ConnectionLoss}
   */
  function closedWith(code, reason) {
    return {
      code,
      reason,
      why: reason || `closed with ${code}`,
      origin: code === 1001 ? /^go to (.*)/.exec(reason)?.[1] : undefined,
    };
  }

  /** @type {(get: SessionGet, limit: number, before: string | null) => Promise<any>} Reads a page of the history of the client's path. */
  async function readPage(get, limit, before) {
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
  async function readState(get, topic, { known, rows, ...received }) {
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
  function channelQuery(topic, { position, seen }) {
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
  function parseRefusal(text, status) {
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

  // The errors that an application can tell apart, and why a client is not connected.

  // How many causes of one outage are remembered. Beyond that, they are reported again.
  const REPORTED_LIMIT = 64;

  /** How informative each kind of failure is about an outage. The highest rank is shown. */
  const RANK = { lost: 0, unreachable: 1, learnedNodeRefuses: 2, refused: 3, singleUseCredential: 4 };

  /** The node, a guard or a handler has refused something, or the handler has failed. */
  class Refusal extends Error {
    name = /** @type {const} */ ("Refusal");

    /**
     * @param {string} [message]
     * @param {ErrorOptions & { temporary?: boolean, code?: string, data?: any, status?: number }} [options]
     * `temporary` is true if trying again may help.
     */
    constructor(message, options) {
      super(message, options);
      this.temporary = options?.temporary === true;
      this.code = options?.code;
      this.data = options?.data;
      this.status = options?.status;
    }
  }

  /** @type {(reason: string, details?: { temporary?: boolean, code?: string, data?: any }) => Refusal} Reads a refusal from a node's frame. */
  function readRefusal(reason, { temporary, code, data } = {}) {
    return new Refusal(reason, { temporary, code: code ?? (temporary ? "unavailable" : "refused"), data });
  }

  /** @type {(error: any) => boolean} Returns true for the refusal of a node that lacks a channel. Another may have it. */
  function isMissingChannel(error) {
    return error?.code === "not_found" && error.message === "there is no such channel";
  }

  /** @type {(topic: string) => Error} Returns the error for a gap that no `onGap` handles. */
  function gapError(topic) {
    const error = new Error(`events of ${topic} may be lost: load your data again, for example in \`onGap\``);
    return Object.assign(error, { code: "gap", topic });
  }

  /** No answer came in time. */
  class TimeoutError extends Error {
    name = /** @type {const} */ ("TimeoutError");
  }

  /** A connection was refused or has ended. */
  class ConnectionError extends Error {
    name = /** @type {const} */ ("ConnectionError");

    /**
     * @param {string} message
     * @param {{ status?: number, code?: number }} [details] The HTTP status, or the close code.
     */
    constructor(message, details = {}) {
      super(message);
      this.status = details.status;
      this.code = details.code;
    }
  }

  /** Tracks why a client is not connected. Reports each cause once: the client keeps trying, because the cause may pass. */
  class Outage {
    /** @type {Error | null} */
    error = null;
    /** How many rounds of attempts have failed. */
    #rounds = 0;
    /** The `RANK` of `error`. */
    #rank = -1;
    /** @type {{ error: Error, rank: number } | null} The failure of this round with the highest rank. */
    #best = null;
    /** @type {Error | null} Why a learned node has failed. It is reported after `error`. */
    learnedNodeError = null;
    #reported = new Set();
    #fail;

    /** @param {(error: Error) => void} fail */
    constructor(fail) {
      this.#fail = fail;
    }

    /**
     * Records a failure. One with a lower rank than `error` replaces it only at the end of its round.
     * @type {(error: Error, rank: number) => void}
     */
    record(error, rank) {
      if (rank <= (this.#best?.rank ?? -1)) return;
      this.#best = { error, rank };
      if (rank >= this.#rank) this.#showBest();
    }

    /**
     * Ends a round of attempts. Reports the outage once more than `quietRounds` have failed.
     * @param {number} quietRounds
     */
    endRound(quietRounds) {
      if (this.#best !== null) this.#showBest();
      this.#best = null;
      if (++this.#rounds <= quietRounds) return;
      this.report(this.error);
      if (this.learnedNodeError !== null) this.report(this.learnedNodeError);
    }

    /** @param {Error} error */
    report(error) {
      // Later, because the callback may close the client.
      if (!this.#reported.has(error.message)) queueMicrotask(() => this.#fail(error));
      if (this.#reported.size >= REPORTED_LIMIT) this.#reported.clear();
      this.#reported.add(error.message);
    }

    end() {
      this.error = this.learnedNodeError = null;
      this.#rounds = 0;
      this.#rank = -1;
      this.#best = null;
      this.#reported.clear();
    }

    #showBest() {
      const { error, rank } = this.#best;
      this.#rank = rank;
      if (error.message !== this.error?.message) this.error = error;
    }
  }

  // Outgoing messages, until they are acknowledged.

  // How many pushes may wait. Further ones are rejected, unless their channel has few: then the limit is twice as high.
  const PUSHES_LIMIT = 10_000;
  const FEW_PUSHES = 1000;
  // How many earlier sessions a push names.
  const EARLIER_LIMIT = 8;

  const ACK_INTERVAL_MS = 5000;
  const LONGEST_ACK_INTERVAL_MS = 60_000;
  // Pushes that may take longer than this on a slow network count as an upload.
  const UPLOAD_MS = 500;

  /**
   * @typedef {object} PushOptions
   * @property {string} [name] The key of a question or an answer. Other pushes are numbered.
   * @property {{ topic: string, text: string }} [change] The change of a shared state.
   * @property {boolean} [isCall] True for a question that has an order only within its channel.
   * @property {() => any} [finalMessage] Called before the push is first sent. May return another message.
   * @property {boolean} [isPersistent] True for a question that is stored for the next page, as a push is.
   * @property {any} [shown] What callbacks get as the message.
   * @property {import("./current-user.js").Author} [author]
   * @property {PendingSubscription} [subscription]
   * @property {boolean} [overtakes] True for a push that no handler receives. It does not wait for pending subscriptions.
   *
   * @typedef {object} PendingSubscription Holds back a push until the node has accepted or refused its listener.
   * @property {import("./channel.js").Channel} channel
   * @property {import("./listener.js").Listener} listener
   *
   * @typedef {object} OutboxHooks
   * @property {import("./common.js").TransferProgress} progress
   * @property {() => string | null} session Returns the session, if the client is connected.
   * @property {(topic: string | undefined) => boolean} isJoining
   * @property {(topic: string | undefined) => boolean} isApart Returns true if the node has a queue for this channel.
   * @property {(text: string, key: string) => boolean} trySend
   * @property {(since: number) => void} onAckOverdue Called if a push that was sent at `since` is not acknowledged in time.
   * @property {(name: string, push: any) => void} emit
   */

  /** The pushes that are not acknowledged, in the order in which the application has made them. */
  class Outbox {
    #all = new Backlog((push) => this.#isCall(push));
    /** @type {Map<string, any>} The unanswered calls that only their node has stored. The send window limits their number. */
    #unreplicated = new Map();
    #sendWindow = new SendWindow({
      isSent: (push) => push.connectionId === this.#connectionId,
      isCall: (push) => this.#isCall(push),
      awaitsChannel: (push) => this.#awaitsChannel(push),
    });

    /**
     * The random run id and the last number, for final and for provisional keys. A numbered push gets its final key once
     * neither it nor an earlier one waits for a subscription, because keys are acknowledged in order.
     */
    #runs = { open: { id: randomId(), number: 0 }, held: { id: randomId(), number: 0 } };
    #interval;
    /** @type {UnloadGuard | null} */
    #unloadGuard;
    #currentUser;
    #hooks;
    /** @type {import("./storage/store.js").TabStore | import("./storage/store.js").StagingStore | null} */
    #store = null;
    /** @type {string | undefined} The client's path, saved with each push. */
    #path = undefined;
    #connectionId = 0;
    #timer = null;
    #closed = null;
    #uploadedAt = -Infinity;
    /** When the last push was written. It never goes back, even if the wall clock does. */
    #time = 0;

    /**
     * @param {{ ackInterval?: number, loseCallsOnUnload?: boolean }} options
     * @param {CurrentUser} currentUser
     * @param {OutboxHooks} hooks
     */
    constructor({ ackInterval = ACK_INTERVAL_MS, loseCallsOnUnload }, currentUser, hooks) {
      this.#unloadGuard = loseCallsOnUnload ? null : new UnloadGuard();
      this.#interval = ackInterval;
      this.#currentUser = currentUser;
      this.#hooks = hooks;
    }

    /** How many pushes of the application wait. */
    get pending() {
      return this.#all.pending;
    }

    /** @returns {Set<import("./current-user.js").Author>} The authors of waiting pushes whom no node has verified. */
    get unverifiedAuthors() {
      return new Set(this.#all.filter(({ author }) => author.isUnverified).map(({ author }) => author));
    }

    /** The author of new pushes. */
    get author() {
      return this.#currentUser.author;
    }

    /**
     * Returns the time since a long transfer last occupied the connection.
     * @param {boolean} countsUploads False to ignore uploads, if the node already has the push in question.
     * @returns {number}
     */
    idleMs(countsUploads) {
      // A POST shows no progress, so an upload counts until it is late.
      const isUploading = this.#sendWindow.pushes.some(
        ({ transferMs, arrivesAt }) => transferMs > UPLOAD_MS && now() < arrivesAt,
      );
      return countsUploads && isUploading
        ? 0
        : now() - Math.max(this.#hooks.progress.at, countsUploads ? this.#uploadedAt : -Infinity);
    }

    /** @type {(message: any, options: PushOptions) => Promise<any>} Queues a message for the handler. */
    push(message, { shown = message, author = this.author, ...options }) {
      const { name, subscription } = options;
      const topic = subscription?.channel.name;
      if (this.#closed !== null) return refusal(this.#closed);
      if (shown !== INTERNAL && !this.#hasRoom(topic)) {
        return refusal(new Error(`${PUSHES_LIMIT} pushes are pending; try again later`));
      }
      let textOf;
      try {
        textOf = frameWriter(message);
      } catch (error) {
        return refusal(error);
      }
      const push = Object.assign(newPush(name, shown, "", author), options, { topic, textOf });
      this.#assignKey(push, this.#runs.held);
      if (isTooLong(push.text)) {
        return refusal(new Refusal("the message is longer than a node accepts", { code: "too_large" }));
      }
      push.time = this.#time = Math.max(this.#time, Date.now());
      this.#all.add(push);
      // The push can be released now only if the node has already accepted or refused its listener.
      if (subscription !== undefined && !["new", "behind"].includes(subscription.listener.phase))
        subscription.channel.flush();
      else this.transmit();
      if (push.order === undefined && this.#all.has(push)) this.#persist(push);
      // An application that ignores the promise learns of failures by `onAckFailed`.
      return push.outcome.promise;
    }

    /**
     * Releases the pushes of the matching subscriptions.
     * @param {(subscription: PendingSubscription) => boolean} matches
     */
    release(matches) {
      for (const push of this.#all.awaiting(matches)) this.#all.release(push);
      this.transmit();
    }

    /** Sends what was not yet sent on this connection, as far as the window allows. */
    transmit(connectionId = this.#connectionId, session = this.#hooks.session()) {
      this.#connectionId = connectionId;
      const changed = new Set();
      for (const push of this.#all.leadingIn(this.#runs.held.id, ({ subscription }) => subscription === undefined)) {
        this.#all.changeKey(push, () => this.#assignKey(push, this.#runs.open));
        changed.add(push);
      }
      this.#sendWindow.choose(this.#all);
      let transferMs = 0;
      let isHeldUp = session === null;
      for (const push of this.#sendWindow.pushes) {
        transferMs += push.text.length * MS_PER_CHARACTER;
        push.due ??= now() + this.#interval + transferMs;
        isHeldUp ||= push.author.isUnverified;
        if (isHeldUp || push.connectionId === connectionId) continue;
        if (push.sentIn === undefined) finishText(push);
        if (push.sentIn !== session) changed.add(Object.assign(push, { was: earlierSessions(push), sentIn: session }));
        if (!this.#trySend(push)) continue;
        this.#sendWindow.handleSent(push, this.#all);
        Object.assign(push, {
          connectionId,
          sent: now(),
          transferMs,
          arrivesAt: now() + transferMs,
          due: Math.max(push.due, now() + this.#interval + transferMs),
        });
      }
      for (const push of changed) this.#persist(push);
      this.#setTimer();
    }

    /**
     * Sends what it can before the connection ends. Returns the frames that the node may still lack.
     * @param {string | null} session
     * @param {boolean} isLast False if a later page sends the calls that wait.
     * @returns {string[]}
     */
    transmitLast(session, isLast) {
      if (session === null) return [];
      this.#sendWindow.isLast = isLast;
      this.transmit(this.#connectionId, session);
      this.#sendWindow.isLast = false;
      return this.#sendWindow.pushes
        .filter(({ sentIn, message }) => sentIn === session && message !== INTERNAL)
        .map(frameOf);
    }

    /** @param {string[]} [keys] The calls for which no answer is expected any more. Without it, all. */
    freePlaces(keys) {
      for (const key of keys ?? this.#unreplicated.keys()) this.#unreplicated.delete(key);
      if (this.#sendWindow.tryFree(keys)) this.transmit();
    }

    /** @param {string} topic A channel for which the node has gained or lost a queue. */
    regroup(topic) {
      this.#all.regroup(topic);
    }

    /** @type {(key: string) => boolean} */
    isInWindow(key) {
      return this.#sendWindow.pushes.some((push) => push.key === key);
    }

    /** @type {(key: string) => boolean} Returns true for a push that no page has ever sent. */
    isUnsent(key) {
      return this.#all.withKey(key).some(({ sentIn }) => sentIn === undefined);
    }

    /** @type {(key: string) => boolean} Returns true for a question or an answer that need not be sent any more. */
    isSettled(key) {
      return isNamed(key) && this.#all.withKey(key).length === 0;
    }

    /** @type {(push: any) => any} Returns a push's message for a callback, but only if it is known to be the current user's. */
    messageOf({ message, author }) {
      return author === this.author || message === INTERNAL ? message : undefined;
    }

    /** @param {string} key Removes a push, without settling its promise. */
    forget(key) {
      this.#unreplicated.delete(key);
      this.#remove(this.#all.withKey(key));
    }

    /**
     * Keeps resending an answered question until it is acknowledged: its node may die with the only copy of its events.
     * Callbacks and later pages do not see it any more, and it has no deadline.
     * @param {string} key
     */
    keepAnswered(key) {
      const [push] = this.#all.withKey(key);
      if (push === undefined) return;
      if (push.order !== undefined) this.#store?.remove([push.order]);
      push.text = push.textOf?.(key) ?? push.text;
      this.#all.silence(push);
      Object.assign(push, { isAnswered: true, isPersistent: false, order: undefined });
      this.#guardUnload(push);
    }

    /** @param {Error} error Rejects the questions that are answered, but not acknowledged. */
    rejectAnswered(error) {
      this.#reject(
        this.#all.filter(({ isAnswered }) => isAnswered),
        error,
      );
    }

    /** @type {(matches: (subscription: PendingSubscription) => boolean, error: Error) => void} */
    rejectAwaiting(matches, error) {
      this.#reject(this.#all.awaiting(matches), error);
    }

    /** @type {(topic: string, error: Error) => void} Rejects the pushes that wait for the subscription to a channel. */
    rejectWaiting(topic, error) {
      this.#reject(
        [...(this.#all.channels.get(topic) ?? [])].filter((push) => this.#awaitsChannel(push)),
        error,
      );
    }

    /**
     * Rejects the pushes of other users, without revealing their messages. The rest belong to the current author from now on.
     * @param {(author: import("./current-user.js").Author) => boolean} isCurrentUser
     * @param {Error} error
     */
    rejectOtherUsers(isCurrentUser, error) {
      const foreign = this.#remove(this.#all.filter(({ author }) => !isCurrentUser(author)));
      for (const push of this.#all) if (!push.author.isUnverified) push.author = this.author;
      this.updateStore();
      for (const push of foreign) this.#fail(push, error);
    }

    /** Stores each push again if its user key has changed. */
    updateStore() {
      for (const push of this.#all) if (push.user !== this.#currentUser.keyOf(push.author)) this.#persist(push);
    }

    /** Handles an acknowledgement. For a numbered push, it also covers all earlier ones of the same page load. */
    acknowledge({ ack, level, nodes }) {
      for (const push of this.#remove(this.#all.coveredBy(ack))) {
        if (push.transferMs > UPLOAD_MS) this.#uploadedAt = now();
        if (level !== "replicated" && this.#isCall(push) && !push.isAnswered) this.#unreplicated.set(push.key, push);
        const acknowledged = { key: push.key, level, nodes };
        push.outcome.resolve(acknowledged);
        this.#hooks.emit("onAckSuccess", { ...acknowledged, message: push.message });
      }
    }

    /** Queues the calls again that only a lost node had. Callbacks and later pages do not see them any more. */
    handleLostNode() {
      const again = { message: INTERNAL, author: this.author, isPersistent: false, order: undefined, due: null };
      this.#replace([...Array.from(this.#unreplicated.values(), (call) => Object.assign(call, again)), ...this.#all]);
      this.#unreplicated.clear();
    }

    refuse(frame) {
      for (const push of this.#remove(this.#all.withKey(frame.refused)))
        this.#fail(push, readRefusal(frame.error, frame));
    }

    /**
     * Saves pushes in the staging store until the tab store is open.
     * @param {import("./storage.js").TabStorage} storage
     */
    beginStaging({ staging, path }) {
      this.#store = staging;
      this.#path = path;
      for (const push of this.#all) this.#persist(push);
    }

    /**
     * Stops staging. Rejects the pushes that another page has adopted meanwhile.
     * @type {(staging: import("./storage/store.js").StagingStore, why: Error) => void}
     */
    endStaging(staging, why) {
      if (this.#store !== staging) return;
      const adopted = this.#remove(this.#all.filter(({ order }) => order !== undefined && !staging.has(order)));
      this.#store = null;
      for (const push of this.#all) {
        staging.remove([push.order]);
        push.order = undefined;
        this.#guardUnload(push);
      }
      for (const push of adopted) this.#fail(push, why);
    }

    handleStorageFailure() {
      for (const push of this.#all) this.#guardUnload(push);
    }

    /** Stops storing, while the page reacquires a tab store. */
    detach() {
      this.#store = null;
    }

    /** Leaves the pushes of other pages in the store, for the next page. */
    releaseAdopted() {
      for (const push of this.#all) if (push.isAdopted) this.#unloadGuard?.delete(push);
      this.#replace(this.#all.filter(({ isAdopted }) => !isAdopted));
    }

    /**
     * Continues with a store. Returns those of its pushes that are new to this page.
     * @param {import("./storage/store.js").SavedPush[]} saved
     * @param {import("./storage/store.js").TabStore} store
     * @param {Error} [why] The error for pushes that this page has stored, and that the store no longer has.
     * @returns {any[]}
     */
    restore(saved, store, why) {
      const found = new Map(saved.map((push) => [push.key, push]));
      const gone =
        why === undefined
          ? []
          : this.#remove(this.#all.filter(({ key, order }) => order !== undefined && !found.has(key)));
      this.#store = store;
      for (const push of this.#all) {
        const { order, sentIn = push.sentIn, was = push.was } = found.get(push.key) ?? {};
        this.#persist(Object.assign(push, { order, sentIn, was }));
      }
      const restored = this.adopt(saved);
      for (const push of gone) this.#fail(push, why);
      return restored;
    }

    /** @type {(saved: import("./storage/store.js").SavedPush[]) => any[]} Queues pushes of other pages. Returns those that are new. */
    adopt(saved) {
      const known = new Map(Array.from(this.#all, (push) => [push.key, push]));
      const adopted = [];
      for (const { key, text, order, user, topic, change, time, sentIn, was } of saved) {
        // A page that was closed while it moved a push has left two copies.
        if (known.has(key)) {
          if (known.get(key).order !== order) this.#store.remove([order]);
          continue;
        }
        const message = change?.text ?? decodeEnvelope(readMessage(parseJson(text)));
        const push = {
          ...newPush(key, message, text, CurrentUser.authorOfStored(user)),
          order,
          user,
          topic,
          change,
          time,
          sentIn,
          was,
          isAdopted: true,
          isPersistent: true,
        };
        push.isCall = push.isQuestion && topic !== undefined && readEvents(message).length > 0;
        known.set(key, push);
        adopted.push(push);
        this.#time = Math.max(this.#time, time);
      }
      this.#replace([...adopted, ...this.#all].sort(byTime));
      return adopted;
    }

    close(why) {
      this.#closed = why;
      const all = this.#remove([...this.#all]);
      this.#store = null;
      for (const push of all) this.#fail(push, why);
    }

    reopen() {
      this.#closed = null;
    }

    /** @type {(push: any) => boolean} */
    #isCall(push) {
      return push.isCall || (push.isQuestion && this.#hooks.isApart(push.topic));
    }

    /** @type {(topic: string | undefined) => boolean} */
    #hasRoom(topic) {
      const { size, channels } = this.#all;
      return size < PUSHES_LIMIT || (size < 2 * PUSHES_LIMIT && (channels.get(topic)?.size ?? 0) < FEW_PUSHES);
    }

    /** @type {(push: any) => boolean} In a new session, a push waits until the node has accepted its channel again. */
    #awaitsChannel({ connectionId, subscription, topic }) {
      return connectionId !== this.#connectionId && (subscription !== undefined || this.#hooks.isJoining(topic));
    }

    /** @type {(push: any) => boolean} */
    #trySend(push) {
      return this.#hooks.trySend(frameOf(push), push.key);
    }

    /** @type {(push: any, run: { id: string, number: number }) => void} */
    #assignKey(push, run) {
      push.key = push.name ?? `${run.id}.${++run.number}`;
      push.text = push.textOf(push.key);
    }

    /** Stores a push, a call or a change for the next page, but no other question, and no answer. */
    #persist(push) {
      const { key, text, topic, change, time, sentIn, was } = push;
      if (isNamed(key) && !push.isPersistent) return this.#guardUnload(push);
      push.user = this.#currentUser.keyOf(push.author);
      if (this.#store !== null)
        push.order = this.#store.put(
          { key, text, user: push.user, topic, path: this.#path, change, time, sentIn, was },
          push.order,
        );
      this.#guardUnload(push);
    }

    /** @type {(push: any) => void} Lets the browser ask before an unload while only this page has a push for a handler. */
    #guardUnload(push) {
      const isSaved = push.order !== undefined && !this.#store?.isFailing;
      if (!isSaved && push.message !== INTERNAL && !push.overtakes) this.#unloadGuard?.add(push);
      else this.#unloadGuard?.delete(push);
    }

    /** @param {any[]} pushes */
    #replace(pushes) {
      this.#all = new Backlog((push) => this.#isCall(push), pushes);
    }

    /** @type {(pushes: any[]) => any[]} Removes pushes from the backlog and the store, and returns them. */
    #remove(pushes) {
      if (pushes.length === 0) return pushes;
      for (const push of pushes) {
        this.#all.delete(push);
        this.#unloadGuard?.delete(push);
      }
      this.#store?.remove(pushes.map(({ order }) => order).filter((order) => order !== undefined));
      this.transmit();
      return pushes;
    }

    /** @type {(pushes: any[], error: Error) => void} */
    #reject(pushes, error) {
      for (const push of this.#remove(pushes)) this.#fail(push, error);
      this.transmit();
    }

    #fail(push, error) {
      push.outcome.reject(error);
      this.#report(push, { error });
    }

    /** Calls `onAckFailed`. */
    #report(push, more) {
      const { key, attempts } = push;
      this.#hooks.emit("onAckFailed", { key, message: this.messageOf(push), attempts, ...more });
    }

    #setTimer() {
      clearTimeout(this.#timer);
      const due = Math.min(...this.#sendWindow.pushes.map((push) => push.due));
      if (due !== Infinity) this.#timer = setTimeout(() => this.#resendOverdue(), Math.max(0, due - now()));
    }

    /** Sends the pushes again that were not acknowledged in time. */
    #resendOverdue() {
      const { at } = this.#hooks.progress;
      const waiting = this.#sendWindow.pushes.filter(({ due }) => due !== null);
      for (const push of waiting) {
        // The acknowledgement is stuck behind a transfer, so only the time since its last progress counts.
        if (push.due < at + this.#interval) Object.assign(push, { due: at + this.#interval, sent: at + 1 });
      }
      const late = waiting.filter((push) => push.due <= now());
      const sent = late.filter((push) => push.connectionId === this.#connectionId).map((push) => push.sent);
      for (const push of late) {
        push.attempts += 1;
        const interval = Math.min(LONGEST_ACK_INTERVAL_MS, this.#interval * 2 ** Math.min(push.attempts, 16));
        push.due = now() + push.transferMs + interval * (0.75 + Math.random() / 2);
        this.#report(push, {});
        if (push.connectionId === this.#connectionId && this.#trySend(push)) push.sent = now();
      }
      this.transmit();
      if (sent.length > 0) this.#hooks.onAckOverdue(Math.min(...sent));
    }
  }

  function newPush(key, message, text, author) {
    const sending = { transferMs: 0, arrivesAt: 0, attempts: 0, due: null, connectionId: null, sent: null };
    const isQuestion = key?.startsWith("ask:") ?? false;
    return /** @type {any} */ ({ key, message, text, author, isQuestion, outcome: new Deferred(), ...sending });
  }

  /** @type {(message: any) => (key: string) => string} Returns a function that writes the frame with a key. */
  function frameWriter(message) {
    const body = writeBody(message);
    return (key) => `{"id":${JSON.stringify(key)},${body}}`;
  }

  /** @param {any} push Gives a push its final message, if it has one that fits. */
  function finishText(push) {
    const message = push.finalMessage?.();
    if (message === undefined) return;
    const text = frameWriter(message)(push.key);
    if (!isTooLong(text)) push.text = text;
  }

  /** @type {(push: any) => string} Adds `was`, the earlier sessions. A node accepts no push that one of those has. */
  function frameOf({ text, was }) {
    if (was === undefined) return text;
    const frame = `${text.slice(0, -1)},"was":${JSON.stringify(was.join(" "))}}`;
    return isTooLong(frame) ? text : frame;
  }

  /** @type {(push: any) => string[] | undefined} Returns the sessions that may have a push. The first ones are the likeliest. */
  function earlierSessions({ was = [], sentIn }) {
    return sentIn === undefined ? undefined : [...was.slice(0, EARLIER_LIMIT - 1), sentIn];
  }

  /** Returns a rejected promise that causes no warning if nobody handles it. */
  function refusal(error) {
    const refused = Promise.reject(error);
    refused.catch(() => {});
    return refused;
  }

  // Incoming messages: a queue for each channel, and duplicate detection.

  // How many frames, and how many characters, may wait for one channel. At the limit, the channel drops what else the
  // connection brings, and does not confirm it. Once it has caught up, a new connection brings that again.
  const LANE_LIMIT = 10_000;
  const LANE_LENGTH_LIMIT = 1 << 24;
  // How many pairs of a topic and an origin are remembered, and how many causes.
  const ORIGINS_LIMIT = 4096;
  const CAUSES_LIMIT = 16384;
  // How many causes are kept across a reload. They are written after each message.
  const CAUSES_KEPT = 64;
  // Two messages with one key are the same only if they were published within this time. Then the key may be used again.
  const DUPLICATE_WINDOW_MS = 595_000;

  /**
   * @typedef {import("./channel.js").Channel} Recipient
   * @typedef {{ frame: any, segment: import("./channel.js").Segment }} Arrival A frame, and its channel's segment then.
   */

  /** Queues messages and gaps until the application has had them. No channel waits for another. */
  class Inbox {
    /** @type {Map<Recipient, Lane>} The channels that are behind. */
    #lanes = new Map();
    #onProgress;
    isPaused = false;

    /** @param {() => void} onProgress Called when a channel has caught up, or has to wait. */
    constructor(onProgress) {
      this.#onProgress = onProgress;
    }

    /** True if the application has had all frames. */
    get isIdle() {
      return this.#lanes.size === 0;
    }

    /** True if a channel has room again for the frames that it has dropped. */
    get needsRepeat() {
      return [...this.#lanes.values()].some((lane) => lane.hasDropped && lane.size === 0);
    }

    /** The topics of the channels that have not had all frames before the last mark. */
    get owedTopics() {
      return [...this.#lanes.values()].flatMap(({ owed, topics }) => (owed > 0 ? [...topics] : []));
    }

    /** @type {(topic: string) => boolean} */
    isBehindIn(topic) {
      return [...this.#lanes.values()].some(({ topics }) => topics.has(topic));
    }

    /** @type {(channel: Recipient) => boolean} */
    isOwed(channel) {
      return this.#lanes.get(channel)?.owed > 0;
    }

    /** @type {(channel: Recipient) => boolean} */
    hasDropped(channel) {
      return this.#lanes.get(channel)?.hasDropped ?? false;
    }

    /** @type {(channel: Recipient, frame: any) => void} */
    put(channel, frame) {
      const lane = this.#laneOf(channel);
      lane.offer({ frame, segment: channel.segment });
      this.#deliverQueued(channel, lane);
    }

    /** @type {(channel: Recipient, frames: any[]) => void} Queues frames that came for another channel at first. */
    forward(channel, frames) {
      if (frames.length === 0) return;
      const lane = this.#laneOf(channel);
      for (const frame of frames) lane.offer({ frame, segment: channel.segment });
      // They may have come before the mark.
      lane.handleMark();
      this.#deliverQueued(channel, lane);
    }

    /** @type {(channel: Recipient, isWanted: (arrival: Arrival) => boolean) => Arrival[]} Removes waiting frames. */
    take(channel, isWanted) {
      return this.#lanes.get(channel)?.take(isWanted) ?? [];
    }

    handleMark() {
      for (const lane of this.#lanes.values()) lane.handleMark();
    }

    /** Handles the end of a connection. The next one repeats all that was not confirmed. */
    handleLoss() {
      for (const [channel, lane] of this.#lanes) {
        lane.hasDropped = false;
        if (lane.size === 0) this.#lanes.delete(channel);
      }
    }

    /** Stops delivery to the application until the user is known. */
    pause() {
      this.isPaused = true;
    }

    resume() {
      this.isPaused = false;
      for (const [channel, lane] of [...this.#lanes]) this.#deliverQueued(channel, lane);
    }

    clear() {
      this.#lanes.clear();
    }

    /** @type {(channel: Recipient) => Lane} */
    #laneOf(channel) {
      if (!this.#lanes.has(channel)) this.#lanes.set(channel, new Lane());
      return this.#lanes.get(channel);
    }

    /** @type {(channel: Recipient, lane: Lane) => void} */
    #deliverQueued(channel, lane) {
      if (lane.isBusy) return;
      const isCurrent = () => this.#lanes.get(channel) === lane;
      while (isCurrent() && lane.size > 0 && !lane.isBusy && !this.isPaused) {
        const { frame, segment } = lane.begin();
        const waits = channel.handle(frame, segment);
        if (waits === undefined) lane.finish();
        waits?.then(() => {
          lane.finish();
          this.#deliverQueued(channel, lane);
        });
      }
      if (isCurrent() && lane.size === 0 && !lane.hasDropped) this.#lanes.delete(channel);
      this.#onProgress();
    }
  }

  /** The frames that wait for one channel. */
  class Lane {
    /** @type {Set<string>} The topics of its frames. Only the client's own path has many. */
    topics = new Set();
    /** How many of its frames came before the last mark. Infinite if one of those was dropped. */
    owed = 0;
    /** True while the channel's listeners have a frame. */
    isBusy = false;
    hasDropped = false;
    /** @type {Map<unknown, Arrival>} In order, and by key, because each new connection repeats what waits here. */
    #waiting = new Map();
    #length = 0;

    get size() {
      return this.#waiting.size + Number(this.isBusy);
    }

    /** @param {Arrival} arrival */
    offer(arrival) {
      const { frame } = arrival;
      const key = frame.id === undefined ? frame : `${frame.id} ${frame.topic}`;
      if (this.#waiting.has(key)) return;
      if (this.topics.size <= EXCEPT_LIMIT) this.topics.add(frame.topic ?? frame.gap);
      this.hasDropped ||= this.size >= LANE_LIMIT || this.#length >= LANE_LENGTH_LIMIT;
      if (this.hasDropped) return;
      this.#waiting.set(key, arrival);
      this.#length += lengthOf(frame);
    }

    handleMark() {
      this.owed = this.hasDropped ? Infinity : this.size;
    }

    /** @returns {Arrival} */
    begin() {
      this.isBusy = true;
      return this.#remove(this.#waiting.keys().next().value);
    }

    finish() {
      this.isBusy = false;
      this.owed = Math.max(0, this.owed - 1);
    }

    /** @type {(isWanted: (arrival: Arrival) => boolean) => Arrival[]} */
    take(isWanted) {
      return [...this.#waiting].filter(([, arrival]) => isWanted(arrival)).map(([key]) => this.#remove(key));
    }

    /** @type {(key: unknown) => Arrival} */
    #remove(key) {
      const arrival = this.#waiting.get(key);
      this.#waiting.delete(key);
      this.#length -= lengthOf(arrival.frame);
      return arrival;
    }
  }

  /** @type {(frame: { message?: string, binary?: string }) => number} */
  function lengthOf({ message, binary }) {
    return (message ?? binary)?.length ?? 0;
  }

  /** The number of the last message for each topic and origin. The messages of one origin arrive in order. */
  class OriginProgress {
    #progress = new Map();

    constructor(entries = []) {
      this.include(entries);
    }

    /** @param {[string, number][]} entries */
    include(entries) {
      for (const [name, number] of entries) this.#progress.set(name, number);
    }

    /** Records a message. Returns false if it is not newer than the last one of its topic and origin. */
    tryAdvance(frame) {
      const { name, number } = splitId(frame);
      if (number <= (this.#progress.get(name) ?? -1)) return false;
      setRecent(this.#progress, name, number, ORIGINS_LIMIT);
      return true;
    }

    entries() {
      return [...this.#progress];
    }
  }

  /** @typedef {[name: string, id: string, keyed?: number | null, checksum?: number]} Cause A cause, and its first message. That has a time if the cause is a key. */

  /** Detects duplicate messages. */
  class DuplicateFilter {
    #progress;
    /** @type {Map<string, Cause>} */
    #causes;
    /** @type {Map<string, Cause>} The latest of those. A page with `persist` reads them after each message. */
    #latestCauses;
    /** For each topic and origin, the number of the first message received live. All later ones arrive live too. */
    #live = new Map();
    /** @type {Map<string, string>} For each topic that keeps its last value, the sort key of the latest one. */
    #values = new Map();

    constructor(progress = [], causes = []) {
      this.#progress = new OriginProgress(progress);
      this.#causes = new Map(causes.map((cause) => [cause[0], cause]));
      this.#latestCauses = new Map(this.#causes);
    }

    isNew(frame) {
      if (!this.#progress.tryAdvance(frame)) return false;
      const { name, number } = splitId(frame);
      if (!this.#live.has(name)) setRecent(this.#live, name, number, ORIGINS_LIMIT);
      return this.isFirst(frame) && this.isLatest(frame);
    }

    /**
     * Forgets a topic's latest value. After a gap, the nodes may have lost it, and give lower sort keys to newer ones.
     * @param {string} topic
     */
    forgetValue(topic) {
      this.#values.delete(topic);
    }

    /**
     * Returns whether a history page should include this message, because it is not delivered live. If a live
     * copy is still in flight, that copy will count as a duplicate.
     */
    isOlder(frame) {
      const { name, number } = splitId(frame);
      if (number >= (this.#live.get(name) ?? Infinity)) return false;
      this.#progress.tryAdvance(frame);
      return this.isFirst(frame);
    }

    /** @type {(ids: string[], topic: string) => void} Treats all messages before these ids as duplicates. */
    skipTo(ids, topic) {
      for (const id of ids)
        this.#progress.tryAdvance({ id: id.replace(/\d+$/, (next) => String(Number(next) - 1)), topic });
    }

    resetLive() {
      this.#live.clear();
    }

    /** Returns whether a message is the first one with its cause. */
    isFirst({ cause, id, keyed = undefined, message = "", binary = "" }) {
      if (cause === undefined) return true;
      // A message is published twice if a node was taken for dead by mistake. Only the first one counts.
      const first = this.#causes.get(cause) ?? [cause, id, keyed, checksum(message + binary)];
      const later = (keyed ?? NaN) - (first[2] ?? NaN);
      /** @type {Cause} */
      const kept = later >= DUPLICATE_WINDOW_MS ? [cause, id, keyed] : first;
      setRecent(this.#causes, cause, kept, CAUSES_LIMIT);
      setRecent(this.#latestCauses, cause, kept, CAUSES_KEPT);
      return first[1] === id || Math.abs(later) >= DUPLICATE_WINDOW_MS;
    }

    /**
     * Returns whether another run of a handler has published other data in the place of this message.
     * @type {(frame: { cause?: string, keyed?: number, message?: string, binary?: string }) => boolean}
     */
    hasOtherData({ cause, keyed, message = "", binary = "" }) {
      const first = this.#causes.get(cause)?.[3];
      return keyed === undefined && first !== undefined && first !== checksum(message + binary);
    }

    /** Returns the latest causes, to be saved for the next page load. */
    causes() {
      return [...this.#latestCauses.values()];
    }

    /** @type {(frame: { topic: string, order?: string, value?: boolean }) => boolean} Returns false for a value that is known, or that a later one has overtaken. */
    isLatest({ topic, order, value }) {
      if (!value) return true;
      if (order <= this.#values.get(topic)) return false;
      setRecent(this.#values, topic, order, ORIGINS_LIMIT);
      return true;
    }
  }

  /** @type {(text: string) => number} Returns the FNV-1a hash of a text. */
  function checksum(text) {
    let hash = 0x811c9dc5;
    for (let at = 0; at < text.length; at += 1) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
    return hash;
  }

  /** Splits a message's id into a key for its topic and origin, and its sequence number. */
  function splitId({ id, topic }) {
    const dash = id.indexOf("-");
    return { name: `${id.slice(0, dash)} ${topic}`, number: Number(id.slice(dash + 1)) };
  }

  // The IndexedDB that has the pushes of all pages. A browser may close it at any time, as phones do in the background.

  /** @typedef {[store: string, order: number]} PushKey */

  class Database {
    /** @type {IDBDatabase | null} */
    #open = null;
    /** @type {Promise<IDBDatabase> | null} */
    #opening = null;

    /** @type {(range: IDBKeyRange) => Promise<PushKey[]>} */
    keys(range) {
      return this.#transact("readonly", (pushes) => resultOf(pushes.getAllKeys(range)));
    }

    /** @type {(range: IDBKeyRange) => Promise<{ keys: PushKey[], values: any[] }>} Returns keys and their pushes. */
    async read(range) {
      const [keys, values] = await this.#transact("readonly", (pushes) =>
        Promise.all([resultOf(pushes.getAllKeys(range)), resultOf(pushes.getAll(range))]),
      );
      return { keys, values };
    }

    /** @type {(work: (pushes: IDBObjectStore) => void) => Promise<void>} Calls `work` again if the first try fails. */
    write(work) {
      return this.#transact(
        "readwrite",
        (pushes, writing) =>
          new Promise((resolve, reject) => {
            writing.oncomplete = resolve;
            writing.onabort = () => reject(writing.error ?? new Error("the browser's storage has failed"));
            work(pushes);
            // Otherwise the transaction waits for callbacks, which never run once the user has left the page.
            writing.commit?.();
          }),
      );
    }

    /**
     * Runs a transaction, at once if the database is open. After a failure, opens the database again for one more try.
     * @param {IDBTransactionMode} mode
     * @param {(pushes: IDBObjectStore, transaction: IDBTransaction) => Promise<any>} work
     * @returns {Promise<any>}
     */
    async #transact(mode, work) {
      const run = (/** @type {IDBDatabase} */ database) => {
        const transaction = database.transaction("pushes", mode);
        return work(transaction.objectStore("pushes"), transaction);
      };
      const database = this.#open ?? (await this.#connect());
      try {
        return await run(database);
      } catch {
        if (this.#open === database) this.#open = null;
        database.close();
        return run(this.#open ?? (await this.#connect()));
      }
    }

    /** @returns {Promise<IDBDatabase>} */
    #connect() {
      if (this.#opening === null) {
        const opening = indexedDB.open("exosphere", 1);
        opening.onupgradeneeded = () => opening.result.createObjectStore("pushes");
        this.#opening = resultOf(opening)
          .then((database) => this.#adoptConnection(database))
          .finally(() => (this.#opening = null));
      }
      return this.#opening;
    }

    /** @type {(database: IDBDatabase) => IDBDatabase} */
    #adoptConnection(database) {
      // An open connection would block a page that deletes the database, and all later pages behind that one.
      database.onversionchange = () => {
        if (this.#open === database) this.#open = null;
        database.close();
      };
      return (this.#open = database);
    }
  }

  /** @type {(request: any) => Promise<any>} */
  function resultOf(request) {
    return new Promise((resolve, reject) => {
      request.onsuccess = () => resolve(request.result);
      request.onerror = () => reject(request.error);
    });
  }

  // What the browser keeps in one tab store: the position of a page in localStorage, and its pushes in IndexedDB.
  //
  // A write to localStorage is complete when the call returns. IndexedDB may lose what a page writes just before the user
  // leaves it. So localStorage has each change of the pushes as well, until IndexedDB has confirmed it.

  /**
   * @typedef {object} SavedPush
   * @property {string} key
   * @property {string} text The frame.
   * @property {string} [user]
   * @property {string} [topic] Its channel.
   * @property {string} [path] The path of its client. Most builds of 0.1.0 have saved none.
   * @property {{ topic: string, text: string }} [change]
   * @property {number} [time] When the user has written it. Most builds of 0.1.0 have saved none.
   * @property {string} [sentIn] The last session in which it was sent.
   * @property {string[]} [was] The sessions before that one.
   * @property {number} [order] Its place in the tab store.
   */

  /** All tab stores of one `persist` name. */
  class StorageNamespace {
    /** @type {(error: any) => void} */
    onError = () => {};

    /**
     * @param {string} name
     * @param {import("./database.js").Database} database
     */
    constructor(name, database) {
      this.name = name;
      this.database = database;
    }

    /** The key of the user whom a node last named to any tab. */
    get user() {
      return localStorage.getItem(`exosphere.user.${this.name}`) ?? undefined;
    }

    /** The tab store that was last saved. Most builds of 0.1.0 have numbered theirs, and used the first. */
    get latest() {
      return localStorage.getItem(`exosphere.latest.${this.name}`) ?? "0";
    }

    /** @param {string | undefined} key */
    setUser(key) {
      this.trySet(`exosphere.user.${this.name}`, key);
    }

    /** @param {string} id */
    setLatest(id) {
      if (this.latest !== id) this.trySet(`exosphere.latest.${this.name}`, id);
    }

    /** @type {(name: string, text: string | undefined) => boolean} Sets or removes an item. Reports a failure, and then returns false. */
    trySet(name, text) {
      try {
        if (text === undefined) localStorage.removeItem(name);
        else localStorage.setItem(name, text);
        return true;
      } catch (error) {
        this.onError(error);
        return false;
      }
    }

    /** @returns {string[]} The tab stores that have a position. */
    withPosition() {
      return this.items("at").map(({ id }) => id);
    }

    /** @returns {Promise<string[]>} The tab stores that may have pushes. */
    async withPushes() {
      const unconfirmed = this.items("push").map(({ id }) => id);
      const confirmed = (await this.database.keys(this.#range)).map(([scopedId]) => scopedId.slice(this.name.length + 1));
      return [...new Set([...unconfirmed, ...confirmed])].filter((id) => /^\w+$/.test(id));
    }

    /** Removes what all pages have saved. */
    clear() {
      for (const kind of ["at", "push", "gone"]) for (const { item } of this.items(kind)) localStorage.removeItem(item);
      this.database.write((pushes) => pushes.delete(this.#range)).catch((error) => this.onError(error));
    }

    /** @type {(kind: string) => { item: string, id: string, order: number }[]} Lists one kind of items in localStorage. */
    items(kind) {
      const prefix = `exosphere.${kind}.${this.name} `;
      return Object.keys(localStorage).flatMap((item) => {
        const [, id, order] =
          (item.startsWith(prefix) && /^([0-9a-f]+)(?:\.(\d+))?$/.exec(item.slice(prefix.length))) || [];
        return id === undefined ? [] : [{ item, id, order: Number(order) }];
      });
    }

    get #range() {
      return IDBKeyRange.bound([`${this.name} 0`], [`${this.name} g`]);
    }
  }

  /** One tab store. Only the page that has its lock may use it. */
  class TabStore {
    /** Called if another page has taken this store over, because it considered this page closed. */
    onTakenOver = () => {};
    /** True from a failed write to IndexedDB until one succeeds. A push then does not count as saved. */
    isFailing = false;
    #page = randomId();
    #order = 0;
    /** @type {Map<number, { push: SavedPush | null }>} The changes that IndexedDB has not confirmed. Null removes a push. */
    #unconfirmed = new Map();
    #scopedId;

    /**
     * @param {StorageNamespace} namespace
     * @param {string} id
     */
    constructor(namespace, id) {
      this.namespace = namespace;
      this.id = id;
      this.#scopedId = `${namespace.name} ${id}`;
      /** The position as this page has found it, and as it has last written it. */
      this.found = this.written = localStorage.getItem(this.#name);
    }

    /** @returns {any} What the page before has saved, if anything. */
    get state() {
      const state = parseOrText(this.found);
      return isObject(state) ? state : undefined;
    }

    /** True if another page has written to the tab store. A sign-out or the user may also have emptied it, which is no takeover. */
    get isTakenOver() {
      return ![this.written, null].includes(localStorage.getItem(this.#name));
    }

    /** @returns {Promise<SavedPush[]>} The pushes, in the order in which the user has written them. */
    async load() {
      const mine = (/** @type {string} */ kind) => this.namespace.items(kind).filter(({ id }) => id === this.id);
      const { keys, values } = await this.namespace.database.read(
        IDBKeyRange.bound([this.#scopedId, 0], [this.#scopedId, Infinity]),
      );
      const changes = [
        ...mine("push").map(({ item, order }) => [order, JSON.parse(localStorage.getItem(item))]),
        ...mine("gone").map(({ order }) => [order, null]),
      ];
      const found = new Map(values.map((push, index) => [keys[index][1], push]));
      for (const [order, push] of changes) {
        found.set(order, push);
        this.#change(order, push);
      }
      const orders = [...found.keys()].sort((a, b) => a - b);
      this.#order = (orders.at(-1) ?? 0) + 1;
      // A push without a time does not say whether it was sent. It may have been, in the last session.
      const presumed = { time: 0, sentIn: this.state?.session ?? undefined };
      const pushes = orders.filter((order) => found.get(order) !== null).map((order) => ({ ...found.get(order), order }));
      return pushes.map((push) => (push.time === undefined ? { ...push, ...presumed } : push)).sort(byTime);
    }

    /** @param {object} state */
    save(state) {
      if (this.#mayWrite()) this.namespace.setLatest(this.id);
      this.sign(state);
    }

    /**
     * Writes the position with this page's id, so that an earlier page of this store notices the takeover.
     * @param {object} state
     */
    sign(state) {
      const text = JSON.stringify({ ...state, page: this.#page, savedAt: Date.now() });
      if (!this.isTakenOver && this.namespace.trySet(this.#name, text)) this.written = text;
    }

    /** @type {(push: SavedPush, order?: number) => number | undefined} Stores a push in its old place, or in a new one, which it returns. */
    put(push, order) {
      if (!this.#mayWrite()) return order;
      const assigned = order ?? this.#order++;
      this.#change(assigned, push);
      return assigned;
    }

    /** @param {number[]} orders */
    remove(orders) {
      if (!this.#mayWrite()) return;
      for (const order of orders) this.#change(order, null);
    }

    removePosition() {
      if (!this.isTakenOver) localStorage.removeItem(this.#name);
    }

    /** Removes what all pages have saved. */
    clearAll() {
      this.#unconfirmed.clear();
      this.namespace.clear();
    }

    get #name() {
      return `exosphere.at.${this.#scopedId}`;
    }

    /**
     * Returns true unless the store was taken over. In that case, also schedules `onTakenOver`.
     * @returns {boolean}
     */
    #mayWrite() {
      const { isTakenOver } = this;
      if (isTakenOver) queueMicrotask(this.onTakenOver);
      return !isTakenOver;
    }

    /** @type {(order: number, push: SavedPush | null) => Promise<void>} Writes or removes a push: at once in localStorage, and then in IndexedDB. */
    async #change(order, push) {
      const change = { push };
      const [kept, gone] = ["push", "gone"].map((kind) => `exosphere.${kind}.${this.#scopedId}.${order}`);
      const isLatest = () => this.#unconfirmed.get(order) === change;
      this.#unconfirmed.set(order, change);
      localStorage.removeItem(kept);
      try {
        localStorage.setItem(push === null ? gone : kept, JSON.stringify(push));
      } catch {
        // There is no space left. IndexedDB has more.
      }
      try {
        const key = [this.#scopedId, order];
        await this.namespace.database.write(
          (pushes) => isLatest() && (push === null ? pushes.delete(key) : pushes.put(push, key)),
        );
        this.isFailing = false;
        if (isLatest()) localStorage.removeItem(push === null ? gone : kept);
      } catch (error) {
        const wasFailing = this.isFailing;
        this.isFailing = true;
        if (!wasFailing) this.namespace.onError(error);
      }
      if (isLatest()) this.#unconfirmed.delete(order);
    }
  }

  /**
   * A tab store without a position, in localStorage alone. It holds a page's pushes until the page has its own tab store.
   * If the page closes first, other pages adopt them like the pushes of any closed page.
   */
  class StagingStore {
    id = randomId();
    /** Always false, because `put` itself fails. */
    isFailing = false;
    #order = 0;
    #namespace;

    /** @param {StorageNamespace} namespace */
    constructor(namespace) {
      this.#namespace = namespace;
    }

    /** @type {TabStore["put"]} Stores a push, and returns its place. Returns undefined if there is no space. */
    put(push, order = this.#order++) {
      return this.#namespace.trySet(this.#nameOf(order), JSON.stringify(push)) ? order : undefined;
    }

    /** @param {number[]} orders */
    remove(orders) {
      for (const order of orders) localStorage.removeItem(this.#nameOf(order));
    }

    /** @type {(order: number) => boolean} Returns false once another page has adopted the push. */
    has(order) {
      return localStorage.getItem(this.#nameOf(order)) !== null;
    }

    /** @type {(order: number) => string} */
    #nameOf(order) {
      return `exosphere.push.${this.#namespace.name} ${this.id}.${order}`;
    }
  }

  /** @type {(one: { time?: number }, other: { time?: number }) => number} */
  function byTime(one, other) {
    return one.time - other.time;
  }

  // Locks among the pages of one origin. A lock ends with its page.

  // How long a page waits for objections: usually, and if the last holder has not released the lock, because it may be busy.
  const ELECTION_MS = 150;
  const HOLDER_MS = 3000;

  /**
   * Takes a lock among this origin's tabs. Resolves to a release function, or to null if another tab holds it.
   * @param {string} name
   * @param {number} timeoutMs
   * @returns {Promise<(() => void) | null>}
   */
  function tryLock(name, timeoutMs) {
    if (globalThis.navigator?.locks !== undefined) return webLock(name, timeoutMs);
    if (globalThis.BroadcastChannel !== undefined) return electedLock(name, timeoutMs);
    return Promise.resolve(null);
  }

  /** @type {typeof tryLock} */
  function webLock(name, timeoutMs) {
    return new Promise((resolve) => {
      const hold = (/** @type {Lock | null} */ taken) => {
        if (taken === null) return resolve(null);
        return new Promise((release) => resolve(() => release(undefined)));
      };
      const ending = new AbortController();
      // Aborting has no effect once the lock is held.
      if (timeoutMs > 0) setTimeout(() => ending.abort(), timeoutMs);
      const options = timeoutMs > 0 ? { signal: ending.signal } : { ifAvailable: true };
      navigator.locks.request(name, options, hold).catch(() => resolve(null));
    });
  }

  /** @type {typeof tryLock} Replaces Web Locks, which an insecure origin lacks. */
  async function electedLock(name, timeoutMs) {
    const until = now() + timeoutMs;
    for (;;) {
      const release = await election(name);
      if (release !== null || now() >= until) return release;
    }
  }

  /**
   * Tries once to get a lock. Its holder objects to other candidates. Of two candidates at the same time, the lower id wins.
   * @type {(name: string) => ReturnType<typeof tryLock>}
   */
  async function election(name) {
    const channel = new BroadcastChannel(name);
    const candidate = randomId();
    const holderKey = `exosphere.held.${name}`;
    let state = "asking";
    channel.onmessage = ({ data }) => {
      if (data.claim !== undefined && (state === "taken" || candidate < data.claim)) {
        channel.postMessage({ refused: data.claim });
      } else if (data.refused === candidate || (data.claim < candidate && state === "asking")) {
        state = "refused";
      }
    };
    channel.postMessage({ claim: candidate });
    const until = now() + HOLDER_MS;
    do await sleep(ELECTION_MS);
    while (state === "asking" && localStorage.getItem(holderKey) !== null && now() < until);
    if (state !== "asking") {
      channel.close();
      return null;
    }
    state = "taken";
    localStorage.setItem(holderKey, candidate);
    const clearHolder = () => localStorage.getItem(holderKey) === candidate && localStorage.removeItem(holderKey);
    const unlisten = listen(globalThis, { pagehide: clearHolder });
    return () => {
      clearHolder();
      unlisten();
      channel.close();
    };
  }

  // Decides what a page continues, and what it sends for pages that are closed.
  //
  // Each open page has its own tab store in the browser's storage, and holds that store's lock.
  //
  // - A position belongs to a tab. A reload continues it. A new tab starts fresh, unless no other page is open: then it
  //   continues the page that was used last.
  // - A push belongs to its user. Any page of that user adopts what it finds in a tab store whose lock is free. A push to a
  //   client's own path waits for a client of that path.

  // How long a reloaded page waits for the previous page load to release its lock.
  const RELOAD_TIMEOUT_MS = 1000;
  // How often a page checks other tab stores while those have pushes. A store must be free twice, because its tab may be reloading.
  const ADOPTION_EVERY_MS = 1500;
  // How many positions of closed pages are kept, for tabs that the user opens again.
  const CLOSED_LIMIT = 16;

  /** @typedef {import("./storage/store.js").SavedPush} SavedPush */

  /** Acquires a tab store for this page, and adopts the pushes of closed pages. */
  class TabStorage {
    /** @type {Promise<unknown>} The last acquisition. A page may replace its client at once, and the second client must find the store of the first. */
    static #acquiring = Promise.resolve();
    static #database = new Database();
    /** @type {Set<string>} The sessionStorage keys in use, each of which holds the id of a tab store. Clients of one name each have their own key. */
    static #tabKeys = new Set();
    namespace;
    staging;
    /** The topic of the client's path. */
    path;
    isReleased = false;
    /** @type {TabStore} */
    store;
    /** @type {SavedPush[]} The pushes that earlier pages have left. */
    pushes = [];
    #tabKey;
    #release = () => {};
    /** @type {Promise<(() => void) | null>} */
    #stagingLock;
    #unlisten = () => {};
    #timer = undefined;
    /** @type {Set<string>} The other tab stores that were free at the last check. */
    #free = new Set();
    /** @type {{ user: () => string | undefined, adopt: (pushes: SavedPush[]) => void } | null} */
    #page = null;

    /**
     * @param {string} name
     * @param {string} path
     */
    constructor(name, path) {
      if (globalThis.localStorage === undefined)
        throw new TypeError("`persist` is for pages: there is no localStorage here");
      this.namespace = new StorageNamespace(name, TabStorage.#database);
      this.staging = new StagingStore(this.namespace);
      this.#stagingLock = tryLock(`exosphere ${name} ${this.staging.id}`, 0).catch(() => null);
      this.path = path;
      this.#tabKey = `exosphere.slot.${name}`;
      while (TabStorage.#tabKeys.has(this.#tabKey)) this.#tabKey += "+";
      TabStorage.#tabKeys.add(this.#tabKey);
    }

    /**
     * Chooses a tab store, locks it and reads it. Returns false if the browser has no locks, or the page was left meanwhile.
     * @returns {Promise<boolean>}
     */
    tryAcquire() {
      const acquiring = TabStorage.#acquiring
        .then(() => !this.isReleased && this.#tryOpen())
        .finally(() => this.isReleased && this.#release());
      TabStorage.#acquiring = acquiring.catch(() => {});
      return acquiring;
    }

    /**
     * Adopts the pushes of pages that close from now on.
     * @param {() => string | undefined} user Returns the key of this page's user.
     * @param {(pushes: SavedPush[]) => void} adopt
     */
    watch(user, adopt) {
      const isPush = (/** @type {StorageEvent} */ { key }) => key?.startsWith(`exosphere.push.${this.namespace.name} `);
      this.#releaseStaging();
      this.#page = { user, adopt };
      this.#unlisten = listen(globalThis, {
        storage: (/** @type {StorageEvent} */ event) => isPush(event) && this.planAdoption(),
        visibilitychange: () => this.planAdoption(),
      });
      this.planAdoption();
    }

    /** Schedules a check for the pushes of closed pages. */
    planAdoption() {
      if (this.#page === null) return;
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined;
        // A failing storage is reported by the next write.
        this.#adoptFromClosed().catch(() => {});
      }, ADOPTION_EVERY_MS);
    }

    release() {
      if (!this.isReleased) TabStorage.#tabKeys.delete(this.#tabKey);
      this.isReleased = true;
      this.#page = null;
      clearTimeout(this.#timer);
      this.#unlisten();
      this.#release();
      this.#releaseStaging();
    }

    async #releaseStaging() {
      (await this.#stagingLock)?.();
    }

    /** @returns {Promise<boolean>} */
    async #tryOpen() {
      const { namespace } = this;
      const previousId = readTabItem(this.#tabKey);
      // A duplicated tab remembers the original tab's tab store, but cannot lock it.
      const isReload = previousId !== null && (await this.#tryLock(previousId, RELOAD_TIMEOUT_MS));
      const isAlone = !isReload && (await this.#pruneClosed()).isAlone;
      const continues =
        isReload ||
        (isAlone &&
          namespace.withPosition().includes(namespace.latest) &&
          (await this.#tryLock(namespace.latest, RELOAD_TIMEOUT_MS)));
      if (!continues && !(await this.#tryLock(randomId(), 0))) return false;
      const { store } = this;
      writeTabItem(this.#tabKey, store.id);
      store.sign(store.state ?? {});
      const found = await store.load();
      this.pushes = found.filter((push) => this.#canSend(push));
      // The tab has moved to another path. This store's lock must not keep the old path's pushes from their own clients.
      const others = found.filter((push) => !this.#canSend(push));
      if (others.length > 0) move(others, store, new TabStore(namespace, randomId()));
      // If no other page is open, this one also adopts the pushes of other users, to report and remove them.
      const shouldAdopt = (/** @type {SavedPush} */ push) =>
        isAlone || mayBelongTo(push.user, store.state?.user ?? namespace.user);
      const ids = (await namespace.withPushes()).filter((id) => id !== store.id && id !== this.staging.id);
      await Promise.all(
        ids.map((id) =>
          this.#tryWithLock(id, () => this.#adopt(id, shouldAdopt, (pushes) => this.pushes.push(...pushes))),
        ),
      );
      this.pushes.sort(byTime);
      return true;
    }

    /**
     * Locks a tab store, and makes it this page's. Returns false if another page holds it.
     * @type {(id: string, timeoutMs: number) => Promise<boolean>}
     */
    async #tryLock(id, timeoutMs) {
      const release = await tryLock(`exosphere ${this.namespace.name} ${id}`, timeoutMs);
      if (release === null) return false;
      this.#release = release;
      this.store = new TabStore(this.namespace, id);
      return true;
    }

    /** @type {() => Promise<{ isAlone: boolean }>} Removes the oldest positions of closed pages. `isAlone` is true if no other page is open. */
    async #pruneClosed() {
      const stores = this.namespace.withPosition().map((id) => new TabStore(this.namespace, id));
      const areFree = await Promise.all(stores.map(({ id }) => this.#tryWithLock(id, () => {})));
      const closed = stores
        .filter((_, at) => areFree[at])
        .sort((one, other) => (other.state?.savedAt ?? 0) - (one.state?.savedAt ?? 0));
      for (const store of closed.slice(CLOSED_LIMIT)) store.removePosition();
      return { isAlone: closed.length === stores.length };
    }

    async #adoptFromClosed() {
      const wereFree = this.#free;
      const shouldAdopt = (/** @type {SavedPush} */ push) =>
        this.#page !== null && mayBelongTo(push.user, this.#page.user());
      this.#free = new Set();
      for (const id of await this.namespace.withPushes()) {
        if (id === this.store.id) continue;
        const isFree = await this.#tryWithLock(
          id,
          () => wereFree.has(id) && this.#adopt(id, shouldAdopt, (pushes) => this.#page.adopt(pushes)),
        );
        if (isFree) this.#free.add(id);
        if (!isFree || !wereFree.has(id)) this.planAdoption();
      }
    }

    /** @type {(id: string, work: () => unknown) => Promise<boolean>} Holds the lock of another tab store during `work`. Returns false if its page is open. */
    async #tryWithLock(id, work) {
      const release = await tryLock(`exosphere ${this.namespace.name} ${id}`, 0);
      if (release === null) return false;
      try {
        await work();
        return true;
      } finally {
        release();
      }
    }

    /**
     * Moves pushes of a closed page into this tab store.
     * @param {string} id
     * @param {(push: SavedPush) => boolean} shouldAdopt
     * @param {(pushes: SavedPush[]) => void} use
     */
    async #adopt(id, shouldAdopt, use) {
      const other = new TabStore(this.namespace, id);
      const taken = (await other.load()).filter((push) => this.#canSend(push) && shouldAdopt(push));
      if (taken.length === 0 || this.isReleased || this.store.isTakenOver) return;
      if (other.state !== undefined) other.sign(other.state);
      use(move(taken, other, this.store));
    }

    /** @type {(push: SavedPush) => boolean} Returns true if this client can send a push: it is for a channel, or for this client's path. */
    #canSend({ topic, path = this.path }) {
      return topic !== undefined || path === this.path;
    }
  }

  /** @type {(pushes: SavedPush[], from: TabStore, to: TabStore) => SavedPush[]} Returns the pushes with their new places. */
  function move(pushes, from, to) {
    const moved = pushes.map((push) => ({ ...push, order: to.put(push) }));
    from.remove(pushes.map(({ order }) => order));
    return moved;
  }

  /** @type {(key: string) => string | null} Reads an item of sessionStorage. Returns null if it is missing, or if storage is forbidden. */
  function readTabItem(key) {
    try {
      return sessionStorage.getItem(key);
    } catch {
      return null;
    }
  }

  /** @type {(key: string, value: string) => void} */
  function writeTabItem(key, value) {
    try {
      sessionStorage.setItem(key, value);
    } catch {
      // Storage is forbidden.
    }
  }

  // Answers the node's marks. A mark is confirmed for a topic once the listeners have had all that came before it.

  // How long a mark waits for listeners. Then it is confirmed for the other topics, and the node pauses theirs.
  const MARK_WAIT_MS = 100;
  // How many topics a confirmation can leave out.
  const EXCEPT_LIMIT = 128;

  /** Confirms the latest mark of a connection. Each frame replaces those before it, so a POST needs only the last. */
  class Confirmer {
    /** @type {{ number: number, isOverdue: boolean, sent?: string } | null} The mark, until it is fully confirmed. */
    #mark = null;
    /** @type {string[]} The topics that the last confirmation has left out. No mark waits for them again. */
    #behind = [];
    #timer = undefined;
    /** @type {Deferred | undefined} */
    #answered = undefined;
    #owedTopics;
    #send;

    /**
     * @param {() => string[]} owedTopics Returns the topics with undelivered frames from before the mark.
     * @param {(text: string) => void} send
     */
    constructor(owedTopics, send) {
      this.#owedTopics = owedTopics;
      this.#send = send;
    }

    /** The number of the mark that listeners hold up, if any. */
    get openMark() {
      return this.#mark?.number;
    }

    /** Resolves once the mark has had its first confirmation, or is forgotten. */
    get answered() {
      return this.#answered?.promise;
    }

    /** The topics that the node was last asked to pause. */
    get paused() {
      return pausable(this.#behind);
    }

    /** @param {number} number */
    handleMark(number) {
      this.forgetMark();
      this.#mark = { number, isOverdue: false };
      this.#answered = new Deferred();
    }

    forgetMark() {
      clearTimeout(this.#timer);
      this.#timer = undefined;
      this.#mark = null;
      this.#answered?.resolve();
    }

    /** Sends the confirmation that is due, if any. */
    advance() {
      const mark = this.#mark;
      if (mark === null) return;
      const owed = this.#owedTopics();
      if (!mark.isOverdue && owed.some((topic) => !this.#behind.includes(topic))) {
        this.#timer ??= setTimeout(() => {
          mark.isOverdue = true;
          this.advance();
        }, MARK_WAIT_MS);
        return;
      }
      this.#behind = owed;
      if (owed.length === 0) this.forgetMark();
      const text = JSON.stringify(confirmationOf(mark.number, owed));
      if (text !== mark.sent) this.#send(text);
      mark.sent = text;
      this.#answered.resolve();
    }
  }

  /** @type {(mark: number, owed: string[]) => object} A partial confirmation has 0 in place of its mark. */
  function confirmationOf(mark, owed) {
    if (owed.length === 0) return { confirm: mark };
    const except = pausable(owed);
    return except.length === owed.length ? { confirm: 0, mark, except } : { confirm: 0, except };
  }

  /** @type {(topics: string[]) => string[]} Leaves out the session's own topic, which carries all channels' answers. */
  function pausable(topics) {
    return topics.filter((topic) => !topic.startsWith("~")).slice(0, EXCEPT_LIMIT);
  }

  // What one listener has yet to get: its history, and the frames that its channel has handed over.

  // After how long a promise of the application is reported.
  const CALLBACK_LIMIT_MS = 60_000;

  /**
   * @typedef {object} QueueHooks
   * @property {() => boolean} mayDeliver
   * @property {(item: any) => Promise<unknown> | undefined} deliver If it returns a promise, the next item waits.
   * @property {() => void} onStuck Called when a promise has taken `CALLBACK_LIMIT_MS`.
   */

  /** Delivers items one at a time. */
  class ListenerQueue {
    /** @type {any[]} */
    items = [];
    /** @type {{ timer?: any } | null} The delivery that the next item waits for. */
    #current = null;
    /** @type {Deferred | null} */
    #emptied = null;
    /** @type {Set<{ act: () => void, patienceMs: number, timer?: any }>} The open calls of `afterQueued`. */
    #steps = new Set();
    #hooks;

    /** @param {QueueHooks} hooks */
    constructor(hooks) {
      this.#hooks = hooks;
    }

    get isBusy() {
      return this.#current !== null;
    }

    /** @type {(items: any[]) => Promise<unknown> | undefined} Returns a promise unless all is delivered at once. */
    put(items) {
      this.items.push(...items);
      this.#deliverQueued();
      return this.isBusy || this.items.length > 0 ? (this.#emptied ??= new Deferred()).promise : undefined;
    }

    /**
     * Calls `act` once the items so far are delivered, or one of them has taken `patienceMs`.
     * @type {(patienceMs: number, act: () => void) => void}
     */
    afterQueued(patienceMs, act) {
      const step = { act, patienceMs };
      this.#steps.add(step);
      if (this.isBusy) this.#restartTimer(step);
      this.put([{ step }]);
    }

    /** Stops waiting for the application, and settles the promise of `put`. The items stay. */
    release() {
      clearTimeout(this.#current?.timer);
      for (const { timer } of this.#steps) clearTimeout(timer);
      this.#steps.clear();
      this.#current = null;
      this.#emptied?.resolve();
      this.#emptied = null;
    }

    #deliverQueued() {
      while (!this.isBusy && this.items.length > 0 && this.#hooks.mayDeliver()) {
        const item = this.items.shift();
        const current = (this.#current = {});
        const waits = item.step === undefined ? this.#hooks.deliver(item) : this.#take(item.step);
        // The callback may have removed its own listener.
        if (this.#current !== current) return;
        if (waits === undefined) this.#current = null;
        else this.#await(waits);
      }
      if (!this.isBusy && this.items.length === 0) this.release();
    }

    /** @param {Promise<unknown>} waits */
    async #await(waits) {
      const current = this.#current;
      current.timer = setTimeout(this.#hooks.onStuck, CALLBACK_LIMIT_MS);
      current.timer.unref?.();
      for (const step of this.#steps) this.#restartTimer(step);
      await waits;
      clearTimeout(current.timer);
      if (this.#current !== current) return;
      this.#current = null;
      this.#deliverQueued();
    }

    /** @param {any} step */
    #restartTimer(step) {
      clearTimeout(step.timer);
      step.timer = setTimeout(() => this.#take(step), step.patienceMs);
    }

    /** @type {(step: any) => undefined} */
    #take(step) {
      clearTimeout(step.timer);
      if (this.#steps.delete(step)) step.act();
    }
  }

  // The pushes that wait, indexed so that a push, an acknowledgement or an answer visits only those that it concerns.

  /** The placeholder for the message of a push that the client makes for itself. No callback reports such a push. */
  const INTERNAL = Symbol("silent");

  /**
   * A push stands in the queue of its channel. Unless it is a call, it also stands in the one queue of raw routes.
   * A push that overtakes stands in neither. Its `place` rises with each push, and orders those of different queues.
   */
  class Backlog {
    /** @type {Queues<string | undefined, any>} The client's own path has no name. */
    channels = new Queues();
    /** @type {Queue<any>} */
    raw = new Queue();
    /** @type {Queue<any>} */
    overtaking = new Queue();
    /** How many of the pushes the application has made. */
    pending = 0;
    #all = new Set();
    /** @type {Map<string, any[]>} A question that comes twice has two answers with one key. */
    #byKey = new Map();
    /** @type {Queues<string, any>} The numbered pushes of each run, by their numbers. */
    #runs = new Queues();
    /** @type {Queues<import("../listener.js").Listener | undefined, any>} The pushes that wait for a subscription. */
    #awaiting = new Queues();
    #places = 0;
    #isCall;

    /**
     * @param {(push: any) => boolean} isCall Returns true if the push has an order only within its channel.
     * @param {any[]} pushes
     */
    constructor(isCall, pushes = []) {
      this.#isCall = isCall;
      for (const push of pushes) this.#enqueue(push);
      const numberOf = (/** @type {any} */ { key }) => (isNamed(key) ? 0 : splitKey(key).number);
      for (const push of [...pushes].sort((one, other) => numberOf(one) - numberOf(other))) this.#addKey(push);
    }

    get size() {
      return this.#all.size;
    }

    /** @param {any} push */
    add(push) {
      this.#enqueue(push);
      this.#addKey(push);
    }

    /** @param {any} push */
    delete(push) {
      this.#all.delete(push);
      this.pending -= Number(push.message !== INTERNAL);
      this.channels.remove(push.topic, push);
      this.raw.delete(push);
      this.overtaking.delete(push);
      this.#awaiting.remove(push.subscription?.listener, push);
      this.#deleteKey(push);
    }

    /** @type {(push: any, assignKey: () => void) => void} */
    changeKey(push, assignKey) {
      this.#deleteKey(push);
      assignKey();
      this.#addKey(push);
    }

    /** @param {any} push Ends its wait for a subscription. */
    release(push) {
      this.#awaiting.remove(push.subscription.listener, push);
      push.subscription = undefined;
    }

    /** @param {any} push Hides it from the application. */
    silence(push) {
      this.pending -= Number(push.message !== INTERNAL);
      push.message = INTERNAL;
    }

    /** @param {string} topic A channel for which the node has gained or lost a queue. Its questions may be calls now, or no longer. */
    regroup(topic) {
      const own = [...(this.channels.get(topic) ?? [])];
      for (const push of own) if (this.#isCall(push)) this.raw.delete(push);
      const missing = own.filter((push) => !this.#isCall(push) && !this.raw.has(push));
      if (missing.length === 0) return;
      const raw = [...this.raw, ...missing].sort(byPlace);
      this.raw = new Queue();
      for (const push of raw) this.raw.add(push);
    }

    /** @type {(push: any) => boolean} */
    has(push) {
      return this.#all.has(push);
    }

    /** @type {(matches: (push: any) => boolean) => any[]} Visits all pushes. */
    filter(matches) {
      return [...this.#all].filter(matches);
    }

    /** @type {(key: string) => any[]} */
    withKey(key) {
      return this.#byKey.get(key) ?? [];
    }

    /** @type {(runId: string, matches: (push: any) => boolean) => any[]} Returns the first pushes of a run, while they match. */
    leadingIn(runId, matches) {
      return this.#runs.get(runId)?.leading(matches) ?? [];
    }

    /** @type {(key: string) => any[]} Returns the pushes that an acknowledgement covers. */
    coveredBy(key) {
      if (isNamed(key)) return this.withKey(key);
      const { runId, number } = splitKey(key);
      return this.leadingIn(runId, (push) => splitKey(push.key).number <= number);
    }

    /** @type {(matches: (subscription: import("../outbox.js").PendingSubscription) => boolean) => any[]} */
    awaiting(matches) {
      const pushes = [];
      for (const queue of this.#awaiting.values()) if (matches(queue.first.subscription)) pushes.push(...queue);
      return pushes.sort(byPlace);
    }

    [Symbol.iterator]() {
      return this.#all.values();
    }

    /** @param {any} push */
    #enqueue(push) {
      push.place = ++this.#places;
      this.#all.add(push);
      this.pending += Number(push.message !== INTERNAL);
      if (push.subscription !== undefined) this.#awaiting.add(push.subscription.listener, push);
      if (push.overtakes) return this.overtaking.add(push);
      this.channels.add(push.topic, push);
      if (!this.#isCall(push)) this.raw.add(push);
    }

    /** @param {any} push */
    #addKey(push) {
      this.#byKey.set(push.key, [...this.withKey(push.key), push]);
      if (!isNamed(push.key)) this.#runs.add(splitKey(push.key).runId, push);
    }

    /** @param {any} push */
    #deleteKey(push) {
      const others = this.withKey(push.key).filter((other) => other !== push);
      if (others.length > 0) this.#byKey.set(push.key, others);
      else this.#byKey.delete(push.key);
      if (!isNamed(push.key)) this.#runs.remove(splitKey(push.key).runId, push);
    }
  }

  /** @type {(one: any, other: any) => number} */
  function byPlace(one, other) {
    return one.place - other.place;
  }

  /** @type {(key: string) => boolean} Returns whether a key belongs to a question or an answer, rather than to a numbered push. */
  function isNamed(key) {
    return key.includes(":");
  }

  /** @type {(key: string) => { runId: string, number: number }} */
  function splitKey(key) {
    const dot = key.lastIndexOf(".");
    return { runId: key.slice(0, dot), number: Number(key.slice(dot + 1)) };
  }

  // Decides which of the waiting pushes may be on their way.
  //
  // A push waits only for the earlier pushes of its queues, which `backlog.js` has. A node stops reading once a session
  // has too many open pushes, so the backlog of a slow channel stays here.

  // How many pushes are sent before the first is acknowledged.
  const WINDOW = 32;
  // How many unanswered calls one channel may have at the node, and all channels together. A node accepts 256.
  const USUAL_ROOM = {
    window: WINDOW,
    channel: { calls: 32, length: 1 << 18 },
    all: { calls: 96, length: 1 << 20 },
  };
  // The same for a page that is left, and would lose what it keeps back.
  const LAST_ROOM = {
    window: 192,
    channel: { calls: 192, length: 3 << 20 },
    all: { calls: 192, length: 3 << 20 },
  };

  /**
   * @typedef {object} WindowHooks
   * @property {(push: any) => boolean} isSent Returns true if the push was sent on this connection.
   * @property {(push: any) => boolean} isCall Returns true if the push has an order only within its channel.
   * @property {(push: any) => boolean} awaitsChannel Returns true until the node has decided the push's subscription.
   */

  class SendWindow {
    /** True while calls have their last chance. They then wait neither for answers nor for subscriptions. */
    isLast = false;
    /** @type {any[]} The pushes that may be on their way, oldest first. */
    pushes = [];
    #places = new CallPlaces();
    #hooks;

    /** @param {WindowHooks} hooks */
    constructor(hooks) {
      this.#hooks = hooks;
    }

    /** @type {(push: any, backlog: import("./backlog.js").Backlog) => void} Its channel then has the last turn. */
    handleSent(push, { channels }) {
      if (this.#needsPlace(push)) this.#places.add(push);
      const queue = channels.get(push.topic);
      if (channels.delete(push.topic)) channels.set(push.topic, queue);
    }

    /** @type {(keys?: string[]) => boolean} Frees the places of these calls, or all. Returns false for none. */
    tryFree(keys = this.#places.keys) {
      return keys.filter((key) => this.#places.tryDelete(key)).length > 0;
    }

    /** @param {import("./backlog.js").Backlog} backlog Updates `pushes`. */
    choose(backlog) {
      const room = this.isLast ? LAST_ROOM : USUAL_ROOM;
      const sent = this.pushes.filter((push) => this.#hooks.isSent(push) && !push.overtakes && backlog.has(push));
      const admitted = sent.length < room.window ? this.#admit(backlog, room, room.window - sent.length) : [];
      this.pushes = [...sent, ...admitted, ...backlog.overtaking.leading((_, at) => at < WINDOW)].sort(byPlace);
    }

    /**
     * Returns further pushes that have room. The queues take turns, and each ends at its first push that must wait.
     * @type {(backlog: import("./backlog.js").Backlog, room: typeof USUAL_ROOM, free: number) => any[]}
     */
    #admit({ channels, raw }, room, free) {
      const { isSent, isCall, awaitsChannel } = this.#hooks;
      const admitted = [];
      const reserved = [];
      const passed = new Set([undefined]);
      const due = [];
      let rawCount = 0;
      for (const { first } of channels.values()) due.push(first);
      for (let at = 0; at < due.length && admitted.length < free; at++) {
        const push = due[at];
        if (passed.has(push)) continue;
        const channel = channels.get(push.topic);
        const isRaw = raw.has(push);
        if (isRaw && !(passed.has(raw.before(push)) && passed.has(channel.before(push)))) continue;
        if (!isSent(push)) {
          if ((isRaw && rawCount >= WINDOW) || (!(this.isLast && isCall(push)) && awaitsChannel(push))) continue;
          if (this.#needsPlace(push)) {
            if (!this.#places.fits(push, room)) continue;
            this.#places.add(push);
            reserved.push(push.key);
          }
          admitted.push(push);
        }
        passed.add(push);
        due.push(channel.after(push));
        if (isRaw) due.push(raw.after(push));
        rawCount += Number(isRaw);
      }
      // A call keeps its place only once it is sent.
      this.tryFree(reserved);
      return admitted;
    }

    /** @type {(push: any) => boolean} */
    #needsPlace(push) {
      return this.#hooks.isCall(push) && !push.isAnswered && !this.#places.has(push.key);
    }
  }

  /** The calls that are sent and not answered. */
  class CallPlaces {
    /** @type {Map<string, { topic: string, length: number }>} */
    #byKey = new Map();
    /** @type {Map<string, CallLoad>} */
    #channels = new Map();
    #all = new CallLoad();

    get keys() {
      return [...this.#byKey.keys()];
    }

    /** @param {any} call */
    add({ key, topic, text: { length } }) {
      this.#byKey.set(key, { topic, length });
      if (!this.#channels.has(topic)) this.#channels.set(topic, new CallLoad());
      for (const load of [this.#channels.get(topic), this.#all]) load.add(1, length);
    }

    /** @type {(key: string) => boolean} */
    tryDelete(key) {
      const { topic, length } = this.#byKey.get(key) ?? {};
      if (!this.#byKey.delete(key)) return false;
      for (const load of [this.#channels.get(topic), this.#all]) load.add(-1, -length);
      if (this.#channels.get(topic).calls === 0) this.#channels.delete(topic);
      return true;
    }

    /** @type {(key: string) => boolean} */
    has(key) {
      return this.#byKey.has(key);
    }

    /** @type {(call: any, room: typeof USUAL_ROOM) => boolean} The first call of a channel always fits. */
    fits({ topic, text: { length } }, room) {
      const load = this.#channels.get(topic);
      return load === undefined || (load.fits(length, room.channel) && this.#all.fits(length, room.all));
    }
  }

  /** A number of unanswered calls, and the length of their frames. */
  class CallLoad {
    calls = 0;
    length = 0;

    /** @type {(calls: number, length: number) => void} */
    add(calls, length) {
      this.calls += calls;
      this.length += length;
    }

    /** @type {(length: number, limit: { calls: number, length: number }) => boolean} */
    fits(length, limit) {
      return this.calls < limit.calls && this.length + length <= limit.length;
    }
  }

  // Questions, calls and changes, until they are answered or given up.

  const ANSWER_LIMIT_MS = 30_000;

  /**
   * @typedef {import("../outbox.js").PushOptions & { withDeadline?: (until: number) => any }} QuestionOptions
   * `withDeadline` returns the message of a call that must not begin after this time of the node.
   *
   * @typedef {object} QuestionHooks
   * @property {() => boolean} isConnected
   * @property {(topic: string | undefined) => boolean} isApart Returns true if the node has a queue for this channel.
   * @property {(keys: string[]) => Promise<unknown>} withdraw
   */

  /**
   * The application's questions to the handler. A question is a push with a key of its own. A call or a change without
   * a timeout is kept across a reload. Other questions are not, because only their answers matter.
   */
  class Questions {
    #nodeClock = new NodeClock();
    #runId = randomId();
    #number = 0;
    #open = new Map();
    /** @type {Queues<string, any>} The open changes, by the topics of their states. */
    #changes = new Queues();
    #queues;
    #signals = new WatchedSignals((keys, reason) => this.#abort(keys, reason));
    #withdrawals;
    #outbox;
    #hooks;

    /**
     * @param {import("../outbox.js").Outbox} outbox
     * @param {QuestionHooks} hooks
     */
    constructor(outbox, hooks) {
      this.#outbox = outbox;
      this.#hooks = hooks;
      this.#queues = new AnswerQueues(hooks.isApart);
      this.#withdrawals = new Withdrawals(hooks.withdraw, (keys) => this.#handleWithdrawn(keys));
    }

    get isAnyOpen() {
      return this.#open.size > 0;
    }

    /** The key of the next question. */
    get nextKey() {
      return `ask:${this.#runId}.${this.#number + 1}`;
    }

    /** @type {(message: any, own: import("../../exosphere.js").CallOptions, options: QuestionOptions) => Promise<any>} */
    ask(message, { timeout, signal }, options) {
      if (signal?.aborted) return Promise.reject(abortReason(signal));
      const name = this.nextKey;
      this.#number += 1;
      let ms = timeout;
      try {
        ms ??= ANSWER_LIMIT_MS + 1000 * Math.floor((bodyLength(message) * MS_PER_CHARACTER) / 1000);
      } catch (error) {
        return Promise.reject(error);
      }
      const { change, shown, withDeadline } = options;
      const topic = options.subscription?.channel.name;
      const isWithdrawable = options.isCall || change !== undefined;
      const waitsOffline = timeout === undefined && isWithdrawable;
      const isDeadline = timeout !== undefined && shown !== INTERNAL;
      const endsAt = now() + ms;
      const finalMessage = () => {
        const until = isDeadline && this.#hooks.isApart(topic) && Math.floor(this.#nodeClock.time + endsAt - now());
        return Number.isSafeInteger(until) ? withDeadline?.(until) : undefined;
      };
      const { author } = this.#outbox;
      const question = { topic, change, shown, author, ms, signal, isWithdrawable, waitsOffline, isDeadline };
      const store = () => this.#outbox.push(message, { ...options, name, finalMessage, isPersistent: waitsOffline });
      return this.#await(name, question, store);
    }

    /** @type {(push: any) => Promise<any>} Waits for the answer to a call or a change of another page. */
    resume(push) {
      const { key, topic, author } = push;
      // The state may contain a change that was sent. Then the page would show it twice.
      const change = push.sentIn === undefined ? push.change : undefined;
      // The other page may have had the answer to a call that it has sent. So no timeout of such a call is reported.
      const isWithdrawable = push.sentIn === undefined;
      const question = { topic, change, author, ms: ANSWER_LIMIT_MS, isWithdrawable, waitsOffline: true };
      // The outbox no longer updates the author of a push that is acknowledged.
      return this.#await(key, question, () => push.outcome.promise).finally(() => (push.author = question.author));
    }

    /** @type {(topic: string) => import("../queue.js").Queue<{ change: QuestionOptions["change"], answer: Deferred }> | undefined} */
    changesOf(topic) {
      return this.#changes.get(topic);
    }

    /**
     * Rejects the questions of other users, and gives the rest to the current author.
     * @type {(isCurrentUser: (author: import("../current-user.js").Author) => boolean, error: Error) => void}
     */
    rejectOtherUsers(isCurrentUser, error) {
      this.fail(error, ({ author }) => !isCurrentUser(author));
      for (const question of this.#open.values()) question.author = this.#outbox.author;
    }

    /** @param {{ time: number, resumed: boolean }} hello */
    handleHello({ time, resumed }) {
      this.#nodeClock.set(time);
      if (!resumed) this.handleSessionEnd();
    }

    handleSessionEnd() {
      this.#withdrawals.finish();
      this.#outbox.freePlaces();
    }

    /** @param {any} frame */
    receive(frame) {
      const { answer: key, error, code, data } = frame;
      const question = this.#open.get(key);
      if (code === "call_expired") {
        this.#nodeClock.correct(data?.time);
        if (question !== undefined) this.#reject(key, noAnswer(question));
      } else if (question !== undefined) {
        if (question.shown !== INTERNAL) this.#queues.advanceBehind(question);
        if (error === undefined) this.#resolve(key, readMessage(frame));
        else this.#reject(key, readRefusal(error, frame));
      } else if (!key.startsWith(`ask:${this.#runId}.`)) {
        // An earlier page has left this call at the node, in any of the queues.
        this.#queues.advanceAll();
      }
      this.#outbox.freePlaces([key]);
    }

    /** @type {(error: Error, matches?: (question: any, key: string) => boolean) => void} Rejects open questions. */
    fail(error, matches = () => true) {
      for (const [key, question] of this.#open) if (matches(question, key)) this.#drop(key, error);
    }

    /**
     * Registers a question, and times it out. A long transfer or the answer to an earlier call extends the timeout,
     * unless the application has set it as a deadline.
     * @type {(key: string, question: any, store: () => Promise<any>) => Promise<any>}
     */
    #await(key, question, store) {
      const wait = (ms = question.ms) => {
        const wasRunning = this.#isRunning(key, question);
        const end = () => {
          const countsUploads = !question.waitsOffline && !question.isStored && this.#hooks.isConnected();
          const idleMs = Math.min(now() - this.#queues.advancedAt(question), this.#outbox.idleMs(countsUploads));
          const left = question.isDeadline ? 0 : question.ms - idleMs;
          if (!wasRunning || !this.#isRunning(key, question)) wait();
          else if (left > 0) wait(Math.ceil(left));
          else this.#timeOut(key, question);
        };
        clearTimeout(question.timer);
        question.timer = setLongTimeout(end, ms);
      };
      // A page that was closed while it moved a call has left two copies.
      if (this.#open.has(key)) this.#take(key);
      question.answer = new Deferred();
      this.#open.set(key, question);
      this.#queues.add(question);
      if (question.change !== undefined) this.#changes.add(question.change.topic, question);
      if (question.signal) this.#signals.add(question.signal, key);
      wait();
      store().then(
        () => {
          if (!this.#open.has(key)) return;
          question.isStored = true;
          this.#queues.handleStored(question);
          if (!question.isDeadline) wait();
        },
        (error) => this.#drop(key, error),
      );
      return question.answer.promise;
    }

    /**
     * Returns whether a question's time runs. With `waitsOffline`, it runs only while a node can answer, and has the
     * question or the first one of its channel.
     * @type {(key: string, question: any) => boolean}
     */
    #isRunning(key, { waitsOffline, isStored, isWithdrawable, topic }) {
      if (!waitsOffline) return true;
      if (!this.#hooks.isConnected()) return false;
      if (isStored || !isWithdrawable) return isStored === true;
      return this.#queues.firstOf(topic).isStored === true && !this.#outbox.isInWindow(key);
    }

    /** @type {(key: string, question: any) => void} A default timeout rejects only once the call cannot begin. */
    #timeOut(key, question) {
      if (!this.#tryWithdraw(key, question)) this.#drop(key, noAnswer(question));
      else if (question.isDeadline) this.#reject(key, noAnswer(question));
      else this.#outbox.forget(key);
    }

    /** @type {(keys: string[], reason: any) => void} */
    #abort(keys, reason) {
      // The last one first, so that no aborted call takes the place of an earlier one.
      for (const [key, question] of keys.map((key) => [key, this.#open.get(key)]).reverse()) {
        if (this.#tryWithdraw(key, question)) this.#reject(key, reason);
        else this.#drop(key, reason);
      }
    }

    /** @type {(key: string, question: any) => boolean} Returns false if no node has the question, or if it is no call. */
    #tryWithdraw(key, { isWithdrawable }) {
      if (!isWithdrawable || this.#outbox.isUnsent(key)) return false;
      this.#withdrawals.add(key);
      return true;
    }

    /** @param {string[]} keys */
    #handleWithdrawn(keys) {
      for (const key of keys) if (this.#open.has(key)) this.#reject(key, noAnswer(this.#open.get(key)));
      this.#outbox.freePlaces(keys);
    }

    /** @type {(key: string, answer: any) => void} */
    #resolve(key, answer) {
      const question = this.#take(key);
      if (question.shown === INTERNAL) this.#outbox.forget(key);
      else this.#outbox.keepAnswered(key);
      question.answer.resolve(answer);
    }

    /** @type {(key: string, error: any) => void} Rejects a question for which no answer is expected any more. */
    #drop(key, error) {
      this.#reject(key, error);
      this.#outbox.freePlaces([key]);
    }

    /** @type {(key: string, error: any) => void} Rejects a question. A call keeps its place. */
    #reject(key, error) {
      if (!this.#open.has(key)) return;
      this.#take(key).answer.reject(error);
      this.#outbox.forget(key);
    }

    /** @type {(key: string) => any} */
    #take(key) {
      const question = this.#open.get(key);
      this.#open.delete(key);
      clearTimeout(question.timer);
      this.#queues.delete(question);
      this.#changes.remove(question.change?.topic, question);
      if (question.signal) this.#signals.remove(question.signal, key);
      return question;
    }
  }

  /**
   * Knows when each open question has last moved up: when the node has answered an earlier one of its queue. Channels
   * without a queue of their own share one.
   */
  class AnswerQueues {
    /** @type {Queues<string | undefined, any>} */
    #byTopic = new Queues();
    /** @type {Queue<any>} The questions that the node has stored, in that order. The node limits their number. */
    #stored = new Queue();
    /** @type {WeakMap<object, number>} The times of stored questions, and one for all others of a channel. */
    #advancedAt = new WeakMap();
    #sharedAt = -Infinity;
    #allAt = -Infinity;
    #isApart;

    /** @param {QuestionHooks["isApart"]} isApart */
    constructor(isApart) {
      this.#isApart = isApart;
    }

    /** @param {any} question */
    add(question) {
      this.#byTopic.add(question.topic, question);
    }

    /** @param {any} question */
    handleStored(question) {
      this.#stored.add(question);
    }

    /** @param {any} question */
    delete(question) {
      this.#byTopic.remove(question.topic, question);
      this.#stored.delete(question);
    }

    /** @param {any} answered */
    advanceBehind(answered) {
      const at = now();
      const isShared = !this.#isApart(answered.topic);
      if (isShared) this.#sharedAt = at;
      this.#advancedAt.set(this.#byTopic.get(answered.topic), at);
      if (!this.#stored.has(answered)) return;
      for (const other of this.#stored.trailing((other) => other !== answered)) {
        if (other.topic === answered.topic || (isShared && !this.#isApart(other.topic))) this.#advancedAt.set(other, at);
      }
    }

    advanceAll() {
      this.#allAt = now();
    }

    /** @type {(topic: string | undefined) => any} Returns the oldest question of a channel that has some. */
    firstOf(topic) {
      return this.#byTopic.get(topic).first;
    }

    /** @type {(question: any) => number} */
    advancedAt(question) {
      const { topic, isStored } = question;
      const own = this.#advancedAt.get(isStored ? question : this.#byTopic.get(topic)) ?? -Infinity;
      return Math.max(own, this.#allAt, isStored || this.#isApart(topic) ? -Infinity : this.#sharedAt);
    }
  }

  /** @type {(question: { ms: number }) => TimeoutError} */
  function noAnswer({ ms }) {
    return new TimeoutError(`no answer came within ${ms} ms`);
  }

  // What keeps a call from beginning once the page has given it up: a deadline, a signal and a withdrawal.

  // How many calls one request withdraws.
  const WITHDRAWALS_LIMIT = 128;

  /** Estimates the node's calendar, because the page's own may be wrong. */
  class NodeClock {
    /** @type {{ time: number, at: number } | null} Null until the first hello. */
    #reading = null;

    /** The node's time in ms. The wall clock may jump ahead, so it is not used: after system sleep, a deadline is rather too early. */
    get time() {
      const { time, at } = this.#reading;
      return time + now() - at;
    }

    /** @param {number} time */
    set(time) {
      this.#reading = { time, at: now() };
    }

    /** @param {number | undefined} time The time in a refusal. That may be old, so it only sets the clock forward. */
    correct(time) {
      if (time > this.time) this.set(time);
    }
  }

  /** The signals of open questions. Each has one listener, because Node.js warns about more than ten. */
  class WatchedSignals {
    /** @type {Map<AbortSignal, { keys: Set<string>, unlisten: () => void }>} */
    #all = new Map();
    #onAbort;

    /** @param {(keys: string[], reason: any) => void} onAbort */
    constructor(onAbort) {
      this.#onAbort = onAbort;
    }

    /** @type {(signal: AbortSignal, key: string) => void} */
    add(signal, key) {
      const keys = this.#all.get(signal)?.keys ?? new Set();
      const abort = () => this.#onAbort([...keys], abortReason(signal));
      if (keys.size === 0) this.#all.set(signal, { keys, unlisten: listen(signal, { abort }) });
      keys.add(key);
    }

    /** @type {(signal: AbortSignal, key: string) => void} */
    remove(signal, key) {
      const watched = this.#all.get(signal);
      watched.keys.delete(key);
      if (watched.keys.size > 0) return;
      watched.unlisten();
      this.#all.delete(signal);
    }
  }

  /** @type {(signal: AbortSignal) => any} Returns why a signal was aborted. Older browsers do not say. */
  function abortReason(/** @type {any} */ { reason }) {
    return reason === undefined ? Object.assign(new Error("the call was aborted"), { name: "AbortError" }) : reason;
  }

  /** Asks the node to withdraw calls, until it answers or the session ends. One request is in flight. */
  class Withdrawals {
    /** @type {Set<string>} */
    #keys = new Set();
    #isBusy = false;
    #ask;
    #onDone;

    /**
     * @param {(keys: string[]) => Promise<unknown>} ask
     * @param {(keys: string[]) => void} onDone
     */
    constructor(ask, onDone) {
      this.#ask = ask;
      this.#onDone = onDone;
    }

    /** @param {string} key */
    add(key) {
      this.#keys.add(key);
      if (this.#isBusy) return;
      this.#isBusy = true;
      // Later, so that the calls of one signal share a request.
      queueMicrotask(() => this.#askForAll());
    }

    /** Ends these withdrawals, or all. */
    finish(keys = [...this.#keys]) {
      for (const key of keys) this.#keys.delete(key);
      this.#onDone(keys);
    }

    async #askForAll() {
      while (this.#keys.size > 0) {
        const keys = [...this.#keys].slice(0, WITHDRAWALS_LIMIT);
        const isAnswered = await this.#ask(keys).then(
          () => true,
          (error) => error instanceof Refusal,
        );
        if (isAnswered) this.finish(keys);
      }
      this.#isBusy = false;
    }
  }

  // Lets the browser ask the user before it unloads a page that would lose pushes.

  /** Listens to `beforeunload` only while there are such pushes, because that keeps a page out of some browsers' back/forward cache. */
  class UnloadGuard {
    #unsaved = new Set();
    /** @type {(() => void) | null} */
    #unlisten = null;

    /** @param {object} push A push that is neither acknowledged nor saved. */
    add(push) {
      this.#unsaved.add(push);
      this.#unlisten ??= listen(globalThis, { beforeunload: askBeforeUnload });
    }

    /** @param {object} push */
    delete(push) {
      if (!this.#unsaved.delete(push) || this.#unsaved.size > 0) return;
      this.#unlisten();
      this.#unlisten = null;
    }
  }

  /** @param {BeforeUnloadEvent} event */
  function askBeforeUnload(event) {
    event.preventDefault();
    // Chrome and Edge before 119 ask only if this is set.
    event.returnValue = true;
  }

  // A channel that a node does not have. Its name may be misspelt, or a deploy may be adding it.

  // How many nodes are remembered.
  const REFUSING_NODES_LIMIT = 64;
  // The pauses before the client asks again, if it does not know which node has refused.
  const FIRST_RECHECK_MS = 500;
  const LONGEST_RECHECK_MS = 10_000;

  /** Decides when the client subscribes again to a channel that was refused as missing: once at each node. */
  class MissingChannel {
    /** @type {Map<string, boolean>} */
    #refusedBy = new Map();
    #pauseMs = FIRST_RECHECK_MS;
    #timer = undefined;
    #node;
    #resubscribe;

    /**
     * @param {() => string | null} node Returns the client's node, if it is connected.
     * @param {() => void} resubscribe
     */
    constructor(node, resubscribe) {
      this.#node = node;
      this.#resubscribe = resubscribe;
    }

    /** @param {string | null} node Null if unknown: a node also delivers the refusals of the session's earlier nodes. */
    handleRefusal(node) {
      this.stop();
      if (node !== null) {
        setRecent(this.#refusedBy, node, true, REFUSING_NODES_LIMIT);
        return;
      }
      this.#timer = setTimeout(() => {
        this.stop();
        this.check();
      }, this.#pauseMs);
      this.#timer.unref?.();
      this.#pauseMs = Math.min(LONGEST_RECHECK_MS, 2 * this.#pauseMs);
    }

    /** Subscribes again if the client's node has not refused the channel yet. */
    check() {
      const node = this.#node();
      if (node !== null && this.#timer === undefined && !this.#refusedBy.has(node)) this.#resubscribe();
    }

    stop() {
      clearTimeout(this.#timer);
      this.#timer = undefined;
    }
  }

  // Finds the last moment of a page that the user leaves, after the application's listeners have made their calls.
  //
  // Listeners run in the order in which they were added, and no timer follows them. A visible page gets `pagehide` and
  // `visibilitychange`, in either order, so the first event adds a listener for the second. A hidden page gets only
  // `pagehide`, so that listener is added again from time to time.

  class PageExit {
    #unlisten = () => {};
    /** Set from `pagehide` until the last moment. It fires only if the page lives on, and stays visible. */
    #timer = undefined;
    #onExit;

    /** @param {(mayReturn: boolean) => void} onExit */
    constructor(onExit) {
      this.#onExit = onExit;
    }

    start() {
      this.stop();
      this.#unlisten = listen(globalThis, { pagehide: ({ persisted }) => this.#handlePageHide(persisted) });
    }

    /** Moves behind the listeners that the application has added since. */
    moveLast() {
      if (this.#timer === undefined && globalThis.document?.hidden !== false) this.start();
    }

    stop() {
      this.#unlisten();
      clearTimeout(this.#timer);
      this.#timer = undefined;
    }

    /** @param {boolean} mayReturn */
    #handlePageHide(mayReturn) {
      if (globalThis.document?.hidden !== false) {
        this.#onExit(mayReturn);
        return;
      }
      const exit = () => {
        this.start();
        this.#onExit(mayReturn);
      };
      this.stop();
      this.#unlisten = listen(globalThis, { visibilitychange: exit });
      this.#timer = setTimeout(exit);
    }
  }

  // The option `token`: when the application is asked for one, and how a WebSocket carries it.

  // A WebSocket offers this subprotocol, and a second one that adds the token. The node answers with the first.
  const BEARER_PROTOCOL = "exosphere.bearer";
  // The share of its remaining life for which a token serves further connections.
  const REUSED_SHARE = 0.8;
  const FIRST_PAUSE_MS = 1000;
  const LONGEST_PAUSE_MS = 30_000;
  const ASK_AGAIN_MS = 10_000;

  /** Returns the pause after the application was asked so many times in a row, without a node accepting a new token. */
  const pauseAfterAsking = (/** @type {number} */ times) =>
    Math.min(LONGEST_PAUSE_MS, FIRST_PAUSE_MS * 2 ** (times - 1));

  /**
   * Returns the first result of one of the application's functions, or fails after `ms`. While none comes, it is called again
   * now and then: a request may hang although its service is back.
   * @type {(ask: () => any, ms: number, what: string, timers: any[]) => Promise<any>}
   */
  function firstResult(ask, ms, what, timers) {
    let timer;
    const first = new Promise((resolve, reject) => {
      const askWithin = (/** @type {number} */ leftMs) => {
        new Promise((answer) => answer(ask())).then(resolve, reject);
        if (leftMs > ASK_AGAIN_MS)
          timers.push((timer = setTimeout(() => askWithin(leftMs - ASK_AGAIN_MS), ASK_AGAIN_MS)));
      };
      askWithin(ms);
    });
    return withTimeout(first, ms, what, timers).finally(() => clearTimeout(timer));
  }

  /**
   * Keeps the last token of the application's function. A broken connection then needs no new one, and the page stays online
   * while the function fails.
   */
  class KeptToken {
    /** True if the last attempt has got a token of earlier times. Its refusal then says nothing about the user. */
    isReused = false;
    /** @type {string | undefined} */
    #token;
    #outdatedAt = Infinity;
    #expiresAt = Infinity;
    #wasAccepted = false;
    #timesAsked = 0;
    #pausedUntil = -Infinity;
    /** @type {string | undefined} */
    #recheck;

    /** True if there is a token that no node has refused, and that is not known to have expired. */
    get isValid() {
      return this.#token !== undefined && now() < this.#expiresAt;
    }

    /** True if that token serves only until the application gives a new one. */
    get isOutdated() {
      return this.isValid && now() >= this.#outdatedAt;
    }

    /** True while the application should not be asked again. */
    get isPaused() {
      return now() < this.#pausedUntil;
    }

    /** Records that the application is asked. */
    handleAsking() {
      this.#pausedUntil = now() + pauseAfterAsking(++this.#timesAsked);
    }

    /** @param {string | undefined} token What the application's function has returned. */
    replace(token) {
      this.#token = token;
      this.#outdatedAt = this.#expiresAt = Infinity;
      this.isReused = this.#wasAccepted = false;
    }

    /** @returns {string} */
    reuse() {
      this.isReused = this.#wasAccepted || this.isOutdated;
      return this.#token;
    }

    /** @param {number} leftMs How long the node accepts the token. */
    handleAccepted(leftMs = Infinity) {
      this.#wasAccepted = true;
      this.#expiresAt = now() + leftMs;
      if (this.isOutdated) return;
      this.#outdatedAt = now() + leftMs * REUSED_SHARE;
      this.#timesAsked = 0;
      this.#pausedUntil = -Infinity;
    }

    /** @type {(recheck?: string) => boolean} Notes a hello's recheck. Returns true if the token in use is older. */
    noteRecheck(recheck = this.#recheck) {
      const isNew = recheck !== this.#recheck;
      this.#recheck = recheck;
      return isNew && this.isReused;
    }

    outdate() {
      this.#outdatedAt = -Infinity;
    }

    /** Forgets the token, because a node has refused it, or the user may be another one. */
    discard() {
      this.#token = undefined;
    }
  }

  /** @type {(token: string) => string[]} Returns the subprotocols that carry a token. */
  function protocolsOf(token) {
    const base64url = btoa(token).replace(/\+/g, "-").replace(/\//g, "_").replace(/=/g, "");
    return [BEARER_PROTOCOL, `${BEARER_PROTOCOL}.${base64url}`];
  }

  /**
   * Returns a token as a header takes it, with one character for each byte of its UTF-8. The error never quotes it.
   * @type {(given: unknown) => string | undefined}
   */
  function encodeToken(given) {
    const text = given ?? "";
    if (typeof text !== "string" || /[^ -~\x80-\uffff]/.test(text.trim())) {
      throw new TypeError("`token` must be a string without control characters, or a function that returns one");
    }
    const bytes = toUtf8(text.trim().replace(/^Bearer( +|$)/, ""));
    return Array.from(bytes, (byte) => String.fromCharCode(byte)).join("") || undefined;
  }

  // Shared helpers: message encoding, random ids, events and time.

  // The longest frame that a node accepts, in bytes.
  const FRAME_LIMIT_BYTES = 1 << 20;
  // How much longer a timeout is for each character that is sent. So a network of 4 KB a second is fast enough.
  const MS_PER_CHARACTER = 0.25;
  // How much a timeout grows when it first expires, how much at most, and how long the extension lasts.
  const FIRST_EXTRA_MS = 15_000;
  const LONGEST_EXTRA_MS = 480_000;
  const GROWN_FOR_MS = 600_000;
  // A transfer that lasts longer than this delays what is behind it. The connection counts as busy for a while after its last piece.
  const BACKLOG_MS = 500;
  const BUSY_MS = 5000;
  const BASE64 = toUtf8("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/");

  /** A timeout that grows each time that it expires, so that an operation that is only slow succeeds in the end. */
  class AdaptiveTimeout {
    #ms;
    #extra = 0;
    #until = 0;

    /** @param {number} ms */
    constructor(ms) {
      this.#ms = ms;
    }

    get ms() {
      if (now() > this.#until) this.#extra = 0;
      return this.#ms + this.#extra;
    }

    grow() {
      this.#extra = Math.min(LONGEST_EXTRA_MS, (this.ms - this.#ms) * 2 || FIRST_EXTRA_MS);
      this.#until = now() + GROWN_FOR_MS + this.#extra;
    }

    /** Removes the extension, because the network has turned out not to be slow. */
    reset() {
      this.#extra = 0;
    }
  }

  /**
   * Detects that the connection is busy with a long frame, or with a backlog of messages. What waits behind those is not late.
   * Busy topics on a fast network do not count, because a mark follows their messages soon.
   */
  class TransferProgress {
    /** When a long transfer has last advanced. */
    at = -Infinity;
    /** @type {number | undefined} */
    #since = undefined;

    get isBusy() {
      return now() - this.at < BUSY_MS;
    }

    advance() {
      this.#since ??= now();
      if (now() - this.#since > BACKLOG_MS) this.at = now();
    }

    finish() {
      this.#since = undefined;
    }
  }

  /** A promise that nobody has to await. */
  class Deferred {
    /** @type {(value?: any) => void} */
    resolve;
    /** @type {(why: Error) => void} */
    reject;
    /** @type {Promise<void>} */
    promise = new Promise((resolve, reject) => Object.assign(this, { resolve, reject }));

    constructor() {
      this.promise.catch(() => {});
    }
  }

  /** @type {(message: any) => string} Returns the field of a frame that carries a message. */
  function writeBody(message) {
    const bytes = binaryOf(message);
    if (bytes !== null) return `"binary":"${toBase64(bytes)}"`;
    const json = writeMessage(message);
    // A node takes the value null for a missing field.
    return `"message":${json === "null" ? '"null"' : json}`;
  }

  /** @type {(message: any) => number} Returns how many characters a message adds to its frame. */
  function bodyLength(message) {
    const bytes = binaryOf(message);
    return bytes === null ? writeMessage(message).length : base64Length(bytes);
  }

  /** @type {(message: any) => string} Returns the JSON of a message. Throws if it has none. */
  function writeMessage(message) {
    const json = writeJson(message);
    if (json === undefined) throw new TypeError("a message is text, bytes, or JSON");
    return json;
  }

  /** @type {(message: any) => Uint8Array | null} Returns the bytes of a binary message, or null for any other. */
  function binaryOf(message) {
    if (message instanceof ArrayBuffer) return new Uint8Array(message);
    return ArrayBuffer.isView(message) ? new Uint8Array(message.buffer, message.byteOffset, message.byteLength) : null;
  }

  /** @type {(limit: number, least: number) => number} Caps the size of a page of history. Throws if it is invalid. */
  function pageSize(limit, least) {
    const size = limit > 1000 ? 1000 : limit;
    if (!Number.isInteger(size) || size < least) throw new RangeError(`a history has ${least} to 1000 messages`);
    return size;
  }

  /** @type {(value: unknown) => boolean} */
  function isObject(value) {
    return typeof value === "object" && value !== null;
  }

  function isTooLong(text) {
    // A character has at most three bytes.
    if (3 * text.length <= FRAME_LIMIT_BYTES) return false;
    return text.length > FRAME_LIMIT_BYTES || toUtf8(text).length > FRAME_LIMIT_BYTES;
  }

  function readMessage({ message, binary }) {
    return binary === undefined ? message : fromBase64(binary);
  }

  /** @type {(text: string) => Uint8Array} Encodes text as UTF-8, also in Jest's jsdom, which has no `TextEncoder`. */
  function toUtf8(text) {
    if (typeof TextEncoder !== "undefined") return new TextEncoder().encode(text);
    const letters = encodeURIComponent(text).replace(/%(..)/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
    return Uint8Array.from(letters, (letter) => letter.charCodeAt(0));
  }

  /** @type {(bytes: Uint8Array) => string} */
  function fromUtf8(bytes) {
    if (typeof TextDecoder !== "undefined") return new TextDecoder().decode(bytes);
    return decodeURIComponent(Array.from(bytes, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join(""));
  }

  /** @type {(bytes: Uint8Array) => string} `btoa` needs the bytes as a string, and making that takes several times as long. */
  function toBase64(bytes) {
    const letters = new Uint8Array(base64Length(bytes));
    for (let from = 0, to = 0; from < bytes.length; from += 3, to += 4) {
      const bits = (bytes[from] << 16) | (bytes[from + 1] << 8) | bytes[from + 2];
      letters[to] = BASE64[bits >> 18];
      letters[to + 1] = BASE64[(bits >> 12) & 63];
      letters[to + 2] = BASE64[(bits >> 6) & 63];
      letters[to + 3] = BASE64[bits & 63];
    }
    return fromUtf8(letters.fill("=".charCodeAt(0), Math.ceil((4 * bytes.length) / 3)));
  }

  /** @type {(bytes: Uint8Array) => number} */
  function base64Length(bytes) {
    return 4 * Math.ceil(bytes.length / 3);
  }

  /** @type {(text: string) => Uint8Array} */
  function fromBase64(text) {
    const letters = atob(text);
    const bytes = new Uint8Array(letters.length);
    for (let at = 0; at < bytes.length; at++) bytes[at] = letters.charCodeAt(at);
    return bytes;
  }

  /** Returns 64 random bits as hex, such as the run id that prefixes push keys. */
  function randomId() {
    // They are no secret, so a runtime without `crypto` will do.
    const empty = new Uint8Array(8);
    const bytes = globalThis.crypto?.getRandomValues?.(empty) ?? empty.map(() => Math.random() * 256);
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }

  /** @type {<K, V>(map: Map<K, V>, key: K, value: V, limit: number) => void} Sets an entry. Beyond `limit`, evicts the one that was set longest ago. */
  function setRecent(map, key, value, limit) {
    map.delete(key);
    map.set(key, value);
    if (map.size > limit) map.delete(map.keys().next().value);
  }

  function listen(target, listeners) {
    const pairs = Object.entries(listeners);
    for (const [name, listener] of pairs) target.addEventListener?.(name, listener);
    return () => pairs.forEach(([name, listener]) => target.removeEventListener?.(name, listener));
  }

  /** @type {(callback: () => void, ms: number) => any} Sets a timer. `setTimeout` alone fires at once for a very long delay, such as Infinity. */
  function setLongTimeout(callback, ms) {
    return setTimeout(callback, Math.min(ms, 2 ** 31 - 1));
  }

  function sleep(ms) {
    return new Promise((resolve) => setTimeout(resolve, ms));
  }

  /**
   * Waits for a value, or rejects with a `TimeoutError` that names `what`.
   * @template T
   * @param {T | Promise<T>} value
   * @param {number} ms
   * @param {string} what
   * @param {any[]} [timers] Gets the timer, so that the caller can cancel it.
   * @returns {Promise<T>}
   */
  function withTimeout(value, ms, what, timers = []) {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new TimeoutError(`${what} took longer than ${ms} ms`)), ms);
      timers.push(timer);
      Promise.resolve(value)
        .then(resolve, reject)
        .then(() => clearTimeout(timer));
    });
  }

  function now() {
    return performance.now();
  }

  // JSON in which integers beyond 2^53 stay exact, as `BigInt`s.
  //
  // The oldest supported browsers lack `JSON.rawJSON`, and give a reviver no source text. So such an integer passes
  // through the browser's own functions as a string with a random prefix, which no other string has.

  // The strings and the numbers of valid JSON.
  const JSON_TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

  /** @type {(text: string) => any} Does what `JSON.parse` does, but reads an integer beyond 2^53 as a `BigInt`. */
  function parseJson(text) {
    const value = JSON.parse(text);
    return hasLargeNumber(value) ? parseExactly(text) : value;
  }

  /** @type {(text: any) => any} Parses a text as JSON. Returns the text itself if it is not JSON. */
  function parseOrText(text) {
    try {
      return typeof text === "string" ? parseJson(text) : text;
    } catch {
      return text;
    }
  }

  /** @type {(value: unknown) => string | undefined} Does what `JSON.stringify` does, but writes a `BigInt` as a number. */
  function writeJson(value) {
    try {
      return JSON.stringify(value);
    } catch {
      // Any other cause than a `BigInt` throws again.
      const prefix = randomId();
      const text = JSON.stringify(value, (_, part) => (typeof part === "bigint" ? prefix + part : part));
      return text.replace(new RegExp(`"${prefix}(-?\\d+)"`, "g"), "$1");
    }
  }

  /** @type {(text: string) => any} The text must be valid JSON. */
  function parseExactly(text) {
    const prefix = randomId();
    const isLarge = (/** @type {string} */ token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
    const quoted = text.replace(JSON_TOKENS, (token) => (isLarge(token) ? `"${prefix}${token}"` : token));
    return JSON.parse(quoted, (_, part) =>
      typeof part === "string" && part.startsWith(prefix) ? BigInt(part.slice(prefix.length)) : part,
    );
  }

  /**
   * Returns whether parsed JSON has a number that may be rounded. That is faster than a search of its text for digits.
   * Every message passes here, so measure a change with `benches/parsing.mjs`.
   * @type {(value: any) => boolean}
   */
  function hasLargeNumber(value) {
    if (typeof value === "number") return Math.abs(value) > Number.MAX_SAFE_INTEGER;
    return typeof value === "object" && hasLargePart(value);
  }

  /** @type {(parts: any) => boolean} */
  function hasLargePart(parts) {
    if (Array.isArray(parts)) {
      let at = 0;
      // Numbers have a loop of their own. In one that also sees objects, V8 copies each number to the heap.
      if (typeof parts.at(0) === "number") while (at < parts.length && isSmallNumber(parts[at])) at++;
      for (; at < parts.length; at++) if (hasLargeNumber(parts[at])) return true;
    } else {
      for (const key in parts) if (hasLargeNumber(parts[key])) return true;
    }
    return false;
  }

  /** @type {(value: unknown) => boolean} */
  function isSmallNumber(value) {
    return typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER;
  }

  // Queues whose cost for one item does not depend on their length.

  /**
   * Distinct items in the order in which they were added. A `Set` has no neighbors, and finds its first item slowly after
   * many deletions.
   * @template T
   */
  class Queue {
    /** @type {T | undefined} */
    first = undefined;
    /** @type {T | undefined} */
    last = undefined;
    /** @type {Map<T, { before?: T, after?: T }>} */
    #links = new Map();

    get size() {
      return this.#links.size;
    }

    /** @param {T} item */
    add(item) {
      this.#links.set(item, { before: this.last, after: undefined });
      this.#join(this.last, item);
      this.last = item;
    }

    /** @param {T} item It need not be in the queue. */
    delete(item) {
      const link = this.#links.get(item);
      if (this.#links.delete(item)) this.#join(link.before, link.after);
    }

    /** @type {(item: T) => boolean} */
    has(item) {
      return this.#links.has(item);
    }

    /** @type {(item: T) => T | undefined} */
    before(item) {
      return this.#links.get(item).before;
    }

    /** @type {(item: T) => T | undefined} */
    after(item) {
      return this.#links.get(item).after;
    }

    /** @type {(matches: (item: T, at: number) => boolean) => T[]} Returns the items before the first that does not match. */
    leading(matches) {
      const items = [];
      for (let item = this.first; item !== undefined && matches(item, items.length); item = this.after(item))
        items.push(item);
      return items;
    }

    /** @type {(matches: (item: T) => boolean) => T[]} Returns the items after the last that does not match. */
    trailing(matches) {
      const items = [];
      for (let item = this.last; item !== undefined && matches(item); item = this.before(item)) items.push(item);
      return items.reverse();
    }

    [Symbol.iterator]() {
      return this.#links.keys();
    }

    /** @type {(before: T | undefined, after: T | undefined) => void} */
    #join(before, after) {
      if (before === undefined) this.first = after;
      else this.#links.get(before).after = after;
      if (after === undefined) this.last = before;
      else this.#links.get(after).before = before;
    }
  }

  /**
   * A queue for each key that has items.
   * @template K, T
   * @extends {Map<K, Queue<T>>}
   */
  class Queues extends Map {
    /** @type {(key: K, item: T) => void} */
    add(key, item) {
      if (!this.has(key)) this.set(key, new Queue());
      this.get(key).add(item);
    }

    /** @type {(key: K, item: T) => void} */
    remove(key, item) {
      const queue = this.get(key);
      queue?.delete(item);
      if (queue?.size === 0) this.delete(key);
    }
  }

  // The acknowledged protocol for a page that uses atmosphere.js.
  //
  // That library's connections cannot carry it: they do not say which answers have arrived, ignore close codes, and give up
  // after a while. So a `Client` makes the connections, and calls the callbacks of the request.

  // Our transports for each of atmosphere.js. All others become long polls.
  const EQUIVALENT_TRANSPORTS = {
    websocket: ["websocket"],
    sse: ["sse", "long-polling"],
    streaming: ["sse", "long-polling"],
    none: [],
  };

  // The events of a page that is left.
  const UNLOAD_EVENTS = ["beforeunload", "pagehide", "unload"];

  /** @type {WeakMap<object, Set<() => void>>} The functions that close the plugged clients of each atmosphere.js. */
  const closers = new WeakMap();

  /** @type {typeof import("../exosphere.js").plug} */
  function plug(/** @type {any} */ atmosphere, /** @type {any} */ request, options = {}) {
    // Version 5 takes its handlers as a further argument, so a page may pass them as the options.
    const { handlers = /** @type {any} */ (options), ...rest } = options;
    const legacy = atmosphere.util !== undefined;
    const call = (/** @type {string} */ event, /** @type {any[]} */ ...args) => {
      if (!legacy && handlers[event] !== undefined) return handlers[event](...args);
      return request[`on${event[0].toUpperCase()}${event.slice(1)}`]?.(...args);
    };
    const onMessage = (/** @type {any} */ responseBody) =>
      call("message", { status: 200, state: "messageReceived", transport: client.transport, request, responseBody });
    const postman = new Postman({ ...rest, onMessage: options.onMessage ?? onMessage });
    const { transport = legacy ? "long-polling" : "websocket", fallbackTransport = legacy ? "streaming" : "none" } =
      request;
    const transports = [
      ...new Set([transport, fallbackTransport].flatMap((name) => EQUIVALENT_TRANSPORTS[name] ?? "long-polling")),
    ];
    const parameters = () => {
      const headers = { ...(request.authToken && { "X-Atmosphere-Auth": request.authToken }), ...request.headers };
      return Object.fromEntries(
        Object.entries(headers).map(([name, value]) => [name, typeof value === "function" ? value() : value]),
      );
    };

    let hasOpened = false;
    let isClosed = false;
    postman.listen("onState", (/** @type {string} */ state, /** @type {Error | undefined} */ why) => {
      const response = { transport: client.transport, request };
      if (state === "connected") Reflect.set(request, "uuid", postman.session);
      if (state === "connected" && hasOpened) call("reopen", ...(legacy ? [request, response] : [response]));
      else if (state === "connected") {
        if (client.transport !== transports[0]) call("transportFailure", `${transport} has failed`, request);
        call("open", response);
        hasOpened = true;
      } else if (state === "reconnecting" || state === "offline") call("reconnect", request, response);
      else if (state === "unauthorized")
        call("error", legacy ? { ...response, status: 401, reasonPhrase: why?.message } : why);
      else if (state === "closed") {
        open.delete(closeWithAll);
        if (!isClosed) call("error", legacy ? { ...response, reasonPhrase: why?.message } : why);
        call("close", response);
      }
    });
    const onHeaders = (/** @type {Headers} */ headers) => {
      const token = headers.get("X-Atmosphere-Auth-Refresh");
      if (token === null || token === request.authToken) return;
      Reflect.set(request, "authToken", token);
      queueMicrotask(() => call("authTokenRefresh", token));
    };
    const credentials = request.withCredentials ? "include" : undefined;
    const { persist, discover } = options;
    const client = new Client(
      request.url,
      { transports, parameters, persist, discover, credentials, onHeaders },
      postman,
    );
    const close = async () => {
      isClosed = true;
      return client.close();
    };
    // The library, and many pages, close all connections when the page is left. The next page continues a saved session.
    const closeWithAll = () => {
      const type = globalThis.event?.type;
      // The browser may yet ask about the pushes, and the user may stay.
      if (type === "beforeunload" && postman.outbox.pending > 0) return;
      if (!persist || !UNLOAD_EVENTS.includes(type)) close();
    };
    const open = closedWithAll(atmosphere, legacy ? "unsubscribe" : "closeAll").add(closeWithAll);

    return {
      push: (message) => postman.push(message),
      ask: (message, options) => postman.ask(message, options),
      pushFleeting: (message) => postman.pushFleeting(message),
      close,
      get pending() {
        return postman.outbox.pending;
      },
    };
  }

  /** @type {(atmosphere: any, name: string) => Set<() => void>} Returns what is called when the library's method `name` closes all its connections. */
  function closedWithAll(atmosphere, name) {
    if (!closers.has(atmosphere)) {
      const [own, original] = [new Set(), atmosphere[name]];
      closers.set(atmosphere, own);
      Reflect.set(atmosphere, name, (/** @type {any[]} */ ...args) => {
        for (const close of [...own]) close();
        return original?.apply(atmosphere, args);
      });
    }
    return closers.get(atmosphere);
  }

  // The public API: `connect` and `plug`, in the global `exosphere`.

  /** Connects to one of these URLs, which have the same path. Reconnects until the client is closed. */
  function connect(urls, options = {}) {
    return new Client(urls, options);
  }

  // A console shows the name of an error's class, which minifying changes.
  for (const [name, type] of Object.entries({ ConnectionError, Refusal, TimeoutError }))
    Object.defineProperty(type, "name", { value: name });

  // The compiler compares this constant with `exosphere.d.ts`. It would not check an assignment to `page`.
  /** @type {typeof import("../exosphere.js").default} */
  const api = Object.freeze({ connect, plug, version: VERSION, ConnectionError, Refusal, TimeoutError });
  /** @type {any} */
  const page = globalThis;
  page.exosphere = api;
})();
