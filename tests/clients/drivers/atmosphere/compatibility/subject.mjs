// The client under test in a scenario of the table, and its room with a publisher and an observer.

import { bare, brief, check, fresh, subscribe, until } from "../../../support/clients.mjs";
import { Door } from "./door.mjs";

// How long a client may take until it has everything. Long polls on a busy machine are slow.
const TIMEOUT_MS = 90_000;

/** Thrown if a scenario does not apply to a cell. The message gives the reason. */
export class NotApplicable extends Error {}

let rooms = 0;

/**
 * A room with two helper connections on the second node: `publisher` publishes, and `told` receives the handler's
 * events. A client without a tracking id gets a new session at each reconnection, and might receive older messages that
 * are still in flight from another node. For such a client, both helpers use the client's own node.
 */
export class Room {
  urls;
  name;
  path;
  publisher;
  told;

  static async open(cell, scenario) {
    const room = new Room();
    room.urls = cell.urls;
    room.name = `${cell.name.replace(/[^a-z0-9.]+/g, "-")}-${scenario}-${process.pid}-${++rooms}`;
    room.path = `/chat/${room.name}`;
    const url = cell.urls[cell.hasId ? 1 : 0];
    // Connect the publisher first, so that `told` gets no event about it.
    room.publisher = await bare(`${url}${room.path}`);
    room.told = await bare(`${url}/told/${room.name}`);
    return room;
  }

  /** The messages that were published in the room so far. */
  get published() {
    return this.publisher.received;
  }

  publish(...texts) {
    for (const text of texts) this.publisher.push(text);
  }

  /** Publishes texts, and waits until they are in the topic. */
  async publishes(...texts) {
    const before = this.published.length;
    this.publish(...texts);
    await until(() => this.published.length >= before + texts.length, 20_000, "the room has what was published");
  }

  /** Returns how many of the handler's events begin with `what`. */
  heard(what) {
    return this.told.received.filter((text) => text.startsWith(what)).length;
  }

  async hears(what, count = 1) {
    await until(() => this.heard(what) >= count, 20_000, () => `"${what}" is told ${count} times; told: ${this.told.received}`);
  }

  close() {
    this.publisher.close();
    this.told.close();
  }
}

/** The client under test, which connects through a `Door` proxy. */
export class Subject {
  cell;
  room;
  door;
  client;
  received = [];
  events = [];
  /** Called synchronously when the client reports an event. */
  notices = () => {};

  static async open(cell, scenario, more = {}, prepare = (_door) => {}) {
    const subject = new Subject();
    subject.cell = cell;
    subject.room = await Room.open(cell, scenario);
    subject.door = await Door.to(cell.urls[0]);
    prepare(subject.door);
    const options = {
      transport: cell.transport,
      fallbackTransport: cell.transport,
      trackMessageLength: cell.framing,
      enableProtocol: cell.protocol,
      contentType: "text/plain",
      webSocketBinaryType: "arraybuffer",
      maxReconnectOnClose: 50,
      ...more,
    };
    const on = {
      message: (text) => subject.received.push(text),
      event: (name, detail) => {
        subject.events.push(detail ? `${name} ${detail}` : name);
        subject.notices();
      },
    };
    const page = cell.isLegacy ? fresh(cell.generation) : undefined;
    subject.client = await subscribe(cell.generation, subject.door.url(subject.room.path), on, options, page);
    if (cell.polls && cell.hasId) await subject.door.answers(2);
    await subject.room.hears("ready");
    return subject;
  }

  push(text) {
    return this.client.push(text);
  }

  count(event) {
    return this.events.filter((name) => name.split(" ")[0] === event).length;
  }

