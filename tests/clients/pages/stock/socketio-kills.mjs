// socket.io-client 4 in Chromium behind a load balancer, over polls, over a WebSocket and with an upgrade. Reads a line
// of JSON for each round, which lists the nodes as [port, pid], and kills the first. Meanwhile the clients emit 201
// events. Each must hear all of them once and in order, and must have recovered. With `--break 1`, each WebSocket
// breaks at some point of its upgrade. Prints a line for each round.

import readline from "node:readline";
import { fileURLToPath } from "node:url";
import { breaker } from "../../support/balancer.mjs";
import { check, TIMEOUT, readArguments, run, withoutRepeatsOfAKill } from "../../support/clients.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone, named } = readArguments("pages/stock/socketio-kills.mjs PORT ROOM [--break 1] [--seconds 300] [--chromium /usr/bin/chromium]", 2);
const script = fileURLToPath(new URL("../../node_modules/socket.io-client/dist/socket.io.js", import.meta.url));
const KINDS = [["polling"], ["websocket"], ["polling", "websocket"]];

/** How many events each client emits in a round. */
const EACH = 67;

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const broken = named.break === "1" ? await breaker(Number(alone[0])) : undefined;
  const browser = await launch(named);
  try {
    const page = await browser.newPage();
    page.setDefaultTimeout(TIMEOUT);
    await page.goto(`http://127.0.0.1:${broken?.port ?? alone[0]}/node`);
    await page.addScriptTag({ path: script });
    await page.evaluate(open, { kinds: KINDS, namespace: `/chat/${alone[1]}` });
    await page.waitForFunction("clients.every(({ socket }) => socket.connected)");
    let result = { round: 0, recovered: 0 };
    for await (const line of readline.createInterface({ input: process.stdin })) {
      const [[, pid]] = JSON.parse(line);
      result = { round: result.round + 1, recovered: await round(page, result.round * EACH, pid) };
      process.stdout.write(`${JSON.stringify(result)}\n`);
    }
    check(broken?.broken !== 0, "no upgrade was interrupted");
    return { ...result, broken: broken?.broken };
  } finally {
    await browser.close();
  }
});

/** Connects the clients. Runs in the page. */
function open({ kinds, namespace }) {
  window["clients"] = kinds.map((transports) => {
    const options = { transports, forceNew: true, reconnectionDelay: 50, reconnectionDelayMax: 300, retries: 100, ackTimeout: 2_000 };
    const client = { socket: window["io"](namespace, options), heard: [], recovered: [] };
    client.socket.on("message", (text) => client.heard.push(text));
    client.socket.on("connect", () => client.recovered.push(client.socket.recovered));
    // Like `hurry` in `drivers/socketio/kills.mjs`: end the 45 s wait of a client whose WebSocket broke while polling
    // was paused.
    let wasStuck = false;
    setInterval(() => {
      const { engine } = client.socket.io;
      const isStuck = engine?.upgrading && engine.transport.readyState === "paused";
      if (isStuck && wasStuck) engine._onClose("ping timeout");
      wasStuck = isStuck;
    }, 500);
    return client;
  });
}

/** Has each client emit its next events while a node is killed. Returns how often clients have recovered so far. */
async function round(page, first, pid) {
  const end = first + EACH;
  await page.evaluate(([first, end]) => window["clients"].forEach(({ socket }, sender) => {
    for (let n = first; n < end; n++) socket.emit("message", `${sender}:${n}`, `key ${n}`);
  }), [first, end]);
  await page.waitForFunction(`clients.some(({ heard }) => new Set(heard).size > ${first * KINDS.length})`);
  process.kill(pid, "SIGKILL");
  // The checks below say what is missing.
  await page.waitForFunction(`clients.every(({ heard }) => new Set(heard).size >= ${end * KINDS.length})`).catch(() => {});
  const clients = await page.evaluate("clients.map(({ heard, recovered }) => ({ heard, recovered: recovered.slice(1) }))");
  clients.forEach(({ heard, recovered }, at) => {
    check(recovered.every(Boolean), `${KINDS[at]} did not recover: ${recovered}`);
    for (const sender of KINDS.keys()) {
      const from = withoutRepeatsOfAKill(heard.filter((text) => text.startsWith(`${sender}:`)));
      check(from.length === end && from.every((text, n) => text === `${sender}:${n}`), `${KINDS[at]} heard ${from.slice(first)}`);
    }
  });
  await page.evaluate("clients.forEach((client) => (client.heard = [...new Set(client.heard)]))");
  return clients.flatMap(({ recovered }) => recovered).length;
}
