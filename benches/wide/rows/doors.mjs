// One call through each door, with its event in a room of two. The figure is the servers' time.

import { once } from "node:events";
import { connect } from "node:http2";
import { fileURLToPath } from "node:url";
import { many, request, require, subscribe, Tally, text } from "../scene.mjs";

/**
 * @typedef {import("../scene.mjs").Scene} Scene
 * @typedef {import("../scene.mjs").Site} Site
 * @typedef {import("../run.mjs").Measure} Measure
 * @typedef {import("../run.mjs").Baseline} Baseline
 * @typedef {(scene: Scene, site: Site, onSaid: () => void) => Promise<(text: string) => unknown>} Door Joins the room, and returns how to call.
 */

export const ROOM = "/room/1";
export const BYTES = { sizes: [120, 50_000, 500_000], unit: "B", work: /** @type {const} */ (10) };

/** @type {(options?: object, handler?: string, topic?: string) => Door} */
export const script = (options = {}, handler = "say", topic = ROOM) => async (scene, site, onSaid) => {
  const room = await subscribe(scene.page(site, options), topic, onSaid);
  return (said) => room.call(handler, said);
};

/** @type {(handler?: string) => Door} */
export const socketIo = (handler = "say") => async (scene, site, onSaid) => {
  const socket = require("socket.io-client")(site.url + ROOM, { transports: ["websocket"], forceNew: true, reconnection: false });
  scene.defer(() => socket.close());
  await once(socket.on("said", onSaid), "connect");
  return async (said) => {
    const { error, message } = await socket.emitWithAck(handler, said);
    if (error !== undefined) throw new Error(message);
  };
};

/** @type {Door} Speaks gRPC over Node's HTTP/2, because two kinds of field are all that it needs of protobuf. */
async function grpc(scene, site, onSaid) {
  const session = connect(site.grpc, { settings: { initialWindowSize: 1 << 22 } }).on("error", () => {});
  scene.defer(() => session.destroy());
  await once(session, "connect");
  session.setLocalWindowSize(1 << 22);
  /** @type {(value: number) => number[]} */
  const varint = (value) => (value < 128 ? [value] : [(value & 127) | 128, ...varint(value >> 7)]);
  const field = (/** @type {number} */ number, /** @type {string} */ value) => [Buffer.from([(number << 3) | 2, ...varint(value.length)]), Buffer.from(value)];
  const call = (/** @type {string} */ method, /** @type {Buffer[]} */ fields) => {
    const frame = Buffer.concat([Buffer.alloc(5), ...fields]);
    frame.writeUInt32BE(frame.length - 5, 1);
    const headers = { ":method": "POST", ":path": `/org.atmosphere.grpc.AtmosphereService/${method}`, "content-type": "application/grpc", te: "trailers" };
    return session.request(headers).on("error", () => {}).end(frame);
  };
  const events = call("Subscribe", field(2, ROOM));
  const [acknowledgement] = await once(events, "data");
  const [id] = /[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}/.exec(acknowledgement.toString("latin1"));
  let unread = Buffer.alloc(0);
  events.on("data", (/** @type {Buffer} */ chunk) => {
    unread = Buffer.concat([unread, chunk]);
    while (unread.length >= 5 && unread.length >= 5 + unread.readUInt32BE(1)) {
      const end = 5 + unread.readUInt32BE(1);
      if (unread.subarray(0, end).includes('["said"')) onSaid();
      unread = unread.subarray(end);
    }
  });
  const isMessage = Buffer.from([8, 2]);
  return (said) => once(call("Send", [isMessage, ...field(2, ROOM), ...field(3, JSON.stringify(["say", said])), ...field(6, id)]).resume(), "end");
}

/** @type {(send: (site: Site, text: string) => unknown) => Door} A door that only sends. Pages hear its events. */
const sendingBy = (send) => async (scene, site, onSaid) => {
  await script()(scene, site, onSaid);
  return (said) => send(site, said);
};

/**
 * Times a call with its event. The members of the room are spread over the sites, and take turns.
 * @param {Scene} scene
 * @param {Site[]} sites
 * @param {Door} door
 * @param {{ bytes: number, members?: number, warmUpMs?: number }} options
 */
export async function timeRoom(scene, sites, door, { bytes, members = 2, warmUpMs }) {
  const heard = new Tally();
  const callers = await many(members, (member) => door(scene, sites[member % sites.length], heard.add));
  const said = text(bytes);
  let turn = 0;
  return scene.repeat(() => heard.expect(members, () => callers[turn++ % 2](said)), { warmUpMs });
}

