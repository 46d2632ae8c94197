// The script of 0.2.2 calls the handlers of today's `App` on two nodes, and hears its events.
//
//   node drivers/script/released-calls.mjs PROGRAM

import assert from "node:assert/strict";
import { run, TIMEOUT, until } from "../../support/clients.mjs";
import { formCluster, startApp, TRANSPORTS } from "../../support/released-app.mjs";
import { checkOutScript, loadScript } from "../../support/released-script.mjs";

const [program] = process.argv.slice(2);

await run(300_000, async () => {
  const nodes = [await startApp(program, 0), await startApp(program, 1)];
  await formCluster(nodes);
  const { connect } = loadScript(checkOutScript());
  for (const transport of TRANSPORTS) {
    const options = { transports: [transport], onError: assert.ifError };
    const page = connect(`${nodes[0].url}/live?user=page`, options);
    const other = connect(`${nodes[1].url}/live?user=other`, options);
    for (const story of [callsAndHears, isRefused, changesState]) await story({ page, other, transport });
    page.close();
    other.close();
  }
});

async function callsAndHears({ page, other, transport }) {
  const topic = `/room/${transport}`;
  const [writer, reader] = [page, other].map((client) => client.subscribe(topic));
  const counted = collect(reader, "counted");
  const waved = collect(reader, "waved");
  await reader.ready;
  const wanted = [1, 2, 3].map((number) => ({ by: "page", number }));
  assert.deepEqual(await Promise.all(wanted.map(({ number }) => writer.call("count", number))), wanted);
  await sees(() => counted, wanted);
  assert.ok(writer.callEphemeral("wave"));
  await sees(() => waved, ["page"]);

  const late = other.subscribe(topic, { history: 2 });
  const history = collect(late, "counted");
  await sees(() => history, wanted.slice(1));
  const { events } = await late.history();
  assert.deepEqual(events.map(({ name, data, order }) => [name, data, typeof order]), [["counted", wanted[0], "string"]]);
}

async function isRefused({ page }) {
  const room = page.subscribe("/room/refusals");
  await assert.rejects(room.call("refuse", 7), { name: "Refusal", code: "taken", message: "That is taken.", data: 7 });
  await assert.rejects(room.call("count", "text"), { code: "invalid_data" });
  await assert.rejects(room.call("unknown"), { code: "unknown_event" });
  await assert.rejects(page.subscribe("/room/secret", { onState() {} }).ready, { code: "members_only" });
}

async function changesState({ page, other, transport }) {
  const reducers = { append: (list, number) => [...list, number] };
  const lists = [page, other].map((client) => client.follow(`/list/${transport}`, reducers));
  for (const list of lists) await sees(() => list.state, [0]);
  assert.deepEqual(await lists[0].change("append", 1), { version: 1, data: "appended" });
  for (const list of lists) await sees(() => list.state, [0, 1]);
}

function collect(channel, name) {
  const heard = [];
  channel.on(name, (data) => void heard.push(data));
  return heard;
}

async function sees(list, wanted) {
  await until(() => list()?.length >= wanted.length, TIMEOUT, () => JSON.stringify(list()));
  assert.deepEqual(list(), wanted);
}
