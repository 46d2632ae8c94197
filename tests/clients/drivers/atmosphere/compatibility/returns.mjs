// The scenarios of the table in which a connection is lost, refused, taken over or given up.

import { OfflineQueue } from "atmosphere.js/queue";

import { check, sleep, until, within, WebSocket } from "../../../support/clients.mjs";
import { NotApplicable, Subject } from "./subject.mjs";

const NO_ID = "without the protocol the client learns no id to come back with: what it missed is not its own";

const AWAY = ["away 1", "a|b", "3|x|y;", "|X;", "away 5"];
const MORE = ["more|1", "more 2"];

/** The client is cut off, and gets the missed messages when it reconnects. After a second cut it reconnects at once. */
export async function cut(cell) {
  const subject = await Subject.open(cell, "cut");
  try {
    await pollTwice(subject);
    await leave(subject);
    await subject.room.publishes(...AWAY);
    await comeBack(subject);
    if (!cell.hasId) return await withoutId(subject);
    await subject.has(AWAY);

    await leave(subject);
    await subject.room.publishes(...MORE);
    await comeBack(subject);
    const again = await subject.hasAtLeast([...AWAY, ...MORE], 1);
    await still(subject, 2);
    return again > 0 ? `${again} came again, as the client was cut off before it was certain that it had them` : "";
  } finally {
    subject.close();
  }
}

/** Like `cut`, with two missed messages, which arrive in one chunk if the transport has chunks. */
export async function pair(cell) {
  const subject = await Subject.open(cell, "pair");
  try {
    await pollTwice(subject);
    await leave(subject);
    await subject.room.publishes("a|b", "c");
    await comeBack(subject);
    if (!cell.hasId) return await withoutId(subject);
    await subject.has(["a|b", "c"]);
    await subject.ends(["a|b", "c"]);
    await still(subject, 1);
  } finally {
    subject.close();
  }
}

/** The client is cut off, reconnects to another node, and gets the missed messages. */
export async function move(cell) {
  if (!cell.hasId) throw new NotApplicable(NO_ID);
  const subject = await Subject.open(cell, "move");
  try {
    subject.door.target(cell.urls[1]);
    await leave(subject);
    await subject.room.publishes(...AWAY);
    await comeBack(subject);
    await subject.has(AWAY);
    await subject.ends(AWAY);
    await still(subject, 1);
  } finally {
    subject.close();
  }
}

/** The client is idle for longer than any timeout, is cut off, and resumes its session within 30 s. */
export async function idle(cell) {
  if (!cell.hasId) throw new NotApplicable(NO_ID);
  const subject = await Subject.open(cell, "idle");
  try {
    await sleep(90_000);
    subject.quiet();
    await leave(subject);
    await sleep(20_000);
    await subject.room.publishes(...AWAY);
    await comeBack(subject);
    await subject.has(AWAY);
    await subject.ends(AWAY);
    await still(subject, 1);
  } finally {
    subject.close();
  }
}

/** Gets a client without the protocol past its first poll, which only a message ends. 5.0.45 gives up if that poll is cut off. */
async function pollTwice(subject) {
  if (!subject.cell.polls || subject.cell.hasId) return;
  await subject.room.publishes("before");
  await subject.door.asks(2);
  await subject.has(["before"]);
  await subject.room.hears("ready", 2);
}

/**
 * Cuts all connections until the client notices, because it may be between two requests. Then holds back its requests
 * until `comeBack`, because some clients give up if they are cut off again.
 */
async function leave(subject) {
  const noticed = new Promise((resolve) => {
    subject.notices = () => {
      subject.door.hold();
      resolve(null);
    };
  });
  subject.door.cut();
  await within(15_000, "the client notices that it was cut off", noticed);
  subject.notices = () => {};
}

async function comeBack(subject) {
  await until(() => subject.door.held > 0, 15_000, () => `the client comes back; events ${subject.events}`);
  subject.door.release();
}

/** Checks that a client without a tracking id reconnects with a new session. Then marks the scenario as not applicable. */
async function withoutId(subject) {
  await subject.room.hears("ready", subject.cell.polls ? 3 : 2);
  const from = subject.received.length;
  await subject.ends([], from);
  throw new NotApplicable(NO_ID);
}

/** Checks that the client kept its tracking id and its session, and reported `returns` reconnections. */
async function still(subject, returns) {
  const { cell, door } = subject;
  check(new Set(door.named).size === 1, `the client was named ${door.named}`);
  check(door.asked.slice(1).every((id) => id === door.named[0]), `the client was named ${door.named[0]} and asked with ${door.asked}`);
  check(subject.room.heard("ready") === 1 && subject.room.heard("disconnect") === 0, `told: ${subject.room.told.received}`);
  check(subject.count("open") === 1, `the events are ${subject.events}`);
  await until(() => subject.count("reopen") === returns, 15_000, () => `the client says ${returns} times that it is open again; events ${subject.events}`);
  const rest = subject.events.filter((name) => !/^(open|reopen|reconnect|close|error)\b/.test(name));
  check(rest.length === 0, `the events are ${subject.events}`);
  check(cell.isLegacy === false || door.named.length === 1, `a second handshake: ${door.named}`);
}

