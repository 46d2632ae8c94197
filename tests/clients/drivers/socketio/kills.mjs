// socket.io-client 4 behind a load balancer, while nodes are killed one after the other. For each round, the driver
// reads a line of JSON that lists the nodes as [port, pid]. It kills the first node while it posts N messages to the
// second. Every client must get each message once and in order, and must have recovered. In each round some clients
// connect just before the kill, so that it interrupts their upgrade. With `--break 1`, connections break again and
// again, and so does each WebSocket at some point of its upgrade.
//
// Clients with the option `retries` emit events meanwhile, and everybody must get those once and in order, too.
// Prints a line for each round.

import readline from "node:readline";
import { io } from "socket.io-client";
import { breaker } from "../../support/balancer.mjs";
import { check, TIMEOUT, post, readArguments, run, sleep, until, withoutRepeatsOfAKill } from "../../support/clients.mjs";

const { alone, named } = readArguments("drivers/socketio/kills.mjs PORT ROOM [N] [--break 1] [--seconds 300]", 2);
const room = alone[1];
const N = Number(alone[2] ?? 200);
const KINDS = { polls: ["polling"], websocket: ["websocket"], upgrade: ["polling", "websocket"] };

/** How many events each client with `retries` emits in a round. */
const SAID = N >> 2;

/** The interval at which a random connection is broken. */
const BREAK_MS = 40;

/** All clients. */
const opened = new Set();

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const broken = named.break ? await breaker(Number(alone[0])) : undefined;
  const port = broken?.port ?? Number(alone[0]);
  let [clients, writers] = [[], []];
  let [rounds, recovered] = [0, 0];
  setInterval(() => opened.forEach(hurry), 500).unref();
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const nodes = JSON.parse(line);
    if (clients.length === 0) {
      clients = Object.keys(KINDS).flatMap((kind) => [0, 1, 2].map((n) => open(port, kind, `${kind}${n}`)));
      writers = Object.keys(KINDS).map((kind) => open(port, kind, `writer ${kind}`, { retries: 100, ackTimeout: 2_000 }));
      await until(() => [...clients, ...writers].every(({ socket }) => socket.connected), TIMEOUT, () => `all connect: ${progress(clients)}`);
    }
    const before = broken?.broken;
    const [late] = await Promise.all([round(rounds, port, nodes, clients, broken), say(rounds, writers)]);
    rounds += 1;
    await until(() => clients.every(({ said }) => new Set(said).size >= SAID * writers.length), TIMEOUT, () => `all hear the writers: ${progress(clients)}`);
    clients.forEach((client) => checkSaid(client, writers));
    for (const client of [...clients, ...late]) {
      check(client.recovered.every(Boolean), `${client.name} did not recover: ${progress([client])}`);
      recovered += client.recovered.length;
      client.recovered = [];
    }
    for (const client of late) {
      client.socket.close();
      opened.delete(client);
    }
    if (broken) check(broken.broken > before, "no upgrade was interrupted");
    process.stdout.write(`${JSON.stringify({ round: rounds, recovered, broken: broken?.broken })}\n`);
  }
  for (const { socket } of [...clients, ...writers]) socket.close();
  check(recovered > 0, "nobody was connected to a node that was killed");
  return { rounds, recovered, broken: broken?.broken };
});

/** Makes the writers emit their events, and waits until all are acknowledged. */
async function say(number, writers) {
  const events = writers.flatMap(({ name, socket }) => Array.from({ length: SAID }, (_, n) => new Promise((resolve, reject) => {
    const text = `${name}:${number}:${n}`;
    socket.emit("message", text, `key of ${text}`, (error) => (error ? reject(new Error(`${text}: ${error.message}`)) : resolve(null)));
  })));
  await Promise.all(events);
}

/** Checks that a client heard each event of the writers once and in order. */
function checkSaid(client, writers) {
  for (const writer of writers) {
    const said = client.said.filter((text) => text.startsWith(`${writer.name}:`));
    const numbers = withoutRepeatsOfAKill(said).map((text) => Number(text.split(":")[2]));
    check(numbers.length === SAID && numbers.every((number, n) => number === n), `${client.name} heard of ${writer.name} ${numbers}; recovered ${client.recovered}`);
  }
  client.said = [];
}

async function round(number, port, nodes, clients, broken) {
  const [[, pid], [safe]] = nodes;
  const late = [];
  for (const client of clients) client.heard = [];
  const breaking = setInterval(() => broken?.reset(), BREAK_MS);
  for (let n = 0; n < N; n++) {
    if (n === N >> 2) {
      for (const kind of ["polls", "upgrade", "upgrade", "upgrade"]) late.push(open(port, kind, `late ${kind}`));
      setTimeout(() => process.kill(pid, "SIGKILL"), Math.random() * 60);
    }
    await post(`http://127.0.0.1:${safe}/chat/${room}`, `${number}:${n}`);
    if (n > N >> 2) await sleep(1);
  }
  clearInterval(breaking);
  // Clients that connect late may miss messages of this round, but must get the one that ends it.
  await until(() => late.every(({ socket }) => socket.connected), TIMEOUT, () => `the late ones connect: ${progress(late)}`);
  await post(`http://127.0.0.1:${safe}/chat/${room}`, `${number}:${N}`);
  const all = [...clients, ...late];
  await until(() => all.every(({ heard }) => heard.at(-1) === `${number}:${N}`), TIMEOUT, () => `all hear the last: ${progress(all)}`);
  await sleep(200); // Wait, so that any extra message has time to arrive.
  for (const client of all) {
    const { name, heard } = client;
    const first = late.includes(client) ? N + 1 - heard.length : 0;
    const wrong = heard.findIndex((text, n) => text !== `${number}:${first + n}`);
    check(heard.length === N + 1 - first && wrong === -1, `${name} heard ${heard.length} of ${N + 1}, as number ${wrong} ${heard[wrong]}; ${ranges(heard)}; recovered ${client.recovered}`);
  }
  return late;
}

/**
 * Closes a stuck connection, which its client would give up only after 45 s. A client gets stuck if its WebSocket
 * breaks just when it has paused polling for the upgrade, because it never resumes polling.
 */
function hurry(client) {
  const { engine } = client.socket.io;
  const isStuck = engine?.upgrading && engine.transport.readyState === "paused";
  if (isStuck && client.isStuck) engine._onClose("ping timeout");
  client.isStuck = isStuck;
}

function open(port, kind, name, more = {}) {
  const socket = io(`http://127.0.0.1:${port}/chat/${room}`, { transports: KINDS[kind], forceNew: true, reconnectionDelay: 50, reconnectionDelayMax: 300, ...more });
  const client = { name, socket, heard: [], said: [], recovered: [], isKnown: false, isStuck: false };
  opened.add(client);
  socket.on("message", (text) => (text.startsWith("writer") ? client.said : client.heard).push(text));
  socket.on("connect", () => {
    if (client.isKnown) client.recovered.push(socket.recovered);
    client.isKnown = true;
  });
  return client;
}

/** Returns the first message of each run of consecutive numbers, for error messages. */
function ranges(heard) {
  const number = (text) => Number(text.split(":")[1]);
  return heard.filter((text, n) => n === 0 || number(text) !== number(heard[n - 1]) + 1).join();
}

function progress(clients) {
  return clients.map(({ name, heard, said, socket, recovered }) => `${name} heard ${heard.length}, last ${heard.at(-1)}, of writers ${said.length}, ${socket.connected ? "connected" : "away"}, recovered ${recovered}`).join("; ");
}