  /**
   * Waits until the client has received `texts` from index `from` on, and checks that it has nothing else. If the
   * client joins messages that arrive together, only the concatenation is compared.
   */
  async has(texts, from = 0) {
    const expected = texts.map((text) => this.cell.seen(text)).filter((text) => text !== null);
    const all = expected.join("");
    const got = () => this.received.slice(from);
    const enough = this.cell.glues ? () => got().join("").length >= all.length : () => got().length >= expected.length;
    // The time limit is for silence: on a busy machine, hundreds of polls take long.
    for (let had = 0; !enough(); had = got().length) {
      await until(() => got().length > had, TIMEOUT_MS, () => `the client has ${got().length} of ${expected.length} messages, at last ${brief(got().at(-1) ?? "")}; events ${this.events}`);
    }
    if (this.cell.glues) check(got().join("") === all, `received ${brief(got().join(""))} for ${brief(all)}`);
    else this.#same(got(), expected);
  }

  /**
   * Like `has`, after reconnections. Earlier messages may be repeated once for each reconnection, but none may be
   * skipped. Returns how many were repeated.
   */
  async hasAtLeast(texts, returns) {
    const expected = texts.map((text) => this.cell.seen(text));
    if (this.cell.glues) {
      const last = expected.at(-1);
      await until(() => this.received.join("").endsWith(last), TIMEOUT_MS, () => `the client has ${brief(last)}; it has ${brief(this.received.join(""))}`);
      return this.#again(this.#split(expected), expected, returns);
    }
    await until(() => this.received.at(-1) === expected.at(-1), TIMEOUT_MS, () => `the client has the last of ${expected.length} messages; it has ${brief(this.received.at(-1) ?? "")}; events ${this.events}`);
    return this.#again(this.received, expected, returns);
  }

  /** Splits joined messages into the `expected` texts, none of which is a prefix of another. */
  #split(expected) {
    let rest = this.received.join("");
    const parts = [];
    while (rest.length > 0) {
      const next = expected.find((text) => rest.startsWith(text));
      check(next !== undefined, `received what nobody published: ${brief(rest)}`);
      parts.push(next);
      rest = rest.slice(next.length);
    }
    return parts;
  }

  #again(received, expected, returns) {
    let [next, steps] = [0, 0];
    for (const text of received) {
      const place = expected.indexOf(text);
      check(place >= 0, `received what nobody published: ${brief(text)}`);
      check(place <= next, `received message ${place} where ${next} was next`);
      if (place < next) steps++;
      next = place + 1;
    }
    check(next === expected.length, `received ${next} of ${expected.length} messages`);
    check(steps <= returns, `received messages again ${steps} times, and came back ${returns} times`);
    return received.length - expected.length;
  }

  #same(received, expected) {
    const wrong = expected.findIndex((text, at) => received[at] !== text);
    check(wrong < 0, `message ${wrong} should be ${brief(expected[wrong] ?? "")} and is ${brief(received[wrong] ?? "")}`);
    check(received.length === expected.length, `after the last there is also ${brief(received[expected.length] ?? "")}`);
  }

  /** Publishes one more message, which must be all that the client has after `texts`. */
  async ends(texts, from = 0) {
    await this.room.publishes("the end");
    await this.has([...texts, "the end"], from);
  }

  /** Publishes `text`, and checks that the client has received only that, possibly with `glued` in front of it. */
  async follows(text, glued) {
    await this.room.publishes(text);
    await until(() => this.received.join("").endsWith(text), TIMEOUT_MS, () => `the client has ${brief(text)}; it has ${brief(this.received.join(""))}`);
    const all = this.received.join("");
    check(all === text || all === `${glued}${text}`, `received ${brief(all)}`);
  }

  /** Checks that the client has reported no event except "open". */
  quiet() {
    const [first, ...more] = this.events;
    const rest = this.cell.opensTwice && more[0] === "open" ? more.slice(1) : more;
    check(first === "open" && rest.length === 0, `the events are ${this.events}`);
  }

  close() {
    // Some clients throw if they are closed while disconnected, which does not matter here.
    Promise.resolve()
      .then(() => this.client.close())
      .catch(() => {});
    this.room.close();
    this.door.close();
  }
}
