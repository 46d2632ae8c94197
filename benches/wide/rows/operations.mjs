// What a deployment adds: a disk, TLS, PostgreSQL, many sessions, and their operators. The figure is the servers' time.

import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { chownSync, existsSync, globSync, readFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { setDefaultCACertificates } from "node:tls";
import { many, request, subscribe } from "../scene.mjs";
import { BYTES, ROOM, script, through, timeRoom, TUNED } from "./doors.mjs";
import { TABLE } from "./states.mjs";

/**
 * @typedef {import("../scene.mjs").Scene} Scene
 * @typedef {import("../run.mjs").Measure} Measure
 * @typedef {import("../run.mjs").Row} Row
 * @typedef {(scene: Scene) => Promise<object>} Setup Returns the options of a site.
 */

/** @type {Setup} */
const plain = async () => ({});
/** @type {Setup} */
const store = async (scene) => ({ store: scene.folder() });

/** @type {Setup} */
async function tls(scene) {
  const folder = scene.folder();
  const certificate = join(folder, "certificate.pem");
  const key = join(folder, "key.pem");
  const kind = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=wide -addext subjectAltName=IP:127.0.0.1";
  execFileSync("openssl", [...kind.split(" "), "-out", certificate, "-keyout", key], { stdio: "ignore" });
  setDefaultCACertificates([readFileSync(certificate, "utf8")]);
  return { tls: [certificate, key] };
}

/** @type {Setup} Starts PostgreSQL, whose time counts with the node's. */
async function postgres(scene) {
  const folders = [...process.env.PATH.split(":"), ...globSync("/usr/lib/postgresql/*/bin")];
  const programs = folders.findLast((folder) => existsSync(join(folder, "initdb")));
  if (programs === undefined) throw new Error("PostgreSQL is not installed");
  const folder = scene.folder();
  // PostgreSQL refuses to run as root.
  const id = (/** @type {string} */ which) => Number(execFileSync("id", [which, "postgres"]));
  const user = process.getuid() === 0 ? { uid: id("-u"), gid: id("-g") } : { uid: process.getuid(), gid: process.getgid() };
  chownSync(folder, user.uid, user.gid);
  const options = { ...user, cwd: folder, stdio: /** @type {const} */ ("ignore") };
  execFileSync(join(programs, "initdb"), ["-D", "data", "-A", "trust", "-U", "postgres", "--no-sync"], options);
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const port = String(/** @type {import("node:net").AddressInfo} */ (probe.address()).port);
  await once(probe.close(), "close");
  const server = spawn(join(programs, "postgres"), ["-D", "data", "-h", "127.0.0.1", "-p", port, "-k", folder, "-F"], options);
  await scene.adopt(server, "SIGQUIT");
  await scene.until(() => spawnSync(join(programs, "pg_isready"), ["-h", folder, "-p", port]).status === 0);
  scene.servers.push(server.pid);
  return { database: `postgres://postgres@127.0.0.1:${port}/postgres` };
}

/** @type {(setup: Setup) => Measure} */
const callWith = (setup) => async (scene, bytes) => timeRoom(scene, [await scene.site(await setup(scene))], script(), { bytes });

/** @type {(scene: Scene, site: import("../scene.mjs").Site) => Promise<void>} Connects, subscribes, and closes. */
async function visit(scene, site) {
  const page = scene.page(site);
  await subscribe(page, ROOM);
  page.close();
}

/** @type {(setup: Setup) => Measure} So many pages visit at once. */
const visitsWith = (setup) => async (scene, pages) => {
  const site = await scene.site(await setup(scene));
  return scene.repeat(() => many(pages, () => visit(scene, site)), { per: pages });
};

/** @type {(setup: Setup) => Measure} */
const transactionWith = (setup) => async (scene, bytes) => {
  const table = await subscribe(scene.page(await scene.site(await setup(scene))), TABLE);
  let number = 0;
  return scene.repeat(() => table.call("set", { number: number++, text: "x".repeat(bytes) }));
};

/** @type {Measure} */
async function database(scene, bytes) {
  const sites = [await scene.site(await postgres(scene))];
  const time = async (/** @type {string} */ handler) => (await timeRoom(scene, sites, script({}, handler, `/database/${handler}`), { bytes })).node;
  return { plain: await time("plain"), once: await time("once") };
}

/** @type {(name: string, measure: Measure, part?: string) => import("../run.mjs").Baseline} */
const floor = (name, measure, part) => ({ kind: "floor", name, measure, part });
const plainCall = through(script());

/** @type {Row[]} */
export const deployment = [
  { name: "call with a disk store", ...BYTES, measure: callWith(store), against: floor("in memory", plainCall) },
  { name: "transaction with a disk store", ...BYTES, measure: transactionWith(store), against: floor("in memory", transactionWith(plain)) },
  { name: "call over TLS", ...BYTES, measure: callWith(tls), against: floor("without TLS", plainCall) },
  { name: "visit over TLS", sizes: [5, 50], unit: "at once", work: 1, measure: visitsWith(tls), against: floor("without TLS", visitsWith(plain)) },
  { name: "call with PostgreSQL's `Tx`", ...BYTES, measure: database, part: "once", against: floor("a plain transaction and `emit`", database, "plain") },
];

const LISTS = {
  "`/metrics`": "/metrics",
  "console: cluster": "/api/v1/cluster",
  "console: sessions": "/api/v1/sessions?limit=50",
  "console: topics": "/api/v1/topics?limit=50",
  "console: users": "/api/v1/users?limit=50",
  "console: `sessions?topic=`, one hit": "/api/v1/sessions?topic=%2Froom%2Fcrowd-7",
};

/** @type {Measure} Times requests to a node that has so many sessions, each with its own user and topic. */
async function besideCrowd(scene, sessions) {
  const site = await scene.site();
  await scene.rust(site, Array.from({ length: sessions }, (_, number) => `/room/crowd-${number}`));
  /** @type {Record<string, number>} */
  const costs = {};
  for (const [name, path] of Object.entries(LISTS)) costs[name] = (await scene.repeat(() => request(site.console + path), { warmUpMs: 0 })).node;
  costs.call = (await timeRoom(scene, [site], script(), { bytes: 120 })).node;

  const each = async (/** @type {() => Promise<unknown[]>} */ work) => (await scene.once(async () => (await work()).length)).node;
  const pages = [];
  const channels = [];
  const inTurn = (/** @type {(index: number) => unknown} */ step) => Array.fromAsync({ length: 50 }, (_, index) => step(index));
  costs.connect = await each(() => inTurn(() => new Promise((resolve) => {
    pages.push(scene.page(site, { onState: (/** @type {string} */ state) => state === "connected" && resolve(null) }));
  })));
  costs.subscribe = await each(() => inTurn(async (index) => channels.push(await subscribe(pages[index], `/room/pair-${index >> 1}`))));
  // A page leaves a topic up to a second after `unsubscribe`. The crowd's own cost in that time does not count.
  channels.push(...(await many(2000, (index) => subscribe(pages[index % 50], `/room/more-${index}`))));
  const ownCost = await each(() => sleep(1100, channels));
  costs.unsubscribe = (await each(() => sleep(1100, channels.map((channel) => channel.unsubscribe())))) - ownCost;
  costs.close = await each(async () => sleep(100, await inTurn((index) => pages[index].close())));
  return costs;
}

/** @type {(nodes: number) => Measure} The cost of one second. */
const idle = (nodes) => async (scene, sessions) => {
  const sites = await scene.cluster(nodes);
  await scene.rust(sites[0], Array.from({ length: sessions }, (_, number) => `/room/${number}`));
  await sleep(1000);
  return scene.once(() => sleep(2000, 2));
};

const SESSIONS = { sizes: [500, 5000], unit: "sessions", work: /** @type {const} */ (1), measure: besideCrowd, against: TUNED };

/** @type {Row[]} */
export const operators = [
  ...["connect", "subscribe", "unsubscribe", "close", "call"].map((part) => ({ name: `${part}, beside a crowd`, ...SESSIONS, part })),
  ...Object.keys(LISTS).map((part) => ({ name: part, ...SESSIONS, part })),
  { name: "a second of three idle nodes", ...SESSIONS, sizes: [50, 500], work: 10, measure: idle(3), against: floor("a lone node", idle(1)) },
];
