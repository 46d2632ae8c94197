// What a client does. Both clients pass each row on each transport. The head of `run.mjs` says how to run one row.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { sleep, within } from "../support/clients.mjs";
import { CALLS } from "./calls.mjs";
import { allPages, carried, commit, movesOn, outcome, passesOnce, REQUESTS, startWithPublicUrl, staysAway, TEXTS } from "./checks.mjs";
import { HANG, Line } from "./line.mjs";
import { MAPS, MAPS_ON_LINES } from "./maps.mjs";
import { unique } from "./scene.mjs";

/** @typedef {import("./scene.mjs").Scene} Scene */
/** @typedef {Record<string, (scene: Scene, client: Scene["client"]) => Promise<unknown>>} Rows */

const MIB = 1 << 20;
/** The frame around a push counts towards its limit. */
const LARGEST_PUSH = MIB - 100;
/** Longer than the script stays in a topic that nobody holds. */
const LINGER_MS = 1500;
/** After how much silence a client gives its connection up. */
const SILENCE_MS = { script: 65_000, rust: 10_000 };

/** Returns a row for each case. */
const each = (cases, rows) => Object.assign({}, ...cases.map(rows));
const noise = (length) => randomBytes(length).toString("base64url").slice(0, length);

/** The rows that a client need not pass. */
export const EXEMPT = [
  { row: /^a post /, client: /websocket/, why: "a WebSocket carries the pushes itself" },
  { row: /^a channel's page /, client: /script/, why: "it asks over its connection" },
  { row: /without spinning/, client: /script/, why: "nothing polls a promise" },
  { row: /follows a drain/, client: /script/, why: "`discover: false` also holds in a drain" },
  { row: /ignores the target of a drain/, client: /rust/, why: "`without_discovery` is documented to follow it" },
  { row: /its poll hangs/, client: /websocket|sse/, why: "it has no polls" },
  { row: /with json/, client: /rust/, why: "the application parses each message itself" },
];

/** What a request meets on its way. */
const OBSTACLES = {
  "an expired token": (scene) => scene.expireToken(),
  "a dead node": (_scene, line) => line.down(),
  "a proxy's 502": () => "502 Bad Gateway",
  "a redirect": (_scene, _line, path) => `307 Temporary Redirect\r\nLocation: ${path}`,
};

/** What delays a channel. `pushAll` makes pushes meanwhile, of which the first goes to `room`. */
const DELAYS = {
  "after renew": (scene, _room, pushAll) => Promise.all([scene.client.renew(), pushAll()]),

  async "while a read-only channel becomes writable"(scene, room, pushAll) {
    scene.allow(room, "write");
    await Promise.all([scene.client.renew(), pushAll()]);
  },

  async "while a guard fails"(scene, room, pushAll) {
    scene.allow(room, "unknown");
    await Promise.all([scene.client.renew(), pushAll(), sleep(500).then(() => scene.allow(room, "write"))]);
  },

  async "after a time offline"(scene, _room, pushAll) {
    await scene.offline();
    const pushed = pushAll();
    await scene.client.facts(); // The client has all calls.
    scene.online();
    await pushed;
  },
};

/**
 * Rows that begin and end with a connected client, which has a line to each of two nodes. They also run in sequences.
 * @type {Rows}
 */
export const STEPS = {
  ...CALLS,
  ...MAPS,

  async "pushes come back once and in order, through a cut"(scene, client) {
    const channel = await client.subscribe(await scene.room());
    const pushes = TEXTS.map((text) => outcome(channel.push(text)));
    await pushes[0];
    await scene.offline();
    scene.online();
    assert.deepEqual(await Promise.all(pushes), TEXTS.map(() => "done"));
    await scene.sees(channel.heard, TEXTS.map((text) => `${scene.user}: ${text}`));
  },

  ...each(Object.entries(DELAYS), ([when, delay]) => ({
    async [`the handlers get pushes in their order, and changes in theirs, ${when}`](scene, client) {
      const room = await scene.room();
      if (when.includes("read-only")) scene.allow(room, "read");
      const other = await client.subscribe(await scene.room());
      const channel = await client.subscribe(room);
      const list = await client.follow(scene.list());
      const calls = [channel.push, other.push, list.change, client.push];
      // More than a client sends at once.
      const texts = Array.from({ length: 60 }, () => unique("call "));
      await delay(scene, room, () => Promise.all(texts.map((text, at) => calls[at % calls.length](text))));
      await scene.sees(() => scene.handled().filter((text) => texts.includes(text)).length, texts.length);
      const changes = texts.filter((_, at) => calls[at % calls.length] === list.change);
      const pushes = texts.filter((text) => !changes.includes(text));
      for (const sent of [pushes, changes]) assert.deepEqual(scene.handled().filter((text) => sent.includes(text)), sent);
    },
  })),

  async "a channel and a state catch up after a time offline"(scene, client) {
    const room = await scene.room();
    const channel = await client.subscribe(room);
    const topic = scene.list("a");
    const list = await client.follow(topic);
    await scene.offline();
    await scene.shows({ isConnected: false });
    await scene.publish(room, "one", "two");
    await commit(scene, topic, ["a", "b"]);
    scene.online();
    await scene.sees(channel.heard, ["one", "two"]);
    await scene.sees(list.items, ["a", "b"]);
    await scene.shows({ isConnected: true });
  },

  // Rights and users.

  async "renew brings a new right to write"(scene, client) {
    const room = await scene.room();
    scene.allow(room, "read");
    const channel = await client.subscribe(room);
    await assert.rejects(channel.push("early"), /only read/);
    scene.allow(room, "write");
    await client.renew();
    await scene.echoes(channel);
  },

  async "a state and a channel that begin right after renew are the next user's"(scene, client) {
    const room = await scene.room();
    const topic = scene.list("a");
    scene.signIn();
    const [, list, channel] = await Promise.all([client.renew(), client.follow(topic), client.subscribe(room)]);
    await commit(scene, topic, ["a", "b"]);
    await scene.sees(list.items, ["a", "b"]);
    await list.change("c");
    await scene.echoes(channel);
  },

  async "the client knows its next user once renew returns"(scene, client) {
    const before = await client.facts();
    scene.signIn();
    await client.renew();
    const after = await client.facts();
    assert.ok(after.isConnected && after.user !== before.user && after.session !== before.session, JSON.stringify(after));
    await scene.reports("user");
  },

  async "nothing of one user is sent or shown for the next"(scene, client) {
    const channel = await client.subscribe(await scene.room(), 5);
    const inbox = await client.subscribe("@me", 5);
    await scene.offline();
    await scene.post(`/tell/${scene.user}`, "for the first");
    const pushed = outcome(channel.push("by the first"));
    scene.signIn();
    await scene.post(`/tell/${scene.user}`, "for the next");
    await client.renew();
    scene.online();
    assert.match(await pushed, /another user/);
    await channel.push("by the next");
    await scene.sees(channel.heard, [`${scene.user}: by the next`]);
    await scene.sees(inbox.heard, ["for the next"]);
    await inbox.end();
  },

  // A signs in, the second user pushes offline, and the third one connects. A small letter is A with a new token.
  ...each(["AAA", "Aaa", "AAB", "ABA"], (users) => ({
    async [`offline: renew, push, online, renew, as the users ${users}`](scene, client) {
      const { user, token } = scene;
      const signIn = { A: () => scene.signIn(user, token), a: () => scene.signIn(user), B: () => scene.signIn() };
      await client.renew();
      await scene.offline();
      signIn[users[1]]();
      await client.renew();
      const pushed = outcome(client.push("meanwhile"));
      await scene.shows({ isConnected: false });
      signIn[users[2]]();
      const renewed = client.renew();
      await client.facts(); // The client has begun to renew.
      scene.online();
      await renewed;
      assert.match(await pushed, users.includes("B") ? /another user/ : /^done$/);
      await scene.echoes(client);
    },
  })),

  async "a push that waits behind a 401 is not sent for the next user"(scene, client) {
    scene.refuseToken(401);
    const renewed = client.renew();
    const pushed = outcome(client.push("by the first"));
    await renewed;
    await scene.reports("error", /401/);
    scene.signIn();
    await Promise.all([client.renew(), scene.echoes(client)]);
    assert.match(await pushed, /another user/);
  },

  async "forget drops the user's pushes and state without a connection"(scene, client) {
    const list = await client.follow(scene.list("private"));
    await scene.offline();
    const pushed = outcome(client.push("unsent"));
    scene.signIn();
    await client.forget();
    assert.notEqual(await pushed, "done");
    await scene.sees(list.items, null);
    scene.online();
    await client.renew();
    await scene.shows({ isConnected: true });
    await scene.echoes(client);
  },

  async "a removed user's state is cleared"(scene, client) {
    const topic = scene.list("private");
    const lists = [await client.follow(topic), await client.follow(topic)];
    scene.allow(topic, "none");
    await scene.post(`/remove${topic}`, scene.user);
    for (const list of lists) await scene.sees(list.items, null);
    for (const list of lists) await list.end();
  },

  async "a refused page of history is not asked for again and again"(scene, client) {
    const room = await scene.room("old");
    const channel = await client.subscribe(room);
    scene.allow(room, "none");
    await assert.rejects(channel.history(5), /members only/);
    assert.ok(scene.requests("history").length <= 2, `${scene.requests("history").length} requests`);
    await channel.end();
  },

  async "a stale token is renewed for a subscription and for a push"(scene, client) {
    scene.expireToken();
    const channel = await client.subscribe(await scene.room());
    scene.expireToken();
    await scene.echoes(channel);
    assert.deepEqual(scene.reported("error"), []);
  },

  async "a client reports a 401, and keeps its session for the next token"(scene, client) {
    const { session } = await client.facts();
    await scene.offline();
    scene.refuseToken(401);
    scene.online();
    await scene.reports("error", /401|unauthorized/);
    scene.signIn(scene.user);
    await client.renew();
    await scene.echoes(client);
    await scene.shows({ session });
  },

  async "a change is taken back after its timeout"(scene, client) {
    const list = await client.follow(scene.list("a"));
    await scene.offline();
    assert.notEqual(await outcome(list.change("b", 100)), "done");
    await scene.sees(list.items, ["a"]);
    scene.online();
    await scene.echoes(client);
  },

  // Several holders of one topic.

  ...each(["follow", "subscribe"], (ended) => ({
    async [`ending a ${ended} leaves each other holder of its topic alone`](scene, client) {
      await Promise.all(["follow", "subscribe"].flatMap((kept) => [0, 1].map(async (endedAt) => {
        const topic = scene.list("a");
        const holders = [];
        for (const at of [0, 1]) holders.push(await client[at === endedAt ? ended : kept](topic));
        await holders[endedAt].end();
        await holders[endedAt].end();
        await sleep(LINGER_MS);
        const change = await commit(scene, topic, ["a", "b"]);
        const other = holders[1 - endedAt];
        await (kept === "follow" ? scene.sees(other.items, ["a", "b"]) : scene.sees(other.heard, [change]));
        await other.end();
      })));
    },
  })),

  async "all holders of a topic get its changes, and it can be held again at once"(scene, client) {
    const topic = scene.list();
    const [one, other, channel] = await Promise.all([client.follow(topic), client.follow(topic), client.subscribe(topic)]);
    await one.change("a");
    for (const list of [one, other]) await scene.sees(list.items, ["a"]);
    await scene.sees(() => channel.heard().length, 1);
    const [, , , again] = await Promise.all([one.end(), other.end(), channel.end(), client.follow(topic)]);
    await commit(scene, topic, ["a", "b"]);
    await scene.sees(again.items, ["a", "b"]);
  },

  // Requests, and bad messages.

  ...each(REQUESTS, ({ name, kind, prepare }) => each(Object.entries(OBSTACLES), ([obstacle, act]) => ({
    async [`${name} gets past ${obstacle}`](scene, client) {
      const request = await prepare(scene, client);
      scene.interceptNext(kind, (line, path) => act(scene, line, path));
      await request();
      assert.ok(scene.requests(kind).length >= 2, "the request has met the obstacle");
    },
  }))),

  async "renew for the same user fails no open call"(scene, client) {
    const requests = [];
    for (const { prepare } of REQUESTS) requests.push(await prepare(scene, client));
    const list = await client.follow(scene.list());
    await scene.offline();
    const calls = Promise.all([...requests.map((request) => request()), list.change("a")]);
    await sleep(0); // The script sends its requests.
    scene.online();
    await Promise.all([calls, client.renew()]);
  },

  async "a push that is too long or refused blocks no other"(scene, client) {
    const channel = await client.subscribe(await scene.room());
    const [long] = await Promise.all(["x".repeat(MIB + 1), "rude", "polite"].map((text) => outcome(channel.push(text))));
    assert.match(long, /long|large/i);
    await scene.reports("error", /mind your language/);
    await scene.sees(channel.heard, [`${scene.user}: polite`]);
  },

  async "a message that is no change blocks no state"(scene, client) {
    const topic = scene.list("a");
    const list = await client.follow(topic);
    await scene.publish(topic, "{no JSON", "null", '{"version":"two"}');
    await commit(scene, topic, ["a", "b"]);
    await scene.sees(list.items, ["a", "b"]);
  },
};

/**
 * Rows that start the client themselves.
 * @type {Rows}
 */
export const STARTS = {
  ...each([401, 403], (status) => ({
    async [`a client learns of a ${status} at its start`](scene) {
      scene.refuseToken(status);
      scene.open();
      await scene.reports("error", new RegExp(`^(?!no node can be reached).*${status}`));
    },
  })),

  async "a client learns that its path has no route"(scene) {
    scene.path = "/nowhere";
    scene.open();
    await scene.reports("error", /404/);
  },

  async "a client learns that no node can be reached"(scene) {
    for (const line of scene.lines) line.down();
    scene.open();
    await scene.sees(() => scene.events.some(({ text }) => /ConnectionError|no node can be reached/.test(text)), true);
  },

  async "a client learns that a proxy has no node"(scene) {
    scene.intercept("connect", () => "502 Bad Gateway");
    scene.open();
    await scene.sees(() => scene.events.some(({ text }) => /\b502\b/.test(text)), true);
  },

  async "a client waits as Retry-After says"(scene) {
    const client = await scene.connect([scene.lines[0]]);
    scene.signIn(scene.user);
    scene.refuseToken(429);
    await client.renew();
    // The script asks why its WebSocket was refused, which is no further attempt.
    const isAttempt = ({ head }) => head.includes(scene.token) && /upgrade:/i.test(head) === (scene.transport === "websocket");
    const attempts = () => scene.requests("connect").filter(isAttempt);
    await scene.sees(() => attempts().length >= 3, true);
    assert.ok(attempts()[2].at - attempts()[1].at >= 990);
  },

  async "each message comes once, on a page or live, while more are published"(scene) {
    await scene.publish(scene.path, ...TEXTS.slice(0, 10));
    const publishing = scene.publish(scene.path, ...TEXTS.slice(10));
    scene.open();
    const older = await allPages(scene.client);
    await publishing;
    await scene.sees(() => [...older, ...scene.client.heard()], TEXTS);
  },

  async "requests wait for a connection that takes some seconds"(scene) {
    const client = await scene.connect();
    const requests = [];
    for (const { prepare } of REQUESTS) requests.push(await prepare(scene, client));
    await scene.offline();
    await Promise.all([...requests.map((request) => request()), sleep(4000).then(() => scene.online())]);
  },

  async "a task waits for a state and for events without spinning"(scene) {
    const client = await scene.connect();
    for (const line of scene.lines) line.bytesPerSecond = 16_000;
    await client.follow(scene.list(noise(32_000)));
    const { wakes } = /** @type {any} */ (await client.facts());
    assert.ok(wakes < 1000, `the task has woken ${wakes} times`);
  },

  async "with json, a text that is no JSON hides no other message"(scene) {
    const texts = ["1", "2", "{no JSON", "3", "4"];
    await scene.publish(scene.path, ...texts);
    const client = await scene.connect(scene.lines, { json: true });
    assert.deepEqual(await allPages(client), [1, 2, 3, 4]);
    assert.deepEqual(await allPages(await client.subscribe(await scene.room(...texts))), [1, 2, 3, 4]);
    await scene.sees((await client.subscribe(await scene.room(...texts), 5)).heard, [1, 2, 3, 4]);
    await scene.publish(scene.path, ...texts);
    await scene.sees(client.heard, [1, 2, 3, 4]);
    await scene.reports("error", /JSON/);
  },

  ...each(REQUESTS, ({ name, kind, prepare }) => ({
    async [`${name} takes no credential to another origin`](scene) {
      const request = await prepare(scene, await scene.connect());
      const stranger = await Line.to(scene.lines[0].target);
      scene.interceptNext(kind, () => `307 Temporary Redirect\r\nLocation: ${stranger.url}${scene.path}`);
      stranger.intercept = () => "502 Bad Gateway";
      await outcome(request());
      const { session } = await scene.client.facts();
      assert.deepEqual(stranger.requests.filter(({ head }) => head.includes(scene.token) || head.includes(session)), []);
    },
  })),
};

/**
 * Rows that start their own nodes. The client is given one URL.
 * @type {Rows}
 */
export const CLUSTERS = {
  async "a client goes on within 3 s of a kill, also at a node that was started later"(scene) {
    const first = await scene.cluster.start();
    const second = await scene.cluster.start();
    await scene.connect([first]);
    await scene.shows({ node: first.id, nodes: 2 });
    await movesOn(scene, first.kill, second, 3000);
    await scene.shows({ nodes: 1 });
    const third = await scene.cluster.start();
    await scene.shows({ nodes: 2 });
    await movesOn(scene, second.kill, third, 3000);
  },

  async "a client learns public URLs, and no other address"(scene) {
    const first = await scene.cluster.start();
    const { node: second, line } = await startWithPublicUrl(scene);
    await scene.connect([first]);
    await scene.shows({ nodes: 2 });
    assert.deepEqual(line.requests, [], "the client's own URL comes first");
    await movesOn(scene, first.kill, second, 3000);
    assert.notDeepEqual(line.requests, []);
    assert.ok(!line.downloaded.includes(`127.0.0.1:${second.port}`));
  },

  async "a learned URL that refuses the client costs neither session nor push"(scene) {
    const first = await scene.cluster.start();
    await startWithPublicUrl(scene);
    const client = await scene.connect([first]);
    await scene.shows({ nodes: 2 });
    await scene.echoes(client);
    const { session } = await client.facts();
    const statuses = [401, 403, 404];
    scene.intercept("connect", () => statuses.length > 0 && `${statuses.shift()} No\r\nX-Atmosphere-error: not here`);
    await first.kill();
    await scene.echoes(client);
    await scene.shows({ session });
  },

  async "all requests follow a client that a drain has sent elsewhere"(scene) {
    const first = await scene.cluster.start();
    const { node: second } = await startWithPublicUrl(scene);
    await scene.connect([first]);
    await movesOn(scene, first.drain, second, 30_000);
  },

  async "a client without discovery follows a drain"(scene) {
    const first = await scene.cluster.start();
    const { node: second } = await startWithPublicUrl(scene);
    await scene.connect([first], { discover: false });
    await movesOn(scene, first.drain, second, 30_000);
  },

  async "a client without discovery ignores the target of a drain"(scene) {
    const first = await scene.cluster.start();
    const second = await startWithPublicUrl(scene);
    await scene.connect([first, second.node], { discover: false });
    await movesOn(scene, first.drain, second.node, 30_000);
    assert.deepEqual(second.line.requests, []);
  },

  async "a client goes on within 5 s of a kill, although its other URLs are silent"(scene) {
    const first = await scene.cluster.start();
    const { node: second } = await startWithPublicUrl(scene);
    const silent = [await scene.line(second.port), await scene.line(second.port), await scene.line(second.port)];
    for (const line of silent) line.isDead = true;
    await scene.connect([first, ...silent]);
    await scene.shows({ node: first.id, nodes: 2 });
    await movesOn(scene, first.kill, second, 5000);
  },

  async "a client without discovery keeps to its own URL"(scene) {
    const first = await scene.cluster.start();
    await scene.cluster.start();
    await scene.connect([first], { discover: false });
    await staysAway(scene, first);
  },

  async "a client behind a proxy learns no node's own address"(scene) {
    const nodes = [await scene.cluster.start(), await scene.cluster.start()];
    const proxy = await scene.line(nodes[0].port);
    await scene.connect([proxy]);
    await scene.shows({ nodes: 2 });
    await staysAway(scene, nodes[0]);
    for (const { port } of nodes) assert.ok(!proxy.downloaded.includes(`127.0.0.1:${port}`));
  },
};

/**
 * Rows that mostly wait for a slow or dead line. They begin as the steps do, and all run side by side, the longest first.
 * @type {Rows}
 */
export const LINES = {
  ...MAPS_ON_LINES,

  "a state of 2 MiB passes a slow line once": (scene, client) => passesOnce(scene, "down", 2 * MIB, async () => {
    const item = noise(2 * MIB);
    await scene.sees((await client.follow(scene.list(item))).items, [item]);
  }),

  "the largest message passes a slow line once": (scene, client) => passesOnce(scene, "down", MIB, async () => {
    const texts = [noise(MIB), "small"];
    await scene.publish(scene.path, ...texts);
    await scene.sees(client.heard, texts);
  }),

  "a push does not disturb the largest message on a slow line": (scene, client) => passesOnce(scene, "down", MIB, async () => {
    await scene.publish(scene.path, noise(MIB));
    await scene.sees(() => carried(scene, "down") > 20_000, true);
    await scene.echoes(client);
  }),

  "a subscription waits behind the largest message on a slow line": (scene, client) => passesOnce(scene, "down", MIB, async () => {
    await scene.publish(scene.path, noise(MIB));
    await scene.sees(() => carried(scene, "down") > 20_000, true);
    await scene.echoes(await client.subscribe(await scene.room()));
  }),

  "the largest push passes a slow line once": (scene, client) => passesOnce(scene, "up", MIB, async () => {
    await Promise.all([client.push(noise(LARGEST_PUSH)), client.push("small")]);
    await scene.sees(client.heard, [`${scene.user}: ${LARGEST_PUSH} bytes`, `${scene.user}: small`]);
  }),

  "a long page of history passes a slow line once": (scene, client) => passesOnce(scene, "down", 500_000, async () => {
    const text = noise(500_000);
    const channel = await client.subscribe(await scene.room(text));
    assert.ok((await channel.history(1)).texts[0] === text);
  }),

  ...each(["while idle", "within a message"], (when) => ({
    async [`a line that dies ${when} is noticed in time`](scene, client) {
      await scene.echoes(client);
      const { node } = await client.facts();
      const line = scene.lines[scene.cluster.nodes.findIndex(({ id }) => id === node)];
      const texts = when === "while idle" ? [] : [noise(200_000)];
      line.bytesPerSecond = 16_000;
      await scene.publish(scene.path, ...texts);
      await scene.sees(() => line.bytes.down > 20_000 * texts.length, true);
      line.isDead = true;
      await within(SILENCE_MS[scene.kind] + 5000, "the client notices", scene.reports("interrupted"));
      await scene.publish(scene.path, "later");
      await scene.sees(() => client.heard().slice(1), [...texts, "later"]);
    },
  })),

  async "a client that pushes into a dead line notices that within 10 s"(scene, client) {
    await scene.echoes(client);
    const { node } = await client.facts();
    scene.lines[scene.cluster.nodes.findIndex(({ id }) => id === node)].isDead = true;
    const echoed = scene.echoes(client);
    await Promise.all([within(11_000, "the client notices", scene.reports("interrupted")), echoed]);
  },

  async "a client whose posts are answered notices within 10 s that its poll hangs, each time"(scene, client) {
    for (let time = 0; time < 3; time += 1) {
      await scene.echoes(client);
      const hung = new Promise((resolve) => scene.interceptNext("poll", () => {
        resolve(undefined);
        return HANG;
      }));
      await Promise.all([hung, scene.publish(scene.path, "ends the poll before")]);
      await within(12_000, "the client notices, and connects again", scene.echoes(client));
    }
  },

  ...each(REQUESTS.filter(({ kind }) => kind !== "post"), ({ name, kind, prepare }) => ({
    async [`${name} gets past a node that freezes`](scene, client) {
      const request = await prepare(scene, client);
      scene.interceptNext(kind, (line) => void (line.isDead = true));
      await request();
    },
  })),
};
