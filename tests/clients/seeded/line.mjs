// The network between a browser and the cluster, with its proxies: `WebSocket` and `fetch` in virtual time.

const LATENCY_MS = 10;

/** What can be wrong with a line. */
export const FAULTS = ["down", "dead", "forbidden", "busy", "no upgrades", "silent upgrades", "short sockets", "slow", "bad gateway", "redirect", "portal"];
const BUSY_S = 20;
/** What a proxy answers to each request, by the fault. */
const ANSWERS = {
  forbidden: [403, {}],
  busy: [429, { "Retry-After": String(BUSY_S) }],
  "bad gateway": [502, {}],
  redirect: [302, { Location: "http://sign-in/" }],
  portal: [200, { "Content-Type": "text/html" }],
  "no route": [404, { "X-Atmosphere-error": "no route" }],
  refusing: [403, { "X-Atmosphere-error": "members only" }],
  starting: [503, { "X-Atmosphere-error": "this node starts", "Retry-After": "1" }],
};

/** @type {(says: Record<string, any>) => string} Returns a token that says what these parameters would. */
export function tokenOf(says) {
  return `secret&${new URLSearchParams(says)}`;
}

/** @type {(text: string) => boolean} Returns true if a text contains such a token, plain or in base64. */
export function hasToken(text) {
  return text.includes("secret") || text.includes(btoa("secret"));
}

export class Line {
  /** @type {"read" | "overlooked"} What the nodes make of tokens. */
  tokens = "read";
  /** One of `FAULTS`, or null. */
  fault = null;
  /** The fault of single hosts, which may also be "no cookies", "stranger", "one frozen" or "every other frozen". */
  hosts = {};
  /** The cluster at a host that is a "stranger". */
  stranger = null;
  /** Whether WebSockets to a host wait longer with each one that has failed there, as in Firefox. */
  delaysSockets = false;
  slowBytesPerMs = 6;
  latencyMs = LATENCY_MS;
  /** How much later the answer to a POST ends. */
  postMs = 0;
  /** How long a new connection takes before it carries anything. */
  dialMs = 0;
  /** How many bytes have passed in each direction, and which hosts were dialed. */
  sent = { up: 0, down: 0, hosts: new Set() };
  #clock;
  #cluster;
  #pipes = new Set();
  #count = 0;
  #frozenAt = [];
  #socketFailures = {};

  constructor(clock, cluster) {
    this.#clock = clock;
    this.#cluster = cluster;
  }