/** @type {(scene: Scene) => Promise<Site>} */
export async function startSocketIo(scene) {
  const peer = await scene.talkTo(process.execPath, [fileURLToPath(new URL("../socketio-peer.mjs", import.meta.url))]);
  scene.servers.push(peer.pid);
  return peer;
}

/** Node.js needs this long to compile the peer's hot code. */
export const PEER_WARM_UP_MS = 1000;

/** @type {(door: Door, nodes?: number) => Measure} */
export const through = (door, nodes = 1) => async (scene, bytes) => timeRoom(scene, await scene.cluster(nodes), door, { bytes });

/** @type {(job: string, nodes: number) => Measure} */
export const byRust = (job, nodes) => async (scene, bytes) => {
  const sites = await scene.cluster(nodes);
  const rust = await scene.rust(sites[0], [ROOM]);
  await rust.run("join", { url: `${sites.at(-1).url.replace("http", "ws")}/live`, topics: [ROOM] });
  return scene.repeat(() => rust.run(job, { bytes }));
};

/** @type {(prepare: (scene: Scene, site: Site) => Promise<(text: string) => Promise<unknown>>, nodes?: number) => Measure} */
const echoing = (prepare, nodes = 1) => async (scene, bytes) => {
  const send = await prepare(scene, (await scene.cluster(nodes))[0]);
  const said = text(bytes);
  return scene.repeat(() => send(said));
};

/** @type {Baseline} */
export const TUNED = { kind: "tuned", name: "a small call", measure: through(script()), size: 120, part: "node" };
/** @type {Baseline} */
export const SOCKET_IO = {
  kind: "peer",
  name: "socket.io",
  measure: async (scene, bytes) => timeRoom(scene, [await startSocketIo(scene)], socketIo(), { bytes, warmUpMs: PEER_WARM_UP_MS }),
};
/** @type {Baseline} */
export const AXUM_ECHO = { kind: "peer", name: "axum route", measure: echoing(async (_, site) => (said) => request(`${site.axum}/echo`, ["echo", said])) };

const BY_REQUESTS = { against: SOCKET_IO, reason: "each message is a request that signs in, and the peer's is a frame" };
const GUARDED = { against: AXUM_ECHO, reason: "the route has no sign-in and no guard" };

/** @type {(nodes: number) => { name: string, measure: Measure, against: Baseline, reason?: string }[]} */
const doorsOf = (nodes) => [
  { name: "script, WebSocket", measure: through(script(), nodes), against: SOCKET_IO },
  { name: "script, SSE", measure: through(script({ transports: ["sse"] }), nodes), ...BY_REQUESTS },
  { name: "script, polls", measure: through(script({ transports: ["long-polling"] }), nodes), ...BY_REQUESTS },
  { name: "Rust client", measure: byRust("say", nodes), against: SOCKET_IO },
  { name: "socket.io-client", measure: through(socketIo(), nodes), against: SOCKET_IO },
  { name: "gRPC `Send`", measure: through(grpc, nodes), ...BY_REQUESTS },
  { name: "plain POST", measure: through(sendingBy((site, said) => request(site.url + ROOM, ["say", said])), nodes), ...BY_REQUESTS },
  {
    name: "backends' API",
    measure: through(sendingBy((site, data) => request(`${site.console}/api/v1/publish`, { topic: ROOM, event: "said", data })), nodes),
    ...BY_REQUESTS,
  },
  { name: "plain POST that echoes", measure: echoing(async (_, site) => (said) => request(site.url + ROOM, ["echo", said]), nodes), ...GUARDED },
  { name: "query that echoes, script", measure: echoing(queryOfPage, nodes), ...GUARDED },
  { name: "query that echoes, Rust client", measure: byRust("query", nodes), ...GUARDED },
];

/** @type {(scene: Scene, site: Site) => Promise<(text: string) => Promise<unknown>>} */
async function queryOfPage(scene, site) {
  const room = await subscribe(scene.page(site), ROOM);
  return (said) => room.query("query", said);
}

/** @type {import("../run.mjs").Row[]} */
export const doors = doorsOf(1).map((door) => ({ ...BYTES, ...door }));

/** @type {Baseline} */
const TUNED_OF_THREE = { ...TUNED, name: "a small call on three nodes", measure: through(script(), 3) };

/** @type {import("../run.mjs").Row[]} */
export const doorsOfThree = doorsOf(3).map(({ name, measure }) => ({ ...BYTES, name, measure, against: TUNED_OF_THREE }));
