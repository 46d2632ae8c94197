// Upgrades three nodes of an `App` one by one, while clients of the script of 0.2.2 and of today's make calls.
// Each call must run once and get its answer. Each client must hear each event once, in the order of its caller.
// The history must be whole on each node, also after a restart of all nodes. `tests/upgrade.sh` runs this.
//
//   node drivers/script/upgrade.mjs OLD_PROGRAM NEW_PROGRAM

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { run, sleep, TIMEOUT, until, within } from "../../support/clients.mjs";
import { home } from "../../support/processes.mjs";
import { formCluster, startApp, TRANSPORTS } from "../../support/released-app.mjs";
import { checkOutScript, CURRENT_SCRIPT, loadScript } from "../../support/released-script.mjs";

const ROOM = "/room/upgrade";
/** Each call has a twin in a second room, whose number is higher by this. */
const TWIN = 1_000_000;
const CALL_INTERVAL_MS = 50;
/** A caller pauses while so many of its calls lack an answer, so that a slow machine builds no backlog. */
const MAX_OPEN_CALLS = 5;
/** How many answers each caller must get before the next step. */
const CALLS_PER_STEP = 15;
const [oldProgram, newProgram] = process.argv.slice(2);

await run(300_000, async () => {
  const scripts = { released: loadScript(checkOutScript()), current: loadScript(CURRENT_SCRIPT) };
  const nodes = await startCluster(oldProgram);
  const callers = Object.entries(scripts).flatMap(([version, script]) =>
    // Each node begins with one client of each script.
    TRANSPORTS.map((transport, first) => openCaller(script, `${version}-${transport}`, transport, [...nodes.slice(first), ...nodes.slice(0, first)])));
  await within(TIMEOUT, "all have subscribed", Promise.all(callers.map(({ room }) => room.ready)));

  const calling = Promise.all(callers.map(keepCalling));
  await makeProgress(callers);
  for (const index of nodes.keys()) {
    await nodes[index].drain();
    await makeProgress(callers);
    nodes[index] = await startApp(newProgram, index);
    await formCluster(nodes);
    await makeProgress(callers);
  }
  for (const caller of callers) caller.isCalling = false;
  await within(TIMEOUT, "each call is answered", calling);

  const calls = callers.reduce((sum, { sent }) => sum + sent, 0);
  for (const { user, heard } of callers) await until(() => heard.length >= calls, TIMEOUT, () => `${user} has heard ${heard.length} of ${calls}`);
  await checkHistories(scripts.released, nodes, callers);
  for (const { user, heard, troubles, client } of callers) {
    assert.deepEqual({ user, troubles }, { user, troubles: [] });
    checkCalls(`what ${user} has heard`, heard, callers);
    client.close();
  }

  await Promise.all(nodes.map((node) => node.drain()));
  await checkHistories(scripts.current, await startCluster(newProgram), callers);
  const runs = readFileSync(join(home, "runs"), "utf8").trim().split("\n").map((line) => line.split(" "));
  const numbered = (first) => runs.map(([by, number]) => ({ by, number: Number(number) - first }))
    .filter(({ number }) => number >= 0 && number < TWIN);
  for (const first of [0, TWIN]) checkCalls("the handler's runs", numbered(first), callers);
  return { calls };
});

async function startCluster(program) {
  const nodes = await Promise.all([0, 1, 2].map((index) => startApp(program, index)));
  await formCluster(nodes);
  return nodes;
}

/** Connects a client to the room. Its events collect in `heard`, and its errors and gaps in `troubles`. */
function openCaller(script, user, transport, nodes) {
  const heard = [];
  const troubles = [];
  const report = (trouble) => void troubles.push(trouble);
  const client = script.connect(nodes.map(({ url }) => `${url}/live?user=${user}`), { transports: [transport], onState() {}, onError: report, onGap: report });
  const room = client.subscribe(ROOM, { onGap: report });
  room.on("counted", (data) => void heard.push(data));
  const second = client.subscribe(`${ROOM}-${user}`);
  return { user, client, room, second, heard, troubles, sent: 0, answered: 0, isCalling: true };
}

async function keepCalling(caller) {
  const calls = [];
  while (caller.isCalling) {
    if (caller.sent - caller.answered < MAX_OPEN_CALLS) calls.push(call(caller));
    await sleep(CALL_INTERVAL_MS);
  }
  await Promise.all(calls);
}

async function call(caller) {
  const number = caller.sent++;
  const twin = caller.second.call("count", TWIN + number, { timeout: TIMEOUT });
  assert.deepEqual(await caller.room.call("count", number), { by: caller.user, number });
  await twin;
  caller.answered++;
}

async function makeProgress(callers) {
  await Promise.all(callers.map((caller) => {
    const goal = caller.sent + CALLS_PER_STEP;
    return until(() => caller.answered >= goal, TIMEOUT, () => `${caller.user} is ${caller.client.state}, with ${caller.answered} of ${goal} answers`);
  }));
}

async function checkHistories(script, nodes, callers) {
  for (const { url } of nodes) {
    const client = script.connect(`${url}/live?user=reader`, { discover: false });
    const room = client.subscribe(ROOM);
    await room.ready;
    const history = [];
    let page;
    do {
      page = await room.history({ limit: 1000 });
      history.unshift(...page.events.map(({ data }) => data));
    } while (page.older === "kept");
    checkCalls(`the history of ${url}`, history, callers);
    client.close();
  }
}

/** Checks that a list has each call once, in the order of its caller. */
function checkCalls(what, list, callers) {
  for (const { user, sent } of callers) {
    const numbers = list.filter(({ by }) => by === user).map(({ number }) => number);
    assert.deepEqual({ what, user, numbers }, { what, user, numbers: [...Array(sent).keys()] });
  }
}