  /** Sets the fault. A dead line swallows what its connections carry, for good. */
  set(fault) {
    this.fault = fault;
    if (fault === null || fault === "slow") return;
    for (const pipe of [...this.#pipes]) pipe.cut(fault === "dead");
  }

  /** Sets the fault of one host, and ends its connections. */
  setHost(host, fault) {
    this.hosts[host] = fault;
    for (const pipe of [...this.#pipes]) if (pipe.host === host) pipe.cut(fault === "dead");
  }

  /** Lets all connections die without an event, as after a change of the network. New ones work. */
  killConnections() {
    for (const pipe of [...this.#pipes]) pipe.cut(true);
  }

  /** Lets all connections bring nothing more, while they still carry what the pages send. */
  deafen() {
    for (const pipe of this.#pipes) pipe.isHeard = false;
  }

  /** Returns the `WebSocket` and the `fetch` of a page, and functions that drop and cut its connections. */
  connect(page) {
    const own = new Set();
    const pipe = (host, onCut) => {
      const made = this.#pipe(host, onCut, own, page.run ?? ((act) => act()));
      own.add(made);
      return made;
    };
    return {
      WebSocket: this.#socketClass(page, pipe),
      fetch: (url, init) => this.#fetch(page, pipe, new URL(url), init),
      drop: () => own.forEach((made) => made.abandon()),
      cut: () => own.forEach((made) => made.cut(false)),
    };
  }

  /** Returns one connection. Both of its directions keep their order. */
  #pipe(host, onCut, own, run) {
    const kind = this.hosts[host];
    const fault = (["no cookies", "stranger", "one frozen", "every other frozen"].includes(kind) ? null : kind) ?? this.fault;
    this.sent.hosts.add(host);
    let isDead = fault === "dead" || (kind === "one frozen" && this.#goesToFrozen()) || (kind === "every other frozen" && this.#count++ % 2 === 0);
    const direction = (isUp) => {
      let free = this.#clock.now + this.dialMs;
      return (act, bytes = 0) => {
        free = Math.max(free, this.#clock.now) + (this.fault === "slow" ? bytes / this.slowBytesPerMs : 0);
        const arrive = () => !isDead && (isUp || pipe.isHeard) && ((this.sent[isUp ? "up" : "down"] += bytes), act());
        this.#clock.after(free + this.latencyMs - this.#clock.now, isUp ? arrive : () => run(arrive));
      };
    };
    const done = () => (this.#pipes.delete(pipe), own.delete(pipe));
    const pipe = {
      host,
      fault,
      cluster: kind === "stranger" ? this.stranger : this.#cluster,
      isHeard: true,
      hasCookies: this.hosts[host] !== "no cookies",
      up: direction(true),
      down: direction(false),
      done,
      /** What the node does when it learns that the connection is gone. */
      onGone: () => {},
      abandon: () => {
        done();
        pipe.isHeard = false;
        this.#clock.after(this.latencyMs + 1, () => !isDead && ((isDead = true), pipe.onGone()));
      },
      cut: (isSilent, code) => {
        if (!done()) return;
        isDead = true;
        this.#clock.after(isSilent ? 75_000 : LATENCY_MS, () => pipe.onGone());
        if (!isSilent) run(() => onCut(code));
      },
    };
    this.#pipes.add(pipe);
    return pipe;
  }

  /** As nginx with fast failover, a balancer gives its frozen node every third request, and one in 5 s once the first has timed out. */
  #goesToFrozen() {
    const { now } = this.#clock;
    const isAvoided = now > this.#frozenAt[0] + 12_000 && now < this.#frozenAt.at(-1) + 5000;
    if (isAvoided || this.#count++ % 3 > 0) return false;
    this.#frozenAt.push(now);
    return true;
  }

  /** @type {(query: URLSearchParams, token?: string) => URLSearchParams} Adds what a token says to a query. */
  #signIn(query, token) {
    return token === undefined || this.tokens === "overlooked" ? query : new URLSearchParams(`${query}&${token}`);
  }

  #socketClass(page, makePipe) {
    const [line, clock, failures] = [this, this.#clock, this.#socketFailures];
    return class {
      static OPEN = 1;
      readyState = 0;
      onopen = null;
      onmessage = null;
      onclose = null;
      #pipe;
      #heardAt = clock.now;
      #node;
      #token;

      constructor(url, protocols = []) {
        this.#token = protocols[1] && Buffer.from(protocols[1].split(".")[2], "base64url").toString();
        const { host, searchParams: query } = new URL(url);
        const { count = 0, at = 0 } = failures[host] ?? {};
        const delay = line.delaysSockets && count > 0 ? at + Math.min(60_000, 200 * 1.5 ** count) - clock.now : 0;
        page.onAttempt("websocket", query, host);
        if (delay > 0) clock.after(delay, () => this.readyState === 0 && this.#open(host, query));
        else this.#open(host, query);
      }

      #open(host, query) {
        const pipe = (this.#pipe = makePipe(host, (code = 1006) => this.#end(code, "")));
        const cookie = pipe.hasCookies ? page.cookie() : undefined;
        const refuse = () => pipe.down(() => this.#end(1006, ""));
        if (["down", "no upgrades", ...Object.keys(ANSWERS)].includes(pipe.fault)) refuse();
        else if (line.fault !== "silent upgrades") {
          if (line.fault === "short sockets") clock.after(200, () => pipe.cut(false, clock.now % 2 < 1 ? 1006 : 1000));
          pipe.up(() => {
            const signedIn = line.#signIn(query, this.#token);
            this.#node = pipe.cluster.upgrade(signedIn, cookie, {
              open: () => pipe.down(() => ((this.readyState = 1), delete failures[host], this.#ping(), this.onopen?.())),
              frame: (data) => pipe.down(() => (page.onFrames(data, host), this.onmessage?.({ data })), data.length),
              close: (code, reason) => pipe.down(() => this.#end(code, reason)),
              refuse,
            });
            pipe.onGone = () => this.#node.close();
          });
        }
      }

      send(text) {
        const pipe = this.#pipe;
        let left = text.length;
        const second = line.fault === "slow" ? line.slowBytesPerMs * 1000 : Infinity;
        for (; left > second; left -= second) pipe.up(() => ((this.#heardAt = clock.now), pipe.down(() => this.onmessage?.({ data: "X" }))), second);
        pipe.up(() => ((this.#heardAt = clock.now), this.#node.send(text)), left);
      }

      /** A node gives up a client that is silent, also if its pings are behind a download. */
      #ping() {
        if (this.readyState !== 1) return;
        if (clock.now - this.#heardAt > 60_000) this.#pipe.cut(false);
        this.#pipe.down(() => (this.#heardAt = clock.now));
        clock.after(25_000, () => this.#ping());
      }

      close(code) {
        if (this.readyState === 1) this.#pipe.up(() => this.#node.close(code));
        this.readyState = 3;
        this.#pipe?.abandon();
      }

      #end(code, reason) {
        const { host } = this.#pipe;
        if (code === 1006) failures[host] = { count: (failures[host]?.count ?? 0) + 1, at: clock.now };
        this.readyState = 3;
        this.#pipe.done();
        this.onclose?.({ code, reason });
      }
    };
  }

  #fetch(page, makePipe, { host, searchParams: query }, init = {}) {
    const { method = "GET", body = "", signal } = init;
    const signedIn = this.#signIn(query, init.headers?.Authorization.replace("Bearer ", ""));
    return new Promise((resolve, reject) => {
      if (signal?.aborted) return reject(new Error("aborted"));
      const stream = new Body();
      const fail = (why) => (reject(new TypeError(why)), stream.put(new TypeError(why)));
      const pipe = makePipe(host, () => fail("the network has failed"));
      const abort = () => (pipe.abandon(), fail("aborted"));
      signal?.addEventListener("abort", abort);
      const client = {
        head: (status, headers) => pipe.down(() => {
          page.onStatus(status, headers["Retry-After"], host);
          resolve({ ok: status < 300, status, statusText: "", headers: new Headers(headers), body: stream, text: () => stream.text(), json: async () => JSON.parse(await stream.text()) });
        }),
        chunk: (text) => {
          for (const piece of text.match(/[^]{1,16384}/g) ?? []) pipe.down(() => (page.onFrames(piece, host), stream.put(piece)), piece.length);
        },
        end: () => pipe.down(() => (pipe.done(), signal?.removeEventListener("abort", abort), stream.put(null))),
      };
      const { end } = client;
      if (method === "POST" && this.postMs > 0) client.end = () => this.#clock.after(this.postMs, end);
      const cookie = pipe.hasCookies ? page.cookie() : undefined;
      page.onAttempt(method === "GET" ? query.get("X-Atmosphere-Transport") : "post", query, host);
      const [status, headers] = ANSWERS[pipe.fault] ?? [];
      if (pipe.fault === "down") pipe.down(() => pipe.cut(false));
      else if (status !== undefined) (client.head(status, headers), client.chunk(status === 200 ? "<p>\nSign in\n" : ""), client.end());
      else pipe.up(() => (pipe.onGone = pipe.cluster.request({ method, query: signedIn, cookie, body }, client)), body.length);
      return undefined;
    });
  }
}

/** The body of a response. It is given texts, and then null or an error. */
class Body {
  #pieces = [];
  #wake = () => {};

  put(piece) {
    this.#pieces.push(piece);
    this.#wake();
  }

  getReader() {
    return { read: async () => this.#next().then((piece) => ({ done: piece === null, value: piece === null ? undefined : Buffer.from(piece) })) };
  }

  async text() {
    let text = "";
    for (let piece; (piece = await this.#next()) !== null;) text += piece;
    return text;
  }

  async #next() {
    while (this.#pieces.length === 0) await new Promise((resolve) => (this.#wake = () => resolve(null)));
    if (this.#pieces[0] instanceof Error) throw this.#pieces[0];
    return this.#pieces.shift();
  }
}