/** If WebSockets are refused, the client uses its fallback transport. */
export async function fallback(cell) {
  if (cell.transport !== "websocket") throw new NotApplicable("only WebSockets are refused");
  for (const transport of ["sse", "streaming", "long-polling"]) {
    if (transport === "long-polling" && !cell.hasId) continue;
    // Without this option, 2.3.8 falls back twice: at the error, and then to no transport at the close that follows.
    const more = { fallbackTransport: transport, maxWebsocketErrorRetries: cell.generation === 2 ? 0 : 1 };
    const subject = await Subject.open(cell, `fallback-${transport}`, more, (door) => door.refuseUpgrades());
    try {
      subject.push("hello");
      await subject.has(["hello"]);
      await subject.ends(["hello"]);
      // Without the protocol, some clients report "open" more than once. 2.3.8 also repeats "transport-failure".
      check(!cell.protocol || subject.count("open") === 1, `the events are ${subject.events}`);
      check(subject.count("transport-failure") > 0, `the events are ${subject.events}`);
    } finally {
      subject.close();
    }
  }
}

/** When the user leaves the page, its session ends exactly once. */
export async function unload(cell) {
  if (!cell.isLegacy) throw new NotApplicable("5.0.45 does not say that it goes: its session ends 2 min later");
  if (!cell.protocol) throw new NotApplicable("without the protocol the client does not say that it goes");
  const subject = await Subject.open(cell, "unload");
  try {
    subject.client.close();
    await subject.room.hears("disconnect");
    // Any further event of the session would arrive before this message.
    await subject.room.publishes("the end");
    const told = subject.room.told.received.filter((text) => text.startsWith("disconnect"));
    check(told.join() === `disconnect ${subject.door.named[0]} Client`, `told: ${subject.room.told.received}`);
    check(subject.received.length === 0, `received ${subject.received}`);
  } finally {
    subject.close();
  }
}

/** Of two connections with the same tracking id, the newer one gets the messages. */
export async function newest(cell) {
  if (!cell.hasId) throw new NotApplicable("without the protocol the client learns no id that another could have");
  if (cell.polls) throw new NotApplicable("of two that poll with one id, each is the newest in turn");
  const subject = await Subject.open(cell, "newest", { reconnect: false });
  try {
    const { door, room } = subject;
    const query = `X-Atmosphere-tracking-id=${door.named[0]}&X-Atmosphere-Framework=3.1.3-javascript&X-Atmosphere-Transport=websocket&X-atmo-protocol=true`;
    const received = [];
    let newer;
    const connect = () => {
      newer = new WebSocket(`${cell.urls[1]}${room.path}?${query}`.replace(/^http/, "ws"));
      newer.on("message", (data) => received.push(data.toString()));
      // A node that has just stood still takes the request for an old one, and asks the client to connect again.
      newer.on("close", (code, reason) => code === 1001 && /connect again/.test(reason) && connect());
    };
    connect();
    await within(15_000, "the newer client opens", new Promise((resolve) => newer.on("open", resolve)));
    await until(() => subject.events.length > 1, 15_000, () => `the older client ends; events ${subject.events}`);
    await room.publishes("the end");
    await until(() => received.includes("the end"), 15_000, () => `the newer client has the message; it has ${received}`);
    check(subject.received.length === 0, `the older client received ${subject.received}`);
    check(room.heard("disconnect") === 0 && room.heard("ready") === 1, `told: ${room.told.received}`);
    newer.close();
  } finally {
    subject.close();
  }
}

/** Messages that the application pushes while the client is cut off are sent after the reconnection. */
export async function offline(cell) {
  if (cell.isLegacy) throw new NotApplicable("5.0.45 only has a queue for that");
  if (cell.polls && !cell.hasId) throw new NotApplicable("without the protocol the client can say nothing before its first poll is answered");
  const queue = new OfflineQueue({ drainOnReconnect: true });
  const subject = await Subject.open(cell, "offline", { offlineQueue: queue });
  try {
    await leave(subject);
    const said = ["said 1", "said|2", "said 3"];
    said.forEach((text) => subject.push(text));
    check(queue.size === 3, `the queue has ${queue.size}`);
    await comeBack(subject);
    const { room } = subject;
    await until(() => room.published.length >= 3, 15_000, () => `the room has what was said; it has ${room.published}`);
    const isOrdered = cell.transport === "websocket";
    const came = isOrdered ? room.published : [...room.published].sort();
    check(came.join() === (isOrdered ? said : [...said].sort()).join(), `the room has ${room.published}`);
    return isOrdered ? "" : "in any order: each is a request of its own";
  } finally {
    subject.close();
  }
}
