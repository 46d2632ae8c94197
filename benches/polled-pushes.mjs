// Compares how long a push takes on long polls behind nginx with round robin, for two builds of the server. No node fails.
//
//   cargo build -p exosphere-external-tests --bin push-site     # at each commit, with the same profile
//   node benches/polled-pushes.mjs OLD NEW [--rounds 6] [--seconds 10] [--pages 8]
//
// It needs nginx, and the npm packages of `tests/clients`. The builds take turns, each time with three new nodes. The room
// has five messages a second, and each page pushes about once a second. The ratios are NEW by OLD.

import { resolve } from "node:path";
import { readArguments, run, sleep, TIMEOUT, until } from "../tests/clients/support/clients.mjs";
import { roundRobin } from "../tests/clients/support/processes.mjs";
import { Page, Site } from "../tests/clients/support/push-site.mjs";

const { alone, named } = readArguments("benches/polled-pushes.mjs OLD NEW [--rounds 6] [--seconds 10] [--pages 8]", 2);
const rounds = Number(named.rounds ?? 6);
const measuredMs = 1000 * Number(named.seconds ?? 10);
const pageCount = Number(named.pages ?? 8);

const NODES = 3;
/** So many pushes of each page do not count. */
const WARM_UP = 2;
const ENDS = { acknowledgement: "acknowledgedAt", echo: "echoedAt" };
const SHARES = { median: 0.5, p95: 0.95 };

/** @typedef {import("../tests/clients/support/push-site.mjs").Push} Push */

await run(2 * rounds * (measuredMs + TIMEOUT), async () => {
  const builds = alone.slice(0, 2).map((path) => ({ program: resolve(path), pushes: [] }));
  for (let round = 0; round < rounds; round += 1) {
    for (const { program, pushes } of round % 2 === 0 ? builds : builds.toReversed()) pushes.push(...(await measure(program)));
  }
  for (const [end, field] of Object.entries(ENDS)) {
    for (const [name, share] of Object.entries(SHARES)) {
      const [before, after] = builds.map(({ pushes }) => quantile(pushes.map((push) => push[field] - push.madeAt), share));
      console.log(`${end}, ${name}: old ${before.toFixed(1)} ms, new ${after.toFixed(1)} ms, ratio ${(after / before).toFixed(2)}`);
    }
  }
  return { pushes: builds.map(({ pushes }) => pushes.length) };
});

/** @type {(program: string) => Promise<Push[]>} */
async function measure(program) {
  const site = new Site(program);
  for (let node = 0; node < NODES; node += 1) await site.addNode();
  await site.untilLinked();
  const nginx = await roundRobin(site.nodes.map(({ port }) => port));
  const pages = Array.from({ length: pageCount }, (_, number) => new Page(nginx.url, "long-polling", `page-${number}`));
  await Promise.all(pages.map(({ room }) => room.ready));
  const stopTalking = site.talk(0);
  const stops = pages.map((page) => page.keepPushing());
  await sleep(1000 * WARM_UP + measuredMs);
  for (const stop of stops) stop();
  await until(() => pages.every(({ isDone }) => isDone), TIMEOUT, "all pushes come back");
  await stopTalking();
  for (const { client } of pages) client.close();
  nginx.child.kill();
  site.stop();
  return pages.flatMap(({ pushes }) => pushes.slice(WARM_UP));
}

/** @type {(values: number[], share: number) => number} */
function quantile(values, share) {
  return values.toSorted((a, b) => a - b)[Math.floor(share * values.length)];
}
