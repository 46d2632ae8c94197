// The script of 0.2.2 against two nodes of today, as in a page that stays open through an upgrade. Then today's script
// must do the same, as in that page after a reload.
//
//   node drivers/script/released-script.mjs PROGRAM

import assert from "node:assert/strict";
import { proxy, run, TIMEOUT, until } from "../../support/clients.mjs";
import { eventually, startNode } from "../../support/processes.mjs";
import { checkOutScript, CURRENT_SCRIPT, loadScript } from "../../support/released-script.mjs";

const TRANSPORTS = ["websocket", "sse", "long-polling"];
const [program] = process.argv.slice(2);

await run(300_000, async () => {
  for (const folder of [checkOutScript(), CURRENT_SCRIPT]) {
    console.error(`the script in ${folder}`);
    loadScript(folder);
    await playAll();
  }
});

/** Runs all stories with the script that was loaded last, on new nodes. */
async function playAll() {
  const nodes = [await startNode(program), await startNode(program)];
  for (const node of nodes) await eventually("the nodes are linked", async () => (await node.get("/linked")) === "2 of 2");

  // A person who leaves stays present for some seconds, so those stories run beside the others.
  const slow = TRANSPORTS.map((transport) => play(seesPresence, nodes, transport));
  for (const transport of TRANSPORTS) {
    for (const story of [usesItsOwnPath, readsHistory, readsItsInbox, isRefused, isRemoved, reconnects]) await play(story, nodes, transport);
  }
  await Promise.all(slow);
  for (const node of nodes) await node.kill();
}

/** Runs a story with a page behind a proxy on the first node, and another client on the second. */
async function play(story, nodes, transport) {
  const door = await proxy(nodes[0].port);
  const page = open(`http://127.0.0.1:${door.port}`, "page", transport);
  const other = open(nodes[1].url, "other", transport);
  try {
    await until(() => page.state === "connected" && other.state === "connected", TIMEOUT, () => [...page.troubles, ...other.troubles].join());
    await story({ nodes, door, page, other, transport, topic: `/project/${story.name}-${transport}` });
    assert.deepEqual([page.transport, page.troubles, other.troubles], [transport, [], []]);
  } catch (error) {
    throw Object.assign(error, { detail: { story: story.name, transport } });
  }
  page.close();
  other.close();
}

async function usesItsOwnPath({ page, other }) {
  const messages = [{ n: 1 }, "two", Uint8Array.of(0, 255), null];
  for (const { key, level, nodes } of await Promise.all(messages.map((message) => page.push(message)))) {
    assert.ok(typeof key === "string" && ["local", "replicated"].includes(level) && nodes >= 1);
  }
  for (const client of [page, other]) await sees(client.heard, messages);
  assert.equal(await page.ask("where?"), "/live");
  const fleeting = [];
  page.on("fleeting", (message, { topic }) => fleeting.push([message, topic]));
  assert.ok(page.pushFleeting("typing"));
  await sees(fleeting, [["typing", "/live"]]);
}

async function readsHistory({ page, other, topic }) {
  const witness = follow(page, topic);
  await witness.ready;
  const writer = follow(other, topic);
  await Promise.all([1, 2, 3, 4, 5].map((number) => writer.push(number)));
  // Now the page's node has them all.
  await sees(witness.heard, [1, 2, 3, 4, 5]);

  const heard = [];
  const channel = page.subscribe(topic, { history: 2, onMessage: (message, { history }) => void heard.push([message, history]) });
  await channel.ready;
  await channel.push(6);
  await sees(heard, [[4, true], [5, true], [6, false]]);
  await sees(writer.heard, [1, 2, 3, 4, 5, 6]);
  for (const wanted of [["kept", [2, 3]], ["none", [1]]]) {
    const { older, messages } = await channel.history({ limit: 2 });
    assert.deepEqual([older, messages.map(({ message }) => message)], wanted);
  }
  assert.equal(await channel.ask("where?"), topic);
}

