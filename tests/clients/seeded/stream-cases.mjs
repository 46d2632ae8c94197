// Known cases for text streams, and for the end of questions. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { mock } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Answering } from "../../../src/server/script/parts/answering.js";

const ROOM = "/project/a";
const DRAFT = `@stream/%${ROOM}/draft`;
const FINISHED = { end: "finished" };

const numbers = (count) => Array.from({ length: count }, (_, at) => `${at} `).join("");

/** Returns a function that publishes an entry of the draft, and one that publishes its next parts. */
function writerOf(cluster, run = 5) {
  const publish = (entry) => cluster.publish(DRAFT, JSON.stringify({ run, ...entry }));
  let written = 0;
  publish({ start: "a1" });
  const write = (count) => {
    for (const end = written + count; written < end; written++) publish({ parts: [written, [`${written} `]] });
  };
  return { publish, write };
}

/** Follows the draft. `views` has each view that the page has got. */
async function follow({ open, clock }, options) {
  const page = await open(options);
  const views = [];
  const draft = page.client.stream(ROOM, "draft", { onChange: (view) => views.push(view) });
  await clock.pass(1000);
  return { ...page, draft, views };
}

export const STREAM_CASES = {
  async "a stream that is longer than a page of history first shows from its start"(world) {
    writerOf(world.cluster, 4).write(10);
    writerOf(world.cluster).write(2500);
    const { views, errors } = await follow(world);
    assert.deepEqual([views.map(({ id, text, status }) => [id, text, status]), errors], [[["5", numbers(2500), "writing"]], []]);
  },

  async "a stream's text only grows through a gap, after which only its merged form is kept"(world) {
    const { cluster, clock, line } = world;
    const { publish, write } = writerOf(cluster);
    write(3);
    const { draft, views, errors } = await follow(world);
    line.set("down");
    await clock.pass(130_000);
    write(7);
    cluster.log(DRAFT).length = 0;
    publish({ end: FINISHED, count: 11 });
    publish({ merged: { first: 0, next: 5, text: numbers(5) } });
    publish({ merged: { end: FINISHED, first: 5, next: 11, text: numbers(10).slice(10) }, json: [[5, "source"]] });
    line.set(null);
    await clock.pass(20_000);
    cluster.write({ gap: DRAFT, from: "p1", to: "p2" });
    await clock.pass(1000);
    assert.deepEqual(views.map(({ text, status }) => [text, status]), [[numbers(3), "writing"], [numbers(10), "finished"]]);
    assert.deepEqual([[...draft.view.data], errors.filter((error) => error.includes(DRAFT))], [["source"], []]);
  },

  async "a stream fails if its start is no longer kept, and while its writer is gone"(world) {
    const { cluster, clock } = world;
    writerOf(cluster, 4).write(3);
    cluster.log(DRAFT).splice(0, 2);
    const { views } = await follow(world);
    const { publish, write } = writerOf(cluster);
    for (const step of [() => publish({ notice: "gone" }), () => write(1)]) await (step(), clock.pass(100));
    assert.deepEqual(views.map(({ text, error }) => [text, error?.message]), [
      ["", "a part of the stream is no longer kept"], ["", undefined], ["", "the writer's node is gone"], ["0 ", undefined],
    ]);
  },

  async "a stream shows nothing to a user who has lost it, or to the next user, until the guard agrees"(world) {
    const { cluster, clock } = world;
    let user = "ana";
    writerOf(cluster).write(2);
    const { client, draft } = await follow(world, { parameters: () => ({ user }) });
    const shown = () => [draft.view.text, draft.view.status];
    cluster.banned.add(`ana ${DRAFT}`).add(`bob ${DRAFT}`);
    cluster.removePerson("ana", DRAFT);
    await clock.pass(1000);
    assert.deepEqual(shown(), ["", "refused"]);
    cluster.banned.delete(`ana ${DRAFT}`);
    client.renew();
    await clock.pass(1000);
    assert.deepEqual(shown(), [numbers(2), "writing"]);
    user = "bob";
    client.renew({ forget: true });
    assert.deepEqual(shown(), ["", "loading"]);
    await clock.pass(1000);
    assert.deepEqual(shown(), ["", "refused"]);
  },

  async "a page notices a dead connection within 10 s while a stream is being written"(world) {
    const { cluster, clock, line } = world;
    writerOf(cluster).write(1);
    const { client } = await follow(world);
    line.set("dead");
    await clock.pass(10_000);
    assert.notEqual(client.state, "connected");
  },

  async "a question is aborted when it is withdrawn, unless a later run still waits, and another page load abandons it"(_world) {
    const [answering, signals] = [new Answering({ isLost: async () => false, onAbandoned() {} }), []];
    answering.add("approve", { run: (_, { signal }) => new Promise(() => void signals.push(signal)), isActive: () => true });
    const begin = (ticket, more) => answering.reply(JSON.stringify({ "exosphere:begin": { ticket, id: "call.approve.1.sum", withinMs: 60_000, ...more } }), ticket);
    const offer = async () => /** @type {any} */ (await answering.reply('{"exosphere:offer":"approve"}', "offer")).ticket;
    const tickets = [await offer(), await offer()];
    for (const ticket of tickets) begin(ticket);
    assert.deepEqual([await begin(tickets[0], { withinMs: 0 }), await begin("unknown", { withinMs: 0 })], [undefined, "abandoned"]);
    const aborted = [];
    for (const ticket of tickets) aborted.push(await begin(ticket, { withinMs: 0, withdrawn: true }), signals[0].aborted);
    assert.deepEqual([aborted, signals.length], [[undefined, false, undefined, true], 1]);
  },

  async "a function that fails with an AbortError of its own refuses, and only the hook's mark abandons"(_world) {
    const answering = new Answering({ isLost: async () => false, onAbandoned() {} });
    const replyTo = async (name, error) => {
      answering.add(name, { run: () => Promise.reject(error), isActive: () => true });
      const { ticket } = /** @type {any} */ (await answering.reply(`{"exosphere:offer":"${name}"}`, "n1.1"));
      return answering.reply(JSON.stringify({ "exosphere:begin": { ticket, id: `call.${name}.1.sum`, withinMs: 60_000 } }), "n1.2");
    };
    await assert.rejects(replyTo("fetch", new DOMException("cancelled", "AbortError")), /cancelled/);
    assert.equal(await replyTo("hook", Object.assign(new Error("unmounted"), { [Symbol.for("exosphere.abandoned")]: true })), "abandoned");
  },

  async "a question is given up once its node was lost twice in a row"(_world) {
    using timers = mock.timers;
    timers.enable({ apis: ["setTimeout"] });
    const [verdicts, asked, abandoned, signals] = [[true, false, true, true], [], [], []];
    const answering = new Answering({ isLost: async (node) => verdicts[asked.push(node) - 1], onAbandoned: (id) => abandoned.push(id) });
    answering.add("approve", { run: (_, { signal }) => new Promise(() => void signals.push(signal)), isActive: () => true });
    const { ticket } = /** @type {any} */ (await answering.reply('{"exosphere:offer":"approve"}', "n1.1"));
    answering.reply(JSON.stringify({ "exosphere:begin": { ticket, id: "call.approve.1.sum", withinMs: 60_000 } }), "n1.2");
    const aborted = [];
    for (let check = 0; check < 5; check++) {
      timers.tick(5000);
      await setImmediate();
      aborted.push(signals[0].aborted);
    }
    assert.deepEqual([aborted, abandoned, asked], [[false, false, false, true, true], ["n1.2"], ["n1", "n1", "n1", "n1"]]);
  },
};
