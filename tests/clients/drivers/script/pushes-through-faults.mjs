// Pages of exosphere.js on each transport push once a second in a busy room, behind nginx with round robin. Each fault
// hits a new cluster of three nodes. PROGRAM is a build of `tests/external/push_site.rs`.
//
// Once the live nodes are linked again, each push must be acknowledged and handled within 5 s, while the traffic goes on.
// No page may lose its session or a message. Pushes run once and in order, except for one that a killed or frozen node
// had begun. The driver prints the longest waits of each transport.

import { resolve } from "node:path";
import { check, readArguments, run, sleep, TIMEOUT, until, within } from "../../support/clients.mjs";
import { eventually, roundRobin } from "../../support/processes.mjs";
import { Page, Site } from "../../support/push-site.mjs";
import { Entrance, Links } from "../../support/relays.mjs";

const { alone, named } = readArguments("drivers/script/pushes-through-faults.mjs PROGRAM [--rounds 1] [--fault kill|link|freeze]", 1);
const rounds = Number(named.rounds ?? 1);

const NODES = 3;
/** The node that fails, and the one that publishes to the room. The link between these two breaks. */
const VICTIM = 0;
const TALKER = 1;
/** Polls change their node all the time, so a fault catches only some of them in a move. */
const PAGES = { websocket: 12, sse: 6, "long-polling": 12 };
const SOON_MS = 5000;
const FREEZE_MS = 8000;
/** How long the link stays broken after the nodes have noticed. */
const BROKEN_MS = 2000;
/** How long the traffic goes on once the nodes are linked. A quiet room would hide a page that is stuck. */
const TRAFFIC_MS = SOON_MS + 3000;

/**
 * @typedef {{ site: Site, links: Links, entrances: Entrance[] }} Stage
 * @typedef {{ fault: string, faultAt: number, linkedAt: number }} Times
 */

/** @type {Record<string, (stage: Stage, pages: Page[]) => Promise<void>>} Each returns once the live nodes are linked. */
const FAULTS = {
  async kill({ site, links, entrances }) {
    site.nodes[VICTIM].child.kill("SIGKILL");
    links.remove(VICTIM);
    entrances[VICTIM].close();
  },

  async link({ site, links }) {
    links.broken = [VICTIM, TALKER];
    await eventually("the nodes notice the broken link", async () => !(await site.isLinked()));
    await sleep(BROKEN_MS);
    links.broken = [];
    await site.untilLinked();
  },

  async freeze({ site, entrances }, pages) {
    site.nodes[VICTIM].child.kill("SIGSTOP");
    entrances[VICTIM].mute();
    const frozen = sleep(FREEZE_MS);
    // The peers adopt its sessions, and then the balancer drops its connections. The node learns of neither.
    await until(() => pages.some(({ client }) => client.nodes < NODES), TIMEOUT, "the peers take the node for dead");
    entrances[VICTIM].cutMute();
    await frozen;
    site.nodes[VICTIM].child.kill("SIGCONT");
    await site.untilLinked();
  },
};

await run(rounds * 5 * TIMEOUT, async () => {
  let failures = 0;
  for (let round = 0; round < rounds; round += 1) {
    for (const fault of named.fault === undefined ? Object.keys(FAULTS) : [named.fault]) failures += await play(fault);
  }
  check(failures === 0, `${failures} times, a page has not come through a fault`);
  return { rounds };
});

/** @type {(fault: string) => Promise<number>} Returns how many pages have failed. */
async function play(fault) {
  const stage = await startStage();
  const { site, links, entrances } = stage;
  const nginx = await roundRobin(entrances.map(({ port }) => port));
  const pages = await openPages(nginx.url);
  const stops = [site.talk(TALKER), ...pages.map((page) => page.keepPushing())];
  await until(() => pages.every(({ pushes }) => pushes[1]?.echoedAt !== undefined), TIMEOUT, "all pages push");

  const faultAt = performance.now();
  await FAULTS[fault](stage, pages);
  const times = { fault, faultAt, linkedAt: performance.now() };
  await sleep(TRAFFIC_MS);
  await Promise.all(stops.map((stop) => stop()));
  // What is still missing after this wait is reported below.
  await until(() => pages.every((page) => page.isDone && page.heard.length >= site.said), 2 * SOON_MS, "all arrives").catch(() => {});

  printWaits(site, pages, times);
  const failed = pages.map((page) => ({ page, faults: faultsOf(site, page, times) })).filter(({ faults }) => faults.length > 0);
  for (const { page, faults } of failed) console.log(`  FAILED ${page.name}: ${faults.join("; ")}`);
  for (const { client } of pages) client.close();
  nginx.child.kill();
  site.stop();
  for (const relay of [links, ...entrances]) relay.close();
  return failed.length;
}

