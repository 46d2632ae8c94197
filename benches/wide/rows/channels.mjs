// What a channel does besides a call: other kinds of event, history, large rooms and presence. The figure is the node's time.

import { many, subscribe, Tally, text } from "../scene.mjs";
import { BYTES, PEER_WARM_UP_MS, ROOM, script, SOCKET_IO, socketIo, startSocketIo, through, timeRoom, TUNED } from "./doors.mjs";

/** @typedef {import("../run.mjs").Measure} Measure */

/** @type {import("./doors.mjs").Door} */
async function ephemeral(scene, site, onSaid) {
  const room = await subscribe(scene.page(site), ROOM, onSaid);
  return (said) => room.callEphemeral("point", said);
}

/** @type {(handler: "notify" | "ask") => Measure} A page calls a handler that turns to another user. */
const toUser = (handler) => async (scene, bytes) => {
  const site = await scene.site();
  const heard = new Tally();
  const inbox = await subscribe(scene.page(site, { token: "ana" }), "@me", heard.add);
  inbox.answer("echo", (data) => (heard.add(), data));
  const room = await subscribe(scene.page(site), ROOM);
  const said = text(bytes);
  return scene.repeat(() => heard.expect(1, () => room.call(handler, ["ana", said])));
};

/** @type {Measure} */
async function history(scene, events) {
  const topic = "/history/1";
  const site = await scene.site();
  await site.run("emit", { topic, count: events, bytes: 120 });
  const subscribing = (/** @type {number} */ count) => scene.repeat(async () => {
    const page = scene.page(site);
    const heard = new Tally();
    const join = () => subscribe(page, topic, heard.add, count > 0 ? { history: count } : {});
    await (count > 0 ? heard.expect(count, join) : join());
    page.close();
  });
  const channel = await subscribe(scene.page(site), topic);
  const { start } = await channel.history({ limit: 1 });
  const paging = await scene.repeat(() => channel.history({ limit: 50, before: start }));
  return { page: paging.node, none: (await subscribing(0)).node, fifty: (await subscribing(50)).node };
}

/** @type {(door: import("./doors.mjs").Door) => Measure} */
const inRoomOf = (door) => async (scene, members) => timeRoom(scene, [await scene.site()], door, { bytes: 120, members });

/** @type {import("../run.mjs").Baseline} */
const SOCKET_IO_ROOM = {
  ...SOCKET_IO,
  measure: async (scene, members) => timeRoom(scene, [await startSocketIo(scene)], socketIo(), { bytes: 120, members, warmUpMs: PEER_WARM_UP_MS }),
};

/** @type {(topic: string) => Measure} A connected user joins, and all members learn of it. */
const presence = (topic) => async (scene, members) => {
  const site = await scene.site();
  const counts = [];
  const join = (page = scene.page(site)) => {
    const member = counts.push(0) - 1;
    return subscribe(page, topic, undefined, { onPresence: (/** @type {{ count: number }} */ { count }) => (counts[member] = count) });
  };
  const allKnow = () => scene.until(() => counts.every((count) => count === counts.length));
  await many(members, () => join());
  await allKnow();
  const late = await many(2, async () => {
    const page = scene.page(site);
    await subscribe(page, ROOM);
    return page;
  });
  return scene.once(async () => {
    for (const page of late) await join(page).then(allKnow);
    return late.length;
  });
};

const EVENTS = { sizes: [100, 700, 7000], unit: "events", work: /** @type {const} */ (1), measure: history, against: TUNED };
const MEMBERS = { sizes: [40, 400], unit: "members", work: /** @type {const} */ (10), against: SOCKET_IO_ROOM };

/** @type {import("../run.mjs").Row[]} */
export const channels = [
  { name: "ephemeral call and event", ...BYTES, sizes: [120, 3000, 30_000], measure: through(ephemeral), against: SOCKET_IO },
  { name: "call with an event to an inbox", ...BYTES, measure: toUser("notify"), against: SOCKET_IO },
  { name: "call that asks a device", ...BYTES, measure: toUser("ask"), against: TUNED },
  { name: "visit that subscribes to a history and asks for none", ...EVENTS, part: "none" },
  { name: "visit that subscribes with 50 events of a history", ...EVENTS, part: "fifty" },
  { name: "page of 50 events of a history", ...EVENTS, part: "page" },
  { name: "event in a large room, script", ...MEMBERS, measure: inRoomOf(script()) },
  { name: "event in a large room, socket.io-client", ...MEMBERS, measure: inRoomOf(socketIo()) },
  { name: "join with presence, counted", ...MEMBERS, measure: presence("/counted/1"), against: TUNED },
  { name: "join with presence, listed", ...MEMBERS, work: 100, measure: presence("/listed/1"), against: TUNED },
];