async function seesPresence({ page, other, topic }) {
  const channel = follow(page, topic, { onPresence() {} });
  const people = () => channel.presence?.people.map(({ principal }) => principal).sort().join();
  const visit = follow(other, topic);
  await until(() => people() === "other,page", TIMEOUT, people);
  assert.deepEqual([channel.presence.topic, channel.presence.count], [topic, 2]);
  visit.unsubscribe();
  await until(() => people() === "page", TIMEOUT, people);
}

async function readsItsInbox({ nodes, transport }) {
  const [phone, laptop] = [0, 1].map(() => open(nodes[0].url, `ana-${transport}`, transport));
  const live = follow(phone, "@me");
  await live.ready;
  await laptop.push("to me");
  await sees(live.heard, ["to me"]);
  await sees(follow(laptop, "@me", { history: 10 }).heard, ["to me"]);
  phone.close();
  laptop.close();
}

async function isRefused({ nodes, page, topic, transport }) {
  const secret = follow(page, "/project/secret", { onState() {} });
  await assert.rejects(secret.ready, { name: "Refusal", message: "members only" });
  assert.deepEqual([secret.state, page.state], ["refused", "connected"]);

  const guest = open(nodes[0].url, "guest", transport);
  const channel = follow(guest, topic);
  await assert.rejects(channel.push("no"), { name: "Refusal", message: "guests may only read" });
  await follow(page, topic).push("yes");
  await sees(channel.heard, ["yes"]);
  guest.close();
}

async function isRemoved({ nodes, page, topic }) {
  const states = [];
  const lost = follow(page, "/project/20", { onState: (state, why) => states.push([state, why?.message]) });
  const kept = follow(page, topic);
  await Promise.all([lost.ready, kept.ready]);
  await nodes[0].get("/remove");
  await sees(states, [["subscribed", undefined], ["refused", "you were removed"]]);
  await kept.push("still here");
  await sees(kept.heard, ["still here"]);
}

/** The page comes back to its own node, and then to the other one. */
async function reconnects({ nodes, door, page, other, topic }) {
  const [channel, writer] = [follow(page, topic), follow(other, topic)];
  await Promise.all([channel.ready, writer.ready]);
  const { session } = page;
  const sent = [];
  for (const { port } of nodes) {
    door.refuse();
    door.cut();
    await until(() => page.state === "reconnecting", TIMEOUT, () => page.state);
    const [missed, waiting] = [`missed ${port}`, `waiting ${port}`];
    await Promise.all([other.push(missed), writer.push(missed)]);
    const pushes = [page.push(waiting), channel.push(waiting)];
    door.target(port);
    door.admit();
    await Promise.all(pushes);
    sent.push(missed, waiting);
    // Messages of two publishers have no order.
    for (const { heard } of [page, channel, other, writer]) {
      await until(() => heard.length >= sent.length, TIMEOUT, () => JSON.stringify(heard));
      assert.deepEqual(heard.toSorted(), sent.toSorted());
    }
  }
  assert.deepEqual([page.session, page.node], [session, other.node]);
}

/** Connects a client. Its messages collect in `heard`, and its errors and gaps in `troubles`. */
function open(url, user, transport) {
  const heard = [];
  const troubles = [];
  const client = /** @type {any} */ (globalThis).exosphere.connect(`${url}/rt/live`, {
    json: true,
    transports: [transport],
    parameters: () => ({ user }),
    onMessage: (message) => void heard.push(message),
    onError: (error) => troubles.push(error),
    onGap: (gap) => troubles.push(gap),
  });
  return Object.assign(client, { heard, troubles });
}

/** Subscribes to a channel. Its messages collect in `heard`. */
function follow(client, topic, more = {}) {
  const heard = [];
  const options = { onMessage: (message) => void heard.push(message), onGap: (gap) => client.troubles.push(gap), ...more };
  return Object.assign(client.subscribe(topic, options), { heard });
}

async function sees(list, wanted) {
  await until(() => list.length >= wanted.length, TIMEOUT, () => JSON.stringify(list));
  assert.deepEqual(list, wanted);
}