/** @returns {Promise<Stage>} */
async function startStage() {
  const site = new Site(resolve(alone[0]));
  const links = await Links.between(NODES);
  const entrances = [];
  for (let node = 0; node < NODES; node += 1) {
    const { port } = await site.addNode(links.variablesOf(node));
    await until(() => links.ports.length > node, TIMEOUT, "the node looks for its peers");
    entrances.push(await Entrance.to(port));
  }
  await site.untilLinked();
  return { site, links, entrances };
}

/** @type {(url: string) => Promise<Page[]>} Opens the pages one by one, so that each node gets WebSockets. */
async function openPages(url) {
  const pages = [];
  for (const [transport, count] of Object.entries(PAGES)) {
    for (let number = 0; number < count; number += 1) {
      const page = new Page(url, transport, `${transport}-${number}`);
      await within(TIMEOUT, `${page.name} is in the room`, page.room.ready);
      pages.push(page);
    }
  }
  return pages;
}

/** @type {(site: Site, page: Page, since: number) => number} Returns the longest wait of a push, not counting the time before `since`. */
function longestWait({ runs }, { pushes }, since) {
  const waits = pushes.map(({ text, madeAt, acknowledgedAt = Infinity }) => {
    const handledAt = runs.findLast((begun) => begun.text === text)?.at ?? Infinity;
    return Math.max(acknowledgedAt, handledAt) - Math.max(madeAt, since);
  });
  return Math.round(Math.max(0, ...waits));
}

/** @type {(site: Site, pages: Page[], times: Times) => void} */
function printWaits(site, pages, { fault, faultAt, linkedAt }) {
  console.log(`${fault}: the live nodes are linked after ${Math.round(linkedAt - faultAt)} ms`);
  for (const transport of Object.keys(PAGES)) {
    const own = pages.filter((page) => page.transport === transport);
    const longest = (since) => Math.max(...own.map((page) => longestWait(site, page, since)));
    console.log(`  ${transport}: the longest wait is ${longest(linkedAt)} ms since then, and ${longest(faultAt)} ms in all`);
  }
}

/** @type {(site: Site, page: Page, times: Times) => string[]} */
function faultsOf(site, page, times) {
  const faults = [...page.losses];
  const wait = longestWait(site, page, times.linkedAt);
  if (wait > SOON_MS) faults.push(`a push has waited ${wait} ms`);
  if (!page.isDone) faults.push("a push has not come back");
  if (page.heard.length !== site.said || page.heard.some((number, at) => number !== at)) {
    faults.push(`it has ${page.heard.length} of ${site.said} messages, or they are out of order`);
  }
  const runs = site.runs.filter(({ text }) => text.startsWith(`${page.name} `));
  const excused = interruptedRun(runs, page, times);
  const counted = runs.filter((begun) => begun !== excused);
  if (counted.some(({ text }, at) => text !== page.pushes[at]?.text)) {
    faults.push(`its pushes have run as ${runs.map(({ text, node }) => `${text.split(" ")[1]}@${node}`).join(" ")}`);
  }
  return faults;
}

/**
 * Returns the run that the victim may have begun as it was killed or frozen, if another node has repeated it. A frozen
 * node may report that run only after its return.
 * @type {(runs: Site["runs"], page: Page, times: Times) => Site["runs"][0] | undefined}
 */
function interruptedRun(runs, { pushes }, { fault, faultAt }) {
  if (fault === "link") return undefined;
  const earlier = pushes.filter(({ madeAt }) => madeAt < faultAt).map(({ text }) => text);
  const last = runs.findLast(({ text, node }) => node === VICTIM && earlier.includes(text));
  return runs.some(({ text, node }) => text === last?.text && node !== VICTIM) ? last : undefined;
}
