// What a row works with: nodes of `tests/external/contract/site.rs`, the lines to them, a user and one client.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { isDeepStrictEqual } from "node:util";
import { sleep } from "../support/clients.mjs";
import { eventually, home, reservedPort, start } from "../support/processes.mjs";
import { Line } from "./line.mjs";

let names = 0;

/** Returns a name that no other row has. */
export const unique = (prefix) => `${prefix}${++names}`;

/** Writes a file that a node or a client may be reading. */
function write(name, text) {
  fs.writeFileSync(join(home, "next"), text);
  fs.renameSync(join(home, "next"), join(home, name));
}

const idOf = (topic) => topic.split("/").at(-1);

/** Returns the URLs in a node's hello. */
async function urlsOf({ url, port }) {
  const answer = await fetch(`${url}/room/0?X-Exosphere-Postman=1&X-Atmosphere-Transport=long-polling&X-Exosphere-Cluster=127.0.0.1:${port}`);
  return JSON.parse(/"urls":(\[.*?\])/.exec(await answer.text())?.[1] ?? "[]");
}

export class Cluster {
  /** The live nodes. */
  nodes = [];
  #name = unique("contract-");
  #program;

  constructor(program) {
    this.#program = program;
  }

  /** Starts a node, and waits until each node knows that all take clients. */
  async start(publicUrl = "") {
    const variables = { EXOSPHERE_CLUSTER: this.#name, EXOSPHERE_BIND: "127.0.0.1:0", EXOSPHERE_HTTP: `127.0.0.1:${await reservedPort()}`, EXOSPHERE_PUBLIC_URL: publicUrl };
    const child = start(this.#program, [], { variables });
    const [line] = await once(createInterface({ input: child.stdout }), "line");
    const [port, id] = line.split(" ");
    const url = `http://127.0.0.1:${port}`;
    const post = async (path, body) => {
      const answer = await fetch(url + path, { method: "POST", body });
      assert.equal(answer.status, 200, path);
      return answer.text();
    };
    const end = (signal) => {
      this.nodes = this.nodes.filter((other) => other !== node);
      child.kill(signal);
      return once(child, "exit");
    };
    const node = { id, url, port: Number(port), post, kill: () => end("SIGKILL"), drain: () => end("SIGTERM") };
    this.nodes.push(node);
    for (const each of this.nodes) await eventually("the nodes meet", async () => (await urlsOf(each)).length === this.nodes.length);
    return node;
  }
}

export class Scene {
  /** @type {ReturnType<typeof import("./script.mjs").openScript>} */
  client;
  /** @type {Line[]} */
  lines = [];
  /** @type {{ event: string, text: string }[]} What the client has reported during this row. */
  events = [];
  path = unique("/room/");
  user = "";
  token = "";
  /** Describes the latest wait, for the report of a row that hangs. */
  lastWait = () => "";
  #tokenFile = unique("token-");
  #isOver = false;
  #open;

  /** @param {Cluster} cluster */
  constructor(cluster, { kind, transport, open }) {
    this.cluster = cluster;
    this.kind = kind;
    this.transport = transport;
    this.#open = open;
    this.signIn();
  }

  /** Adds a line to a port. */
  async line(port) {
    const line = await Line.to(port);
    this.lines.push(line);
    return line;
  }

  /** @param {{ url: string }[]} places The lines or nodes whose URLs the client is given. */
  open(places = this.lines, options = {}) {
    const urls = places.map(({ url }) => url + this.path);
    const report = (event, text = "") => this.events.push({ event, text });
    this.client = this.#open({ urls, transport: this.transport, tokenFile: join(home, this.#tokenFile), ...options }, report);
  }

  /** @param {{ url: string }[]} places */
  async connect(places = this.lines, options = {}) {
    this.open(places, options);
    await this.reports("connected");
    return this.client;
  }

  close() {
    this.#isOver = true;
    this.client?.close();
  }

  /** Sets the token that the client gets when it next asks for one. */
  signIn(user = unique("user"), token = unique(`${user}.`)) {
    this.user = user;
    this.token = token;
    write(this.#tokenFile, this.token);
  }

  refuseToken(status) {
    write(`status-${this.token}`, String(status));
  }

  /** The nodes refuse the token, and a new one is ready. */
  expireToken() {
    const { token } = this;
    this.signIn(this.user);
    write(`status-${token}`, "401");
  }

  /** @type {(topic: string, rights: "write" | "read" | "none" | "unknown") => void} */
  allow(topic, rights) {
    write(`rights-${idOf(topic)}`, rights);
  }

  /** Returns a new topic with this history. */
  async room(...texts) {
    const topic = unique("/room/");
    await this.publish(topic, ...texts);
    return topic;
  }

  /** Returns a new topic with this state. */
  list(...items) {
    const topic = unique("/list/");
    this.store(topic, items);
    return topic;
  }

  store(topic, items) {
    write(`list-${idOf(topic)}`, items.map((item) => `${item}\n`).join(""));
  }

  /** Returns once a second node, if there is one, has the texts. */
  async publish(topic, ...texts) {
    for (const text of texts) await this.post(`/publish${topic}`, text);
  }

  post(path, body) {
    return this.cluster.nodes.at(-1).post(path, body);
  }

  async offline() {
    this.events = this.events.filter(({ event }) => event !== "interrupted");
    for (const line of this.lines) line.down();
    await this.reports("interrupted");
  }

  online() {
    for (const line of this.lines) line.up();
  }

  /** Lets `act` see each request of this kind on any line, and answer it. */
  intercept(kind, act) {
    for (const line of this.lines) line.intercept = (seen, path) => (seen === kind ? act(line, path) : undefined);
  }

  /** Does the same for the next such request only. */
  interceptNext(kind, act) {
    this.intercept(kind, (line, path) => {
      this.intercept(null);
      return act(line, path);
    });
  }

  requests(kind) {
    return this.lines.flatMap((line) => line.requests).filter((request) => request.kind === kind);
  }

  /** Returns the texts that the handlers have got from the current user, in their order. */
  handled() {
    return fs.readFileSync(join(home, `handled-${this.user}`), { encoding: "utf8", flag: "a+" }).split("\n");
  }

  reported(kind) {
    return this.events.filter(({ event }) => event === kind).map(({ text }) => text);
  }

  /** Waits until the client has reported such an event. */
  reports(kind, pattern = /(?:)/) {
    return this.sees(() => this.reported(kind).some((text) => pattern.test(text)), true, `the event ${kind} ${pattern}`);
  }

  /** Waits until `look` returns what is expected. */
  async sees(look, expected, what = String(look)) {
    for (let pause = 5; !this.#isOver; pause = Math.min(2 * pause, 100)) {
      const seen = await look();
      this.lastWait = () => `${what}: ${JSON.stringify(seen)?.slice(-300)}, expected ${JSON.stringify(expected).slice(-300)}`;
      if (isDeepStrictEqual(seen, expected)) return;
      await sleep(pause);
    }
    throw new Error("the row is over");
  }

  /** Waits until the client's getters have these values. */
  shows(expected) {
    const pick = (facts) => Object.fromEntries(Object.keys(expected).map((name) => [name, facts[name]]));
    return this.sees(() => this.client.facts().then(pick), expected, "the getters");
  }

  /** Checks that a push to the client or a channel comes back once, in the name of the current user. */
  async echoes(holder) {
    const text = unique("echo ");
    await holder.push(text);
    await this.sees(() => holder.heard().filter((heard) => heard.endsWith(text)), [`${this.user}: ${text}`]);
  }
}
