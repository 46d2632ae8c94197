// exosphere.js: a client for exosphere nodes that loses no message and delivers none twice.
//
//   const client = exosphere.connect("/chat/lobby", { onMessage: (message) => show(message) });
//   await client.push("hello");
//
// Load it as a classic script, which makes the global `exosphere`, or import `exosphere.mjs`.
// `exosphere.d.ts` declares all functions and options. `proto/wire/postman.rs` describes the frames.

(() => {
  "use strict";

  // A client with its own connections. Its state machine has these phases:
  //
  //   restoring --> asking --> dialing --> open
  //       ^           ^ |         |         |
  //       |           | v         v         v      any --- the node ends the session ---> ended
  //       |           waiting <-------------+      any --- close ---> closed
  //       +--- renew --- ended
  //
  // `renew` leads from `waiting`, `dialing` and `open` to `asking`, and so does a node that wins a race. A page that may have
  // lost its slot goes back to `restoring`.

  // The first limits of `parameters` and of an attempt. A node gives a guard 10 s.
  const ASK_LIMIT_MS = 10_000;
  const CONNECT_LIMIT_MS = 15_000;
  const SHORT_WAIT_MS = 100;
  // How much later a credential must expire than the one that it replaces.
  const LATER_MS = 1000;
  // How long a request that the client has given up may still arrive, and take the session from the next one.
  const STRAGGLER_MS = 30_000;
  // How many rounds of attempts may fail before `onError` hears of it: about 5 s if the state has told the page already.
  const QUIET_ROUNDS = { connecting: 1, reconnecting: 5, offline: Infinity };

  // Close codes after which the client does not reconnect, and the one that means that another connection
  // has taken the session over.
  const FINAL = [1000, 1002, 1003, 1007, 1008, 1009, 4403];
  const SUPERSEDED = 4409;

  // What `on` accepts.
  const EVENTS = ["message", "state", "error", "gap", "presence", "fleeting", "move", "user", "nodes"];

  class Client {
    /** @type {States | undefined} */
    #states;
    #options;
    #postman;
    #dialing;
    #race;
    #pulse;
    #recognition;
    #keeper;
    #phase = new Phase("ended");
    /** @type {import("../exosphere.js").State} What the application was last told. */
    #state = "connecting";
    #limits = { ask: new Limit(ASK_LIMIT_MS), connect: new Limit(CONNECT_LIMIT_MS), post: new Limit(ANSWER_MS) };
    /** @type {Phase | null} The last phase with a connection. */
    #opened = null;
    /** When the client last gave up a connection that was not known to be broken. */
    #gaveUp = -Infinity;
    /** The expiry of the last credential that was renewed. */
    #renewed = -Infinity;
    /** When a read has last made the client connect again. */
    #redialed = -Infinity;
    #outage = new Outage((error) => this.#postman.fail(error));
    #unlisten = () => {};
    /** @type {(() => void)[]} Resolves the promises of `renew`. */
    #renewals = [];

    /**
     * @param {string | string[]} urls
     * @param {import("../exosphere.js").Options<any, any> & { onHeaders?: (headers: Headers) => void }} options `onHeaders` is for `plug`.
     * @param {Postman} [postman] That of a plugged client, which goes on by these connections.
     */
    constructor(urls, options, postman = new Postman(options)) {
      const all = [urls].flat().map(toHttpUrl);
      if (all.length === 0) throw new TypeError("there is no URL to connect to");
      this.#options = options;
      this.#dialing = new Dialing(all, chooseTransports(options.transports), options.discover !== false);
      this.#race = new Race(this.#dialing, (url, blamesTransport) => this.#overtake(url, blamesTransport));
      this.#recognition = new Recognition(this.#dialing, postman.owner, this.#outage);
      this.#keeper = new Keeper(postman, () => this.#restore());
      this.#pulse = new Pulse({
        test: () => (postman.lacksChannels || this.#phase.wire.isOftenSilent ? undefined : postman.channels.test()),
        idleMs: () => postman.outbox.idleMs(true),
        beat: () => this.#phase.wire.beat?.(),
        onSilent: () => this.#giveUp({ why: "the node is silent", isLate: true }),
      });
      this.#postman = postman;
      postman.wire = {
        send: (text, key) => {
          if (typeof key === "string") this.#pulse.doubt(TEST_AFTER_MS);
          return this.#phase.wire?.send(text, key) ?? false;
        },
        onHello: (hello, expired) => this.#open(hello, expired),
        onClose: (code, reason) => this.#lose(closedWith(code, reason)),
        admits: (hello) => this.#admits(hello),
        postAs: (parameters) => request(this.#phase.address({}, parameters), { method: "POST", credentials: this.#phase.credentials, limit: this.#limits.post }),
        onCluster: (cluster) => this.#dialing.nodes.learn(this.#dialing.url, cluster),
        onDoubt: (since) => now() - since >= (this.#phase.wire?.patienceMs ?? 0) && this.#pulse.handleLatePush(since),
        onHold: () => this.#pulse.doubt(TEST_AFTER_MS),
        onStale: () => this.#phase.name === "open" && this.#reconnect(),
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

    /** @type {import("../exosphere.js").Client<any, any>["follow"]} */
    follow(topic, reduce, options = {}) {
      this.#states ??= new States(this.#postman, (name, load) => readState((query) => this.#get(query), name, load));
      return this.#states.follow(topic, reduce, options);
    }

    /** @type {import("../exosphere.js").Client<any, any>["on"]} */
    on(event, listener) {
      if (!EVENTS.includes(event)) throw new TypeError(`there is no event "${event}", only ${EVENTS.join(", ")}`);
      const remove = this.#postman.listen(`on${event[0].toUpperCase()}${event.slice(1)}`, listener);
      this.#updateView();
      return remove;
    }

    /** @type {import("../exosphere.js").Client<any, any>["history"]} */
    async history({ limit = 50, before = this.#postman.liveSince } = {}) {
      if (!Number.isInteger(limit) || limit < 1 || limit > 1000) throw new RangeError("limit must be a number of messages, from 1 to 1000");
      return this.#postman.channels.path.readOlder((end) => readPage((query) => this.#get(query), limit, end), before);
    }

    /** @type {import("../exosphere.js").Client<any, any>["renew"]} */
    renew({ forget = false } = {}) {
      const { name, wire } = this.#phase;
      if (name === "closed") return Promise.resolve();
      /** @type {Promise<void>} */
      const renewed = new Promise((resolve) => this.#renewals.push(resolve));
      this.#confirm();
      if (forget) wire?.close(1000);
      // A new cookie may not reach a learned node.
      this.#dialing.reset(null);
      this.#dialing.nodes.forgetWaits();
      this.#race.stop();
      this.#postman.renew(forget);
      // A callback may have closed the client.
      if (this.#phase.name === "ended") this.#start();
      else if (!["restoring", "closed"].includes(this.#phase.name)) this.#reconnect();
      if (forget && this.#state === "connected") this.#tell("connecting");
      return renewed;
    }

    /** @type {import("../exosphere.js").Client<any, any>["watch"]} */
    async watch(people) {
      this.#postman.watched = people;
      await this.#updateView();
    }

    /** Ends the session. Rejects the pushes that are not acknowledged. */
    close() {
      if (this.#phase.name === "closed") return;
      this.#postman.outbox.leaveAdopted();
      this.#end("closed", new ConnectionError("the client was closed"));
    }

    get state() {
      return this.#state;
    }

    get transport() {
      return this.#dialing.ladder.transport;
    }

    get url() {
      return this.#dialing.last?.url ?? this.#dialing.url;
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
      const { timers, wire } = this.#phase;
      if (this.#phase.name === "open") this.#recognition.handleLoss();
      this.#pulse.stop();
      timers.forEach(clearTimeout);
      if (wire !== kept.wire) {
        this.#confirm();
        wire?.close();
        this.#postman.lost();
      }
      return (this.#phase = new Phase(name, kept));
    }

    #start() {
      this.#unlisten = listen(globalThis, {
        online: () => this.#online(),
        // A node on the same machine can still be reached.
        offline: () => (this.#state === "reconnecting" ? this.#tell("offline") : this.#pulse.doubt(0)),
        pageshow: ({ persisted }) => (persisted && this.#keeper.slot !== null ? this.#restore() : this.#wake()),
        pagehide: ({ persisted }) => this.#leave(persisted),
        visibilitychange: () => (this.#confirm(), globalThis.document?.hidden || this.#wake()),
      });
      this.#outage.end();
      const phase = this.#enter("restoring");
      this.#tell("connecting");
      if (this.#phase === phase) this.#restore();
    }

    /** Takes a slot in the browser's storage, in place of the one that the page may have had. Then connects. */
    async #restore() {
      const phase = this.#enter("restoring");
      const { persist } = this.#options;
      this.#race.stop();
      if (persist !== undefined) await this.#keeper.take(persist, topicOf(this.url));
      // A page that the user has left meanwhile begins again when it is shown.
      if (this.#phase === phase && !this.#keeper.slot?.isLeft) this.#ask();
    }

    /** @param {boolean} mayReturn Handles a page that the user leaves. */
    #leave(mayReturn) {
      this.#confirm();
      this.#postman.save();
      // The next page of this tab continues the slot.
      if (mayReturn) this.#keeper.slot?.leave();
      // Without `persist`, no later page load could resume the session. Some browsers have closed the connection by now.
      if (mayReturn || this.#keeper.slot !== null || this.#phase.wire?.close(1000) || this.#opened === null || this.session === null) return;
      sendFarewell(this.#opened.address({ "X-Atmosphere-Transport": "close" }), this.#opened.credentials);
    }

    async #ask() {
      if (this.#keeper.slot?.store.isTakenOver) return this.#restore();
      const phase = this.#enter("asking");
      const parameters = this.#options.parameters === undefined ? {} : await this.#parameters(phase);
      if (this.#phase !== phase) return undefined;
      if (parameters === null) return this.#lose({ isShared: true, isClients: true, why: "the function `parameters` has failed" });
      return this.#dial(parameters);
    }

    /** @type {(phase: Phase) => Promise<object | null>} Asks the application for the parameters of a connection. */
    async #parameters(phase) {
      const limit = this.#limits.ask;
      try {
        return (await within(this.#options.parameters?.(), limit.ms, "the function `parameters`", phase.timers)) ?? {};
      } catch (error) {
        if (error instanceof TimeoutError) limit.grow();
        if (this.#phase === phase) this.#postman.fail(error);
        return null;
      }
    }

    /** @param {object} parameters */
    #dial(parameters) {
      const { url, nodes, ladder: { transport, hasOneTransport, better }, isNextDoor } = this.#dialing;
      const { credentials = isNextDoor ? "include" : undefined } = this.#options;
      const postman = this.#postman;
      postman.owner.writer.parameters = { ...parameters };
      const wanted = this.#wanted;
      const address = (/** @type {object} */ more, own = parameters) => withQuery(url, {
        ...own,
        "X-Exosphere-Postman": VERSION,
        "X-Atmosphere-tracking-id": phase.stray ?? postman.session ?? "0",
        "X-Exosphere-Cluster": partsOf(url).host,
        "X-Exosphere-Cluster-Id": nodes.clusterAt(url),
        "X-Heartbeat-Server": HEARTBEAT_S,
        "X-Exosphere-Position": postman.position,
        "X-Exosphere-Presence": wanted,
        ...more,
      });
      const phase = this.#enter("dialing", { address, credentials, viewed: wanted });
      const { connect } = this.#limits;
      this.#race.accompany(url);
      this.#phase.after(connect.ms, () => {
        if (better.length === 0) connect.grow();
        const why = `${partsOf(url).path} gives no answer by ${transport}`;
        this.#outage.report(new TimeoutError(`${why}; trying again`));
        this.#giveUp({ isLate: true, why });
      });
      try {
        phase.wire = TRANSPORTS[transport].open(address, {
          heard: () => this.#pulse.handleData(),
          posted: () => this.#pulse.handlePosted(),
          isSettled: (key) => postman.outbox.isSettled(key),
          receive: (text) => this.#receive(text),
          lost: (loss) => this.#lose(loss),
          refused: ({ why, status }) => this.#outage.report(new ConnectionError(`${why}; trying again`, { status })),
          progress: postman.progress,
          isAlone: hasOneTransport,
          postLimit: this.#limits.post,
          onHeaders: this.#options.onHeaders,
          credentials,
        });
      } catch (error) {
        // A browser throws for a WebSocket that the page may not open.
        this.#lose({ why: `${transport} cannot be opened: ${error.message}`, status: 0 });
      }
    }

    /** @param {string} text */
    #receive(text) {
      const { wire } = this.#phase;
      try {
        this.#postman.receive(text);
      } catch (error) {
        this.#postman.fail(error);
        if (wire === this.#phase.wire) this.#giveUp({});
      }
      if (this.#postman.inbox.isFull && wire === this.#phase.wire) this.#giveUp({ code: 1013 });
    }

    /** @type {(hello: any) => boolean} */
    #admits(hello) {
      if (this.#recognition.admits(hello)) return true;
      this.#phase.stray = hello.session;
      this.#phase.wire.close(1000);
      this.#lose({ why: `${partsOf(this.#dialing.url).host} does not recognize the client` });
      return false;
    }

    /**
     * Handles a hello. A connection by requests gets another one from each node that takes it over.
     * @param {{ series?: string, expires?: number, closes?: boolean, cluster?: { id?: string } }} hello
     * @param {boolean} expired
     * @returns {() => void} Tells the application.
     */
    #open(hello, expired) {
      this.#phase.wire.join(hello);
      const isNew = this.#phase.name === "dialing";
      if (isNew) {
        if (this.#dialing.ladder.better.length === 0 && now() - this.#phase.since < CONNECT_LIMIT_MS) this.#limits.connect.reset();
        this.#opened = this.#enter("open", this.#phase);
        this.#outage.end();
        this.#dialing.succeed();
        this.#race.succeed();
        this.#pulse.start();
        this.#keeper.slot?.search();
        this.#planRenewal(hello.expires);
        if (this.#dialing.ladder.better.length > 0) this.#planClimb();
      }
      const phase = this.#phase;
      return () => {
        // A node of an earlier version may send a long message in one piece, behind a prompt answer.
        if (isNew && hello.cluster?.id !== undefined) this.#pulse.measure();
        if (expired) this.#postman.tell("onState", "expired");
        // A poll can lead to a new session while the client stays connected.
        if (expired && this.#state === "connected") this.#postman.tell("onState", "connected");
        if (this.#phase === phase) this.#tell("connected");
        if (this.#phase === phase) this.#settleRenewals();
        this.#updateView();
      };
    }

    /** @param {number | undefined} left In how many ms the credential expires. */
    #planRenewal(left) {
      const expires = now() + left;
      // If renewing did not extend the expiry, further renewals would only reconnect in a loop.
      if (left === undefined || expires < this.#renewed + LATER_MS) return;
      this.#phase.after(left * (0.8 + Math.random() / 10), () => {
        this.#renewed = expires;
        this.#replace();
      });
    }

    #planClimb() {
      const phase = this.#phase;
      const { ladder } = this.#dialing;
      this.#phase.after(ladder.untilClimb, async () => {
        ladder.beginClimb();
        for (const transport of ladder.better) {
          const isWorth = await (TRANSPORTS[transport].probe?.(phase.address) ?? ladder.isWorthTrying(transport));
          // A new connection would begin a long transfer again.
          if (this.#phase === phase && isWorth && this.#postman.outbox.idleMs(true) > LOOK_EVERY_MS) await this.#replace(transport);
          if (this.#phase !== phase) return;
        }
        this.#planClimb();
      });
    }

    /** Whose presence the application wants to see, as `viewed` encodes it. Null for nobody's. */
    get #wanted() {
      return this.#postman.callbacks("onPresence").length > 0 ? viewed(this.#postman.watched) : null;
    }

    /** Connects again if the application wants other presence than the connection has asked for. */
    #updateView() {
      const { name, viewed: asked } = this.#phase;
      return name === "open" && this.#wanted !== null && this.#wanted !== asked ? this.#replace() : undefined;
    }

    /**
     * Connects again, and keeps the old connection until the application has the parameters for the new one.
     * @param {import("../exosphere.js").Transport} [transport]
     */
    async #replace(transport) {
      const phase = this.#phase;
      const parameters = await this.#parameters(phase);
      if (this.#phase !== phase || parameters === null) return;
      if (transport !== undefined) this.#dialing.ladder.climbTo(transport);
      this.#gaveUp = now();
      this.#dial(parameters);
    }

    /** Drops the connection, and connects again at once. The state changes only if that fails. */
    #reconnect() {
      if (this.#phase.wire !== undefined) this.#gaveUp = now();
      this.#ask();
    }

    /**
     * Goes to the winner of a race, without waiting for the current attempt or pause.
     * @param {string} url
     * @param {boolean} blamesTransport
     */
    #overtake(url, blamesTransport) {
      this.#dialing.goTo(url, blamesTransport);
      if (this.#phase.name !== "asking") this.#reconnect();
    }

    /** @param {import("./transports.js").Loss} loss */
    #giveUp(loss) {
      this.#gaveUp = now();
      this.#lose(loss);
    }

    /**
     * Handles the end of a connection, or of an attempt.
     * @param {import("./transports.js").Loss} loss
     */
    #lose(loss) {
      const { code, reason, status } = loss;
      const { name, since } = this.#phase;
      const [dialing, postman] = [this.#dialing, this.#postman];
      const { url, isUnproven } = dialing;
      if (FINAL.includes(code) && !isUnproven) {
        const why = new ConnectionError(reason || loss.why, { code, status: code === 4403 ? 403 : undefined });
        this.#end("ended", why);
        if (postman.callbacks("onState").length === 0) postman.fail(why);
        return;
      }
      // The other connection keeps the session. Otherwise both would take it from each other for ever.
      const isSuperseded = code === SUPERSEDED && now() - this.#gaveUp > STRAGGLER_MS;
      if (code === SUPERSEDED) this.#gaveUp = -Infinity;
      const error = new ConnectionError(`${loss.why ?? (name === "open" ? "the connection is lost" : unreachable(url))}; trying again`, { code, status: status || undefined });
      this.#outage.note(error, name === "open" ? 0 : status === undefined ? 1 : isUnproven ? 2 : 3);
      if (isUnproven) this.#outage.elsewhere = error;
      // A series that is broken, or whose credential has expired, is no news for the application.
      if (status < 500 && !isUnproven && !(name === "open" && (status === 401 || status === 409))) this.#outage.report(error);
      if (status === 401 && isUnproven) this.#recognition.handleUnauthorized();
      const phase = this.#wait(name === "open" ? dialing.lose(loss, now() - since) : dialing.fail(loss));
      this.#race.fail(dialing.hasTriedAll);
      if (isSuperseded) postman.forgetSession();
      if (isSuperseded) postman.tell("onState", "superseded");
      // An open connection may only have an old credential.
      if (this.#phase !== phase || (name === "open" && status === 401)) return;
      if (dialing.hasTriedAll) this.#outage.endRound(loss.isClients ? Infinity : QUIET_ROUNDS[this.#state] ?? QUIET_ROUNDS.reconnecting);
      if (status === 401 && !isUnproven) {
        postman.owner.handleUnauthorized();
        postman.outbox.updateStore();
        this.#settleRenewals();
        this.#tell("unauthorized", new ConnectionError(loss.why, { status }));
      } else if (name === "open" || loss.isLate || dialing.hasTriedAll) {
        if (name !== "open") postman.owner.handleOffline();
        postman.outbox.updateStore();
        this.#settleRenewals();
        if (this.#state === "connected") this.#tell(globalThis.navigator?.onLine === false ? "offline" : "reconnecting");
      }
    }

    /** @type {(ms: number) => Phase} */
    #wait(ms) {
      const phase = this.#enter("waiting");
      const { inbox } = this.#postman;
      // A hidden page waits a second for the shortest timer.
      if (globalThis.document?.hidden && ms <= SHORT_WAIT_MS && !inbox.isFull) queueMicrotask(() => this.#phase === phase && this.#ask());
      else phase.after(ms, () => (inbox.isFull ? this.#wait(100) : this.#ask()));
      return phase;
    }

    /** Tests the connection. Connects at once if the client is waiting to do so, unless a node has asked it to wait. */
    #wake() {
      this.#pulse.test();
      if (this.#phase.name === "waiting") this.#wait(this.#dialing.delay(0));
    }

    /** The browser is online again, perhaps in another network, where the old connection is dead. */
    #online() {
      const { name } = this.#phase;
      this.#dialing.reset(this.#dialing.last?.url ?? null);
      this.#race.stop();
      if (name === "waiting") this.#wake();
      else if (name !== "restoring") this.#reconnect();
      if (name === "open") this.#outage.note(new ConnectionError("the network has changed"), 0);
      if (this.#state === "offline" || name === "open") this.#tell("reconnecting");
    }

    /** Only a WebSocket leaves messages unconfirmed for long. */
    #confirm() {
      if (this.#phase.wire?.beat !== undefined) this.#postman.confirmNow();
    }

    /** @type {import("./http.js").Get} Waits for a connection first. */
    async #get(query) {
      for (const until = now() + ANSWER_MS; this.#phase.name !== "open" && this.#state !== "closed" && now() < until;) await sleep(100);
      const phase = this.#phase;
      const away = { why: this.error?.message ?? "the client is not connected" };
      if (phase.name !== "open") return { ...away, code: 1000 };
      const asked = now();
      const answer = await request(phase.address(query), { credentials: phase.credentials, limit: this.#limits.post });
      const { ok, status, isNodes, isLate, origin } = answer;
      // After `renew`, the answer may be for the user before.
      if (phase !== this.#phase) return ok && !this.#postman.inbox.isPaused ? answer : away;
      // A node's limit is for reads, but that of a proxy is for connections too.
      if (!isNodes) this.#dialing.obey(answer.waitMs, status);
      // With 410, the browser has the cookie of another user. A read that always fails must not keep the client busy.
      if ((answer.endsConnection || status === 410) && now() - this.#redialed > LOOK_EVERY_MS && !(isLate && this.#pulse.hasHeardSince(asked))) {
        this.#redialed = now();
        if (isLate || origin !== undefined) this.#giveUp(answer);
        else this.#reconnect();
      }
      return answer;
    }

    #settleRenewals() {
      for (const resolve of this.#renewals.splice(0)) resolve();
    }

    /** @type {(name: "ended" | "closed", why: Error) => void} */
    #end(name, why) {
      this.#confirm();
      this.#phase.wire?.close(1000);
      const phase = this.#enter(name);
      this.#race.stop();
      this.#unlisten();
      this.#settleRenewals();
      this.#outage.error = why;
      this.#keeper.leave();
      this.#postman.close(why);
      if (this.#phase === phase) this.#tell("closed", why);
    }

    /** @type {(state: import("../exosphere.js").State, why?: Error) => void} */
    #tell(state, why = this.error ?? undefined) {
      if (this.#state === state) return;
      this.#state = state;
      this.#postman.tell("onState", state, why);
    }
  }

  // Connects what a client keeps to a slot in the browser's storage, if the application has asked for `persist`.

  const STORAGE_LIMIT_S = 10;

  class Keeper {
    /** @type {Slot | null} */
    slot = null;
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
     * Takes a slot, in place of the one that the page may have had. After a failure, the client goes on without one.
     * @param {string} name
     * @param {string} path
     * @returns {Promise<void>}
     */
    async take(name, path) {
      const postman = this.#postman;
      let slot = null;
      postman.detach();
      this.leave();
      try {
        this.slot = slot = new Slot(name, path);
        postman.awaitSlot(slot);
        const isOpen = await inTime(slot.take());
        // The user may have left the page, and a callback may close the client.
        if (isOpen && !slot.isLeft) postman.endDraft(slot);
        if (slot.isLeft) return;
        if (isOpen) {
          slot.store.onTakenOver = () => this.slot === slot && this.#onTakenOver();
          postman.restore(slot);
        } else this.leave();
      } catch (error) {
        if (this.slot === slot) this.leave();
        postman.fail(error);
      }
    }

    leave() {
      const { slot } = this;
      if (slot === null) return;
      this.slot = null;
      slot.leave();
      this.#postman.endDraft(slot);
    }
  }

  /** @type {(taking: Promise<boolean>) => Promise<boolean>} Counts single seconds, so that the time does not run while the page is frozen. */
  function inTime(taking) {
    return new Promise((resolve, reject) => {
      let seconds = 0;
      const timer = setInterval(() => {
        if (++seconds < STORAGE_LIMIT_S) return;
        clearInterval(timer);
        reject(new TimeoutError(`the browser's storage took longer than ${STORAGE_LIMIT_S * 1000} ms`));
      }, 1000);
      taking.then(resolve, reject).then(() => clearInterval(timer));
    });
  }

  // One phase of a client's state machine. It owns its timers and its connection.

  class Phase {
    /** @type {any[]} */
    timers = [];
    since = now();
    /** @type {import("../transports.js").Wire | undefined} */
    wire = undefined;
    /** @type {((more: object, parameters?: object) => string) | undefined} Returns the URL of a request of this connection. */
    address = undefined;
    /** @type {string | null | undefined} Whose presence the connection has asked for. */
    viewed = undefined;
    /** @type {RequestCredentials | undefined} */
    credentials = undefined;
    /** @type {string | undefined} A session that the node has begun, and that the client does not want. */
    stray = undefined;

    /**
     * @param {"restoring" | "asking" | "dialing" | "open" | "waiting" | "ended" | "closed"} name
     * @param {Partial<Phase>} [connection] What it takes over from the phase before.
     */
    constructor(name, { wire, address, viewed, credentials } = {}) {
      this.name = name;
      Object.assign(this, { wire, address, viewed, credentials });
    }

    /** @type {(ms: number, act: () => void) => void} Calls `act` in `ms`, if the phase lasts that long. */
    after(ms, act) {
      const { timers } = this;
      // `setTimeout` fires at once for a longer delay.
      const timer = setTimeout(() => (timers.splice(timers.indexOf(timer), 1), act()), Math.min(ms, 2 ** 31 - 1));
      timers.push(timer);
    }
  }

  // Notices that an open connection has died without an event.
  //
  // A node sends a heartbeat now and then. When there is reason for doubt, the client does not wait for that: it sends a
  // test, which is a request that the node answers on the connection.

  // The heartbeat interval that the client requests, and how long a node may be silent.
  const HEARTBEAT_S = 25;
  const SILENCE_LIMIT_MS = 65_000;
  const LOOK_EVERY_MS = 5000;
  // How long after a push the client tests a connection that has brought nothing.
  const TEST_AFTER_MS = 3000;
  const TEST_LIMIT_MS = 5000;

  /**
   * @typedef {object} PulseHooks
   * @property {() => Promise<unknown> | undefined} test Returns the answer, unless the connection cannot be tested.
   * @property {() => number} idleMs Returns how long ago a long transfer has last held up the line.
   * @property {() => void} beat Shows the node that the client is there.
   * @property {() => void} onSilent
   */

  class Pulse {
    /** It grows, because on a very slow line one piece of a long message looks like silence. */
    #limit = new Limit(SILENCE_LIMIT_MS);
    /** When the connection has last brought data: by the monotonic clock, and by the wall clock, which runs during system sleep. */
    #read = 0;
    #readAt = 0;
    /** When a node has last answered anything. A POST has a connection of its own. */
    #heard = 0;
    #isOpen = false;
    #watch = undefined;
    /** The timer of a doubt, until data arrives. */
    #doubt = undefined;
    #hooks;

    /** @param {PulseHooks} hooks */
    constructor(hooks) {
      this.#hooks = hooks;
    }

    start() {
      this.#isOpen = true;
      this.#look();
    }

    /** Tests a connection whose limit has grown. A prompt answer shows that the one before was dead, and not slow. */
    measure() {
      const began = now();
      if (!this.#isOpen || this.#extraMs === 0) return;
      this.#hooks.test()?.then(() => now() - began < TEST_LIMIT_MS && this.#limit.reset(), () => {});
    }

    stop() {
      this.#isOpen = false;
      clearTimeout(this.#watch);
      this.#endDoubt();
    }

    /** Notes that the connection has brought data. */
    handleData() {
      this.#read = this.#heard = now();
      this.#readAt = Date.now();
      this.#endDoubt();
    }

    handlePosted() {
      this.#heard = now();
    }

    /** @param {number} since Handles a push that was sent then, and is not acknowledged. */
    handleLatePush(since) {
      if (this.#isOpen && this.#heard < since && now() - this.#heard >= this.#extraMs) this.#giveUp();
    }

    /** @param {number} ms Tests the connection unless it brings data within this time. */
    doubt(ms) {
      if (!this.#isOpen || this.#doubt !== undefined) return;
      this.#doubt = setTimeout(() => {
        const answer = this.#hooks.test();
        if (answer === undefined) this.#endDoubt();
        else this.#awaitData(now());
        answer?.catch(() => {});
      }, ms);
    }

    /** Tests the connection: at once, unless it has just brought data. */
    test() {
      this.doubt(this.#silenceMs > TEST_AFTER_MS ? 0 : TEST_AFTER_MS);
    }

    /** @type {(since: number) => boolean} */
    hasHeardSince(since) {
      return this.#heard > since;
    }

    /** After system sleep, the connection may be dead without any close event. */
    get #silenceMs() {
      return Math.max(now() - this.#read, Date.now() - this.#readAt);
    }

    get #extraMs() {
      return this.#limit.ms - SILENCE_LIMIT_MS;
    }

    /** @param {number} since When the test was sent. */
    #awaitData(since) {
      // A line that brings the answer to a POST is not slow.
      const mayBeSlow = this.#heard < since;
      const left = TEST_LIMIT_MS + (mayBeSlow ? this.#extraMs : 0) - Math.min(now() - since, this.#hooks.idleMs());
      if (left > 0) this.#doubt = setTimeout(() => this.#awaitData(since), Math.min(Math.ceil(left), TEST_LIMIT_MS));
      else if (mayBeSlow) this.#giveUp();
      else this.#hooks.onSilent();
    }

    #look() {
      const left = Math.ceil(this.#limit.ms - this.#silenceMs);
      if (this.#silenceMs > HEARTBEAT_S * 1500) this.#hooks.beat();
      if (left > 0) this.#watch = setTimeout(() => this.#look(), Math.min(left, LOOK_EVERY_MS));
      else this.#giveUp();
    }

    #endDoubt() {
      clearTimeout(this.#doubt);
      this.#doubt = undefined;
    }

    #giveUp() {
      this.#limit.grow();
      this.#hooks.onSilent();
    }
  }

  // Decides whether a client stays at a learned node that has not resumed its session.

  // How long a client waits for its own URLs before it gives up a session whose cookie does not reach other nodes.
  const BOUND_FOR_MS = 2500;
  const COOKIE_ADVICE = 'If it uses a cookie: that reaches another host only with a Domain, and with credentials: "include"';

  class Recognition {
    /** True if only requests with the browser's cookie find the session. */
    #isBound = false;
    #lostAt = 0;
    #dialing;
    #owner;
    #outage;

    /**
     * @param {import("../dialing.js").Dialing} dialing
     * @param {import("../owner.js").Owner} owner
     * @param {import("../errors.js").Outage} outage
     */
    constructor(dialing, owner, outage) {
      this.#dialing = dialing;
      this.#owner = owner;
      this.#outage = outage;
    }

    /** Handles the end of a connection. */
    handleLoss() {
      this.#lostAt = now();
    }

    /** Handles a 401 of a learned node. */
    handleUnauthorized() {
      this.#advise({ status: 401 });
    }

    /** @type {(hello: { resumed: boolean, user?: string, bound?: boolean, cluster?: { id?: string } }) => boolean} */
    admits({ resumed, user, bound = false, cluster }) {
      const { url, nodes, isUnproven } = this.#dialing;
      // A newer node of another cluster would have refused the request.
      const mayBeStranger = nodes.clusterAt(url) !== undefined && cluster?.id === undefined && !user;
      // The user may have changed in another tab. A node of this cluster with the same cookies knows that as well as an own one.
      const isSignedIn = Boolean(user) && cluster?.id !== undefined && nodes.sharesCookies(url);
      const isUnknown = isUnproven && !isSignedIn && !this.#owner.expects(user, nodes.sharesCookies(url));
      const lacksCookie = isUnproven && this.#isBound && !bound;
      if (!resumed && (isUnknown || lacksCookie)) this.#advise({});
      if (!resumed && (mayBeStranger || isUnknown || (lacksCookie && now() - this.#lostAt < BOUND_FOR_MS))) return false;
      this.#isBound = bound;
      return true;
    }

    /** @param {{ status?: number }} facts */
    #advise(facts) {
      const { url } = this.#dialing;
      // Only pages have cookies.
      if (isCrossOrigin(url)) this.#outage.report(new ConnectionError(`${partsOf(url).host} does not recognize the client. ${COOKIE_ADVICE}`, facts));
    }
  }

  // Chooses the node and the transport of the next attempt, and how long to wait before it.

  const FIRST_DELAY_MS = 100;
  const LONGEST_DELAY_MS = 4000;

  /**
   * A round tries each URL by the best transport, then by the next one, and so on. It begins with the favorite: the node
   * of the last connection, the target of a drain, or the winner of a `Race`. Then come the application's URLs.
   *
   * Other learned nodes get one attempt in the first round, while their addresses are fresh, unless their probes are silent.
   * Later they must win a race.
   */
  class Dialing {
    nodes;
    ladder;
    /** The URL of the current attempt or connection. */
    url;
    /** @type {{ url: string, transport: import("../exosphere.js").Transport } | null} The last connection. */
    last = null;
    /** True if a whole round has failed, and the next one has not begun. */
    hasTriedAll = false;
    /** @type {string | null} */
    #favorite = null;
    /** The URLs that this transport has failed for, and whether an answer has said that no transport would help. */
    #tried = new Set();
    #isShared = false;
    /** @type {Set<string>} The URLs whose probes have had no answer since the last connection. */
    #silent = new Set();
    #roams = true;
    /** True if the last attempt has failed for the client's credential. Other nodes do not help against that. */
    #isUnwelcome = false;
    #rounds = 0;
    /** How many connections in a row were short. */
    #shorts = 0;

    /**
     * @param {string[]} urls
     * @param {import("../exosphere.js").Transport[]} transports
     * @param {boolean} discovers
     */
    constructor(urls, transports, discovers) {
      this.nodes = new Nodes(urls, discovers);
      this.ladder = new Ladder(transports);
      this.url = urls[0];
    }

    /** True if a node has named the URL, and the client's credential may not reach it. Then its refusal says nothing. */
    get isUnproven() {
      return !this.nodes.isOwn(this.url) && this.url !== this.last?.url;
    }

    /** True for a further node on the machine of the page's own node. */
    get isNextDoor() {
      const { nodes, url } = this;
      return !nodes.isOwn(url) && isLoopback(url) && nodes.sharesCookies(url) && !nodes.own.some(isCrossOrigin);
    }

    /** Notes that a node has accepted the client. */
    succeed() {
      this.last = { url: this.url, transport: this.ladder.transport };
      this.#beginAnew(this.url);
    }

    /**
     * Handles an attempt that has failed. Returns the delay before the next one.
     * @param {import("./transports.js").Loss} loss
     * @returns {number}
     */
    fail({ isLate, isShared, isClients, status, waitMs, origin }) {
      const { nodes, url, isUnproven } = this;
      this.obey(waitMs, status);
      this.#isUnwelcome = Boolean(isClients) && !isUnproven;
      if (this.#isUnwelcome) this.#roams = false;
      this.#isShared ||= !isUnproven && (isShared || waitMs > 0);
      this.#favorite = nodes.learnTarget(url, origin) ?? this.#favorite;
      this.#tried.add(url);
      nodes.putLast(url);
      this.hasTriedAll = false;
      if (this.#candidates.some((other) => nodes.waitOf(other) === 0)) return this.delay(FIRST_DELAY_MS / 2);
      this.hasTriedAll = this.#isShared || !this.ladder.descend(isLate || status === 501);
      this.#beginPass();
      if (!this.hasTriedAll) return this.delay(0);
      this.ladder.startOver();
      this.#favorite = null;
      this.#roams = false;
      return this.delay(FIRST_DELAY_MS * 2 ** ++this.#rounds);
    }

    /**
     * Handles the end of a connection. Returns the delay before the next attempt.
     * @param {import("./transports.js").Loss} loss
     * @param {number} lastedMs
     * @returns {number}
     */
    lose({ code, status, waitMs, origin }, lastedMs) {
      const isBroken = code === undefined;
      this.obey(waitMs, status);
      this.ladder.lose(isBroken, lastedMs);
      this.#shorts = lastedMs < STABLE_MS ? this.#shorts + 1 : 0;
      if (code === 1001) {
        this.#favorite = this.nodes.learnTarget(this.url, origin);
        this.nodes.putLast(this.url);
      }
      const delay = FIRST_DELAY_MS * 2 ** Math.max(0, this.#shorts - 2);
      return this.delay(isBroken ? Math.min(1000, delay) : delay);
    }

    /** @param {string} url Notes that a probe has timed out. One that fails otherwise may only lack a credential. */
    handleSilence(url) {
      this.#silent.add(url);
    }

    /**
     * Makes the winner of a race the next URL.
     * @param {string} url
     * @param {boolean} blamesTransport
     */
    goTo(url, blamesTransport) {
      if (url !== this.url) this.nodes.putLast(this.url);
      if (blamesTransport && this.ladder.descend(true)) this.#beginPass();
      this.#tried.delete(url);
      this.url = this.#favorite = url;
    }

    /**
     * Begins with the best transport again, because the network or the credential is another one.
     * @param {string | null} favorite
     */
    reset(favorite) {
      this.ladder.reset();
      this.#beginAnew(favorite);
      this.url = favorite ?? this.nodes.own[0];
    }

    /**
     * Chooses the next URL. Returns how long to wait for about `ms`, and until that URL may be tried.
     * @param {number} ms
     * @returns {number}
     */
    delay(ms) {
      const { nodes } = this;
      this.url = this.#candidates.reduce((best, url) => (nodes.waitOf(url) < nodes.waitOf(best) ? url : best));
      return nodes.waitOf(this.url) * (1 + Math.random() / 10) + Math.min(LONGEST_DELAY_MS, ms) * (0.5 + Math.random() / 2);
    }

    /** @type {(waitMs?: number, status?: number) => void} Leaves the current URL alone for so long. A rate limit is no reason to roam. */
    obey(waitMs, status) {
      const isLimited = status === 429 && !this.isUnproven;
      this.nodes.leaveAlone([this.url, ...(isLimited ? this.nodes.learned : [])], waitMs);
    }

    /**
     * Returns the URLs to probe. Between two rounds, the application's need none: each round tries them.
     * @param {boolean} isDialing
     * @returns {string[]}
     */
    racers(isDialing) {
      const { nodes } = this;
      const urls = [...(isDialing ? [this.url, ...nodes.own] : []), ...(this.#isUnwelcome ? [] : nodes.learned)];
      return [...new Set(urls)].filter((url) => nodes.waitOf(url) === 0);
    }

    /** The URLs that are left for this transport, in their order. */
    get #candidates() {
      const { nodes } = this;
      const roams = this.#roams && this.ladder.transport === this.last?.transport;
      const urls = [this.#favorite, ...nodes.own, ...(roams ? nodes.learned.filter((url) => !this.#silent.has(url)) : [])];
      return urls.filter((url) => url !== null && !this.#tried.has(url));
    }

    /** @param {string | null} favorite */
    #beginAnew(favorite) {
      this.#favorite = favorite;
      this.#rounds = 0;
      this.#roams = true;
      this.#silent.clear();
      this.#isUnwelcome = this.hasTriedAll = false;
      this.#beginPass();
    }

    #beginPass() {
      this.#tried.clear();
      this.#isShared = false;
    }
  }

  // The URLs that a client knows: the application's own, and those that nodes have named.

  // How many other nodes a client remembers.
  const LEARNED_LIMIT = 16;

  class Nodes {
    /** @type {string[]} A URL that fails goes to the end of its list. */
    own;
    /** @type {string[]} */
    learned = [];
    /** @type {string | undefined} The cluster that has named the learned URLs. A node of an earlier version has no id. */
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
     * @param {string} teller The URL of the node that names them.
     * @param {{ urls: string[], id?: string }} cluster
     */
    learn(teller, { urls, id }) {
      const named = urls.map((origin) => this.#at(teller, origin));
      const others = named.filter((url) => url !== null && !this.isOwn(url) && (isLoopback(teller) || !isLoopback(url)));
      // The clients of a dead node spread over the others.
      others.push(...others.splice(0, Math.random() * others.length));
      this.learned = others.slice(0, LEARNED_LIMIT);
      // During an upgrade, an older node of the same cluster may be the teller.
      if (id !== undefined || this.isOwn(teller)) this.#clusterId = id;
    }

    /**
     * Remembers the node to which another one sends the client. Returns its URL, or null if the client may not go there.
     * @param {string} teller
     * @param {string | undefined} origin
     * @returns {string | null}
     */
    learnTarget(teller, origin) {
      const url = this.#at(teller, origin);
      if (url !== null && !this.isOwn(url)) this.learned = [...new Set([url, ...this.learned])].slice(0, LEARNED_LIMIT);
      return url;
    }

    /** @param {string} url */
    putLast(url) {
      const list = this.isOwn(url) ? this.own : this.learned;
      if (list.includes(url)) list.push(...list.splice(list.indexOf(url), 1));
    }

    /**
     * Leaves URLs alone for so long.
     * @param {string[]} urls
     * @param {number | undefined} waitMs
     */
    leaveAlone(urls, waitMs) {
      if (!(waitMs > 0)) return;
      for (const url of urls) this.#notBefore.set(url, now() + waitMs);
    }

    /** Forgets each `Retry-After`, because it was meant for another credential. */
    forgetWaits() {
      this.#notBefore.clear();
    }

    /** @type {(url: string) => number} Returns how long a URL must still be left alone. */
    waitOf(url) {
      return Math.max(0, (this.#notBefore.get(url) ?? 0) - now());
    }

    /** @type {(url: string) => boolean} */
    isOwn(url) {
      return this.own.includes(url);
    }

    /** @type {(url: string) => string | undefined} Returns the cluster that must be at a URL. Addresses are used again. */
    clusterAt(url) {
      return this.isOwn(url) ? undefined : this.#clusterId;
    }

    /** @type {(url: string) => boolean} Returns whether a browser has the same cookies for a URL as for an own one. */
    sharesCookies(url) {
      return this.own.some((own) => hostNameOf(own) === hostNameOf(url));
    }

    /**
     * Returns the client's URL at a node that another one has named, or null if the client may not go there.
     * @param {string} teller
     * @param {string | undefined} origin
     * @returns {string | null}
     */
    #at(teller, origin) {
      const url = destinationOf(teller, origin);
      if (url === null) return null;
      return this.own.find((own) => originOf(own) === originOf(url)) ?? (this.#discovers ? url : null);
    }
  }

  // Chooses the transport: falls back when one fails, and climbs to a better one later.

  // A connection that breaks sooner than this counts against its transport, which is left after so many in a row.
  const STABLE_MS = 3000;
  const STRIKES = 5;
  // How long a client with a worse transport waits before it tries the better ones.
  const FIRST_CLIMB_MS = 1000;
  const LONGEST_CLIMB_MS = 300_000;

  /** @typedef {import("../../exosphere.js").Transport} Transport */

  class Ladder {
    /** The best is first. */
    #transports;
    #by = 0;
    /** The transport with which a connection begins. Better ones hang or are cut, so trying them first takes long. */
    #first = 0;
    /** How many short connections count against the best transport. */
    #strikes = 0;
    #climbMs = FIRST_CLIMB_MS;
    #climbedAt = -Infinity;

    /** @param {Transport[]} transports */
    constructor(transports) {
      this.#transports = transports;
    }

    get transport() {
      return this.#transports[this.#by];
    }

    get hasOneTransport() {
      return this.#transports.length === 1;
    }

    /** The transports that are better than the current one, the best first. */
    get better() {
      return this.#transports.slice(0, this.#by);
    }

    /** How long to wait before the better transports are tried. A new connection does not put that off. */
    get untilClimb() {
      return Math.max(FIRST_CLIMB_MS, this.#climbedAt + this.#climbMs - now());
    }

    /**
     * Goes on to the next transport. Returns false if there is none.
     * @param {boolean} isLasting True if later connections should not begin with the failed one.
     * @returns {boolean}
     */
    descend(isLasting) {
      if (this.#by + 1 === this.#transports.length) return false;
      this.#by += 1;
      if (isLasting) this.#first = this.#by;
      return true;
    }

    /** Begins with the best transport again. A failure that all of them share says nothing about one. */
    startOver() {
      this.#by = this.#first = 0;
    }

    /** Forgets all failures, because the network or the credential is another one. */
    reset() {
      this.startOver();
      this.#trustBest();
    }

    /**
     * Handles the end of a connection.
     * @param {boolean} isBroken False if a node has closed it.
     * @param {number} lastedMs
     */
    lose(isBroken, lastedMs) {
      if (lastedMs < STABLE_MS && isBroken) this.#strike();
      else if (lastedMs >= STABLE_MS && this.#by === 0) this.#trustBest();
      this.#by = this.#first;
    }

    /** Notes that the better transports are tried now. Each time, the next wait is longer. */
    beginClimb() {
      this.#climbedAt = now();
      this.#climbMs = Math.min(LONGEST_CLIMB_MS, this.#climbMs * 4);
    }

    /**
     * Returns whether a transport is worth giving up a connection that works, without a proof that it gets through.
     * @param {Transport} transport
     * @returns {boolean}
     */
    isWorthTrying(transport) {
      return this.#transports.indexOf(transport) >= this.#first || this.#climbMs === LONGEST_CLIMB_MS;
    }

    /** @param {Transport} transport */
    climbTo(transport) {
      this.#by = this.#first = this.#transports.indexOf(transport);
    }

    #strike() {
      if (this.#by === 0) {
        if (++this.#strikes >= STRIKES && this.#transports.length > 1) this.#first = 1;
      } else if (this.#strikes >= STRIKES) {
        // The next transport breaks as well, so the network is to blame.
        this.#first = 0;
        this.#strikes = -2 * STRIKES;
      }
    }

    #trustBest() {
      this.#strikes = 0;
      this.#climbMs = FIRST_CLIMB_MS;
    }
  }

  // Finds a node that answers, so that no attempt waits for the timeout of another (as in RFC 8305).
  //
  // Only one attempt may take the session. So what races are probes: cheap requests without credentials. They run in laps,
  // while an attempt is silent and between two rounds. A node that answers one overtakes the attempt.

  // How long an attempt is silent before the first lap, and up to half as much again.
  const HEAD_START_MS = 1000;
  const LAP_MS = 3000;
  // The longest time between two probes of a lap, and between its first and its last.
  const STAGGER_MS = 250;
  const SPREAD_MS = 1500;
  const PROBE_LIFE_MS = 2 * LAP_MS;
  // How long an attempt may at least take at a URL whose node is ready. A balancer may have sent it to a frozen node, a
  // proxy may swallow it, and Firefox delays WebSockets to an address that has failed.
  const PATIENCE_MS = 2000;
  // An attempt takes more round trips than a probe.
  const ROUND_TRIPS = 3;

  /**
   * @typedef {{ url: string, since: number, laps: number, isRefused: boolean }} Attempt `isRefused` is true once a probe of its URL has failed.
   *
   * @typedef {object} Winner
   * @property {string} url
   * @property {number} at When it may overtake at the earliest.
   * @property {boolean} wasThere True if the attempt's own URL has answered at once. Then its transport may be to blame.
   */

  class Race {
    /** @type {Attempt | null} */
    #attempt = null;
    /** @type {Winner | null} */
    #winner = null;
    /** @type {string[]} The URLs that this lap has yet to probe. */
    #queue = [];
    /** @type {Set<AbortController>} */
    #probes = new Set();
    #timers = { lap: undefined, stagger: undefined, win: undefined };
    #lappedAt = -Infinity;
    /** @type {Map<string, number>} How often each URL has won since the last connection. */
    #wins = new Map();
    /** How long the attempt for the last connection has taken. */
    #tookMs = 0;
    #dialing;
    #win;

    /**
     * @param {import("../dialing.js").Dialing} dialing
     * @param {(url: string, blamesTransport: boolean) => void} win
     */
    constructor(dialing, win) {
      this.#dialing = dialing;
      this.#win = win;
    }

    /** @param {string} url Handles the start of an attempt. */
    accompany(url) {
      this.#attempt = { url, since: now(), laps: 0, isRefused: false };
      this.#planLap(HEAD_START_MS * (1 + Math.random() / 2));
      this.#setWinner(this.#winner?.url === url ? null : this.#winner);
    }

    /** @param {boolean} isRoundOver Handles an attempt that has failed. */
    fail(isRoundOver) {
      const failed = this.#attempt?.url;
      this.#attempt = null;
      clearTimeout(this.#timers.lap);
      if (isRoundOver) this.#planLap(this.#lappedAt + LAP_MS - now());
      this.#setWinner(this.#winner?.url === failed ? null : this.#winner);
    }

    /** Handles an attempt that has led to a connection. */
    succeed() {
      this.#tookMs = now() - this.#attempt.since;
      this.#wins.clear();
      this.#lappedAt = -Infinity;
      this.stop();
    }

    stop() {
      this.#attempt = null;
      this.#endLaps();
    }

    #endLaps() {
      this.#winner = null;
      this.#queue = [];
      for (const timer of Object.values(this.#timers)) clearTimeout(timer);
      for (const probe of this.#probes) probe.abort();
    }

    /** @param {number} ms */
    #planLap(ms) {
      clearTimeout(this.#timers.lap);
      this.#timers.lap = setTimeout(() => this.#lap(), Math.max(0, ms));
    }

    #lap() {
      this.#lappedAt = now();
      this.#planLap(LAP_MS);
      if (this.#attempt !== null) this.#attempt.laps += 1;
      this.#queue = this.#dialing.racers(this.#attempt !== null);
      this.#probeNext(Math.min(STAGGER_MS, SPREAD_MS / this.#queue.length));
      // With one probe for each attempt, round robin over two nodes would give every attempt to the frozen one.
      if (this.#wins.get(this.#attempt?.url) % 2 === 1) this.#probe(this.#attempt.url);
    }

    /** @param {number} staggerMs */
    async #probeNext(staggerMs) {
      clearTimeout(this.#timers.stagger);
      const url = this.#queue.shift();
      if (url === undefined) return;
      this.#timers.stagger = setTimeout(() => this.#probeNext(staggerMs), staggerMs);
      const began = now();
      const isFirstLap = this.#attempt?.laps === 1;
      const verdict = await this.#probe(url);
      if (url === this.#attempt?.url) this.#attempt.isRefused = verdict === "failed";
      if (verdict === "failed") this.#probeNext(staggerMs);
      else if (verdict !== "given up") this.#hear(url, verdict, now() + ROUND_TRIPS * (now() - began), isFirstLap);
    }

    /** @type {(url: string) => Promise<"ready" | "alive" | "failed" | "given up">} */
    async #probe(url) {
      const { nodes } = this.#dialing;
      const ending = new AbortController();
      const timer = setTimeout(() => {
        this.#dialing.handleSilence(url);
        ending.abort();
      }, PROBE_LIFE_MS);
      // The application's query may have a token.
      const probe = withQuery(url.split("?")[0], { "X-Exosphere-Postman": "probe", "X-Exosphere-Cluster-Id": nodes.clusterAt(url) });
      this.#probes.add(ending);
      const { status, text, isNodes, waitMs } = await request(probe, { credentials: "omit", signal: ending.signal });
      this.#probes.delete(ending);
      clearTimeout(timer);
      if (ending.signal.aborted) return "given up";
      nodes.leaveAlone([url], waitMs);
      const said = parsed(text);
      if (said?.cluster !== undefined) return said.busy ? "alive" : "ready";
      // A node of an earlier version knows no probe, and a proxy may want a credential.
      const isAlive = (isNodes && status === 501) || (nodes.isOwn(url) && status < 500 && status !== 429);
      return isAlive ? "alive" : "failed";
    }

    /**
     * Handles the answer to a probe.
     * @param {string} url
     * @param {"ready" | "alive"} verdict
     * @param {number} at
     * @param {boolean} isFirstLap
     */
    #hear(url, verdict, at, isFirstLap) {
      const isAttempts = url === this.#attempt?.url;
      this.#queue = [];
      // The node may be working on the attempt, and another one would only add to that.
      if (isAttempts && verdict === "alive" && isFirstLap) this.#endLaps();
      else if (this.#winner === null || (isAttempts && this.#winner.url !== url)) this.#setWinner({ url, at, wasThere: isAttempts && isFirstLap });
    }

    /** @param {Winner | null} winner */
    #setWinner(winner) {
      clearTimeout(this.#timers.win);
      this.#winner = winner;
      if (winner === null) return;
      const { url, at, wasThere } = winner;
      const wins = this.#wins.get(url) ?? 0;
      // What is only slow must succeed in the end.
      const patience = (wasThere ? Math.max(PATIENCE_MS, 2 * this.#tookMs) : HEAD_START_MS) * 2 ** Math.max(0, wins - 1);
      const attempt = this.#attempt;
      const left = attempt === null ? 0 : Math.max(attempt.isRefused ? 0 : at, attempt.since + patience) - now();
      const win = () => {
        if (this.#winner !== winner || this.#attempt !== attempt) return;
        if (attempt !== null) this.#wins.set(url, wins + 1);
        this.stop();
        this.#win(url, wasThere);
      };
      // A hidden page waits a second for the shortest timer.
      if (left > 0) this.#timers.win = setTimeout(win, Math.min(left, 2 ** 31 - 1));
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
    const kept = partsOf(url).query.split("&").filter((pair) => pair !== "" && !names.includes(pair.split("=")[0]));
    const added = Object.values(parameters).flatMap((value, at) => (value === undefined || value === null ? [] : `${names[at]}=${encodeURIComponent(value)}`));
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
  // After so many POSTs in a row have failed for a cause that may pass, the application is told.
  const POST_FAILURES = 15;
  const PROBE_LIMIT_MS = 10_000;
  // Heartbeats that follow each other within this time mean that the node is receiving a long message.
  const RECEIVING_MS = 3000;
  // How often a client shows that it is there while the node's pings are stuck behind a download.
  const BEAT_MS = 10_000;

  /**
   * @typedef {object} Loss Why a connection or an attempt has ended.
   * @property {number} [code] The close code, if a node has closed it.
   * @property {string} [reason]
   * @property {string} [why] What the application is told.
   * @property {string} [origin] Where the node sends the client.
   * @property {boolean} [isClients] True if another node would fare no better.
   * @property {number} [status] The HTTP status, of a node or of a proxy.
   * @property {number} [waitMs] What its `Retry-After` asks for.
   * @property {boolean} [isShared] True if another transport would fare no better.
   * @property {boolean} [isLate] True if the client has given up waiting.
   *
   * @typedef {object} Hooks
   * @property {() => void} heard The socket, the stream or a poll has brought data.
   * @property {() => void} posted A node has answered a POST.
   * @property {(key: string) => boolean} isSettled Returns true for a question that has had its answer, or was given up.
   * @property {(frame: string) => void} receive
   * @property {(loss: Loss) => void} lost Called once, unless the client has closed the connection first.
   * @property {(loss: Loss) => void} refused A POST was refused, and is tried again.
   * @property {import("./common.js").Progress} progress
   * @property {boolean} isAlone True if the client has no other transport.
   * @property {import("./common.js").Limit} postLimit
   * @property {RequestCredentials} [credentials]
   * @property {(headers: Headers) => void} [onHeaders] Gets the headers of each successful stream, poll and POST.
   *
   * @typedef {object} Wire
   * @property {(text: string, key?: string | null) => boolean} send
   * @property {(hello: any) => void} join
   * @property {(code?: number) => boolean} close With 1000, it ends the session. Returns false if it was closed already.
   * @property {boolean} [isOftenSilent] True if other tabs listen in its place, if an answer shows only once it is complete, or if
   * the application takes long for each request.
   * @property {number} [patienceMs] How long a short POST may take, judging by the last request.
   * @property {() => void} [beat] Shows the node that the client is there.
   *
   * @typedef {(more: object) => string} Address
   */

  class Socket {
    #socket;
    /** True if the node announces its close by a frame. A close without one is then a proxy's. */
    #closes = true;
    #ending = new AbortController();
    #beatAt = now();

    /**
     * @param {Address} address
     * @param {Hooks} hooks
     */
    constructor(address, { heard, receive, lost, progress, isAlone }) {
      // With Atmosphere's protocol, the node sends heartbeats on an idle connection.
      const query = { "X-Atmosphere-Framework": "5.0.0", "X-atmo-protocol": "true", "X-Exosphere-Closes": 1, "X-Exosphere-Parts": 1, "X-Exosphere-Patient": 1 };
      let parts = "";
      let heartbeatAt = -Infinity;
      let wasOpen = false;
      this.#socket = new WebSocket(address(query).replace("http", "ws"));
      this.#socket.onmessage = ({ data }) => {
        wasOpen = true;
        heard();
        if (progress.isBusy && now() - this.#beatAt > BEAT_MS) this.beat();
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
      this.#socket.onclose = async ({ code, reason }) => {
        this.#socket.onclose = null;
        if (wasOpen || !isAlone) return lost(this.#closes || code === 1005 || code === 1006 ? {} : closedWith(code, reason));
        const loss = await this.#explain(address({ "X-Atmosphere-Transport": "websocket" }));
        return this.#ending.signal.aborted || lost(loss);
      };
      // In Node.js 22, no close event follows the error of an attempt.
      this.#socket.onerror = () => wasOpen || this.#socket.onclose?.(/** @type {CloseEvent} */ ({}));
    }

    /**
     * Asks again without the upgrade, because a browser hides why a WebSocket was refused. A node that would admit the
     * client answers with 501, and opens no session.
     * @type {(url: string) => Promise<Loss>}
     */
    async #explain(url) {
      const { signal } = this.#ending;
      // The WebSocket has had the cookies. A node that allows all origins answers only without them, which is not final.
      let answer = await request(url, { signal, credentials: "include" });
      if (answer.status === undefined && isCrossOrigin(url) && !signal.aborted) answer = { ...(await request(url, { signal, credentials: "omit" })), code: undefined };
      return answer.ok || answer.status === 501 ? { why: `${partsOf(url).host} answers, but no WebSocket gets through` } : answer;
    }

    /** @type {(address: Address) => Promise<boolean>} Returns whether a WebSocket gets through. It opens no session. */
    static async probe(address) {
      let socket;
      const opened = new Promise((resolve, reject) => {
        socket = new WebSocket(address({ "X-Exosphere-Postman": "probe" }).replace("http", "ws"));
        Object.assign(socket, { onopen: resolve, onclose: reject, onerror: reject });
      });
      return within(opened, PROBE_LIMIT_MS, "a probe").then(() => true, () => false).finally(() => socket?.close());
    }

    send(text) {
      if (this.#socket.readyState !== WebSocket.OPEN) return false;
      this.#socket.send(text);
      return true;
    }

    join({ closes = false }) {
      this.#closes = closes;
    }

    /** The node's pings may be stuck behind a long message. */
    beat() {
      this.#beatAt = now();
      this.send("X");
    }

    close(code) {
      const wasOpen = this.#socket.readyState === WebSocket.OPEN;
      this.#ending.abort();
      this.#socket.onmessage = this.#socket.onclose = null;
      this.#socket.close(code);
      return wasOpen;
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
    /** The beginning of a line whose end has not arrived. */
    #rest = "";
    /** The latest fleeting message that is not posted yet. */
    #fleeting = null;
    #isHurrying = false;
    #openedAt = now();
    /** Twice what the last short POST has taken. `authenticate` and the guards run for each. */
    patienceMs = 0;

    constructor(address, hooks, isStreamed) {
      this.#address = address;
      this.#hooks = hooks;
      this.#turns = Turns.at(partsOf(address({})).host);
      this.#listen(isStreamed).catch(() => this.#lose({}));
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
    join({ series }) {
      // A POST passes the guard twice, for reading and for writing.
      if (this.#series === null) this.patienceMs = 4 * (now() - this.#openedAt);
      this.#series = series;
      this.#had = 0;
      this.#isCut = false;
      // The old confirmation belongs to the series before.
      this.#confirmation = null;
    }

    close(code) {
      if (this.#isOver) return false;
      this.#ending.abort();
      this.#listening.abort();
      this.#turns?.leave();
      clearTimeout(this.#timer);
      if (code === 1000) sendFarewell(this.#url({ "X-Atmosphere-Transport": "close" }), this.#hooks.credentials);
      return true;
    }

    get isOftenSilent() {
      return this.#turns?.isScarce || this.patienceMs > SECOND_POST_MS || !TRANSPORTS.sse.isThere();
    }

    get #isOver() {
      return this.#ending.signal.aborted;
    }

    async #listen(isStreamed) {
      let keepsTurn = false;
      while (!this.#isOver) {
        if (keepsTurn) this.#turns.extend();
        else await this.#turns?.take(() => this.#endTurn());
        keepsTurn = false;
        if (this.#isOver) return;
        this.#listening = new AbortController();
        const isScarce = this.#turns?.isScarce ?? false;
        const loss = await this.#ask(isStreamed && !isScarce && !this.#isCut ? "sse" : "long-polling", isScarce);
        if (loss === null) continue;
        if (!this.#listening.signal.aborted) this.#lose(loss);
        // The node takes no pushes until this tab has asked again. It answers that poll without waiting for a message.
        keepsTurn = !this.#isCut;
        this.#isCut = true;
      }
    }

    /** A download keeps the turn. It would begin again in each turn, and never end. */
    #endTurn() {
      if (this.#rest === "" && !this.#hooks.progress.isBusy) this.#listening.abort();
    }

    /** @type {(transport: string, isScarce: boolean) => Promise<Loss | null>} Reads a stream or a poll. Null if a poll may follow. */
    async #ask(transport, isScarce) {
      const series = this.#series;
      const url = this.#url({ "X-Atmosphere-Transport": transport, ...(isScarce && { "X-Heartbeat-Server": TURN_S }), ...(this.#isCut && { "X-Exosphere-Series": null }) });
      let frames = 0;
      const { credentials, onHeaders } = this.#hooks;
      const answer = await request(url, { credentials, onHeaders, signal: this.#listening.signal, onPiece: (piece) => (frames += this.#read(piece)) });
      this.#rest = "";
      if (!answer.ok) return answer;
      if (frames === 0 && (answer.status === 200 || this.#series === null)) return { why: "the answer is not from a node" };
      if (transport === "sse") return {};
      this.#hooks.heard();
      // The node does not count an answer without content.
      if (frames > 0) this.#had += 1;
      // Another node has answered, and the next poll may reach a third one, which has to know the confirmation.
      const hasMoved = series !== null && series !== this.#series;
      if (hasMoved && this.#confirmation !== null) await Promise.race([this.#post(), sleep(LONGEST_POST_AGAIN_MS)]);
      return null;
    }

    /**
     * Returns the first answer, or null if the body is outdated when it would be repeated.
     * @type {(body: string, mayRepeat: boolean, isOutdated?: () => boolean) => Promise<import("./http.js").Answer | null>}
     */
    async #send(body, mayRepeat, isOutdated = () => false) {
      const { credentials, postLimit, progress } = this.#hooks;
      const posting = new AbortController();
      const unlisten = listen(this.#ending.signal, { abort: () => posting.abort() });
      let timer;
      const answer = await new Promise((resolve) => {
        const post = async () => {
          const began = now();
          const own = await request(this.#url({}), { method: "POST", body, credentials, onHeaders: this.#hooks.onHeaders, limit: postLimit, signal: posting.signal });
          if (own.ok && mayRepeat) this.patienceMs = 2 * (now() - began);
          resolve(own);
        };
        const repeatIn = (/** @type {number} */ ms) => {
          timer = setTimeout(() => {
            repeatIn(2 * ms);
            if (progress.isBusy) return;
            if (isOutdated()) resolve(null);
            else post();
          }, ms);
        };
        post();
        if (mayRepeat) repeatIn(Math.max(SECOND_POST_MS, this.patienceMs));
      });
      clearTimeout(timer);
      unlisten();
      posting.abort();
      if (answer?.endsConnection) this.#lose(answer);
      return answer;
    }

    #url(query) {
      return this.#address({ "X-Exosphere-Series": this.#series && `${this.#series}.${this.#had}`, ...query });
    }

    /** @type {(piece: string) => number} Passes each complete `data:` line on as one frame. Returns how many there were. */
    #read(piece) {
      const lines = piece.split("\n");
      lines[0] = this.#rest + lines[0];
      this.#rest = lines.pop();
      this.#hooks.heard();
      const events = lines.filter((line) => line.startsWith("data:"));
      for (const event of events) if (!this.#isOver) this.#hooks.receive(event.slice(5));
      if (this.#rest.startsWith("data:")) this.#hooks.progress.advance();
      return events.length;
    }

    /** @param {Loss} loss */
    #lose(loss) {
      if (this.#isOver) return;
      this.close();
      this.#hooks.lost(loss);
    }

    /** Posts a fleeting message. While an earlier one is in flight, only the latest is queued. */
    async #hurry(text) {
      this.#fleeting = text;
      if (this.#isHurrying) return;
      this.#isHurrying = true;
      while (this.#fleeting !== null && !this.#isOver) {
        const body = this.#fleeting;
        this.#fleeting = null;
        await this.#send(body, false);
      }
      this.#isHurrying = false;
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
        const refusal = await this.#postSome();
        failures = refusal === null ? 0 : failures + 1;
        // The session is gone, or is another user's. A node that lags behind says so for a moment, too.
        if (refusal?.status === 410 && failures > 2) this.#lose({});
        if (refusal !== null && failures === POST_FAILURES && !this.#isOver) this.#hooks.refused(refusal);
        if (refusal !== null) await sleep(refusal.waitMs + Math.min(LONGEST_POST_AGAIN_MS, POST_AGAIN_MS * 2 ** failures) * (0.5 + Math.random() / 2));
      } while (!this.#isOver && this.#pushes.length > 0);
    }

    /** @returns {Promise<Loss | null>} Posts one batch. Null if the node has accepted some. */
    async #postSome() {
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
      const answer = await this.#send(lines.join("\n"), length < SHORT_POST, () => this.#pushes.slice(0, count).some(isSettled));
      if (answer === null || this.#isOver) return null;
      const { ok, status, code, text, why = "the answer is not from a node", waitMs = 0 } = answer;
      if (status === 413 && count > 0) return this.#shrink(count, length);
      if (code === 1002) this.#lose({ code, why });
      else if (status >= 400 && status < 410) this.#hooks.refused({ status, why });
      // A node's 503 mostly means that the session is moving, which takes a moment.
      if (!ok || /^[^{]/.test(text)) return { status, why, waitMs: code === 1001 && waitMs <= LONGEST_POST_AGAIN_MS ? 0 : waitMs };
      this.#hooks.posted();
      if (confirmation !== null && this.#confirmation === confirmation) this.#confirmation = null;
      const acknowledged = text.split("\n").filter((line) => line !== "");
      this.#pushes.splice(0, acknowledged.length);
      for (const line of acknowledged) if (!this.#isOver) this.#hooks.receive(line);
      return null;
    }

    /**
     * Handles a POST that is too long for a proxy: posts fewer pushes next, or refuses a push that was alone.
     * @param {number} count How many pushes it had.
     * @param {number} length Their length together.
     * @returns {null}
     */
    #shrink(count, length) {
      if (count > 1) this.#batchLimit = length / 2;
      else this.#hooks.receive(JSON.stringify({ refused: this.#pushes.shift().key, error: "413: the message is longer than a proxy accepts" }));
      return null;
    }
  }

  /** @type {(asked?: import("../exosphere.js").Transport[]) => import("../exosphere.js").Transport[]} Returns those that this runtime has. */
  function chooseTransports(asked) {
    const known = /** @type {import("../exosphere.js").Transport[]} */ (Object.keys(TRANSPORTS));
    const unknown = asked?.find((name) => !known.includes(name));
    if (unknown !== undefined) throw new TypeError(`there is no transport "${unknown}", only ${known.join(", ")}`);
    const transports = (asked ?? known).filter((name) => TRANSPORTS[name].isThere());
    if (transports.length === 0) throw new TypeError("there is no transport to connect by");
    return transports;
  }

  /**
   * The best is first.
   * @type {Record<import("../exosphere.js").Transport, { isThere: () => boolean, open: (address: Address, hooks: Hooks) => Wire, probe?: (address: Address) => Promise<boolean> }>}
   */
  const TRANSPORTS = {
    websocket: {
      isThere: () => globalThis.WebSocket !== undefined,
      open: (address, hooks) => new Socket(address, hooks),
      probe: Socket.probe,
    },
    sse: {
      isThere: () => globalThis.ReadableStream !== undefined && globalThis.TextDecoder !== undefined,
      open: (address, hooks) => new Requests(address, hooks, true),
    },
    "long-polling": {
      isThere: () => globalThis.fetch !== undefined,
      open: (address, hooks) => new Requests(address, hooks, false),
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
  // While one tab waits, all that run report at least this often. The others lose their turns.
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
  class Turns {
    #id = randomEpoch();
    #channel;
    #others = new Map();
    #isListening = false;
    /** Since when this tab has been listening or waiting. A new tab is first. */
    #since = 0;
    #begin = null;
    #end = null;
    #saidAt = -Infinity;
    #isOver = false;
    #unlisten;

    /** Returns the scheduler for a host, or null if connections are not scarce or tabs cannot reach each other. */
    static at(host) {
      if (globalThis.BroadcastChannel === undefined || globalThis.location === undefined) return null;
      /** @type {any[]} */
      const [page] = performance.getEntriesByType?.("navigation") ?? [];
      const isShared = /^h[23]/.test(page?.nextHopProtocol) && host === location.host;
      if (isShared) return null;
      try {
        return new Turns(host);
      } catch {
        // Firefox throws if it may not store anything.
        return null;
      }
    }

    constructor(host) {
      this.#channel = new BroadcastChannel(`exosphere turns ${host}`);
      this.#channel.onmessage = ({ data }) => this.#hear(data);
      this.#unlisten = listen(globalThis, { pagehide: () => this.#say({ isGone: true }) });
    }

    /** Whether there are more tabs than may listen at once. */
    get isScarce() {
      return this.#others.size >= LISTENERS_LIMIT;
    }

    /** Waits until this tab may listen. Calls `end` when it is another tab's turn. */
    async take(end) {
      const isNew = this.#end === null;
      const began = now();
      this.#end = end;
      this.#isListening = false;
      if (!isNew) this.#since = Date.now();
      this.#say({ isNew });
      if (isNew) await sleep(ANSWERS_MS);
      await new Promise((resolve) => {
        const again = setInterval(() => {
          this.#say();
          for (const other of this.#others.values()) other.isFrozen = now() - other.heard > FROZEN_AFTER_MS;
          if (this.#isOver || now() - began > LONGEST_WAIT_MS) this.#begin();
          else this.#look();
        }, TURN_S * 1000);
        this.#begin = () => {
          clearInterval(again);
          this.#begin = null;
          this.#isListening = true;
          this.#since = Date.now();
          this.#say();
          resolve(null);
        };
        this.#look();
      });
    }

    /** Extends this tab's turn by one request that resumes its session. */
    extend() {
      this.#since = Date.now() + RESUMING_MS;
    }

    leave() {
      this.#say({ isGone: true });
      this.#isOver = true;
      this.#channel.close();
      this.#unlisten();
      this.#begin?.();
    }

    #say(more = {}) {
      this.#saidAt = now();
      if (!this.#isOver) this.#channel.postMessage({ id: this.#id, isListening: this.#isListening, since: this.#since, ...more });
    }

    #hear(told) {
      this.#others.set(told.id, { ...told, heard: now() });
      for (const [id, { isGone, heard }] of this.#others) {
        if (isGone || now() - heard > GONE_AFTER_MS) this.#others.delete(id);
      }
      if (told.isNew || (!told.isListening && now() - this.#saidAt > REPORT_MS)) this.#say();
      this.#look();
    }

    /** Begins or ends this tab's turn if it is time. */
    #look() {
      const others = [...this.#others.values()].filter(({ isFrozen }) => !isFrozen);
      if (this.#begin !== null) {
        const isBefore = ({ id, since }) => since < this.#since || (since === this.#since && id < this.#id);
        const before = others.filter((other) => other.isListening || isBefore(other));
        if (before.length < LISTENERS_LIMIT) this.#begin();
      } else if (this.#isListening && Date.now() - this.#since >= LONGEST_TURN_MS) {
        if (others.some(({ isListening }) => !isListening)) this.#end();
      }
    }
  }

  // The acknowledged protocol (postman), on any connection. `proto/wire/postman.rs` describes the frames.

  const VERSION = 1;

  // After how long a promise of `onMessage` is reported, because it holds up all messages.
  const CALLBACK_LIMIT_MS = 60_000;
  const ASK_AGAIN_MS = 1000;
  // After so many characters, a node sends a mark at once, unless the last one is stuck in a backlog.
  const MARK_AFTER = 1 << 14;
  const OLD_NODE = "the node is of an earlier version, which answers no questions";
  const OTHER_USER = "the client is another user now";
  const SESSION_ENDED = "the session ended before an answer came";
  const TAKEN_OVER = "another page has taken the push over, or has signed out";

  /**
   * @typedef {object} Connection What the protocol needs of a client.
   * @property {(text: string, key?: string | null) => boolean} send Returns whether there is a connection.
   * @property {(hello: any) => boolean} [admits] Returns false if it has given the connection up.
   * @property {(parameters: object) => Promise<import("./http.js").Answer>} [postAs] Posts nothing to the session.
   * @property {(cluster: { urls: string[], id?: string }) => void} [onCluster]
   * @property {(hello: any, expired: boolean) => () => void} [onHello] Returns what tells the application.
   * @property {(code: number, reason: string) => void} [onClose]
   * @property {(since: number) => void} [onDoubt] A push that was sent then is not acknowledged.
   * @property {() => void} [onHold] A push waits for something that the node must send.
   * @property {() => void} [onStale] The node wants a newer credential.
   */

  /** The protocol, independent of the connection. */
  class Postman {
    /** @type {Connection} */
    wire = { send: () => false };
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
    /** Counts connections. Frames received on an earlier connection cannot be confirmed. */
    connection = 0;
    isOpen = false;
    /** Whether the node is of a version without channels. */
    lacksChannels = false;
    owner = new Owner();
    progress = new Progress();
    /** True while the application holds up a confirmation. Then the node sends no further mark. */
    #owesConfirmation = false;
    /** @type {string | undefined} The id of the last message, unless a mark has followed it. */
    #unmarked;
    #unmarkedLength = 0;
    /** The callbacks that were added later, by the name of their option. */
    #listeners = new Map();
    #options;
    /** @type {import("./storage/store.js").Store | null} */
    #store = null;
    /** @type {Error | null} Why the client has last ended. */
    #closed = null;
    /** @type {string | null | undefined} What the page has last saved, while it takes a slot again. */
    #lastSaved = undefined;
    /** The news that were handled. A new connection repeats those that were not confirmed. */
    #news = new Seen();
    /** True if the page has forgotten its user before the store was open. */
    #isStoreVoid = false;
    /** Whether the node is of an earlier version, whose handler would see questions and answers as ordinary messages. */
    #isOldNode = false;

    /** @param {import("../exosphere.js").PostmanOptions<any, any>} options */
    constructor(options) {
      this.#options = options;
      /** The principals whose presence the application watches. Undefined means everybody. */
      this.watched = options.watch;
      this.outbox = new Outbox(options, this.owner, {
        progress: this.progress,
        session: () => (this.isOpen ? this.session : null),
        isJoining: (topic) => this.isOpen && this.channels.isJoining(topic),
        send: (text, key) => this.isOpen && this.wire.send(text, key),
        hold: () => this.wire.onHold?.(),
        doubt: (since) => this.isOpen && this.wire.onDoubt?.(since),
        tell: (name, push) => push.message !== SILENT && this.tell(name, push),
      });
      this.questions = new Questions(this.outbox, () => this.isOpen);
      this.channels = new Channels(this);
      this.inbox = new Inbox((item) => this.#handle(item), () => this.save());
    }

    /** @type {import("../exosphere.js").Client<any, any>["push"]} */
    push(message) {
      return this.outbox.push(this.encode(message), { shown: message });
    }

    /** @type {(message: any, options?: { timeout?: number }, how?: import("./outbox.js").How) => Promise<any>} */
    ask(message, { timeout } = {}, how = { shown: message }) {
      if (this.#isOldNode) return refusal(new Error(OLD_NODE));
      const answer = this.questions.ask(this.encode(message), timeout, how).then((said) => this.decode(said));
      // The channel's `onError` has a refusal, too.
      if (how.gate !== undefined) answer.catch(() => {});
      return answer;
    }

    /** @type {import("../exosphere.js").Client<any, any>["pushFleeting"]} */
    pushFleeting(message) {
      // Nodes of earlier versions treat a fleeting message as a push, so it needs a unique key.
      const id = `fleeting ${randomEpoch()}`;
      const text = JSON.stringify({ id, fleeting: true, ...bodyOf(this.encode(message)) });
      if (isTooLong(text)) throw new RangeError("the message is longer than a node accepts");
      return this.isOpen && this.wire.send(text, null);
    }

    /**
     * Adds a callback beside that of an option. Returns a function that removes it.
     * @param {string} name
     * @param {Function} callback
     * @returns {() => void}
     */
    listen(name, callback) {
      // A wrapper, so that the same callback can be added twice.
      const own = (...args) => callback(...args);
      this.#listeners.set(name, [...(this.#listeners.get(name) ?? []), own]);
      return () => void this.#listeners.set(name, this.#listeners.get(name).filter((other) => other !== own));
    }

    /** @type {(name: string) => Function[]} */
    callbacks(name) {
      return [this.#options[name]?.bind(this.#options), ...(this.#listeners.get(name) ?? [])].filter(Boolean);
    }

    /** @type {(name: string, ...args: any[]) => void} */
    tell(name, ...args) {
      this.channels.path.tell(name, ...args);
    }

    /** @type {(error: any, message?: any) => undefined} */
    fail(error, message) {
      const callbacks = this.callbacks("onError");
      if (callbacks.length === 0) console.error("exosphere:", error);
      for (const callback of callbacks) {
        try {
          callback(error, message);
        } catch (again) {
          console.error("exosphere:", again);
        }
      }
      return undefined;
    }

    /** @type {(message: any) => any} */
    encode(message) {
      return this.#options.json && typeof message === "string" ? JSON.stringify(message) : message;
    }

    /** @type {(message: any) => any} */
    decode(message) {
      return this.#options.json && typeof message === "string" ? JSON.parse(message) : message;
    }

    /** @type {(waits: Promise<unknown>) => Promise<unknown>} Reports a promise of a callback that takes too long. */
    watch(waits) {
      const report = () => this.fail(new TimeoutError(`a promise of onMessage has held up all messages for ${CALLBACK_LIMIT_MS} ms`));
      /** @type {any} */
      const timer = setTimeout(report, CALLBACK_LIMIT_MS);
      timer.unref?.();
      return waits.finally(() => clearTimeout(timer));
    }

    /** @param {string} text A frame from a node. Throws if it is none. */
    receive(text) {
      const frame = JSON.parse(text);
      this.#owesConfirmation ||= frame.mark !== undefined;
      const isMessage = (frame.id ?? frame.answer) !== undefined;
      if (frame.mark !== undefined) this.#unmarkedLength = 0;
      else if (isMessage) this.#unmarkedLength += text.length;
      if (isMessage && this.#unmarkedLength > MARK_AFTER && !this.#owesConfirmation) this.progress.advance();
      else this.progress.finish();
      if ((frame.id ?? frame.mark) !== undefined) this.#unmarked = frame.id;
      if (frame.hello !== undefined) this.#greet(frame);
      else if (frame.cluster !== undefined) this.#count(frame.cluster);
      else if (frame.id !== undefined || frame.gap !== undefined) {
        const channel = this.channels.of(frame.topic ?? frame.gap);
        // The session's own topic carries the node's answers.
        if (frame.gap?.startsWith("~")) this.channels.reopen();
        this.inbox.put({ channel, run: channel.run, frame }, frame.id && `${frame.id} ${frame.topic}`);
      } else if (frame.fleeting !== undefined) {
        for (const listener of this.channels.of(frame.fleeting).listeners) listener.flit(frame);
      } else if (frame.mark !== undefined) this.inbox.put({ ...frame, connection: this.connection, session: this.session });
      else if (frame.presence !== undefined) this.#see(frame);
      else if (frame.ack !== undefined) this.#acknowledge(frame);
      else if (frame.refused !== undefined) this.outbox.refuse(frame);
      else if (frame.answer?.startsWith(NEWS)) {
        if (this.#news.isFirst({ cause: frame.answer, id: randomEpoch() })) this.channels.handleNews(JSON.parse(frame.message));
      } else if (frame.answer !== undefined) this.questions.receive(frame);
      else if (frame.close !== undefined) this.wire.onClose?.(frame.close, frame.reason);
      // Later versions may send other frames. This one ignores them.
    }

    /** @type {(frame: any) => boolean} Lets the application answer a question. Returns false for any other message. */
    answer(frame) {
      if (frame.ask === undefined || this.#options.onQuestion === undefined) return false;
      // The next message does not wait for the answer, which may need input from the user.
      this.#answer(frame.ask, readMessage(frame));
      return true;
    }

    /** Confirms without a mark, because the page or its WebSocket may be gone before the next one. */
    confirmNow() {
      if (this.#unmarked === undefined || !this.inbox.isIdle) return;
      this.wire.send(JSON.stringify({ confirm: 0, had: this.#unmarked }));
      this.#unmarked = undefined;
      this.#unmarkedLength = 0;
    }

    /** The connection is lost. */
    lost() {
      this.#unmarked = undefined;
      this.isOpen = false;
      this.connection += 1;
      this.#owesConfirmation = false;
    }

    /** Another connection has taken the session over, or it has ended. */
    forgetSession() {
      this.session = this.position = null;
      this.save();
    }

    /** @param {boolean} forgets The user may be another one now. With `forgets`, the one before is gone for sure. */
    renew(forgets) {
      const hadUser = this.user !== null || this.session !== null;
      this.lost();
      this.inbox.pause();
      this.outbox.reopen();
      // A page that loads before the next hello cannot presume who its user is.
      this.#store?.shelf.setUser(undefined);
      if (forgets) {
        this.owner.forget();
        this.user = null;
        this.#isStoreVoid = this.#store === null;
        this.#reset();
        this.forgetSession();
        this.#disown(() => false);
        this.#store?.clearAll();
        this.save();
        this.channels.handleNewSession();
      } else {
        this.owner.renew();
        this.channels.reopen();
      }
      this.channels.revive();
      if (forgets && hadUser) this.tell("onUser", null);
    }

    /** @param {Error} why */
    close(why) {
      this.#closed = why;
      const store = this.#store;
      this.lost();
      this.#store = null;
      this.#lastSaved = undefined;
      this.inbox.clear();
      this.forgetSession();
      this.outbox.close(why);
      store?.removePosition();
      this.questions.fail(why);
      this.channels.close(why);
    }

    /** @param {import("./storage.js").Slot} slot It takes a moment to open, and the user may leave meanwhile. */
    awaitSlot(slot) {
      if (this.#lastSaved !== undefined) return;
      this.owner.restore(undefined, slot.shelf.user);
      this.outbox.beginDraft(slot);
    }

    /** @param {import("./storage.js").Slot} slot It is open now, or never will be. */
    endDraft({ draft }) {
      this.outbox.endDraft(draft, new ConnectionError(TAKEN_OVER));
    }

    /** @param {import("./storage.js").Slot} slot Has what earlier pages have stored, and gets all changes from now on. */
    restore(slot) {
      const { store } = slot;
      const { state, shelf } = store;
      const isVoid = this.#isStoreVoid;
      const isFirst = this.#lastSaved === undefined;
      const isTakenOver = !isVoid && !isFirst && this.#lastSaved !== store.found;
      this.#isStoreVoid = false;
      this.#store = store;
      shelf.onError = (error) => this.fail(error);
      if (isVoid) {
        store.clearAll();
        shelf.setUser(undefined);
      } else if (isFirst) {
        const { session = null, node = null, position = null, user } = state ?? {};
        Object.assign(this, { session, node, position });
        if (state?.done !== undefined) this.channels.restore(state);
        this.owner.restore(user, shelf.user);
      }
      // Another page has confirmed messages of the session. The channels go on from their own positions.
      if (isTakenOver) this.session = null;
      this.save();
      slot.watch(() => this.owner.key, (pushes) => this.#awaitAnswers(this.outbox.adopt(pushes)));
      this.#awaitAnswers(this.outbox.restore(isVoid ? [] : slot.pushes, store, isTakenOver ? new ConnectionError(TAKEN_OVER) : undefined));
      if (!isTakenOver) return;
      const { own } = this.channels;
      const position = this.position ?? "";
      this.inbox.put({ channel: own, run: own.run, frame: { gap: slot.path, from: position, to: state?.position ?? position } });
    }

    /** Stops storing, because another page may have the slot now. */
    detach() {
      if (this.#store === null) return;
      this.#lastSaved = this.#store.written;
      this.#store = null;
      this.outbox.detach();
    }

    save() {
      const { session, node, position } = this;
      this.#store?.save({ session, node, position, user: this.owner.key, ...this.channels.saved() });
    }

    /** @param {any[]} pushes Sends what other pages have left, and reports the changes that fail. */
    #awaitAnswers(pushes) {
      for (const push of pushes) {
        if (push.change === undefined) continue;
        // The page that has sent it may have had the answer.
        const isDoubtful = push.sentIn !== undefined;
        this.questions.resume(push).catch((error) => {
          const isUnanswered = error instanceof TimeoutError || error.message === SESSION_ENDED;
          if (error !== this.#closed && !(isDoubtful && isUnanswered)) this.fail(error);
        });
      }
      if (!this.isOpen) return;
      const { key } = this.owner;
      const unnamed = pushes.filter(({ user }) => key !== undefined && user !== key).map(({ writer }) => writer);
      this.#disown((writer) => !unnamed.includes(writer));
      this.outbox.transmit();
      this.#tellOpen();
    }

    /** @param {any} frame With `had`, an earlier session has accepted the push, and has got the answer too. */
    #acknowledge(frame) {
      if (frame.level !== "local") this.channels.handleSafe(frame.ack);
      this.outbox.acknowledge(frame);
      if (frame.had) this.questions.fail(new Error(SESSION_ENDED), (_, key) => key === frame.ack);
    }

    #tellOpen() {
      for (const callback of this.#listeners.get("onOpen") ?? []) callback();
    }

    /** @param {any} hello */
    #greet(hello) {
      const { session, node, resumed, user } = hello;
      if (hello.hello !== VERSION) throw new Error(`the node speaks version ${hello.hello} of postman`);
      if (this.wire.admits?.(hello) === false) return;
      const { hasChanged, owns } = this.owner.greet(user, resumed);
      const [from, isOther] = [this.node, hasChanged && this.user !== null];
      const expired = this.session !== null && !resumed && !hasChanged;
      const tellClient = this.wire.onHello?.(hello, expired);
      if (resumed && from !== node) this.channels.handleMove(hello.subscribed, !this.isOpen);
      // Nothing is sent until the pushes of others are gone.
      this.lost();
      const { connection } = this;
      Object.assign(this, { session, node, user: user ?? this.user, lacksChannels: hello.channels !== true });
      this.#isOldNode = hello.answers !== true;
      if (!resumed) {
        this.position = this.liveSince = null;
        this.channels.path.seen.beginAgain();
      }
      if (hasChanged) this.#reset();
      if (user !== undefined) this.#store?.shelf.setUser(user);
      this.#disown(owns);
      if (isOther) this.tell("onUser", user);
      if (!resumed) {
        this.questions.fail(new Error(SESSION_ENDED), ({ isStored }) => isStored);
        this.channels.handleNewSession();
      }
      if (hasChanged) this.channels.revive();
      // The handler of an earlier version would take an envelope for a message to the client's own path.
      if (this.lacksChannels) this.outbox.reject(({ text }) => text.includes(`,${ENVELOPE}`), new ConnectionError(NO_CHANNELS));
      if (this.#isOldNode) {
        this.questions.fail(new Error(OLD_NODE));
        this.outbox.forget(isNamed);
      }
      if (this.connection === connection) this.#count(hello.cluster ?? {});
      // A callback may have closed or renewed the client.
      if (this.connection !== connection) return;
      this.isOpen = true;
      this.save();
      // Waiting pushes are sent before those that the application makes when it learns of the connection.
      this.outbox.transmit(connection);
      this.#clearDoubts(connection);
      this.channels.sync();
      if (tellClient !== undefined) tellClient();
      else if (expired) this.tell("onState", "expired");
      if (from !== null && from !== node && !hasChanged) this.tell("onMove", { from, to: node });
      if (this.isOpen) this.inbox.resume();
      this.#tellOpen();
    }

    /** @param {number} connection Asks whose the parameters of doubted writers are. Only the session's user may post to it. */
    async #clearDoubts(connection) {
      for (let writer; this.connection === connection && (writer = this.outbox.doubted);) {
        const { ok, status } = await this.wire.postAs(writer.parameters);
        if (this.connection === connection && status < 500 && status !== 429) {
          writer.isDoubted = false;
          this.#disown((other) => ok || other !== writer);
          this.outbox.transmit(connection);
        } else await sleep(ASK_AGAIN_MS);
      }
    }

    /** @param {{ size?: number, urls?: string[], id?: string }} cluster A node of an earlier version says less. */
    #count({ size = null, urls, id }) {
      const before = this.nodes;
      this.nodes = size;
      if (urls !== undefined) this.wire.onCluster?.({ urls, id });
      if (size !== before && size !== null) this.tell("onNodes", size);
    }

    /** Forgets what the user before has read, or was about to. */
    #reset() {
      this.liveSince = null;
      this.inbox.clear();
      this.channels.reset();
    }

    /** @param {(writer: import("./owner.js").Writer) => boolean} owns Rejects the pushes and questions of all others. */
    #disown(owns) {
      const why = new ConnectionError(OTHER_USER);
      this.outbox.disown(owns, why);
      this.questions.disown(owns, why);
    }

    /** @param {any} frame Only the latest presence matters, so it bypasses the message queue. */
    #see({ presence: topic, count, people = null, error }) {
      if (error !== undefined) return this.fail(new Error(error));
      const channel = this.channels.of(topic);
      const watched = channel === this.channels.own ? this.watched : undefined;
      const isWatched = (/** @type {any} */ { principal }) => watched?.includes(principal) ?? true;
      // Nodes of earlier versions ignore the watch list. For a large topic they send only a total, which is of no use here.
      if (channel.isLeaving || (watched !== undefined && people === null)) return undefined;
      const shown = people?.filter(isWatched) ?? null;
      const presence = (channel.presence = { topic, count: watched === undefined ? count : shown.length, people: shown });
      return channel.listeners.forEach((listener) => listener.phase === "gone" || listener.see(presence, isWatched));
    }

    /** @type {(item: any) => Promise<unknown> | undefined} Hands an item to the application. */
    #handle({ channel, run, frame, mark, position, connection, session }) {
      if (mark === undefined) return channel.handle(frame, run);
      if (position !== undefined && session === this.session) {
        this.position = position;
        this.liveSince ??= position;
      }
      this.save();
      this.#owesConfirmation = false;
      if (connection === this.connection) this.wire.send(JSON.stringify({ confirm: mark }));
      return undefined;
    }

    /** @type {(id: string, question: string | Uint8Array) => Promise<void>} If the callback throws, the question is refused. */
    async #answer(id, question) {
      const { session } = this;
      let name = `answer:${id}`;
      let said;
      try {
        said = this.encode((await this.#options.onQuestion(this.decode(question))) ?? "");
      } catch (error) {
        [name, said] = [`refusal:${id}`, String(error?.message ?? error)];
      }
      // Only the session that was asked can answer, and it has one user.
      const writer = { user: this.owner.key, isInSession: true };
      if (!this.#isOldNode && session === this.session) this.outbox.push(said, { name, writer, overtakes: true }).catch((error) => this.fail(error));
    }
  }

  /**
   * Encodes a watch list for `X-Exosphere-Presence`: the principals as ASCII JSON, or "1" for everybody.
   * @param {string[] | undefined} people
   * @returns {string}
   */
  function viewed(people) {
    const escape = (/** @type {string} */ unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
    return people === undefined ? "1" : JSON.stringify(people).replace(/[^ -~]/g, escape);
  }

  // Whose is what a client keeps. Only the node's hello says who the client is, and `renew` is when that may change.

  // The key of no user.
  const NOBODY = "?";
  // Calls of `renew` within this time mean one sign-in, unless a connection has failed in between.
  const ONE_SIGN_IN_MS = 3000;

  /**
   * @typedef {object} Writer Whoever uses the page from one call of `renew` to the next. Each push names its writer.
   * @property {string} [user] The writer's key. Without one, the writer is whom the next hello names.
   * @property {boolean} [isInSession] True if the writer has the current session.
   * @property {boolean} [wasOffline] True if no node could be reached before one named the writer.
   * @property {number} [since]
   * @property {string} [follows] The user before a writer whom no node has named.
   * @property {Record<string, any>} [parameters] Those of the writer's last attempt.
   * @property {boolean} [isDoubted] True until the node has said whose those parameters are. The writer's pushes wait.
   */

  class Owner {
    /** @type {string | undefined} The user of the session and of all positions. */
    key = undefined;
    /** @type {Writer} The writer of new pushes. */
    writer = { since: now() };
    /** @type {string | undefined} The last user of any tab. A page that loads offline is probably that user's. */
    #presumed = undefined;
    #wasRenewed = false;
    /** @type {Writer["parameters"]} Those of the last hello. */
    #parameters = undefined;

    /**
     * @param {string | undefined} key The user of the stored session.
     * @param {string | undefined} presumed
     */
    restore(key, presumed) {
      this.key ??= key;
      if (!this.#wasRenewed) this.#presumed = presumed;
    }

    /** @type {(writer: Writer) => string | undefined} Returns the key with which a push is stored. */
    keyOf(writer) {
      const { user, isInSession, follows = this.key } = writer;
      if (user === undefined && (isInSession || this.#presumed !== undefined)) return this.#presumed;
      const isUnnamed = user === undefined || writer.follows !== undefined;
      return (isUnnamed && writer.wasOffline && fits(writer, this.#parameters ?? {}) ? follows : user) ?? NOBODY;
    }

    /** @type {(user: string | undefined) => Writer} Returns the writer of a push that was stored with this key. */
    static stored(user) {
      return { user: user ?? NOBODY, isInSession: user === undefined };
    }

    renew() {
      const { writer } = this;
      // No node will ever say who that was.
      if (writer.user === undefined && (writer.wasOffline || writer.isInSession || now() - writer.since > ONE_SIGN_IN_MS)) {
        Object.assign(writer, { user: NOBODY, follows: this.key });
      }
      if (writer.user !== undefined) this.writer = { since: now() };
      this.#presumed = undefined;
      this.#wasRenewed = true;
    }

    forget() {
      this.renew();
      this.key = undefined;
      this.writer.user = NOBODY;
      this.writer = { since: now() };
    }

    handleOffline() {
      this.writer.wasOffline = true;
      this.writer.user ??= this.#presumed;
    }

    /** Handles a 401. Nobody else has signed in, so the user before goes on writing. */
    handleUnauthorized() {
      const { writer } = this;
      if (writer.user !== undefined) return;
      // What a page sends as it loads is for whoever signs in.
      writer.user = this.#wasRenewed ? NOBODY : this.#presumed;
      this.writer = { user: (writer.wasOffline ? undefined : this.#presumed ?? this.key) ?? NOBODY };
    }

    /**
     * Returns whether a hello that does not resume the session names the user whom the page expects.
     * @param {string | undefined} user
     * @param {boolean} hasCookies False if a guest may be a user whose cookie is missing.
     * @returns {boolean}
     */
    expects(user, hasCookies) {
      return user === (this.key ?? user) || (!this.writer.isInSession && (Boolean(user) || hasCookies));
    }

    /**
     * Handles a hello. Returns whether the user has changed, and which writers are that user.
     * @param {string | undefined} user Missing if the application authenticates nobody, or if the node is an old one.
     * @param {boolean} resumed
     * @returns {{ hasChanged: boolean, owns: (writer: Writer) => boolean }}
     */
    greet(user, resumed) {
      const hasChanged = !resumed && user !== undefined && this.key !== undefined && this.key !== user;
      const { parameters } = this.writer;
      const before = this.#parameters;
      this.#parameters = parameters;
      this.key = user ?? this.key;
      this.writer.user ??= user;
      this.writer = { user: user ?? (resumed ? this.key : undefined), isInSession: true, parameters };
      this.#presumed = undefined;
      // One user before and after a writer whom no node has named was probably that writer, too.
      const owns = (/** @type {Writer} */ writer) => {
        const isKnown = user === undefined || (writer.user ?? user) === user || (resumed && writer.isInSession);
        writer.isDoubted = !isKnown && !fits(writer, before) && !fits(writer, parameters);
        return isKnown || writer.follows === user;
      };
      return { hasChanged, owns };
    }
  }

  /**
   * Returns false if a stored push is known to be another user's.
   * @param {string | undefined} stored
   * @param {string | undefined} key
   * @returns {boolean}
   */
  function mayBeOf(stored, key) {
    return [key, NOBODY, undefined].includes(stored);
  }

  /** @type {(writer: Writer, known: Writer["parameters"]) => boolean} Returns false if a writer had other parameters, such as another token. */
  function fits({ parameters }, known) {
    return JSON.stringify(parameters ?? known) === JSON.stringify(known);
  }

  // The channels of a client. `proto/wire/channels.rs` describes what is said.

  const MAGIC = [255, ...new TextEncoder().encode("exosphere\0")];
  // What a push in an envelope contains as text, and how the keys of a node's news begin.
  const ENVELOPE = '"binary":"/2V4b3NwaGVyZQ';
  const NEWS = "ask:0000000000000000.";
  const NO_CHANNELS = "the node is of an earlier version, which has no channels";

  // The first limit of a request, and the longest pause before the next one.
  const REQUEST_LIMIT_MS = 30_000;
  const LONGEST_RETRY_MS = 5000;
  // How many channels are remembered, and to how many one request subscribes.
  const CHANNELS_LIMIT = 256;
  const REQUEST_CHANNELS = 32;
  // With more channels than this, none outlasts its last listener.
  const LINGERING_LIMIT = 100;
  // How long a request may be on its way to the peers of a healthy node.
  const UNSURE_MS = 1000;

  /** One request at a time tells the node what has changed, so none overtakes another. */
  class Channels {
    /** @type {Map<string, Channel>} */
    #all = new Map();
    #postman;
    #isBusy = false;
    #failures = 0;
    #retry = undefined;
    #limit = new Limit(REQUEST_LIMIT_MS);
    /** @type {{ key: string, at: number } | null} The last request, until a second node is known to have it. */
    #unsure = null;
    #answeredAt = -Infinity;
    /** @type {Error | null} Why the client has ended. */
    #closed = null;

    /** @param {import("./postman.js").Postman} postman */
    constructor(postman) {
      this.#postman = postman;
      this.outbox = postman.outbox;
      /** The client's own path, and its listener. */
      this.own = new Channel(null, this);
      this.path = new Listener(postman, null, {});
      this.own.add(this.path);
      this.path.phase = "open";
    }

    /** @type {(topic: string) => Channel} Returns the channel that the frames of a topic belong to. */
    of(topic) {
      const channel = this.#all.get(channelOf(topic));
      return channel?.has(topic) ? channel : this.own;
    }

    /**
     * The hooks also pass the options `lasts` and `after`: their channels can be paused, and go on at a bookmark.
     * A shared state passes `isRaw`: it reads and writes JSON itself.
     * @param {string} name
     * @param {import("../exosphere.js").ChannelOptions<any>} options
     * @returns {import("../exosphere.js").Channel<any, any>}
     */
    subscribe(name, options = {}) {
      if (typeof name !== "string") throw new TypeError("the name of a channel is a path, such as /project/7, or @me");
      checkLimit(options.history ?? 0, 0);
      const { lasts, after, isRaw } = /** @type {any} */ (options);
      const [postman, channel] = [this.#postman, this.#open(name)];
      const listener = new Listener(postman, name, options);
      if (after !== undefined) listener.continueAt(after);
      this.#add(channel, listener);
      if (this.#closed === null) this.sync();
      else queueMicrotask(() => this.#closed !== null && channel.end(this.#closed));
      const wrap = (/** @type {any} */ message) => {
        const { isText, bytes } = bytesOf(isRaw ? message : postman.encode(message));
        return seal(`${isText ? "t" : "b"}${name}\n`, bytes);
      };
      /** @type {(message: any, send: (envelope: Uint8Array, how: object) => Promise<any>) => Promise<any>} */
      const write = (message, send) => {
        try {
          if (listener.phase === "ended" || (listener.phase === "gone" && !lasts)) throw new Refusal(`the channel ${name} is ${listener.state}`);
          if (postman.isOpen && postman.lacksChannels) throw this.oldNode();
          return send(wrap(message), { gate: { channel, listener }, shown: message, change: isRaw ? { topic: name, text: message } : undefined });
        } catch (error) {
          return refusal(error);
        }
      };
      const handle = {
        topic: name,
        get ready() {
          return listener.ready;
        },
        get state() {
          return listener.state;
        },
        get presence() {
          return channel.presence;
        },
        push: (/** @type {any} */ message) => write(message, (envelope, how) => postman.outbox.push(envelope, how)),
        ask: (/** @type {any} */ message, /** @type {object} */ own) => write(message, (envelope, how) => postman.ask(envelope, own, how)),
        pushFleeting: (/** @type {any} */ message) => listener.state === "subscribed" && !postman.lacksChannels && postman.pushFleeting(wrap(message)),
        history: (/** @type {any} */ how) => this.#readOlder(channel, listener, how),
        unsubscribe: () => channel.remove(listener),
      };
      return lasts ? Object.assign(handle, { bookmark: () => listener.bookmark() }) : handle;
    }

    /** @type {(name: string | undefined) => boolean} */
    isJoining(name) {
      return this.#all.get(name)?.isJoining ?? false;
    }

    /** @returns {Promise<unknown>} Asks the node for nothing, to see whether it answers. */
    test() {
      return this.#postman.questions.ask(seal('r{"subscribe":[],"unsubscribe":[]}'), REQUEST_LIMIT_MS, { shown: SILENT, overtakes: true });
    }

    /** Tells the node what has changed, soon. */
    sync() {
      if (this.#isBusy) return;
      this.#isBusy = true;
      clearTimeout(this.#retry);
      // Later, so that the channels of a page share a request.
      queueMicrotask(() => this.#request());
    }

    /** @param {any[]} outcomes What the node says without being asked. */
    handleNews(outcomes) {
      for (const { topic, error, refused, failed, renew } of outcomes) {
        const channel = this.#all.get(topic);
        const pushed = failed && readMessage(failed);
        if (renew) this.#postman.wire.onStale?.();
        else if (error !== undefined) channel?.revoke(new Refusal(error));
        else if (refused !== undefined && channel?.listeners.length) this.#fail(channel, new Refusal(refused, { temporary: failed?.temporary }), pushed);
        else if (failed !== undefined) this.#postman.fail(new Refusal(failed.reason, { temporary: failed.temporary }), pushed);
      }
      this.sync();
    }

    /** Asks the node again for all channels, because an answer may be lost or out of date. */
    reopen() {
      for (const channel of this.#all.values()) channel.reopen();
      this.#postman.questions.fail(new ConnectionError("the session has changed"), ({ shown }) => shown === SILENT);
      this.sync();
    }

    handleNewSession() {
      this.reopen();
      this.#failures = 0;
      for (const channel of [...this.#all.values()]) channel.handleNewSession();
    }

    /** @param {string} key Notes that other nodes have a request. */
    handleSafe(key) {
      if (this.#unsure?.key === key) this.#unsure = null;
    }

    /**
     * Handles a session that goes on at another node. That may lack what only the last one had.
     * @param {Record<string, boolean> | undefined} subscribed The topics of the channels that the node knows of, each with
     * whether the application has joined it too. A node of an earlier version does not say.
     * @param {boolean} wasLost
     */
    handleMove(subscribed, wasLost) {
      // A polling client can reach the next node before its last subscription does.
      if (subscribed !== undefined && (wasLost || now() - this.#answeredAt > UNSURE_MS)) this.#correct(subscribed);
      const unsure = this.#unsure;
      if (unsure === null || !(wasLost || now() - unsure.at > UNSURE_MS)) return;
      // A request that only the last node has stored would never be answered.
      this.#postman.questions.fail(new ConnectionError("the node has changed"), ({ isStored }, key) => isStored && key === unsure.key);
    }

    /** Lets the channels that have ended ask again. */
    revive() {
      this.#closed = null;
      for (const channel of [...this.#all.values()]) channel.revive();
    }

    /** Forgets all of the user before. */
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

    /** @returns {Error | undefined} The error for a node that has no channels. */
    oldNode() {
      return this.#postman.lacksChannels ? new ConnectionError(NO_CHANNELS) : undefined;
    }

    /** Returns what the next page load needs to continue. */
    saved() {
      return { done: this.own.run.last.entries(), causes: this.path.seen.causes(), channels: [...this.#all.values()].flatMap((channel) => channel.save()) };
    }

    /** @param {ReturnType<Channels["saved"]>} saved */
    restore({ done, causes, channels = [] }) {
      this.own.run.last.include(done);
      this.path.seen = new Seen(done, causes);
      for (const saved of channels) {
        const channel = this.#open(saved.name);
        for (const listener of channel.restore(saved)) this.#add(channel, listener);
      }
    }

    /** @param {Record<string, boolean>} subscribed Joins the channels that a node lacks, and leaves those that the page no longer wants. */
    #correct(subscribed) {
      const known = new Set(Object.keys(subscribed).map(channelOf));
      for (const channel of this.#all.values()) if (channel.isMember && !known.has(channel.name)) channel.rejoin();
      for (const [topic, isJoined] of Object.entries(subscribed)) {
        const channel = this.#open(channelOf(topic));
        if (channel.isIdle) channel.leaveAgain(this.#postman.session, topic, isJoined);
      }
    }

    /** @type {(channel: Channel, listener: Listener) => void} */
    #add(channel, listener) {
      const { saved } = channel;
      // A history takes the place of what an earlier page load has missed.
      if (saved !== null && listener.history === 0 && listener.start === null) {
        listener.continueAt({ place: saved.place, seen: new Seen(saved.place.last, saved.causes), start: null, queue: [] });
      }
      channel.add(listener);
    }

    /** @type {(name: string) => Channel} */
    #open(name) {
      if (!this.#all.has(name)) {
        if (this.#all.size >= CHANNELS_LIMIT) this.#all.delete([...this.#all.values()].find(({ isIdle }) => isIdle)?.name);
        this.#all.set(name, new Channel(name, this));
      }
      return this.#all.get(name);
    }

    async #request() {
      const postman = this.#postman;
      const all = [...this.#all.values()];
      // Near the limit of a session, channels that only linger make room.
      if (all.filter(({ isIdle, isLeaving }) => !isIdle && !isLeaving).length > LINGERING_LIMIT) all.forEach((channel) => channel.stopLingering());
      const joining = all.filter(({ isDue }) => isDue).slice(0, REQUEST_CHANNELS);
      const leaving = all.filter(({ isLeaving }) => isLeaving).slice(0, 128);
      if (!postman.isOpen || postman.lacksChannels || joining.length + leaving.length === 0) {
        this.#isBusy = false;
        // The channels wait for another node.
        for (const channel of postman.isOpen ? joining : []) {
          this.outbox.reject(({ gate }) => gate?.channel === channel, this.oldNode());
          this.#fail(channel, this.oldNode());
        }
        return;
      }
      const { session } = postman;
      const asked = joining.flatMap((channel) => channel.ask(session).map((question) => ({ channel, question }))).slice(0, 128);
      let needs = ["wait"];
      this.#unsure = { key: postman.questions.nextKey, at: now() };
      postman.save();
      try {
        const outcomes = await this.#ask({ subscribe: asked.map(({ question }) => question.wanted), unsubscribe: leaving.map(({ name }) => name) });
        this.#answeredAt = now();
        if (postman.session === session) leaving.forEach((channel) => channel.handleLeft());
        needs = asked.map(({ channel, question }, at) => {
          const need = channel.settle(question, outcomes[at]);
          if (need === "wait" && this.#failures === 5) this.#fail(channel, new ConnectionError(`${channel.name}: ${outcomes[at].error}; trying again`));
          return need;
        });
      } catch (error) {
        // Otherwise the session has changed, or its node is an old one.
        if (error instanceof TimeoutError && postman.isOpen) joining.forEach((channel) => this.#fail(channel, new TimeoutError(`${channel.name}: ${error.message}; trying again`)));
      }
      postman.save();
      this.#isBusy = false;
      this.#failures = needs.length > 0 && needs.every((need) => need === "wait") ? this.#failures + 1 : 0;
      if (needs.includes("renew")) postman.wire.onStale?.();
      if (!needs.includes("wait")) this.sync();
      else if (this.#closed === null) this.#retry = setTimeout(() => this.sync(), Math.min(LONGEST_RETRY_MS, 25 * 2 ** this.#failures));
    }

    /** @type {(channel: Channel, listener: Listener, how?: { limit?: number, before?: string }) => Promise<any>} */
    async #readOlder(channel, listener, { limit = 50, before = undefined } = {}) {
      checkLimit(limit, 1);
      // Its own `onMessage` may ask, and its history waits for that.
      if (listener.start === null || listener.phase === "ended") await this.#untilReady(listener);
      const read = async (/** @type {string} */ end) => {
        for (let wait = 100; ; wait *= 2) {
          const [{ error, again, renew, refused, history }] = await this.#ask({ subscribe: [{ topic: channel.name, history: limit, before: end }] }).catch((why) => {
            if (why instanceof TimeoutError || why instanceof Refusal || this.#closed !== null || this.#postman.lacksChannels) throw why;
            // The session or the credential is another one. The listener notices if the user is, too.
            return /** @type {any[]} */ ([{ error: why.message, again: true }]);
          });
          if (refused !== undefined) listener.fail(new Refusal(refused));
          if (history !== undefined) return history;
          if (renew && wait === 100) this.#postman.wire.onStale?.();
          else if (!again || wait > LONGEST_RETRY_MS) throw new (again ? ConnectionError : Refusal)(error);
          await sleep(wait);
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

    /** @type {(listener: Listener) => Promise<void>} */
    #untilReady(listener) {
      const { ms } = this.#limit;
      return within(listener.ready, ms, listener.name).catch((error) => {
        if (error instanceof TimeoutError && this.#postman.outbox.idleMs(true) < ms) return this.#untilReady(listener);
        throw error;
      });
    }

    /** @type {(request: object) => Promise<any[]>} */
    async #ask(request) {
      if (this.#postman.lacksChannels) throw this.oldNode();
      try {
        return JSON.parse(await this.#postman.questions.ask(seal(`r${JSON.stringify(request)}`), this.#limit.ms, { shown: SILENT, overtakes: true }));
      } catch (error) {
        if (error instanceof TimeoutError && this.#postman.isOpen) this.#limit.grow();
        throw error;
      }
    }

    /** @type {(channel: Channel, error: Error, pushed?: string | Uint8Array) => void} */
    #fail(channel, error, pushed) {
      for (const listener of channel.listeners) listener.fail(error, pushed);
    }
  }

  /** @type {(topic: string) => string} Returns the name of the channel that has this topic. */
  function channelOf(topic) {
    return topic.startsWith("@user/") ? "@me" : topic;
  }

  /** @type {(head: string, body?: Uint8Array) => Uint8Array} */
  function seal(head, body = new Uint8Array()) {
    const text = new TextEncoder().encode(head);
    const envelope = new Uint8Array(MAGIC.length + text.length + body.length);
    envelope.set(MAGIC);
    envelope.set(text, MAGIC.length);
    envelope.set(body, MAGIC.length + text.length);
    return envelope;
  }

  /** @type {(message: string | Uint8Array) => string | Uint8Array} Returns the message in an envelope, or any other as it is. */
  function unseal(message) {
    if (typeof message === "string" || !MAGIC.every((byte, at) => message[at] === byte)) return message;
    const body = message.subarray(message.indexOf("\n".charCodeAt(0)) + 1);
    return message[MAGIC.length] === "t".charCodeAt(0) ? new TextDecoder().decode(body) : body;
  }

  /** @type {(limit: number, least: number) => void} */
  function checkLimit(limit, least) {
    if (!Number.isInteger(limit) || limit < least || limit > 1000) throw new RangeError(`a history has ${least} to 1000 messages`);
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
   * @typedef {object} Run What a channel has read without a hole.
   * @property {string | null} position Where it began. Null until the node has accepted the channel.
   * @property {Marks} last The last message of each origin since.
   * @property {number} count How many frames it has had.
   * @property {any[]} log The latest of them, while a listener may need them.
   * @property {boolean} [isJoined] True if the application has joined the session to the topic, too.
   * @property {boolean} [isMissed] True if a listener has paused.
   * @property {Place} [from] The place at which it continues another run.
   *
   * @typedef {{ run: Run | null, count: number, position: string, last: [string, number][] }} Place
   *
   * @typedef {{ wanted: any, listeners: Listener[], count: number }} Question One entry of a request.
   */

  class Channel {
    /** @type {"idle" | "dormant" | "joined" | "leaving"} */
    #state = "idle";
    /** @type {Set<Listener>} */
    #listeners = new Set();
    /** @type {Listener[]} Those that `renew` brings back. */
    #ended = [];
    /** @type {Run} */
    #run = newRun();
    /** The session that was asked to join the topic, and the one that has. */
    #asked = null;
    #member = null;
    /** @type {Question[]} The questions whose answers still count. */
    #questions = [];
    /** What the node has last said: the topic of "@me", why the client may not push, and if the application has joined. */
    #said = { name: undefined, readonly: undefined, joined: false };
    #renewedAt = -Infinity;
    #timer = undefined;
    #wake = () => {};
    #channels;
    /** @type {import("../exosphere.js").Presence | null} */
    presence = null;
    /** @type {{ place: Place, causes: import("./inbox.js").Cause[] } | null} Where the page before has stopped. */
    saved = null;

    /**
     * @param {string | null} name
     * @param {import("./channels.js").Channels} channels
     */
    constructor(name, channels) {
      this.name = name;
      this.#channels = channels;
    }

    get listeners() {
      return [...this.#listeners];
    }

    get run() {
      return this.#run;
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

    /** True if a listener waits for the session to join the topic. It would miss what a push leads to. */
    get isJoining() {
      return !this.isMember && this.isDue;
    }

    get isMember() {
      return this.#member !== null;
    }

    /** @type {(topic: string) => boolean} Returns whether a frame of this topic is the channel's, and not the path's. */
    has(topic) {
      return this.#asked !== null && this.#isAbout({ topic }) && !(this.isLeaving && this.#said.joined);
    }

    /** @param {Listener} listener */
    add(listener) {
      const { place } = listener;
      clearTimeout(this.#timer);
      this.#state = "joined";
      // A page that subscribes again has given the refused channel up.
      if (!listener.options.lasts) this.#ended = this.#ended.filter(({ options }) => options.lasts);
      if (place !== null && this.#run.position === null && this.#asked === null) this.#run = newRun(place);
      const missed = place === null ? null : this.#since(place);
      listener.place = null;
      listener.phase = missed === null ? "new" : "behind";
      this.#listeners.add(listener);
      // Later, because the caller has no channel yet.
      if (place !== null) listener.give({ pause: true }, ...(missed ?? [{ gap: this.name, from: place.position, to: this.#run.position ?? place.position }]));
      this.#wake();
    }

    /** @param {Listener} listener */
    remove(listener) {
      this.#ended = this.#ended.filter((other) => other !== listener);
      const wasIn = this.#detach(listener);
      listener.leave();
      if (!wasIn) return;
      this.#run.isMissed ||= listener.options.lasts;
      // Later, so that the pushes wait for a component that mounts again.
      queueMicrotask(() => this.flush());
      if (this.#listeners.size === 0) this.#leaveIn(LINGER_MS);
    }

    /**
     * Passes or rejects the pushes whose listeners the node has decided on. A listener would miss what an earlier push leads to.
     * @param {Error} [why] Why the channel takes no push.
     */
    flush(why = this.#channels.oldNode()) {
      const { outbox } = this.#channels;
      const { readonly } = this.#said;
      const isIn = (/** @type {any} */ { gate }, /** @type {string} */ phase) => gate?.channel === this && gate.listener.phase === phase;
      const isDecided = (/** @type {any} */ push) => isIn(push, "open") || isIn(push, "ended") || (isIn(push, "gone") && !this.isDue);
      if (why !== undefined) return outbox.reject(isDecided, why);
      if (readonly !== undefined) outbox.reject((push) => isIn(push, "open"), new Refusal(readonly));
      return outbox.pass(isDecided);
    }

    /**
     * Hands a message or a gap to the listeners. All later ones wait for the promise, if this returns one.
     * @param {any} frame
     * @param {Run} run The channel's run when the frame came.
     * @returns {Promise<unknown> | undefined}
     */
    handle(frame, run) {
      const { own } = this.#channels;
      const isOver = run !== this.#run || this.isLeaving;
      if (!this.#isAbout(frame) || (isOver && run.isJoined)) return own.handle(frame, own.run);
      if (isOver) return undefined;
      if (this.#state === "dormant") return new Promise((resolve) => (this.#wake = () => resolve(undefined))).then(() => this.handle(frame, run));
      const { listeners } = this;
      const limit = run.position === null || listeners.some(({ phase }) => phase === "new") ? HELD_LIMIT : run.isMissed ? PAUSED_LIMIT : 0;
      run.count += 1;
      if (this !== own) run.log.splice(0, run.log.push(frame) - limit);
      if (frame.gap !== undefined && run.position !== null) run.position = frame.to;
      const finish = () => void (frame.gap === undefined && run.last.advance({ id: frame.id, topic: this.name ?? frame.topic }));
      const waits = listeners.map((listener) => this.#listeners.has(listener) && listener.phase !== "new" && listener.give(frame));
      return waits.some(Boolean) ? Promise.all(waits).then(finish) : finish();
    }

    /**
     * Returns what the node must be asked. Listeners with different histories get different pages.
     * @param {string} session
     * @returns {Question[]}
     */
    ask(session) {
      const { listeners } = this;
      const isFresh = this.#asked !== session;
      if (this.#member !== session && listeners.every(({ phase }) => phase === "new")) this.#restart();
      const { position, last, count } = this.#run;
      const isExact = isFresh && position === null;
      const sizeOf = (/** @type {Listener} */ { phase, history, start }) => (phase === "new" ? history || Number(!isExact) : Number(start === null));
      const due = listeners.filter(({ phase }) => phase !== "open");
      const presence = listeners.some(({ options }) => options.onPresence !== undefined);
      const seen = last.entries().map(([key, number]) => `${key.split(" ")[0]}-${number}`).slice(-256);
      const from = this.#member === session || position === null ? {} : { position, seen };
      const sizes = [...new Set(due.map(sizeOf))].sort((a, b) => a - b);
      this.#asked = session;
      this.saved = null;
      this.#questions = sizes.map((history) => ({ wanted: { topic: this.name, history, presence, ...from }, listeners: due.filter((one) => sizeOf(one) === history), count }));
      return this.#questions;
    }

    /**
     * Applies the node's answer to a question. Returns "renew" if the client needs a newer credential, and "wait" if it
     * should ask again later.
     * @param {Question} question
     * @param {any} outcome
     * @returns {"renew" | "wait" | undefined}
     */
    settle(question, { error, again, renew, position, kept, readonly, refused, history, joined, name }) {
      if (!this.#questions.includes(question)) return undefined;
      const [run, { wanted }] = [this.#run, question];
      this.#said = { name: name ?? this.#said.name, readonly, joined };
      run.isJoined = joined;
      if (renew && now() - this.#renewedAt > RENEWED_MS) {
        this.#renewedAt = now();
        this.#questions = [];
        return "renew";
      }
      const isRefused = error !== undefined && !again;
      if (run.position === null && (isRefused || position !== undefined)) this.#passOn(isRefused || this.#listeners.size === 0);
      if (isRefused) return void this.end(new Refusal(error));
      // A decision that is put off may outlast a further credential.
      if (error === undefined) this.#renewedAt = -Infinity;
      if (position === undefined) return error === undefined ? undefined : "wait";
      const isFirst = this.#member !== this.#asked;
      this.#member = this.#asked;
      // Without a history, nobody knows what a new session has missed. If messages follow a gap, it has come before them.
      if (isFirst && wanted.position !== undefined && !kept && (run.position !== position || position === wanted.position)) this.#loseTrack(wanted.position, position);
      run.position ??= position;
      const held = this.#since({ run, count: question.count })?.filter((frame) => this.#isAbout(frame));
      for (const listener of question.listeners) {
        if (!this.#questions.includes(question) || !this.#listeners.has(listener)) continue;
        if (listener.phase === "new" && (held === undefined || (wanted.history > 0 && history === undefined))) continue;
        if (listener.phase === "new") listener.begin(history, position, held);
        listener.start ??= position;
        if (refused !== undefined && (listener.history > 0 || listener.options.onPresence)) listener.fail(new Refusal(refused));
        if (!this.#listeners.has(listener)) continue;
        listener.open();
        if (listener.presence === null && this.presence !== null && this.#listeners.has(listener)) listener.see(this.presence);
      }
      this.flush();
      return undefined;
    }

    /** @param {Error} why Ends all listeners that have begun. The others ask again, as the node may admit them by now. */
    revoke(why) {
      const fresh = this.listeners.filter(({ phase }) => phase === "new");
      this.end(why, this.listeners.filter((listener) => !fresh.includes(listener)));
    }

    /**
     * @param {Error} why
     * @param {Listener[]} ending
     */
    end(why, ending = this.listeners) {
      for (const listener of ending) {
        this.#detach(listener);
        listener.phase = "ended";
      }
      this.#ended = [...this.#ended, ...ending].slice(-ENDED_LIMIT);
      this.#member = null;
      this.#questions = [];
      if (this.#listeners.size === 0) this.leave(why);
      else this.flush(why);
      for (const listener of ending) if (listener.phase === "ended") listener.end(why);
    }

    /** @param {Error} [why] Why the pushes that wait are rejected. Without it, they are sent. */
    leave(why) {
      clearTimeout(this.#timer);
      this.#state = this.#asked === null ? "idle" : "leaving";
      this.#member = this.presence = null;
      this.#restart();
      this.flush(why);
      this.#wake();
    }

    /** @type {(session: string, topic: string, isJoined: boolean) => void} Leaves a topic in which a node still has the session. */
    leaveAgain(session, topic, isJoined) {
      this.#asked = session;
      this.#said = { ...this.#said, name: topic, joined: isJoined };
      this.#state = "leaving";
    }

    /** Leaves at once if the channel only lingers. */
    stopLingering() {
      if (this.#state === "joined" && this.#listeners.size === 0) this.leave();
    }

    /** Notes that the node has taken the session out of the topic. */
    handleLeft() {
      this.#asked = this.#member = null;
      this.#said.joined = false;
      if (this.isLeaving) this.#state = "idle";
    }

    /** Asks the node again for all listeners. */
    reopen() {
      this.#questions = [];
      for (const listener of this.#listeners) if (listener.phase === "open") listener.phase = "behind";
    }

    /** Joins the topic again from the channel's position, as the session may or may not be in it. */
    rejoin() {
      this.reopen();
      this.#member = null;
    }

    /** Handles a session that is in no topic yet. */
    handleNewSession() {
      this.reopen();
      this.handleLeft();
      for (const listener of this.listeners) listener.setState("subscribing");
    }

    /** Lets the listeners that have ended ask again. */
    revive() {
      const ended = this.#ended.splice(0);
      for (const listener of ended) this.add(listener);
      for (const listener of ended) listener.setState("subscribing");
    }

    /** Forgets all of the user before. */
    reset() {
      for (const listener of [...this.#listeners, ...this.#ended]) listener.reset();
      if (this.name !== null) for (const listener of this.#listeners) listener.phase = "new";
      this.#said = { name: undefined, readonly: undefined, joined: false };
      this.saved = this.presence = null;
      if (this.#state === "dormant") this.leave();
      this.#restart();
    }

    /** Returns what the next page load needs to continue, if anything. */
    save() {
      const { position, last } = this.saved?.place ?? this.#place();
      const causes = this.listeners[0]?.seen.causes().slice(-8);
      return position === null && this.#asked === null ? [] : [{ name: this.name, session: this.#asked, isMember: this.#member !== null, position, last, causes }];
    }

    /** @param {any} saved What `save` has returned, in this version or in `784da0be`. */
    restore({ session, isMember = true, position, last, causes = [] }) {
      const place = { run: null, count: 0, position, last: last.map((/** @type {[string, number]} */ [key, number]) => [`${key.split(" ")[0]} ${this.name}`, number]) };
      this.#asked = session;
      this.#member = isMember ? session : null;
      this.#run = newRun(place);
      if (position !== null) this.saved = { place, causes };
      const early = this.listeners;
      if (early.length > 0) return early;
      this.#state = "dormant";
      this.#leaveIn(DORMANT_MS);
      return early;
    }

    /** @type {(listener: Listener) => boolean} Takes a listener out, and notes where it stops. */
    #detach(listener) {
      if (!this.#listeners.delete(listener)) return false;
      if (listener.phase !== "new") listener.place = this.#place();
      return true;
    }

    /** @type {(frame: any) => boolean} Returns false for the topic of another user, which "@me" does not stand for. */
    #isAbout({ topic, gap }) {
      return [undefined, topic ?? gap].includes(this.#said.name);
    }

    /** @returns {Place} */
    #place() {
      const run = this.#run;
      return { run, count: run.count, position: run.position, last: run.last.entries() };
    }

    /** @type {(place: Pick<Place, "run" | "count">) => any[] | null} Returns the frames behind a place, if all are kept. */
    #since({ run, count }) {
      const { from, log, count: end } = this.#run;
      const isContinued = from !== undefined && from.run === run && from.count <= count;
      const missed = run === this.#run ? end - count : isContinued ? end : Infinity;
      return missed <= log.length ? log.slice(log.length - missed) : null;
    }

    /** @param {boolean} isOver Gives the path what has come before the node's first answer and is not the channel's. */
    #passOn(isOver) {
      const { own } = this.#channels;
      const isOwns = (/** @type {any} */ frame) => (isOver && this.#said.joined) || !this.#isAbout(frame);
      for (const frame of this.#run.log.filter(isOwns)) own.handle(frame, own.run);
    }

    /** @type {(from: string, to: string) => void} */
    #loseTrack(from, to) {
      const gap = { gap: this.name, from, to };
      const run = this.#run;
      Object.assign(run, { position: to, count: run.count + 1 });
      run.log.push({ ...gap, gap: this.#said.name ?? this.name });
      for (const listener of this.listeners) if (listener.phase === "behind") listener.give(gap);
    }

    #restart() {
      this.#run = newRun();
      this.#questions = [];
    }

    /** @param {number} ms */
    #leaveIn(ms) {
      this.#timer = setTimeout(() => {
        // The page has given up what it continued. Only a channel that nobody has asked for yet keeps its place.
        if (this.#state !== "dormant") this.saved = null;
        this.leave();
        this.#channels.sync();
      }, ms);
      this.#timer.unref?.();
    }
  }

  /** @type {(from?: Place) => Run} */
  function newRun(from) {
    return { position: from?.position ?? null, last: new Marks(from?.last), count: 0, log: [], from };
  }

  // One reader of a channel: a call of `subscribe`, or the client's own callbacks. What it gets depends on no other.
  //
  //           the node agrees          a new session, or `renew`
  //   new ---------------------> open <=========================> behind
  //                               |        the node agrees           ^
  //   any --- refused, or the client ends ---> ended --- `renew` ----+
  //   any --- unsubscribe ---> gone
  //
  // An ended listener that had not begun is new again, and so is each listener of another user.

  /**
   * @typedef {object} Bookmark Where a listener has stopped, so that it or another one can go on there.
   * @property {import("./channel.js").Place | null} place
   * @property {Seen} seen
   * @property {string | null} start
   * @property {any[]} queue
   */

  class Listener {
    /** @type {"new" | "behind" | "open" | "ended" | "gone"} */
    phase = "new";
    /** @type {import("../exosphere.js").ChannelState} What the application was last told. */
    state = "subscribing";
    /** @type {import("./channel.js").Place | null} Where it has stopped, while it is not in its channel. */
    place = null;
    seen = new Seen();
    /** @type {string | null} Where its next older page ends. */
    start = null;
    /** @type {import("../exosphere.js").Presence | null} */
    presence = null;
    /** @type {Promise<void>} */
    ready;
    /** @type {Promise<unknown>} The last call of `history`. */
    paging = Promise.resolve();
    #settle = { resolve: () => {}, reject: (/** @type {Error} */ _why) => {} };
    /** @type {any[]} What waits for a promise of `onMessage`. */
    #queue = [];
    /** @type {Promise<unknown> | undefined} */
    #busy = undefined;
    #postman;

    /**
     * @param {import("./postman.js").Postman} postman
     * @param {string | null} name That of its channel, or null for the client's own path.
     * @param {any} options
     */
    constructor(postman, name, options) {
      this.#postman = postman;
      this.name = name;
      this.options = options;
      /** @type {number} */
      this.history = options.history ?? 0;
      this.#promise();
    }

    /** @param {Bookmark} bookmark */
    continueAt({ place, seen, start, queue }) {
      Object.assign(this, { place, seen, start });
      this.#queue = queue;
    }

    /** @returns {Bookmark} */
    bookmark() {
      return { place: this.place, seen: this.seen, start: this.start, queue: this.#queue };
    }

    /** Forgets all that it has had, because the client has another user. */
    reset() {
      this.continueAt({ place: null, seen: new Seen(), start: null, queue: [] });
      this.presence = null;
    }

    /**
     * Begins with a page of history, or else at `position`, and goes on with the messages that have come meanwhile.
     * @param {any} page
     * @param {string} position
     * @param {any[]} held
     */
    begin(page, position, held) {
      const older = this.history > 0 ? page.messages.map((/** @type {any} */ frame) => ({ ...frame, history: true })) : [];
      this.start ??= this.history > 0 ? page.start : position;
      // A gap before the end of a page is none for this listener.
      this.#queue.push(...older, { next: page?.next ?? [] }, ...held.filter(({ gap }) => gap === undefined || page === undefined));
    }

    /** Handles the node's consent. The listener is subscribed once it has been given all that waits. */
    open() {
      this.phase = "open";
      this.give({ isReady: true });
    }

    /** @type {(...frames: any[]) => Promise<unknown> | undefined} Returns a promise if the application is not done yet. */
    give(...frames) {
      this.#queue.push(...frames);
      return (this.#busy ??= this.#run());
    }

    /**
     * Reads the next older page that has something new.
     * @param {(before: string | null) => Promise<any>} read
     * @param {string | null} before
     * @returns {Promise<import("../exosphere.js").History<any>>}
     */
    async readOlder(read, before) {
      const { seen } = this;
      for (;;) {
        const { messages, start, older } = await read(before);
        if (seen !== this.seen) throw new ConnectionError("the client is another user now");
        const frames = messages.map((/** @type {any} */ frame) => this.#named(frame)).filter((/** @type {any} */ frame) => seen.isOlder(frame));
        const decoded = frames.flatMap((/** @type {any} */ frame) => this.#decode(frame, (message) => ({ message, id: frame.id, topic: frame.topic })) ?? []);
        if (decoded.length > 0 || older !== "kept" || start === before) return { messages: decoded, start, older };
        before = start;
      }
    }

    /**
     * @param {import("../exosphere.js").Presence} presence
     * @param {(person: import("../exosphere.js").Person) => boolean} isWatched
     */
    see(presence, isWatched = () => true) {
      const [before, { people }] = [this.presence?.people?.filter(isWatched) ?? [], presence];
      const [joined, left] = people === null ? [[], []] : [lacking(before, people), lacking(people, before)];
      this.presence = presence;
      this.tell("onPresence", { ...presence, joined, left });
    }

    /** @param {any} frame A fleeting message. */
    flit(frame) {
      const info = { topic: this.name ?? frame.fleeting, ...(frame.sender && { from: frame.sender }) };
      this.#decode(frame, (message) => this.tell("onFleeting", message, info));
    }

    /** @param {Error} why */
    end(why) {
      const isRefused = why instanceof Refusal;
      this.#settle.reject(why);
      if (isRefused && this.options.onState === undefined) this.fail(why);
      this.setState(isRefused ? "refused" : "closed", why);
    }

    leave() {
      this.phase = "gone";
      this.state = "closed";
      this.#settle.resolve();
    }

    /** @type {(state: import("../exosphere.js").ChannelState, why?: Error) => void} */
    setState(state, why) {
      if (this.state === state || this.phase === "gone") return;
      if (state === "subscribing") this.#promise();
      this.state = state;
      this.tell("onState", state, why);
    }

    /** @type {(name: string, ...args: any[]) => Promise<unknown> | undefined} Calls a callback, and reports what it throws. */
    tell(name, ...args) {
      return this.#call(name, args);
    }

    /** @type {(error: any, pushed?: string | Uint8Array) => undefined} */
    fail(error, pushed) {
      if (this.name === null || this.options.onError === undefined) return this.#postman.fail(error, pushed);
      try {
        this.options.onError(error, pushed);
      } catch (again) {
        console.error("exosphere:", again);
      }
      return undefined;
    }

    #promise() {
      this.ready = new Promise((resolve, reject) => (this.#settle = { resolve, reject }));
      this.ready.catch(() => {});
    }

    /** @returns {Promise<unknown> | undefined} */
    #run() {
      while (this.#queue.length > 0 && (this.phase === "open" || (this.phase === "behind" && !this.#postman.inbox.isPaused))) {
        const waits = this.#deliver(this.#queue.shift());
        if (waits !== undefined) return this.#postman.watch(waits).then(() => (this.#busy = this.#run()));
      }
      return undefined;
    }

    /** @type {(item: any) => Promise<unknown> | undefined} */
    #deliver(item) {
      if (item.gap !== undefined) return this.tell("onGap", { topic: this.name ?? item.gap, from: item.from, to: item.to });
      if (item.pause) return Promise.resolve();
      if (item.next !== undefined) return void this.seen.skipTo(item.next, this.name);
      if (item.isReady) {
        if (this.phase !== "open") return undefined;
        this.#settle.resolve();
        return void this.setState("subscribed");
      }
      const frame = this.#named(item);
      const { id, topic, cause, history = false } = frame;
      if (!this.seen.isNew(frame) || (this.name === null && this.#postman.answer(frame))) return undefined;
      const info = this.name === null ? { id, topic, cause } : { id, topic, cause, history };
      return this.#decode(frame, (message, raw) => this.#call("onMessage", [message, info], raw));
    }

    /** @type {(frame: any) => any} Returns a frame with the topic by which the application knows it. */
    #named(frame) {
      return this.name === null ? frame : { ...frame, topic: this.name };
    }

    /** @type {(frame: any, use: (message: any, raw: any) => any) => any} */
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
      const callbacks = this.name === null ? this.#postman.callbacks(name) : [this.options[name]?.bind(this.options)];
      // A callback that throws must not keep the message from the others.
      const waits = callbacks.map((callback) => {
        try {
          return callback?.(...args)?.then?.(null, (/** @type {any} */ error) => this.fail(error, raw));
        } catch (error) {
          return this.fail(error, raw);
        }
      });
      return waits.some(Boolean) ? Promise.all(waits) : undefined;
    }
  }

  /** @type {(some: import("../exosphere.js").Person[], all: import("../exosphere.js").Person[]) => import("../exosphere.js").Person[]} */
  function lacking(some, all) {
    return all.filter((one) => !some.some((other) => other.principal === one.principal && other.guest === one.guest));
  }

  // Shared state: connects a copy to its channel, its loads and those who follow it.

  const PAGE_ROWS = 50;

  /**
   * @typedef {import("../exosphere.js").StateView<any>} View
   * @typedef {{ status: "refused" | "closed", error: Error | null }} End
   * @typedef {(topic: string, load: import("./copy.js").Load) => Promise<import("./copy.js").Loaded>} Read
   * @typedef {{ reduce?: Function, claim: RowClaim, ready: Deferred, show: (view: View) => void, fail: (error: any) => void }} Holder
   */

  /** @type {View} */
  const UNLOADED = { state: undefined, confirmed: undefined, version: undefined, status: "loading", error: null, hasOlder: false };

  /** The states that a client follows. Followers of one topic with the same reducer share one. */
  class States {
    /** @type {Set<FollowedState>} */
    #all = new Set();
    #postman;
    #read;

    /**
     * @param {import("./postman.js").Postman} postman
     * @param {Read} read
     */
    constructor(postman, read) {
      this.#postman = postman;
      this.#read = read;
    }

    /**
     * A hook passes `kind`, which stands for its reducer: that is another function in each render. It calls `wantRows` when
     * a render has other `rows`.
     * @param {string} topic
     * @param {Function | undefined} reduce
     * @param {import("../exosphere.js").StateOptions<any> & { kind?: unknown }} options
     * @returns {import("../exosphere.js").SharedState<any, any> & { wantRows: (rows?: number) => void }}
     */
    follow(topic, reduce, options) {
      if (reduce && typeof reduce !== "function") throw new TypeError("`follow` needs a function that applies a change to the state");
      const { kind = reduce, rows = PAGE_ROWS } = options;
      const holder = this.#newHolder(reduce, new RowClaim(checkRows(rows)), options);
      const known = [...this.#all].find((state) => state.topic === topic && state.kind === kind && !state.hasEnded);
      const followed = known ?? new FollowedState(this.#postman, { topic, kind }, this.#read);
      const { claim, ready } = holder;
      // `older` and `shrink` may be the handler of a click.
      const rowsOf = (/** @type {unknown} */ count) => checkRows(typeof count === "number" ? count : claim.rows);
      const isOpen = () => followed.holders.has(holder);
      /** @type {View} */
      const closed = { ...UNLOADED, status: "closed" };
      this.#all.add(followed);
      followed.add(holder);
      return {
        ready: ready.promise,
        get view() {
          return isOpen() ? followed.view : closed;
        },
        get state() {
          return isOpen() ? followed.view.state : undefined;
        },
        change: (change, how) => followed.change(change, how),
        older: (count) => (isOpen() ? followed.older(claim, rowsOf(count)) : Promise.resolve()),
        shrink: (count) => void (isOpen() && followed.shrink(claim, rowsOf(count))),
        wantRows: (count = PAGE_ROWS) => void (isOpen() && count !== claim.rows && followed.resize(claim, checkRows(count))),
        close: () => {
          ready.resolve();
          if (isOpen()) followed.remove(holder);
          if (followed.holders.size === 0) this.#all.delete(followed);
        },
      };
    }

    /** @type {(reduce: Function | undefined, claim: RowClaim, options: import("../exosphere.js").StateOptions<any>) => Holder} */
    #newHolder(reduce, claim, options) {
      const ready = new Deferred();
      const fail = (/** @type {any} */ error) => {
        try {
          if (options.onError === undefined) throw error;
          options.onError(error);
        } catch (again) {
          this.#postman.fail(again);
        }
      };
      const show = (/** @type {View} */ view) => {
        if (view.status === "refused" || view.status === "closed") (view.error ? ready.reject : ready.resolve)(view.error);
        if (view.status === "refused") fail(view.error);
        try {
          options.onChange?.(view);
        } catch (error) {
          fail(error);
        }
      };
      return { reduce, claim, ready, show, fail };
    }
  }

  class FollowedState {
    view = UNLOADED;
    /** @type {Set<Holder>} */
    holders = new Set();
    /** @type {End | null} */
    #end = null;
    /** @type {Deferred | null} */
    #paging = null;
    /** The questions whose changes the copy shows. */
    #adopted = new WeakSet();
    #revision = "";
    #timer = undefined;
    #copy;
    #postman;
    #channel;
    #read;
    #stops;

    /**
     * @param {import("./postman.js").Postman} postman
     * @param {{ topic: string, kind: unknown }} what
     * @param {Read} read
     */
    constructor(postman, { topic, kind }, read) {
      this.#postman = postman;
      this.#read = read;
      this.topic = topic;
      this.kind = kind;
      this.#copy = this.#newCopy();
      this.#channel = postman.channels.subscribe(topic, /** @type {object} */ ({
        lasts: true,
        isRaw: true,
        onMessage: (/** @type {any} */ text) => this.#hear(parsed(text)),
        onGap: () => this.#end ?? (this.#copy.handleGap(), this.#advance()),
        onState: (/** @type {any} */ status, /** @type {Error} */ error) => {
          if (status === "refused" || status === "closed") this.#restart({ status, error });
          else if (this.#end === null) this.#advance();
          else this.#restart(null);
        },
        // A change that is refused rejects its own promise.
        onError: (/** @type {Error} */ error) => error instanceof Refusal || this.#fail(error),
      }));
      this.#stops = [postman.listen("onUser", () => this.#restart(null)), postman.listen("onOpen", () => this.#handleOpen())];
    }

    get hasEnded() {
      return this.#end !== null;
    }

    /** @param {Holder} holder */
    add(holder) {
      const { view } = this;
      this.holders.add(holder);
      this.#copy.fillTo(this.#leastRows);
      if (view === UNLOADED) return;
      queueMicrotask(() => {
        if (this.view === view && this.holders.has(holder)) holder.show(view);
        this.#advance();
      });
    }

    /** @param {Holder} holder The last one closes the state. */
    remove(holder) {
      const kept = this.#keptRows;
      this.holders.delete(holder);
      if (this.holders.size === 0) this.#close();
      else this.#fit(kept);
    }

    /** @type {(change: any, how?: { timeout?: number }) => Promise<any>} */
    async change(change, how) {
      if (this.#end?.error) throw this.#end.error;
      if (change === undefined) throw new TypeError("a change must be a JSON value");
      const answering = this.#channel.ask(JSON.stringify(change), how);
      this.#advance();
      return parsed(await answering);
    }

    /** @type {(claim: RowClaim, rows: number) => Promise<void>} */
    older(claim, rows) {
      const { window, confirmed, room } = this.#copy;
      if (window.hasOlder && room === 0) return refusal(new RangeError(`a window has at most ${WINDOW_ROWS} rows`));
      if (window.cursor === undefined) return Promise.resolve();
      const { promise } = (this.#paging ??= new Deferred());
      claim.beginPage(confirmed.length + rows);
      this.#copy.fillTo(this.#leastRows);
      this.#copy.pageBack(rows);
      this.#advance();
      return promise;
    }

    /** @type {(claim: RowClaim, rows: number) => void} */
    shrink(claim, rows) {
      claim.shrink(rows);
      this.#fit(Infinity);
    }

    /** @type {(claim: RowClaim, rows: number) => void} */
    resize(claim, rows) {
      const kept = this.#keptRows;
      claim.resize(rows);
      this.#fit(kept);
    }

    /** @param {number} before Fits the window to its followers. Drops rows only if they want fewer than so many. */
    #fit(before) {
      const kept = this.#keptRows;
      if (kept < before) this.#copy.shrink(kept);
      this.#copy.fillTo(this.#leastRows);
      this.#advance();
    }

    get #keptRows() {
      return Math.max(1, ...[...this.holders].map(({ claim }) => claim.keeps(this.#copy)));
    }

    get #leastRows() {
      return Math.max(1, ...[...this.holders].map(({ claim }) => claim.least));
    }

    #close() {
      for (const stop of this.#stops) stop();
      this.#channel.unsubscribe();
      this.#restart({ status: "closed", error: null });
    }

    #newCopy() {
      return new Copy((state, change) => {
        const [{ reduce }] = this.holders;
        try {
          return reduce(state, change, { pending: false });
        } catch (error) {
          if (reduce) queueMicrotask(() => this.#fail(error));
          throw error;
        }
      }, this.#leastRows);
    }

    /** A new connection has another node or credential, so a load that was refused may work now. */
    #handleOpen() {
      this.#copy.handleOpen();
      if (this.#end !== null && this.#channel.state === "subscribed") this.#restart(null);
      else this.#advance();
    }

    /** @param {End | null} end Forgets the state. */
    #restart(end) {
      this.#end = end;
      for (const { claim } of this.holders) claim.shrink(claim.rows);
      this.#copy = this.#newCopy();
      this.#adopted = new WeakSet();
      this.#endPaging(end?.error ?? new ConnectionError("the state is closed, or belongs to another user now"));
      this.#show({ ...UNLOADED, ...end });
      this.#advance();
    }

    /** @param {any} message Other messages than changes and versions are for other listeners. */
    #hear(message) {
      if (!Number.isSafeInteger(message?.version) || this.#end !== null) return;
      this.#copy.handleMessage(message);
      this.#advance();
    }

    /** Shows the page's unanswered changes, also those of an earlier page load or of a state that was closed. */
    #adoptChanges() {
      for (const question of this.#postman.questions.changesOf(this.topic)) {
        if (this.#adopted.has(question)) continue;
        this.#adopted.add(question);
        const settle = this.#copy.make(JSON.parse(question.change.text));
        const answered = (/** @type {any} */ answer) => {
          settle(Number.isSafeInteger(answer?.version) ? answer.version : -1);
          this.#advance();
        };
        question.answer.then((/** @type {any} */ text) => answered(parsed(text)), answered);
      }
    }

    /** Does all that is due, and plans the next call. */
    #advance() {
      const copy = this.#copy;
      clearTimeout(this.#timer);
      if (this.#end !== null) return;
      this.#adoptChanges();
      const arrivalAt = copy.advance();
      const loadAt = (this.#canLoad ? copy.loadAt : undefined) ?? Infinity;
      const next = Math.min(loadAt, arrivalAt);
      if (next !== Infinity) this.#timer = setTimeout(() => (next === loadAt ? this.#load(copy) : this.#advance()), Math.max(0, Math.ceil(next - now())));
      if (copy.wanted === 0) this.#endPaging();
      if (loadAt <= now() && copy.version >= 0) this.#load(copy);
      else this.#render(copy);
      if (this.view.status === "ready" && !this.#isFilling) for (const { ready } of this.holders) ready.resolve();
    }

    /** True while the rows that a follower lacks can be expected soon. */
    get #isFilling() {
      return this.#copy.lacking > 0 && this.#copy.failures === 0 && this.#canLoad;
    }

    /** A load before the node has accepted the channel would miss what is published in between. */
    get #canLoad() {
      return this.#postman.isOpen && this.#channel.state === "subscribed";
    }

    /** @param {Copy} copy */
    #render({ version, confirmed, own, made, failures, room, isPagingRefused }) {
      const hasOlder = room > 0 && !isPagingRefused;
      const revision = `${version} ${made} ${own.length} ${failures} ${hasOlder}`;
      if (version < 0 || (revision === this.#revision && confirmed === this.view.confirmed)) return;
      this.#revision = revision;
      const [{ reduce }] = this.holders;
      let state = confirmed;
      for (const { change } of own) {
        try {
          state = reduce(state, change, { pending: true });
        } catch {
          // It does not fit the latest state. The handler decides.
        }
      }
      this.#show({ state, confirmed, version, status: "ready", error: failures > 0 ? this.view.error : null, hasOlder });
    }

    /** @param {Copy} copy */
    async #load(copy) {
      if (!this.#canLoad) return this.#advance();
      const load = copy.beginLoad();
      this.#advance();
      try {
        copy.handleLoaded(await this.#read(this.topic, load));
      } catch (error) {
        if (copy !== this.#copy) return undefined;
        const isRefused = error instanceof Refusal;
        if (isRefused && !load.isPage) return this.#restart({ status: "refused", error });
        const lasts = copy.handleFailure(error.waitMs ?? 0) || isRefused;
        if (lasts && load.isPage && (isRefused || this.#paging !== null)) {
          Object.assign(copy, { wanted: 0, failures: 0, isPagingRefused: isRefused });
          this.#endPaging(error);
        } else if (lasts && this.view.error === null) {
          this.#show({ ...this.view, error });
          this.#fail(error);
        }
      }
      return this.#advance();
    }

    /** @param {Error} [error] */
    #endPaging(error) {
      for (const { claim } of this.holders) claim.endPage(this.#copy.window.start);
      if (error === undefined) this.#paging?.resolve();
      else this.#paging?.reject(error);
      this.#paging = null;
    }

    /** @param {View} view */
    #show(view) {
      this.view = view;
      // A callback may cause a later view, which all have had then.
      for (const holder of this.holders) if (this.view === view) holder.show(view);
    }

    /** @param {any} error */
    #fail(error) {
      for (const holder of this.holders) holder.fail(error);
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

  // One user's copy of a shared state: applies its changes in the order of their versions, and decides what to load when.
  // `client/state/follower.rs` has the same rules.
  //
  // A change or a load may contain one of the page's own changes, which is shown already. Only the handler's answer says
  // so. So whatever arrives waits briefly for the answers to the changes that were made before.

  // How long a change waits for answers. A load waits until they have come, and so does a change like one of the own.
  const OWN_ANSWER_MS = 1000;
  // How long the client waits for a missing change, for further deletions, for further resets, and at most after a failed
  // load. Each client waits up to twice that.
  const HOLE_MS = 500;
  const REFILL_MS = 500;
  const RESET_MS = 50;
  const LONGEST_RELOAD_MS = 5000;
  // How many changes wait for a missing one. Beyond that, a load brings them.
  const AHEAD_LIMIT = 10_000;
  // How many of the latest changes are remembered, to recognize one that comes again.
  const LINEAGE_LIMIT = 64;
  /** The most rows of a window. Beyond that, the oldest ones leave it. */
  const WINDOW_ROWS = 5000;

  /**
   * @typedef {{ version: number, state?: any, cursor?: string, start?: number }} Loaded Without a state, the client had this version.
   * @typedef {{ change: any, number: number, version?: number }} OwnChange It has a version once it is answered.
   * @typedef {object} Load
   * @property {number | "none"} known The version for which the node may leave the state out.
   * @property {string} rows
   * @property {boolean} isPage True for an older page.
   * @property {number} count How many rows an older page is to bring.
   * @property {number} version This and the following are the copy's when the load began.
   * @property {number} heard
   * @property {number} start
   */

  /** Notices that a version is used a second time, because the state was restored or made again. */
  class Lineage {
    /** Changes above this version may come after a load that contains them. The next load replaces Infinity. */
    floor = Infinity;
    /** @type {Map<number, string>} */
    #heard = new Map();

    /** @type {(version: number, text: string, has: number) => boolean} Returns whether a change belongs to another history. */
    contradicts(version, text, has) {
      const before = this.#heard.get(version);
      const isOther = before === undefined ? version <= Math.min(has, this.floor) : before !== text;
      if (isOther) {
        this.#heard.clear();
        this.floor = version;
      }
      if (this.#heard.set(version, text).size > LINEAGE_LIMIT) {
        const [oldest] = this.#heard.keys();
        this.#heard.delete(oldest);
        this.floor = Math.max(this.floor, oldest);
      }
      return isOther;
    }
  }

  class Copy {
    /** -1 until the first load. */
    version = -1;
    confirmed = undefined;
    window = new RowWindow();
    /** How many older rows are asked for. */
    wanted = 0;
    /** True if the node has refused the last older page of this connection. */
    isPagingRefused = false;
    failures = 0;
    /** @type {number | undefined} When the next load begins. */
    loadAt = 0;
    /** @type {OwnChange[]} */
    own = [];
    made = 0;
    /** The highest version of which the client has heard. */
    #heard = -1;
    /** @type {"none" | "gap" | "reset"} Until the next load begins. After a reset, no change fits the state. */
    #doubt = "reset";
    /** @type {Load | null} */
    #load = null;
    /** @type {Loaded & { count: number } | null} An older page, until the copy has reached its version. */
    #page = null;
    /** @type {number | undefined} When the rows that the window lacks are loaded. */
    #fillAt = undefined;
    #lineage = new Lineage();
    /** @type {Map<number, any>} */
    #ahead = new Map();
    /** @type {{ accept: () => void, until: number, made: number }[]} */
    #arrivals = [];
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

    /** How many rows the window lacks that a load can bring. */
    get lacking() {
      return this.window.hasOlder && !this.isPagingRefused ? Math.max(0, this.#rows - this.confirmed.length) : 0;
    }

    /** @param {number} rows Sets how many rows the window has at least. */
    fillTo(rows) {
      if (rows > this.#rows) this.#hurry();
      this.#rows = rows;
    }

    /** @param {number} rows Asks for so many older rows. */
    pageBack(rows) {
      this.wanted = Math.max(this.wanted, rows);
      this.#hurry();
    }

    /** @type {(change: any) => (version: number) => void} Shows an own change. Returns what takes its answer, which is -1 for none. */
    make(change) {
      const before = this.version;
      /** @type {OwnChange} */
      const own = { change, number: ++this.made };
      this.own.push(own);
      return (version) => {
        own.version = version;
        this.#heard = Math.max(this.#heard, version);
        if (version >= 0 && version < before) this.#reset();
      };
    }

    /** @param {{ version: number, change?: any, reset?: boolean }} message */
    handleMessage({ version, change, reset }) {
      const text = JSON.stringify(change);
      const isLikeOwn = this.own.some((own) => JSON.stringify(own.change) === text);
      this.#arrive(isLikeOwn ? Infinity : OWN_ANSWER_MS, () => {
        this.#heard = Math.max(this.#heard, version);
        if (reset === true) {
          this.#lineage = new Lineage();
          this.#reset();
        } else if (change === undefined) {
          this.#lineage.floor = Math.max(this.#lineage.floor, version);
          if (version < this.version) this.#distrust();
        } else {
          if (this.#lineage.contradicts(version, text, this.version)) this.#reset();
          if ((version > this.version || this.#isHeld) && this.#ahead.size < AHEAD_LIMIT) this.#ahead.set(version, change);
        }
      });
    }

    handleGap() {
      this.#arrive(0, () => {
        this.#lineage = new Lineage();
        // A list may have been made again, up to the same version. Its window is small enough to load in any case.
        if (this.window.cursor === undefined) this.#distrust();
        else this.#reset();
      });
    }

    /** A new connection has another node or credential, so a load that has failed may work now. */
    handleOpen() {
      this.isPagingRefused = false;
      if (this.failures > 0) this.loadAt = now() + HOLE_MS * Math.random();
    }

    /** @returns {Load} Its result must follow. */
    beginLoad() {
      const { version, window: { start } } = this;
      const isPage = !this.#isStale;
      const count = Math.max(this.wanted, this.lacking);
      const rows = isPage ? `,${start - 1},${count}` : `${this.window.hasOlder ? start : ""},,${version < 0 ? this.#rows : WINDOW_ROWS}`;
      this.#load = { known: isPage || this.#doubt === "reset" ? "none" : version, rows, isPage, count, version, heard: this.#heard, start };
      this.#fillAt = undefined;
      this.#doubt = "none";
      return this.#load;
    }

    /** @param {Loaded} loaded */
    handleLoaded(loaded) {
      this.#arrive(Infinity, () => {
        const load = this.#load;
        this.#load = null;
        this.failures = 0;
        if (!load.isPage) this.#acceptState(loaded, load);
        else if (loaded.version < this.version || loaded.cursor !== this.window.cursor) this.#reset();
        else if (load.start === this.window.start) {
          this.#page = { ...loaded, count: load.count };
          this.#heard = Math.max(this.#heard, loaded.version);
        }
      });
    }

    /** @type {(waitMs: number) => boolean} Plans another try. Returns whether the failure lasts: a node that has just died is no news. */
    handleFailure(waitMs) {
      const { isPage, known } = this.#load;
      const pause = Math.max(waitMs, Math.min(LONGEST_RELOAD_MS, 100 * 2 ** this.failures++));
      this.#load = null;
      if (!isPage && this.#doubt !== "reset") this.#doubt = known === "none" ? "reset" : "gap";
      this.loadAt = now() + pause * (1 + Math.random());
      return pause > HOLE_MS;
    }

    /** @param {number} rows Keeps only so many of the newest rows, and gives up on older ones. */
    shrink(rows) {
      this.confirmed = this.window.trim(this.confirmed, rows);
      this.#page = null;
      this.wanted = 0;
    }

    /** @returns {number} Does all that is due, and returns when an arrival is due next. */
    advance() {
      const unanswered = this.own.find(({ version }) => version === undefined)?.number ?? Infinity;
      const arrivals = this.#arrivals;
      this.#applyAhead();
      while (arrivals.length > 0 && (arrivals[0].made < unanswered || arrivals[0].until <= now())) {
        arrivals.shift().accept();
        this.#applyAhead();
      }
      this.own = this.own.filter(({ version }) => version === undefined || (this.version < version && version <= this.#heard));
      this.wanted = Math.min(this.wanted, this.room);
      this.#planLoad();
      return arrivals[0]?.until ?? Infinity;
    }

    #planLoad() {
      const after = (/** @type {number} */ ms) => now() + ms * (1 + Math.random());
      // All followers of a list see a deletion at once, so each waits a while of its own.
      this.#fillAt = this.lacking > 0 ? this.#fillAt ?? after(REFILL_MS) : undefined;
      if (this.#load !== null) this.loadAt = undefined;
      else if (this.#isStale) this.loadAt ??= after(this.#doubt === "reset" ? RESET_MS : HOLE_MS);
      else if (this.wanted > 0) this.loadAt ??= now();
      else this.loadAt = this.lacking > 0 ? this.loadAt ?? this.#fillAt : undefined;
    }

    /** Somebody waits for older rows, so their load waits for no further deletions. */
    #hurry() {
      this.#fillAt = now();
      if (!this.#isStale && this.failures === 0) this.loadAt = undefined;
    }

    /** Changes wait for a state that they fit. They also wait for an older page, which must join the window at its own version. */
    get #isHeld() {
      return this.#doubt === "reset" || this.#load?.known === "none";
    }

    get #isStale() {
      return this.#doubt !== "none" || this.#heard > this.version;
    }

    /** @type {(waitMs: number, accept: () => void) => void} */
    #arrive(waitMs, accept) {
      this.#arrivals.push({ accept, until: now() + waitMs, made: this.made });
    }

    #distrust() {
      if (this.#doubt === "none") this.#doubt = "gap";
    }

    #reset() {
      this.#doubt = "reset";
      this.#ahead.clear();
    }

    /** @type {(loaded: Loaded, load: Load) => void} */
    #acceptState(loaded, load) {
      const hasGoneBack = loaded.version < load.version;
      if (hasGoneBack) this.#lineage = new Lineage();
      if ("state" in loaded && (load.known === "none" || hasGoneBack || loaded.version > this.version)) {
        this.confirmed = this.window.replace(this.confirmed, loaded, load.start);
        this.version = loaded.version;
        this.#page = null;
        this.#fillAt = now();
      }
      if (this.#lineage.floor === Infinity) this.#lineage.floor = this.version;
      this.#applyAhead();
      // The load has all that was committed before it, so a higher version from then was wrong.
      if (this.#heard === load.heard) this.#heard = this.version;
      for (const ahead of this.#ahead.keys()) if (ahead <= this.version || ahead > this.#heard) this.#ahead.delete(ahead);
    }

    #applyAhead() {
      while (!this.#isHeld) {
        if (this.#page?.version === this.version) {
          this.confirmed = this.window.trim(this.window.prepend(this.confirmed, this.#page), WINDOW_ROWS);
          this.wanted = Math.max(0, this.wanted - this.#page.count);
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
        if (this.#doubt === "none" && this.failures === 0) this.loadAt = undefined;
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
      if (rows.length > most) this.start = Math.max(this.start, rows[rows.length - most][this.cursor]);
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
      const old = new Map(this.cursor === undefined ? [] : before.map((/** @type {any} */ row) => [row[this.cursor], row]));
      this.start = asked === this.start || cursor === undefined ? start : Math.max(start, this.start);
      this.cursor = cursor;
      if (cursor === undefined) return state;
      return this.trim(state.map((/** @type {any} */ row) => (isSameJson(row, old.get(row[cursor])) ? old.get(row[cursor]) : row)), WINDOW_ROWS);
    }
  }

  /** The rows of a list that one follower wants. The window has those of all its followers. */
  class RowClaim {
    isPaging = false;
    /** The size of a page, and how many rows the follower wants at first. */
    #rows = 0;
    /** How many of the newest rows it wants. */
    #newest = 0;
    /** The cursor to which it has paged back. A count would lose the rows that its user reads, as new ones come. */
    #from = Infinity;

    /** @param {number} rows */
    constructor(rows) {
      this.resize(rows);
    }

    get rows() {
      return this.#rows;
    }

    /** Below so many rows, the window fills again. */
    get least() {
      return Math.min(this.#rows, this.#newest);
    }

    /** @param {number} rows */
    resize(rows) {
      this.#rows = rows;
      this.#newest = rows;
    }

    /** @param {number} total How many rows the window will have. */
    beginPage(total) {
      this.isPaging = true;
      this.#newest = Math.max(this.#newest, Math.min(this.#rows, total));
    }

    /** @param {number} start The window's. */
    endPage(start) {
      if (this.isPaging) this.#from = start;
      this.isPaging = false;
    }

    /** @param {number} rows */
    shrink(rows) {
      this.isPaging = false;
      this.#newest = rows;
      this.#from = Infinity;
    }

    /** @type {(copy: Copy) => number} Returns how many of the newest rows must stay. */
    keeps({ confirmed, window: { cursor } }) {
      if (this.isPaging) return Infinity;
      const paged = cursor === undefined ? [] : confirmed.filter((/** @type {any} */ row) => row[cursor] >= this.#from);
      return Math.max(this.#newest, paged.length);
    }
  }

  /** @type {(rows: number) => number} */
  function checkRows(rows) {
    if (!Number.isInteger(rows) || rows < 1 || rows > WINDOW_ROWS) throw new RangeError(`a window has 1 to ${WINDOW_ROWS} rows`);
    return rows;
  }

  /** @type {(loaded: any, shown: any) => boolean} A reducer may have added `pending: false`. */
  function isSameJson(loaded, shown) {
    if (typeof loaded !== "object" || typeof shown !== "object" || loaded === null || shown === null) return loaded === shown;
    if (Array.isArray(loaded) !== Array.isArray(shown) || (Array.isArray(loaded) && loaded.length !== shown.length)) return false;
    return Object.keys({ ...loaded, ...shown }).every((key) => isSameJson(loaded[key], shown[key]) || (key === "pending" && !(key in loaded) && !shown[key]));
  }

  // HTTP requests. `request` makes each of them, and says what a failure means for the connection.

  // How long a request may show no progress. A node gives a guard 10 s, and the storing of a push as much.
  const ANSWER_MS = 25_000;
  const LONGEST_RETRY_AFTER_MS = 3_600_000;
  // The longest `Retry-After` for which a call of `history` waits.
  const LONGEST_PAGE_WAIT_MS = 30_000;

  // The close code for each HTTP status of a node.
  const CODE_OF = { 400: 1002, 403: 4403, 410: 1000, 503: 1001 };

  /**
   * @typedef {import("./transports.js").Loss & { ok?: boolean, text?: string, isNodes?: boolean, endsConnection?: boolean }} Answer
   * `isNodes` is true for a node's refusal. `endsConnection` is true if only another credential or another node helps.
   *
   * @typedef {RequestInit & { body?: string, limit?: import("./common.js").Limit, onPiece?: (piece: string) => void, onHeaders?: (headers: Headers) => void }} Asking
   * `limit` is for silence. `onPiece` gets the body of a success as it arrives, in place of `text`.
   *
   * @typedef {(query: object) => Promise<Answer>} Get Makes a GET in the client's session.
   */

  /** @type {(url: string, how: Asking) => Promise<Answer>} Never rejects. */
  async function request(url, { limit, onPiece, onHeaders, signal, ...init }) {
    const ending = new AbortController();
    const abort = () => ending.abort();
    let text = "";
    let isLate = false;
    let timer;
    const watch = (moreMs = 0) => {
      clearTimeout(timer);
      if (limit !== undefined) timer = setTimeout(() => ((isLate = true), limit.grow(), abort()), limit.ms + moreMs);
    };
    signal?.addEventListener("abort", abort);
    // A browser shows no progress of an upload.
    watch((init.body?.length ?? 0) * MS_PER_CHARACTER);
    try {
      const response = await fetchWithinOrigin(url, { cache: "no-store", ...init, credentials: init.credentials ?? "same-origin", signal: ending.signal });
      watch();
      if (!response.ok || isWebPage(response)) return await failureOf(url, response, init);
      onHeaders?.(response.headers);
      await readPieces(response, (piece) => {
        watch();
        if (onPiece === undefined) text += piece;
        else onPiece(piece);
      });
      return { ok: true, status: response.status, text };
    } catch {
      abort();
      return { why: unreachable(url), isLate, endsConnection: isLate };
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }

  /** @type {(url: string, credentials: RequestCredentials | undefined) => void} Posts nothing, also from a page that the user leaves. */
  function sendFarewell(url, credentials) {
    // Not all browsers complete a `fetch` of such a page.
    if (!globalThis.navigator?.sendBeacon?.(url)) request(url, { method: "POST", keepalive: true, credentials });
  }

  /** @type {(url: string) => string} A browser does not tell a page which of the two it is. */
  function unreachable(url) {
    return `${partsOf(url).host} cannot be reached${isCrossOrigin(url) ? ", or does not allow the page's origin (see Builder::allow_origin)" : ""}`;
  }

  /** @type {(code: number | undefined, reason: string | undefined) => import("./transports.js").Loss} */
  function closedWith(code, reason) {
    return { code, reason, why: reason || `closed with ${code}`, origin: code === 1001 ? /^go to (.*)/.exec(reason)?.[1] : undefined };
  }

  /** @type {(get: Get, limit: number, before: string | null) => Promise<any>} Reads a page of the history of the client's path. */
  async function readPage(get, limit, before) {
    for (let wait = 100; ; wait *= 2) {
      const { text, status, code, reason, why = "the answer is not from a node", waitMs = 0 } = await get({ "X-Exosphere-History": limit, "X-Exosphere-Position": before });
      const page = parsed(text);
      if (page?.messages !== undefined) return page;
      // The node may not yet have replicated the session, or messages that the client already has.
      if (code === 4403 && !reason.startsWith("only a session")) throw new Refusal(reason);
      if (code === 1000 || code === 1002 || wait > 5000 || waitMs > LONGEST_PAGE_WAIT_MS) throw new ConnectionError(`no older messages can be read: ${why}`, { status });
      await sleep(Math.max(wait, waitMs));
    }
  }

  /** @type {(get: Get, topic: string, load: import("./copy.js").Load) => Promise<import("./copy.js").Loaded>} */
  async function readState(get, topic, { known, rows }) {
    const query = { "X-Exosphere-State": known, "X-Exosphere-Rows": rows, "X-Exosphere-Channel": encodeURIComponent(topic) };
    const { text, status, code, reason, why = "no node with states has answered", waitMs } = await get(query);
    const loaded = parsed(text);
    if (Number.isSafeInteger(loaded?.version)) return loaded;
    if (code === 4403) throw new Refusal(reason);
    throw Object.assign(new ConnectionError(`the state of ${topic} cannot be loaded: ${why}; trying again`, { status }), { waitMs });
  }

  /** @type {(url: string, init: RequestInit) => Promise<Response>} Follows a redirect only to a node of the same origin. */
  async function fetchWithinOrigin(url, init) {
    const response = await fetch(url, { ...init, redirect: "manual" });
    // A browser hides the target from a page, but can be told to stay within the page's origin.
    const isHidden = response.type === "opaqueredirect";
    const target = isRedirect(response) && new URL(response.headers.get("Location") ?? url, url).href;
    if (!target || originOf(target) !== originOf(url)) return response;
    const next = await fetch(target, { ...init, ...(isHidden ? { mode: "same-origin" } : { redirect: "manual" }) }).catch(() => response);
    return (next.ok && !isWebPage(next)) || next.headers.has("X-Atmosphere-error") ? next : response;
  }

  /** @type {(url: string, response: Response, init: RequestInit) => Promise<Answer>} */
  async function failureOf(url, response, { method, credentials }) {
    const { host, path } = partsOf(url);
    const { status, headers } = response;
    const text = (await response.text()).trim();
    // Only a node's refusal is final, and only a node sends this header.
    const isNodes = headers.has("X-Atmosphere-error");
    const reason = isNodes && status !== 404 ? text || headers.get("X-Atmosphere-error") : response.statusText;
    const closed = closedWith(isNodes ? CODE_OF[status] : undefined, reason);
    const isDiverted = response.ok || isRedirect(response);
    const refusal = `${reason ? "" : "status "}${status}${method === "POST" ? " to a POST:" : ""} ${reason.slice(0, 200)}`.trim();
    const what = isDiverted ? `${response.ok ? "a web page" : "a redirect"}, perhaps for a sign-in` : refusal;
    const lacksCookies = credentials === undefined && isCrossOrigin(url) && (status === 401 || status === 410);
    return {
      ...closed,
      status,
      isNodes,
      why: `${path} is answered with ${what}${lacksCookies ? ` (to send cookies to ${host}, set credentials: "include")` : ""}`,
      waitMs: retryAfter(response),
      isClients: status === 401,
      isShared: status === 401 || (isNodes && status !== 501),
      endsConnection: status === 401 || isDiverted || closed.origin !== undefined,
    };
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

  /** The node, a guard or a handler has refused something, or the handler has failed. */
  class Refusal extends Error {
    name = /** @type {const} */ ("Refusal");

    /**
     * @param {string} [message]
     * @param {ErrorOptions & { temporary?: boolean }} [options] `temporary` is true if trying again may help.
     */
    constructor(message, options) {
      super(message, options);
      this.temporary = options?.temporary === true;
    }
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
     * @param {{ status?: number, code?: number }} [facts] The HTTP status, or the close code.
     */
    constructor(message, facts = {}) {
      super(message);
      this.status = facts.status;
      this.code = facts.code;
    }
  }

  /** Why a client is not connected. Reports each cause once: the client keeps trying, because the cause may pass. */
  class Outage {
    /** @type {Error | null} */
    error = null;
    /** How many rounds of attempts have failed. */
    #rounds = 0;
    /** How much `error` says, among the failures of this round. */
    #rank = -1;
    /** @type {Error | null} Why a learned node has failed. It is reported after `error`. */
    elsewhere = null;
    #reported = new Set();
    #fail;

    /** @param {(error: Error) => void} fail */
    constructor(fail) {
      this.#fail = fail;
    }

    /** @type {(error: Error, rank: number) => void} */
    note(error, rank) {
      if (rank <= this.#rank) return;
      this.#rank = rank;
      if (error.message !== this.error?.message) this.error = error;
    }

    /** @param {number} patience How many rounds may fail before that is reported. */
    endRound(patience) {
      this.#rank = -1;
      if (++this.#rounds <= patience) return;
      this.report(this.error);
      if (this.elsewhere !== null) this.report(this.elsewhere);
    }

    /** @param {Error} error */
    report(error) {
      // Later, because the callback may close the client.
      if (!this.#reported.has(error.message)) queueMicrotask(() => this.#fail(error));
      if (this.#reported.size >= REPORTED_LIMIT) this.#reported.clear();
      this.#reported.add(error.message);
    }

    end() {
      this.error = this.elsewhere = null;
      this.#rounds = 0;
      this.#rank = -1;
      this.#reported.clear();
    }
  }

  // Outgoing messages: pushes until they are acknowledged, and questions until they are answered.

  // How many pushes are sent before the first is acknowledged. A node accepts twice as many.
  const WINDOW = 32;
  // How many pushes may wait. Further ones are rejected.
  const PUSHES_LIMIT = 10_000;
  // How many earlier sessions a push names.
  const EARLIER_LIMIT = 8;

  const ANSWER_LIMIT_MS = 30_000;
  const ACK_INTERVAL_MS = 5000;
  const LONGEST_ACK_INTERVAL_MS = 60_000;
  // Pushes that may take longer than this on a slow line are an upload.
  const UPLOAD_MS = 500;

  /** Stands for the message of a push that is the client's own business, so that no callback hears of it. */
  const SILENT = Symbol("silent");

  /**
   * @typedef {object} How
   * @property {string} [name] The key of a question or an answer. Other pushes are numbered.
   * @property {{ topic: string, text: string }} [change] The change of a shared state.
   * @property {any} [shown] What callbacks get as the message.
   * @property {import("./owner.js").Writer} [writer]
   * @property {Gate} [gate]
   * @property {boolean} [overtakes] True for what no handler gets. It does not wait behind a gate.
   *
   * @typedef {object} Gate Holds a push, and so all later ones, until the node has decided on the push's listener.
   * @property {import("./channel.js").Channel} channel
   * @property {import("./listener.js").Listener} listener
   *
   * @typedef {object} OutboxHooks
   * @property {import("./common.js").Progress} progress
   * @property {() => string | null} session Returns the session, if the client is connected.
   * @property {(topic: string | undefined) => boolean} isJoining
   * @property {(text: string, key: string) => boolean} send
   * @property {() => void} hold Called for a new push that cannot be sent yet.
   * @property {(since: number) => void} doubt
   * @property {(name: string, push: any) => void} tell
   */

  /** The pushes that are not acknowledged, in the order in which the application has made them. */
  class Outbox {
    pushes = [];
    /** Those that wait at a gate, or behind one. They get their final keys when they pass, because keys are acknowledged in order. */
    #held = [];
    #epochs = { open: { name: randomEpoch(), number: 0 }, held: { name: randomEpoch(), number: 0 } };
    #interval;
    #owner;
    #hooks;
    /** @type {import("./storage/store.js").Store | import("./storage/store.js").Draft | null} */
    #store = null;
    /** @type {string | undefined} That of the client. */
    #path = undefined;
    #connection = 0;
    #timer = null;
    #closed = null;
    #uploadedAt = -Infinity;
    /** When the last push was written. It never goes back, even if the wall clock does. */
    #time = 0;

    /**
     * @param {{ ackInterval?: number }} options
     * @param {Owner} owner
     * @param {OutboxHooks} hooks
     */
    constructor({ ackInterval = ACK_INTERVAL_MS }, owner, hooks) {
      this.#interval = ackInterval;
      this.#owner = owner;
      this.#hooks = hooks;
    }

    /** How many pushes of the application wait. */
    get pending() {
      return [...this.pushes, ...this.#held].filter(({ message }) => message !== SILENT).length;
    }

    /** @returns {import("./owner.js").Writer | undefined} A writer about whom the node must be asked. */
    get doubted() {
      return [...this.pushes, ...this.#held].find(({ writer }) => writer.isDoubted)?.writer;
    }

    /** The writer of new pushes. */
    get writer() {
      return this.#owner.writer;
    }

    /**
     * Returns how long ago a long transfer has last held up the line.
     * @param {boolean} countsUploads False for what the node has already.
     * @returns {number}
     */
    idleMs(countsUploads) {
      // A POST shows no progress, so an upload counts until it is late.
      const isUploading = this.pushes.slice(0, WINDOW).some(({ ahead, arrival }) => ahead > UPLOAD_MS && now() < arrival);
      return countsUploads && isUploading ? 0 : now() - Math.max(this.#hooks.progress.at, countsUploads ? this.#uploadedAt : -Infinity);
    }

    /** @type {(message: any, how: How) => Promise<any>} Queues a message for the handler. */
    push(message, { name, shown = message, writer = this.writer, gate, change, overtakes }) {
      if (this.#closed !== null) return refusal(this.#closed);
      if (this.pushes.length + (overtakes ? 0 : this.#held.length) >= PUSHES_LIMIT) {
        return refusal(new Error(`${PUSHES_LIMIT} messages wait to be acknowledged; try again later`));
      }
      let body;
      try {
        body = JSON.stringify(bodyOf(message)).slice(1);
      } catch (error) {
        return refusal(error);
      }
      const textOf = (/** @type {string} */ key) => `{"id":${JSON.stringify(key)},${body}`;
      if (isTooLong(textOf(name ?? `${this.#epochs.open.name}.${this.#epochs.open.number + 1}`))) return refusal(new Error("the message is longer than a node accepts"));
      this.#time = Math.max(this.#time, Date.now());
      const push = { ...newPush(name, shown, "", writer), time: this.#time, topic: gate?.channel.name, change, gate, overtakes, name, textOf };
      const acknowledged = new Promise((resolve, reject) => Object.assign(push, { resolve, reject }));
      // An application that ignores the promise learns of failures by `onAckFailed`.
      acknowledged.catch(() => {});
      if (overtakes) this.#held.unshift(push);
      else this.#held.push(push);
      // Only a listener that the node has decided on lets the push pass now.
      if (gate !== undefined && !["new", "behind"].includes(gate.listener.phase)) gate.channel.flush();
      this.transmit();
      if (this.#held.includes(push)) this.#keep(this.#number(push, this.#epochs.held));
      if (push.sent === null) this.#hooks.hold();
      return acknowledged;
    }

    /** @param {(push: any) => boolean} isMeant Opens the gates of these pushes. */
    pass(isMeant) {
      for (const push of this.#held.filter(isMeant)) push.gate = undefined;
      this.transmit();
    }

    /** Sends what was not yet sent on this connection, up to the window's size and the first gate. */
    transmit(connection = this.#connection) {
      this.#connection = connection;
      const changed = new Set();
      while (this.#held.length > 0 && this.#held[0].gate === undefined) {
        const push = this.#number(this.#held.shift(), this.#epochs.open);
        this.pushes.push(push);
        changed.add(push);
      }
      const session = this.#hooks.session();
      let ahead = 0;
      let isHeldUp = session === null;
      for (const push of this.#window) {
        ahead += push.text.length * MS_PER_CHARACTER;
        push.due ??= now() + this.#interval + ahead;
        isHeldUp ||= push.writer.isDoubted;
        if (isHeldUp || push.connection === connection) continue;
        if (push.sentIn !== session) changed.add(Object.assign(push, { was: earlierSessions(push), sentIn: session }));
        if (!this.#send(push)) continue;
        Object.assign(push, { connection, sent: now(), ahead, arrival: now() + ahead, due: Math.max(push.due, now() + this.#interval + ahead) });
      }
      for (const push of changed) this.#keep(push);
      this.#setTimer();
    }

    /** @type {(key: string) => boolean} Returns true for a question or an answer that need not be sent any more. */
    isSettled(key) {
      return isNamed(key) && !this.pushes.some((push) => push.key === key);
    }

    /** Removes the pushes whose keys match, without settling their promises. */
    forget(isMeant) {
      this.#take(({ key }) => key !== undefined && isMeant(key));
    }

    /** @type {(isMeant: (push: any) => boolean, error: Error) => void} */
    reject(isMeant, error) {
      for (const push of this.#take(isMeant)) this.#fail(push, error);
      this.transmit();
    }

    /**
     * Rejects the pushes of other users, without showing them. The rest are those of the current writer from now on.
     * @param {(writer: import("./owner.js").Writer) => boolean} owns
     * @param {Error} error
     */
    disown(owns, error) {
      const foreign = this.#take(({ writer }) => !owns(writer));
      for (const push of [...this.pushes, ...this.#held]) if (!push.writer.isDoubted) push.writer = this.writer;
      this.updateStore();
      for (const push of foreign) this.#fail(push, error);
    }

    /** Stores the pushes again whose user is better known now. */
    updateStore() {
      for (const push of [...this.pushes, ...this.#held]) if (push.user !== this.#owner.keyOf(push.writer)) this.#keep(push);
    }

    /** Handles an acknowledgement. For a numbered push, it also covers all earlier ones of the same page load. */
    acknowledge({ ack, level, nodes }) {
      const { epoch, number } = splitKey(ack);
      const has = ({ key = "" }) => {
        const its = splitKey(key);
        return key === ack || (!isNamed(ack) && its.epoch === epoch && its.number <= number);
      };
      for (const push of this.#take(has)) {
        if (push.ahead > UPLOAD_MS) this.#uploadedAt = now();
        const acknowledged = { key: push.key, level, nodes };
        push.resolve?.(acknowledged);
        this.#hooks.tell("onAckSuccess", { ...acknowledged, message: push.message });
      }
    }

    refuse({ refused, error }) {
      for (const push of this.#take(({ key }) => key === refused)) this.#fail(push, new Refusal(error));
    }

    /** @param {import("./storage.js").Slot} slot Saves the pushes until the slot is open. */
    beginDraft({ draft, path }) {
      this.#store = draft;
      this.#path = path;
      for (const push of [...this.pushes, ...this.#held]) this.#keep(push);
    }

    /** @type {(draft: import("./storage/store.js").Draft, why: Error) => void} Rejects the pushes that another page has adopted. */
    endDraft(draft, why) {
      if (this.#store !== draft) return;
      const adopted = this.#take(({ order }) => order !== undefined && !draft.has(order));
      this.#store = null;
      for (const push of [...this.pushes, ...this.#held]) {
        draft.drop([push.order]);
        push.order = undefined;
      }
      for (const push of adopted) this.#fail(push, why);
    }

    /** Stops storing, while the page takes a slot again. */
    detach() {
      this.#store = null;
    }

    /** Leaves the pushes of other pages in the store, for the next page. */
    leaveAdopted() {
      this.pushes = this.pushes.filter(({ isAdopted }) => !isAdopted);
    }

    /**
     * Goes on with a store. Returns those of its pushes that are new to this page.
     * @param {import("./storage/store.js").SavedPush[]} saved
     * @param {import("./storage/store.js").Store} store
     * @param {Error} [why] Why the pushes are rejected that this page has stored, and that are not there any more.
     * @returns {any[]}
     */
    restore(saved, store, why) {
      const found = new Map(saved.map((push) => [push.key, push]));
      const gone = why === undefined ? [] : this.#take(({ key, order }) => order !== undefined && !found.has(key));
      this.#store = store;
      for (const push of [...this.pushes, ...this.#held]) {
        const { order, sentIn = push.sentIn, was = push.was } = found.get(push.key) ?? {};
        this.#keep(Object.assign(push, { order, sentIn, was }));
      }
      const restored = this.adopt(saved);
      for (const push of gone) this.#fail(push, why);
      return restored;
    }

    /** @type {(saved: import("./storage/store.js").SavedPush[]) => any[]} Queues pushes of other pages. Returns those that are new. */
    adopt(saved) {
      const known = new Map([...this.pushes, ...this.#held].map((push) => [push.key, push]));
      const adopted = [];
      for (const { key, text, order, user, topic, change, time, sentIn, was } of saved) {
        // A page that was closed while it moved a push has left two of it.
        if (known.has(key)) {
          if (known.get(key).order !== order) this.#store.drop([order]);
          continue;
        }
        const said = change?.text ?? unseal(readMessage(JSON.parse(text)));
        const push = { ...newPush(key, said, text, Owner.stored(user)), order, user, topic, change, time, sentIn, was, isAdopted: true };
        known.set(key, push);
        adopted.push(push);
        this.#time = Math.max(this.#time, time);
      }
      this.pushes = [...adopted, ...this.pushes].sort(byTime);
      return adopted;
    }

    close(why) {
      this.#closed = why;
      const all = this.#take(() => true);
      this.#store = null;
      for (const push of all) this.#fail(push, why);
    }

    reopen() {
      this.#closed = null;
    }

    /** The pushes that may be under way. In a new session, one to a channel waits until the node has taken that again. */
    get #window() {
      const first = this.pushes.slice(0, WINDOW);
      const held = first.findIndex((push) => push.connection !== this.#connection && this.#hooks.isJoining(push.topic));
      return held < 0 ? first : this.pushes.filter(({ overtakes }, at) => at < held || overtakes).slice(0, WINDOW);
    }

    /** @type {(push: any) => boolean} A node does not accept a push again that a session in `was` has. */
    #send({ key, text, was }) {
      const frame = was === undefined ? text : `${text.slice(0, -1)},"was":${JSON.stringify(was.join(" "))}}`;
      return this.#hooks.send(frame === text || isTooLong(frame) ? text : frame, key);
    }

    /** @type {(push: any, epoch: { name: string, number: number }) => any} Gives a push its key, and returns the push. */
    #number(push, epoch) {
      push.key = push.name ?? `${epoch.name}.${++epoch.number}`;
      push.text = push.textOf(push.key);
      return push;
    }

    /** Stores a push or a change for the next page, but no other question, and no answer. */
    #keep(push) {
      const { key, text, topic, change, time, sentIn, was } = push;
      if (isNamed(key) && change === undefined) return;
      push.user = this.#owner.keyOf(push.writer);
      if (this.#store !== null) push.order = this.#store.keep({ key, text, user: push.user, topic, path: this.#path, change, time, sentIn, was }, push.order);
    }

    #take(has) {
      const taken = new Set([...this.pushes, ...this.#held].filter(has));
      if (taken.size === 0) return [];
      this.pushes = this.pushes.filter((push) => !taken.has(push));
      this.#held = this.#held.filter((push) => !taken.has(push));
      this.#store?.drop([...taken].map(({ order }) => order).filter((order) => order !== undefined));
      this.transmit();
      return [...taken];
    }

    #fail(push, error) {
      push.reject?.(error);
      this.#report(push, { error });
    }

    /** Calls `onAckFailed`. The message is left out unless it is known to be the current user's. */
    #report({ key, message, attempts, writer }, more) {
      const isOwn = writer === this.writer || message === SILENT;
      this.#hooks.tell("onAckFailed", { key, message: isOwn ? message : undefined, attempts, ...more });
    }

    #setTimer() {
      clearTimeout(this.#timer);
      const due = Math.min(...this.#window.map((push) => push.due));
      if (due !== Infinity) this.#timer = setTimeout(() => this.#tick(), Math.max(0, due - now()));
    }

    /** Sends the pushes again that were not acknowledged in time. */
    #tick() {
      const { at } = this.#hooks.progress;
      const waiting = this.#window.filter(({ due }) => due !== null);
      for (const push of waiting) {
        // Its acknowledgement is behind a transfer, so only the silence since then counts.
        if (push.due < at + this.#interval) Object.assign(push, { due: at + this.#interval, sent: at + 1 });
      }
      const late = waiting.filter((push) => push.due <= now());
      const sent = late.filter((push) => push.connection === this.#connection).map((push) => push.sent);
      for (const push of late) {
        push.attempts += 1;
        const interval = Math.min(LONGEST_ACK_INTERVAL_MS, this.#interval * 2 ** Math.min(push.attempts, 16));
        push.due = now() + push.ahead + interval * (0.75 + Math.random() / 2);
        this.#report(push, {});
        if (push.connection === this.#connection && this.#send(push)) push.sent = now();
      }
      this.transmit();
      if (sent.length > 0) this.#hooks.doubt(Math.min(...sent));
    }
  }

  /**
   * The application's questions to the handler, until they are answered. A question is a push with a key of its own.
   * Only the change of a shared state is kept across a reload, as nobody would wait for another answer.
   */
  class Questions {
    #epoch = randomEpoch();
    #number = 0;
    #outbox;
    #open = new Map();
    #isConnected;

    /**
     * @param {Outbox} outbox
     * @param {() => boolean} isConnected
     */
    constructor(outbox, isConnected) {
      this.#outbox = outbox;
      this.#isConnected = isConnected;
    }

    /** The key of the next question. */
    get nextKey() {
      return `ask:${this.#epoch}.${this.#number + 1}`;
    }

    /** @type {(message: any, timeout: number | undefined, how: How) => Promise<any>} */
    ask(message, timeout, how) {
      const key = this.nextKey;
      this.#number += 1;
      let ms = timeout;
      try {
        ms ??= ANSWER_LIMIT_MS + 1000 * Math.floor((JSON.stringify(bodyOf(message)).length * MS_PER_CHARACTER) / 1000);
      } catch (error) {
        return Promise.reject(error);
      }
      const isPatient = timeout === undefined && how.change !== undefined;
      const isDeadline = timeout !== undefined && how.shown !== SILENT;
      return this.#await(key, { ...how, ms, isPatient, isDeadline, writer: this.#outbox.writer }, () => this.#outbox.push(message, { ...how, name: key }));
    }

    /** @type {(push: any) => Promise<any>} Waits for the answer to a change of another page. */
    resume(push) {
      const { key, writer } = push;
      // The state may contain a change that was sent. Then the page would show it twice.
      const change = push.sentIn === undefined ? push.change : undefined;
      return this.#await(key, { change, writer, ms: ANSWER_LIMIT_MS, isPatient: true }, () => new Promise((resolve, reject) => Object.assign(push, { resolve, reject })));
    }

    /** @type {(topic: string) => { change: How["change"], answer: Promise<any> }[]} */
    changesOf(topic) {
      return [...this.#open.values()].filter(({ change }) => change?.topic === topic);
    }

    /** @type {(owns: (writer: import("./owner.js").Writer) => boolean, error: Error) => void} As `Outbox.disown` does. */
    disown(owns, error) {
      this.fail(error, ({ writer }) => !owns(writer));
      for (const question of this.#open.values()) question.writer = this.#outbox.writer;
    }

    receive(frame) {
      const { answer, error, temporary } = frame;
      this.#settle(answer, error === undefined ? null : new Refusal(error, { temporary }), readMessage(frame));
    }

    /** @type {(error: Error, isMeant?: (question: any, key: string) => boolean) => void} Rejects open questions. */
    fail(error, isMeant = () => true) {
      for (const [key, question] of this.#open) if (isMeant(question, key)) this.#settle(key, error);
    }

    /**
     * The time of a patient question runs only while a node has it, and can answer. Only a deadline, which is the
     * application's own, runs while the line is busy.
     * @type {(key: string, question: any, store: () => Promise<any>) => Promise<any>}
     */
    #await(key, question, store) {
      const isRunning = () => !question.isPatient || (question.isStored && this.#isConnected());
      const wait = (ms = question.ms) => {
        const wasRunning = isRunning();
        const end = () => {
          const left = question.isDeadline ? 0 : question.ms - this.#outbox.idleMs(!question.isStored && this.#isConnected());
          if (!wasRunning || !isRunning()) wait();
          else if (left > 0) wait(Math.ceil(left));
          else this.#settle(key, new TimeoutError(`no answer came within ${question.ms} ms`));
        };
        clearTimeout(question.timer);
        // `setTimeout` fires immediately for a longer delay, such as Infinity.
        question.timer = setTimeout(end, Math.min(ms, 2 ** 31 - 1));
      };
      question.answer = new Promise((resolve, reject) => Object.assign(question, { resolve, reject }));
      this.#open.set(key, question);
      wait();
      store().then(() => {
        question.isStored = true;
        if (!question.isDeadline && this.#open.has(key)) wait();
      }, (error) => this.#settle(key, error));
      return question.answer;
    }

    #settle(key, error, answer) {
      const question = this.#open.get(key);
      if (question === undefined) return;
      this.#open.delete(key);
      clearTimeout(question.timer);
      this.#outbox.forget((other) => other === key);
      if (error === null) question.resolve(answer);
      else question.reject(error);
    }
  }

  function newPush(key, message, text, writer) {
    return { key, message, text, writer, user: undefined, order: undefined, ahead: 0, arrival: 0, attempts: 0, due: null, connection: null, sent: null };
  }

  /** @type {(push: any) => string[] | undefined} Returns the sessions that may have a push. The first ones are the likeliest. */
  function earlierSessions({ was = [], sentIn }) {
    return sentIn === undefined ? undefined : [...was.slice(0, EARLIER_LIMIT - 1), sentIn];
  }

  function splitKey(key) {
    const dot = key.lastIndexOf(".");
    return { epoch: key.slice(0, dot), number: Number(key.slice(dot + 1)) };
  }

  /** Returns whether a key belongs to a question or an answer, rather than to a numbered push. */
  function isNamed(key) {
    return key.includes(":");
  }

  function refusal(error) {
    const refused = Promise.reject(error);
    refused.catch(() => {});
    return refused;
  }

  // Incoming messages: the queue for the application, and duplicate detection.

  // How many messages may wait for the application. At the limit the client disconnects until the
  // application has received them: the node sends again what was not confirmed.
  const INBOX_LIMIT = 10_000;
  // How many pairs of a topic and an origin are remembered, and how many causes.
  const MARKS_LIMIT = 4096;
  const CAUSES_LIMIT = 16384;
  // How many causes are kept across a reload. They are written after each message.
  const CAUSES_KEPT = 64;
  // Two messages with one key are the same only if they were published within this time. Then the key may be used again.
  const TWINS_WITHIN_MS = 595_000;

  /** Queues incoming items, in order, until the application has received them. */
  class Inbox {
    /** @type {{ item: any, key: string | undefined }[]} */
    #items = [];
    /** The keys of the items. Each new connection repeats the messages that wait here. */
    #keys = new Set();
    #handle;
    #rest;
    #isBusy = false;
    isPaused = false;

    /**
     * @param {(item: any) => Promise<unknown> | undefined} handle If it returns a promise, the next item waits for that.
     * @param {() => void} rest Called when the queue has become empty, or has to wait.
     */
    constructor(handle, rest) {
      this.#handle = handle;
      this.#rest = rest;
    }

    /** A paused inbox is never full, because only a connection ends the pause. */
    get isFull() {
      return this.#items.length >= INBOX_LIMIT && !this.isPaused;
    }

    /** True if the application has all items. */
    get isIdle() {
      return this.#items.length === 0 && !this.#isBusy;
    }

    /** @type {(item: any, key?: string) => void} */
    put(item, key) {
      if (key !== undefined && this.#keys.has(key)) return;
      this.#keys.add(key);
      this.#items.push({ item, key });
      if (!this.#isBusy) this.#run();
    }

    /** Hands nothing more to the application until it is known who the user is. */
    pause() {
      this.isPaused = true;
    }

    resume() {
      this.isPaused = false;
      if (!this.#isBusy) this.#run();
    }

    clear() {
      this.#items.length = 0;
      this.#keys.clear();
    }

    #run() {
      this.#isBusy = true;
      while (this.#items.length > 0 && !this.isPaused) {
        const { item, key } = this.#items.shift();
        this.#keys.delete(key);
        const waits = this.#handle(item);
        if (waits !== undefined) {
          this.#rest();
          waits.then(() => this.#run());
          return;
        }
      }
      this.#isBusy = false;
      this.#rest();
    }
  }

  /** The number of the last message for each topic and origin. The messages of one origin arrive in order. */
  class Marks {
    #marks = new Map();

    constructor(entries = []) {
      this.include(entries);
    }

    /** @param {[string, number][]} entries */
    include(entries) {
      for (const [name, number] of entries) this.#marks.set(name, number);
    }

    /** Records a message. Returns whether it is newer than the last one of its topic and origin. */
    advance(frame) {
      const { name, number } = splitId(frame);
      if (number <= (this.#marks.get(name) ?? -1)) return false;
      // Evict the least recently updated pair first.
      this.#marks.delete(name);
      this.#marks.set(name, number);
      if (this.#marks.size > MARKS_LIMIT) this.#marks.delete(this.#marks.keys().next().value);
      return true;
    }

    entries() {
      return [...this.#marks];
    }
  }

  /** @typedef {[name: string, id: string, keyed?: number | null]} Cause A cause, its first message, and that one's time if the cause is a key. */

  /** Detects duplicate messages. */
  class Seen {
    #marks;
    /** @type {Map<string, Cause>} */
    #causes;
    /** For each topic and origin, the number of the first message received live. All later ones arrive live too. */
    #live = new Map();

    constructor(marks = [], causes = []) {
      this.#marks = new Marks(marks);
      this.#causes = new Map(causes.map((cause) => [cause[0], cause]));
    }

    isNew(frame) {
      if (!this.#marks.advance(frame)) return false;
      const { name, number } = splitId(frame);
      if (!this.#live.has(name)) this.#live.set(name, number);
      if (this.#live.size > MARKS_LIMIT) this.#live.delete(this.#live.keys().next().value);
      return this.isFirst(frame);
    }

    /**
     * Returns whether a history page should include this message, because it is not delivered live. If a live
     * copy is still in flight, that copy will count as a duplicate.
     */
    isOlder(frame) {
      const { name, number } = splitId(frame);
      if (number >= (this.#live.get(name) ?? Infinity)) return false;
      this.#marks.advance(frame);
      return this.isFirst(frame);
    }

    /** @type {(ids: string[], topic: string) => void} Takes all before these messages for duplicates. */
    skipTo(ids, topic) {
      for (const id of ids) this.#marks.advance({ id: id.replace(/\d+$/, (next) => String(Number(next) - 1)), topic });
    }

    beginAgain() {
      this.#live.clear();
    }

    /** Returns whether a message is the first one with its cause. */
    isFirst({ cause, id, keyed = undefined }) {
      if (cause === undefined) return true;
      // A message is published twice if a node was taken for dead by mistake. Only the first one counts.
      const first = this.#causes.get(cause) ?? [cause, id, keyed];
      const later = (keyed ?? NaN) - (first[2] ?? NaN);
      this.#causes.delete(cause);
      this.#causes.set(cause, later >= TWINS_WITHIN_MS ? [cause, id, keyed] : first);
      if (this.#causes.size > CAUSES_LIMIT) this.#causes.delete(this.#causes.keys().next().value);
      return first[1] === id || Math.abs(later) >= TWINS_WITHIN_MS;
    }

    /** The latest causes. */
    causes() {
      return [...this.#causes.values()].slice(-CAUSES_KEPT);
    }
  }

  /** Splits a message's id into a key for its topic and origin, and its sequence number. */
  function splitId({ id, topic }) {
    const dash = id.indexOf("-");
    return { name: `${id.slice(0, dash)} ${topic}`, number: Number(id.slice(dash + 1)) };
  }

  // The IndexedDB that has the pushes of all pages. A browser may close it at any time, as phones do in the background.

  /** @typedef {[slot: string, order: number]} PushKey */

  class Database {
    /** @type {IDBDatabase | null} */
    #open = null;
    /** @type {Promise<IDBDatabase> | null} */
    #opening = null;

    /** @type {(range: IDBKeyRange) => Promise<PushKey[]>} */
    keys(range) {
      return this.#use("readonly", (pushes) => resultOf(pushes.getAllKeys(range)));
    }

    /** @type {(range: IDBKeyRange) => Promise<[PushKey[], any[]]>} Returns keys and their pushes. */
    read(range) {
      return this.#use("readonly", (pushes) => Promise.all([resultOf(pushes.getAllKeys(range)), resultOf(pushes.getAll(range))]));
    }

    /** @type {(work: (pushes: IDBObjectStore) => void) => Promise<void>} Calls `work` again if the first try fails. */
    write(work) {
      return this.#use("readwrite", (pushes, writing) => new Promise((resolve, reject) => {
        writing.oncomplete = resolve;
        writing.onabort = () => reject(writing.error ?? new Error("the browser stored nothing"));
        work(pushes);
        // Otherwise the transaction waits for callbacks, which never run once the user has left the page.
        writing.commit?.();
      }));
    }

    /**
     * Runs a transaction, at once if the database is open. After a failure, opens the database again for one more try.
     * @param {IDBTransactionMode} mode
     * @param {(pushes: IDBObjectStore, transaction: IDBTransaction) => Promise<any>} work
     * @returns {Promise<any>}
     */
    async #use(mode, work) {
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
        this.#opening = resultOf(opening).then((database) => (this.#open = database)).finally(() => (this.#opening = null));
      }
      return this.#opening;
    }
  }

  /** @type {(request: any) => Promise<any>} */
  function resultOf(request) {
    return new Promise((resolve, reject) => {
      request.onsuccess = () => resolve(request.result);
      request.onerror = () => reject(request.error);
      request.onblocked = () => reject(new Error("another page holds an older store"));
    });
  }

  // What the browser keeps in one slot: the position of a page in localStorage, and its pushes in IndexedDB.
  //
  // A write to localStorage is complete when the call returns. IndexedDB may lose what a page writes just before the user
  // leaves it. So localStorage has each change of the pushes as well, until IndexedDB has confirmed it.

  /**
   * @typedef {object} SavedPush
   * @property {string} key
   * @property {string} text The frame.
   * @property {string} [user]
   * @property {string} [topic] Its channel.
   * @property {string} [path] The path of its client. Released scripts have saved none.
   * @property {{ topic: string, text: string }} [change]
   * @property {number} [time] When the user has written it. Released scripts have saved none.
   * @property {string} [sentIn] The last session in which it was sent.
   * @property {string[]} [was] The sessions before that one.
   * @property {number} [order] Its place in the slot.
   */

  /** All slots of one `persist` name. */
  class Shelf {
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

    /** The key of the user whom a node has last named to any tab. */
    get user() {
      return localStorage.getItem(`exosphere.user.${this.name}`) ?? undefined;
    }

    /** The slot that was last saved. Released scripts have numbered theirs, and used the first. */
    get latest() {
      return localStorage.getItem(`exosphere.latest.${this.name}`) ?? "0";
    }

    /** @param {string | undefined} key */
    setUser(key) {
      this.set(`exosphere.user.${this.name}`, key);
    }

    /** @param {string} id */
    setLatest(id) {
      if (this.latest !== id) this.set(`exosphere.latest.${this.name}`, id);
    }

    /** @type {(name: string, text: string | undefined) => boolean} Sets or removes an item. Returns whether that has worked. */
    set(name, text) {
      try {
        if (text === undefined) localStorage.removeItem(name);
        else localStorage.setItem(name, text);
        return true;
      } catch (error) {
        this.onError(error);
        return false;
      }
    }

    /** @returns {string[]} The slots that have a position. */
    withPosition() {
      return this.items("at").map(({ id }) => id);
    }

    /** @returns {Promise<string[]>} The slots that may have pushes. */
    async withPushes() {
      const unconfirmed = this.items("push").map(({ id }) => id);
      const confirmed = (await this.database.keys(this.#range)).map(([slot]) => slot.slice(this.name.length + 1));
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
        const [, id, order] = (item.startsWith(prefix) && /^([0-9a-f]+)(?:\.(\d+))?$/.exec(item.slice(prefix.length))) || [];
        return id === undefined ? [] : [{ item, id, order: Number(order) }];
      });
    }

    get #range() {
      return IDBKeyRange.bound([`${this.name} 0`], [`${this.name} g`]);
    }
  }

  /** One slot. Only the page that has its lock may use it. */
  class Store {
    /** Called if another page has taken the slot over, because it took this one for closed. */
    onTakenOver = () => {};
    /** @type {string | null} The position as this page has found it, and as it has last written it. */
    found = null;
    written = null;
    #page = randomEpoch();
    #order = 0;
    /** @type {Map<number, { push: SavedPush | null }>} The changes that IndexedDB has not confirmed. Null removes a push. */
    #unconfirmed = new Map();
    #isFailing = false;
    #slot;

    /**
     * @param {Shelf} shelf
     * @param {string} id
     */
    constructor(shelf, id) {
      this.shelf = shelf;
      this.id = id;
      this.#slot = `${shelf.name} ${id}`;
      this.found = this.written = localStorage.getItem(this.#name);
    }

    /** @returns {any} What the page before has saved, if anything. */
    get state() {
      const state = parsed(this.found);
      return typeof state === "object" && state !== null ? state : undefined;
    }

    /** True if another page has written to the slot. A sign-out or the user may also have emptied it, which is no takeover. */
    get isTakenOver() {
      return ![this.written, null].includes(localStorage.getItem(this.#name));
    }

    /** @returns {Promise<SavedPush[]>} The pushes, in the order in which the user has written them. */
    async load() {
      const mine = (/** @type {string} */ kind) => this.shelf.items(kind).filter(({ id }) => id === this.id);
      const [keys, values] = await this.shelf.database.read(IDBKeyRange.bound([this.#slot, 0], [this.#slot, Infinity]));
      const changes = [...mine("push").map(({ item, order }) => [order, JSON.parse(localStorage.getItem(item))]), ...mine("gone").map(({ order }) => [order, null])];
      const found = new Map(values.map((push, index) => [keys[index][1], push]));
      for (const [order, push] of changes) {
        found.set(order, push);
        this.#change(order, push);
      }
      const orders = [...found.keys()].sort((a, b) => a - b);
      this.#order = (orders.at(-1) ?? 0) + 1;
      // A released script may have sent any of its pushes in its last session.
      const released = { time: 0, sentIn: this.state?.session ?? undefined };
      const pushes = orders.filter((order) => found.get(order) !== null).map((order) => ({ ...found.get(order), order }));
      return pushes.map((push) => (push.time === undefined ? { ...push, ...released } : push)).sort(byTime);
    }

    /** @param {object} state */
    save(state) {
      if (this.#mayWrite()) this.shelf.setLatest(this.id);
      this.sign(state);
    }

    /** @param {object} state Writes the position, so that an earlier page of this slot notices the takeover. */
    sign(state) {
      const text = JSON.stringify({ ...state, page: this.#page, savedAt: Date.now() });
      if (!this.isTakenOver && this.shelf.set(this.#name, text)) this.written = text;
    }

    /** @type {(push: SavedPush, order?: number) => number | undefined} Stores a push in its old place, or in a new one, which it returns. */
    keep(push, order) {
      if (!this.#mayWrite()) return order;
      const place = order ?? this.#order++;
      this.#change(place, push);
      return place;
    }

    /** @param {number[]} orders */
    drop(orders) {
      if (!this.#mayWrite()) return;
      for (const order of orders) this.#change(order, null);
    }

    removePosition() {
      if (!this.isTakenOver) localStorage.removeItem(this.#name);
    }

    /** Removes what all pages have saved. */
    clearAll() {
      this.#unconfirmed.clear();
      this.shelf.clear();
    }

    get #name() {
      return `exosphere.at.${this.#slot}`;
    }

    /** @returns {boolean} */
    #mayWrite() {
      const { isTakenOver } = this;
      if (isTakenOver) queueMicrotask(this.onTakenOver);
      return !isTakenOver;
    }

    /** @type {(order: number, push: SavedPush | null) => Promise<void>} */
    async #change(order, push) {
      const change = { push };
      const [kept, gone] = ["push", "gone"].map((kind) => `exosphere.${kind}.${this.#slot}.${order}`);
      const isLatest = () => this.#unconfirmed.get(order) === change;
      this.#unconfirmed.set(order, change);
      localStorage.removeItem(kept);
      try {
        localStorage.setItem(push === null ? gone : kept, JSON.stringify(push));
      } catch {
        // There is no space left. IndexedDB has more.
      }
      try {
        const key = [this.#slot, order];
        await this.shelf.database.write((pushes) => isLatest() && (push === null ? pushes.delete(key) : pushes.put(push, key)));
        this.#isFailing = false;
        if (isLatest()) localStorage.removeItem(push === null ? gone : kept);
      } catch (error) {
        if (!this.#isFailing) this.shelf.onError(error);
        this.#isFailing = true;
      }
      if (isLatest()) this.#unconfirmed.delete(order);
    }
  }

  /**
   * A slot without a position, in localStorage alone. It has the pushes of a page until that has its own slot.
   * Other pages adopt them as those of any closed page.
   */
  class Draft {
    id = randomEpoch();
    #order = 0;
    #shelf;

    /** @param {Shelf} shelf */
    constructor(shelf) {
      this.#shelf = shelf;
    }

    /** @type {Store["keep"]} Returns undefined if there is no space. */
    keep(push, order = this.#order++) {
      return this.#shelf.set(this.#nameOf(order), JSON.stringify(push)) ? order : undefined;
    }

    /** @param {number[]} orders */
    drop(orders) {
      for (const order of orders) localStorage.removeItem(this.#nameOf(order));
    }

    /** @type {(order: number) => boolean} Returns false once another page has adopted the push. */
    has(order) {
      return localStorage.getItem(this.#nameOf(order)) !== null;
    }

    /** @type {(order: number) => string} */
    #nameOf(order) {
      return `exosphere.push.${this.#shelf.name} ${this.id}.${order}`;
    }
  }

  /** @type {(one: { time?: number }, other: { time?: number }) => number} */
  function byTime(one, other) {
    return one.time - other.time;
  }

  // Locks among the pages of one origin. A lock ends with its page.

  // How long a page waits for objections: usually, and if the last holder has not given the lock back. It may be busy.
  const ELECTION_MS = 150;
  const HOLDER_MS = 3000;

  /**
   * Takes a lock among this origin's tabs. Resolves to a release function, or to null if another tab holds it.
   * @param {string} name
   * @param {number} timeoutMs
   * @returns {Promise<(() => void) | null>}
   */
  function lock(name, timeoutMs) {
    if (globalThis.navigator?.locks !== undefined) return webLock(name, timeoutMs);
    if (globalThis.BroadcastChannel !== undefined) return electedLock(name, timeoutMs);
    return Promise.resolve(null);
  }

  /** @type {typeof lock} */
  function webLock(name, timeoutMs) {
    return new Promise((resolve) => {
      const hold = (/** @type {Lock | null} */ taken) => {
        if (taken === null) return resolve(null);
        return new Promise((release) => resolve(() => release(undefined)));
      };
      const ending = new AbortController();
      // Aborting has no effect once the lock is held.
      if (timeoutMs > 0) setTimeout(() => ending.abort(), timeoutMs);
      const how = timeoutMs > 0 ? { signal: ending.signal } : { ifAvailable: true };
      navigator.locks.request(name, how, hold).catch(() => resolve(null));
    });
  }

  /** @type {typeof lock} Replaces Web Locks, which an insecure origin lacks. */
  async function electedLock(name, timeoutMs) {
    const until = now() + timeoutMs;
    for (;;) {
      const release = await election(name);
      if (release !== null || now() >= until) return release;
    }
  }

  /**
   * The page that has the lock objects to other claims. Of two claims at the same time, the lower one wins.
   * @type {(name: string) => ReturnType<typeof lock>}
   */
  async function election(name) {
    const channel = new BroadcastChannel(name);
    const claim = randomEpoch();
    const note = `exosphere.held.${name}`;
    let state = "asking";
    channel.onmessage = ({ data }) => {
      if (data.claim !== undefined && (state === "taken" || claim < data.claim)) {
        channel.postMessage({ refused: data.claim });
      } else if (data.refused === claim || (data.claim < claim && state === "asking")) {
        state = "refused";
      }
    };
    channel.postMessage({ claim });
    const until = now() + HOLDER_MS;
    do await sleep(ELECTION_MS);
    while (state === "asking" && localStorage.getItem(note) !== null && now() < until);
    if (state !== "asking") {
      channel.close();
      return null;
    }
    state = "taken";
    localStorage.setItem(note, claim);
    const unnote = () => localStorage.getItem(note) === claim && localStorage.removeItem(note);
    const unlisten = listen(globalThis, { pagehide: unnote });
    return () => {
      unnote();
      unlisten();
      channel.close();
    };
  }

  // Decides what a page continues, and what it sends for pages that are closed.
  //
  // Each open page has a slot in the browser's storage, and holds its lock.
  //
  // - A position belongs to a tab. A reload continues it. A new tab starts fresh, unless no other page is open: then it
  //   continues the page that was used last.
  // - A push belongs to its user. Any page of that user adopts what it finds in a slot whose lock is free. A push to a
  //   client's own path waits for a client of that path.

  // How long a reloaded page waits for the previous page load to release its lock.
  const RELOAD_TIMEOUT_MS = 1000;
  // How often a page looks at other slots while those have pushes. One must be free twice, as its tab may be reloading.
  const SEARCH_EVERY_MS = 1500;
  // How many positions of closed pages are kept, for tabs that the user opens again.
  const CLOSED_LIMIT = 16;

  /** @typedef {import("./storage/store.js").SavedPush} SavedPush */

  /** The slot of this page. */
  class Slot {
    /** @type {Promise<unknown>} A page may replace its client at once, and the second one must find the slot of the first. */
    static #taking = Promise.resolve();
    static #database = new Database();
    /** @type {Set<string>} The hints that the clients of this page use. Several clients of one name each have their own. */
    static #hints = new Set();
    shelf;
    draft;
    /** The topic of the client's path. */
    path;
    isLeft = false;
    /** @type {Store} */
    store;
    /** @type {SavedPush[]} What earlier pages have left. */
    pushes = [];
    #hint;
    #release = () => {};
    /** @type {Promise<(() => void) | null>} */
    #draftLock;
    #unlisten = () => {};
    #timer = undefined;
    /** @type {Set<string>} The other slots that were free at the last look. */
    #free = new Set();
    /** @type {{ user: () => string | undefined, adopt: (pushes: SavedPush[]) => void } | null} */
    #page = null;

    /**
     * @param {string} name
     * @param {string} path
     */
    constructor(name, path) {
      if (globalThis.localStorage === undefined) throw new TypeError("`persist` is for pages: there is no localStorage here");
      this.shelf = new Shelf(name, Slot.#database);
      this.draft = new Draft(this.shelf);
      this.#draftLock = lock(`exosphere ${name} ${this.draft.id}`, 0).catch(() => null);
      this.path = path;
      this.#hint = `exosphere.slot.${name}`;
      while (Slot.#hints.has(this.#hint)) this.#hint += "+";
      Slot.#hints.add(this.#hint);
    }

    /** @returns {Promise<boolean>} Chooses a slot, and reads it. False if the browser has no locks, or the page has left meanwhile. */
    take() {
      const taking = Slot.#taking.then(() => !this.isLeft && this.#open()).finally(() => this.isLeft && this.#release());
      Slot.#taking = taking.catch(() => {});
      return taking;
    }

    /**
     * Adopts the pushes of pages that close from now on.
     * @param {() => string | undefined} user Returns the key of this page's user.
     * @param {(pushes: SavedPush[]) => void} adopt
     */
    watch(user, adopt) {
      const isPush = (/** @type {StorageEvent} */ { key }) => key?.startsWith(`exosphere.push.${this.shelf.name} `);
      this.#releaseDraft();
      this.#page = { user, adopt };
      this.#unlisten = listen(globalThis, { storage: (/** @type {StorageEvent} */ event) => isPush(event) && this.search(), visibilitychange: () => this.search() });
      this.search();
    }

    /** Looks for the pushes of closed pages soon. */
    search() {
      if (this.#page === null) return;
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined;
        // Writes report a storage that fails.
        this.#searchNow().catch(() => {});
      }, SEARCH_EVERY_MS);
    }

    leave() {
      if (!this.isLeft) Slot.#hints.delete(this.#hint);
      this.isLeft = true;
      this.#page = null;
      clearTimeout(this.#timer);
      this.#unlisten();
      this.#release();
      this.#releaseDraft();
    }

    async #releaseDraft() {
      (await this.#draftLock)?.();
    }

    /** @returns {Promise<boolean>} */
    async #open() {
      const { shelf } = this;
      const had = recall(this.#hint);
      // A duplicated tab remembers the original tab's slot, but cannot lock it.
      const isReload = had !== null && (await this.#occupy(had, RELOAD_TIMEOUT_MS));
      const isAlone = !isReload && (await this.#tidy());
      const continues = isReload || (isAlone && shelf.withPosition().includes(shelf.latest) && (await this.#occupy(shelf.latest, RELOAD_TIMEOUT_MS)));
      if (!continues && !(await this.#occupy(randomEpoch(), 0))) return false;
      const { store } = this;
      remember(this.#hint, store.id);
      store.sign(store.state ?? {});
      const found = await store.load();
      this.pushes = found.filter((push) => this.#canSend(push));
      // The tab has gone on to another path. This slot's lock must not keep those pushes from their own clients.
      const others = found.filter((push) => !this.#canSend(push));
      if (others.length > 0) move(others, store, new Store(shelf, randomEpoch()));
      // The only page also takes the pushes of other users, so that it reports and removes them.
      const isTaken = (/** @type {SavedPush} */ push) => isAlone || mayBeOf(push.user, store.state?.user ?? shelf.user);
      const ids = (await shelf.withPushes()).filter((id) => id !== store.id && id !== this.draft.id);
      await Promise.all(ids.map((id) => this.#withFree(id, () => this.#adopt(id, isTaken, (pushes) => this.pushes.push(...pushes)))));
      this.pushes.sort(byTime);
      return true;
    }

    /** @type {(id: string, timeoutMs: number) => Promise<boolean>} Makes a slot this page's, if it is free. */
    async #occupy(id, timeoutMs) {
      const release = await lock(`exosphere ${this.shelf.name} ${id}`, timeoutMs);
      if (release === null) return false;
      this.#release = release;
      this.store = new Store(this.shelf, id);
      return true;
    }

    /** @returns {Promise<boolean>} Removes the oldest positions of closed pages. Returns whether no other page is open. */
    async #tidy() {
      const stores = this.shelf.withPosition().map((id) => new Store(this.shelf, id));
      const areFree = await Promise.all(stores.map(({ id }) => this.#withFree(id, () => {})));
      const closed = stores.filter((_, at) => areFree[at]).sort((one, other) => (other.state?.savedAt ?? 0) - (one.state?.savedAt ?? 0));
      for (const store of closed.slice(CLOSED_LIMIT)) store.removePosition();
      return closed.length === stores.length;
    }

    async #searchNow() {
      const wereFree = this.#free;
      const isTaken = (/** @type {SavedPush} */ push) => this.#page !== null && mayBeOf(push.user, this.#page.user());
      this.#free = new Set();
      for (const id of await this.shelf.withPushes()) {
        if (id === this.store.id) continue;
        const isFree = await this.#withFree(id, () => wereFree.has(id) && this.#adopt(id, isTaken, (pushes) => this.#page.adopt(pushes)));
        if (isFree) this.#free.add(id);
        if (!isFree || !wereFree.has(id)) this.search();
      }
    }

    /** @type {(id: string, work: () => unknown) => Promise<boolean>} Holds the lock of another slot during `work`. Returns false if its page is open. */
    async #withFree(id, work) {
      const release = await lock(`exosphere ${this.shelf.name} ${id}`, 0);
      if (release === null) return false;
      try {
        await work();
        return true;
      } finally {
        release();
      }
    }

    /**
     * Moves pushes of a closed page into this slot.
     * @param {string} id
     * @param {(push: SavedPush) => boolean} isTaken
     * @param {(pushes: SavedPush[]) => void} use
     */
    async #adopt(id, isTaken, use) {
      const other = new Store(this.shelf, id);
      const taken = (await other.load()).filter((push) => this.#canSend(push) && isTaken(push));
      if (taken.length === 0 || this.isLeft || this.store.isTakenOver) return;
      if (other.state !== undefined) other.sign(other.state);
      use(move(taken, other, this.store));
    }

    /** @type {(push: SavedPush) => boolean} Any client can push to a channel. */
    #canSend({ topic, path = this.path }) {
      return topic !== undefined || path === this.path;
    }
  }

  /** @type {(pushes: SavedPush[], from: Store, to: Store) => SavedPush[]} Returns the pushes with their new places. */
  function move(pushes, from, to) {
    const moved = pushes.map((push) => ({ ...push, order: to.keep(push) }));
    from.drop(pushes.map(({ order }) => order));
    return moved;
  }

  /** @type {(key: string) => string | null} Storage may be forbidden. Then the tab remembers nothing. */
  function recall(key) {
    try {
      return sessionStorage.getItem(key);
    } catch {
      return null;
    }
  }

  /** @type {(key: string, value: string) => void} */
  function remember(key, value) {
    try {
      sessionStorage.setItem(key, value);
    } catch {
      // Storage is forbidden.
    }
  }

  // Shared helpers: message encoding, random ids, events and time.

  // The longest frame that a node accepts, in bytes.
  const FRAME_LIMIT_BYTES = 1 << 20;
  // How much longer anything may take for each character that it carries. So a line of 4 KB a second is fast enough.
  const MS_PER_CHARACTER = 0.25;
  // How much a limit grows when it is first hit, how much at most, and how long that lasts.
  const FIRST_EXTRA_MS = 15_000;
  const LONGEST_EXTRA_MS = 480_000;
  const GROWN_FOR_MS = 600_000;
  // A transfer that lasts longer than this holds up what is behind it. The line counts as busy for a while after its last piece.
  const BACKLOG_MS = 500;
  const BUSY_MS = 5000;

  /** A time limit that grows each time that it is hit, so that what is only slow succeeds in the end. */
  class Limit {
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

    /** Notes that the limit was not hit because of a slow line. */
    reset() {
      this.#extra = 0;
    }
  }

  /**
   * Notices that the line is busy with a long frame, or with a backlog of messages. What waits behind those is not late.
   * Lively topics on a fast line do not count, because a mark follows their messages soon.
   */
  class Progress {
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

  function bodyOf(message) {
    if (message instanceof ArrayBuffer) return { binary: toBase64(new Uint8Array(message)) };
    if (ArrayBuffer.isView(message)) {
      return { binary: toBase64(new Uint8Array(message.buffer, message.byteOffset, message.byteLength)) };
    }
    const json = JSON.stringify(message);
    if (json === undefined) throw new TypeError("a message is text, bytes, or JSON");
    // A node takes the value null for a missing field.
    return { message: json === "null" ? json : message };
  }

  /**
   * Returns a message as the bytes that a handler receives.
   * @param {import("../exosphere.js").Outgoing} message
   * @returns {{ isText: boolean, bytes: Uint8Array }}
   */
  function bytesOf(message) {
    if (message instanceof ArrayBuffer) return { isText: false, bytes: new Uint8Array(message) };
    if (ArrayBuffer.isView(message)) return { isText: false, bytes: new Uint8Array(message.buffer, message.byteOffset, message.byteLength) };
    const said = bodyOf(message).message;
    const text = typeof said === "string" ? said : JSON.stringify(said);
    return { isText: true, bytes: new TextEncoder().encode(text) };
  }

  function isTooLong(text) {
    return text.length > FRAME_LIMIT_BYTES || new TextEncoder().encode(text).length > FRAME_LIMIT_BYTES;
  }

  function readMessage({ message, binary }) {
    return binary === undefined ? message : fromBase64(binary);
  }

  function toBase64(bytes) {
    let text = "";
    for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
    return btoa(text);
  }

  function fromBase64(text) {
    return Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
  }

  /** 64 random bits that identify one load of a page. */
  function randomEpoch() {
    // They are no secret, so a runtime without `crypto` will do.
    const empty = new Uint8Array(8);
    const bytes = globalThis.crypto?.getRandomValues?.(empty) ?? empty.map(() => Math.random() * 256);
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }

  function listen(target, listeners) {
    const pairs = Object.entries(listeners);
    for (const [name, listener] of pairs) target.addEventListener?.(name, listener);
    return () => pairs.forEach(([name, listener]) => target.removeEventListener?.(name, listener));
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
  function within(value, ms, what, timers = []) {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new TimeoutError(`${what} took longer than ${ms} ms`)), ms);
      timers.push(timer);
      Promise.resolve(value).then(resolve, reject).then(() => clearTimeout(timer));
    });
  }

  function now() {
    return performance.now();
  }

  /** @type {(text: any) => any} Returns what a text says as JSON, or else the text itself. */
  function parsed(text) {
    try {
      return typeof text === "string" ? JSON.parse(text) : text;
    } catch {
      return text;
    }
  }

  // The acknowledged protocol for a page that uses atmosphere.js.
  //
  // That library's connections cannot carry it: they do not say which answers have arrived, ignore close codes, and give up
  // after a while. So a `Client` makes the connections, and calls the callbacks of the request.

  // Our transports for each of atmosphere.js. All others become long polls.
  const LIKE = { websocket: ["websocket"], sse: ["sse", "long-polling"], streaming: ["sse", "long-polling"], none: [] };

  /** @type {WeakMap<object, Set<() => void>>} The functions that close the plugged clients of each atmosphere.js. */
  const closers = new WeakMap();

  /** @type {typeof import("../exosphere.js").plug} */
  function plug(/** @type {any} */ atmosphere, /** @type {any} */ request, options = {}) {
    const { handlers = {}, ...rest } = options;
    const legacy = atmosphere.util !== undefined;
    const own = legacy ? request : handlers;
    const nameOf = (/** @type {string} */ event) => (legacy ? `on${event[0].toUpperCase()}${event.slice(1)}` : event);
    const call = (/** @type {string} */ event, /** @type {any[]} */ ...args) => own[nameOf(event)]?.(...args);
    const onMessage = (/** @type {any} */ responseBody) => call("message", { status: 200, state: "messageReceived", transport: client.transport, request, responseBody });
    const postman = new Postman({ ...rest, onMessage: options.onMessage ?? onMessage });
    const { transport = legacy ? "long-polling" : "websocket", fallbackTransport = legacy ? "streaming" : "none" } = request;
    const transports = [...new Set([transport, fallbackTransport].flatMap((name) => LIKE[name] ?? "long-polling"))];
    const parameters = () => {
      const headers = { ...(request.authToken && { "X-Atmosphere-Auth": request.authToken }), ...request.headers };
      return Object.fromEntries(Object.entries(headers).map(([name, value]) => [name, typeof value === "function" ? value() : value]));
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
      else if (state === "unauthorized") call("error", legacy ? { ...response, status: 401, reasonPhrase: why?.message } : why);
      else if (state === "closed") {
        open.delete(close);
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
    const client = new Client(request.url, { transports, parameters, persist, discover, credentials, onHeaders }, postman);
    const close = async () => {
      isClosed = true;
      return client.close();
    };
    const open = closedWithAll(atmosphere, legacy ? "unsubscribe" : "closeAll").add(close);

    return {
      push: (message) => postman.push(message),
      ask: (message, how) => postman.ask(message, how),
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

  // The compiler compares this constant with `exosphere.d.ts`. It would not check an assignment to `page`.
  /** @type {typeof import("../exosphere.js").default} */
  const api = Object.freeze({ connect, plug, version: VERSION, ConnectionError, Refusal, TimeoutError });
  /** @type {any} */
  const page = globalThis;
  page.exosphere = api;
})();
