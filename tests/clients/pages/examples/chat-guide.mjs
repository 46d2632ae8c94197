// The code of `docs/chat.md` in two Chromiums on two nodes. `tests/external/chat.rs` describes the goal and the method.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { isDeepStrictEqual, promisify } from "node:util";
import { listen, readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { bundle, eventually, gateway, reservedPort, start } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

/** Stands in for a connection of psycopg, so that the test needs no package. */
const PYTHON_DATABASE = `
import subprocess, sys
class Database:
    def execute(self, sql, values):
        self.sql = sql % tuple(f"$q\${value}$q$" for value in values)
        return self
    def fetchone(self):
        return json.loads(subprocess.check_output(["psql", "-XAtc", f"SELECT to_json(r) FROM ({self.sql}) r", sys.argv[1]])).values()
`;
const TOKEN = randomUUID();
const USERS = ["ana", "bob"];

const usage = "pages/examples/chat-guide.mjs PROGRAM DATABASE [--rounds 2] [--chromium /usr/bin/chromium]";
const { alone: [program, database], named } = readArguments(usage, 2);
const execute = promisify(execFile);
const errors = [];
const nodes = [];
const gateways = [];
const pages = [];
/** The version that the lobby has once each change so far is stored once. */
let version;
let site;

await run(900_000, async () => {
  const browsers = await Promise.all(USERS.map(() => launch(named)));
  try {
    await fillDatabase();
    site = await serveSite();
    for (const index of [0, 1]) await startNode(index);
    await Promise.all(browsers.map(open));
    await useEachFeature();
    const equalAfterMs = [];
    for (let round = 0; round < Number(named.rounds ?? 2); round++) equalAfterMs.push(await kill(round));
    const writtenAfterMs = await freeze();
    for (const page of pages) while (await page.getByText("Older").isVisible()) await loadOlder(page);
    await pagesEqualDatabase();
    assert.deepEqual(errors, []);
    return { equalAfterMs, writtenAfterMs, messages: (await shown(pages[0])).length };
  } finally {
    await Promise.all(browsers.map((browser) => browser.close()));
  }
});

/** Adds a second room, and 160 messages to the lobby. */
async function fillDatabase() {
  await query(`INSERT INTO rooms VALUES ('news'); INSERT INTO members VALUES ('ana', 'news');
    SELECT save('lobby', (ARRAY['ana', 'bob'])[i % 2 + 1], json_build_object('id', gen_random_uuid(), 'revision', 1, 'text', 'old ' || i)::text)
    FROM generate_series(1, 160) i`);
  version = Number(await query("SELECT version FROM rooms WHERE room = 'lobby'"));
}

/** Checks paging, typing, unread counts and a refusal. */
async function useEachFeature() {
  const [ana, bob] = pages;
  assert.equal((await shown(ana)).length, 50);
  await loadOlder(ana);
  await eventually("bob sees that ana types", async () => {
    await ana.press("input", "a");
    return bob.getByText("ana is typing").isVisible();
  });
  await sayInPython("news");
  await ana.getByText("news: 1").waitFor();
  await bob.locator("p", { hasText: "ana:" }).last().getByText("Delete").click();
  await eventually("bob is refused", () => errors.length > 0);
  assert.match(errors.pop(), /Not your message/);
  // These edits are outside of bob's window.
  await write(0);
  await pagesEqualDatabase();
  assert.equal((await shown(bob)).length, 51);
  await loadOlder(bob);
}

/** Kills a node inside a transaction, and replaces it. Returns how long the pages took to equal the database. */
async function kill(round) {
  const index = round % 2;
  const release = await holdInTransaction(index);
  const { child } = nodes[index];
  nodes[index] = null;
  child.kill("SIGKILL");
  await once(child, "exit");
  const killed = performance.now();
  if (round % 3 === 1) await query(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'node${index}'`);
  await release();
  await Promise.all([write(1 - index), sayInPython("lobby")]);
  await pagesEqualDatabase();
  const took = Math.round(performance.now() - killed);
  await startNode(index);
  gateways[index].cut();
  return took;
}

/** Freezes ana's node inside a transaction. Returns how long bob's next message took to be stored. */
async function freeze() {
  const release = await holdInTransaction(0);
  nodes[0].child.kill("SIGSTOP");
  await release();
  const frozen = performance.now();
  const text = await write(1);
  await eventually("bob writes while ana's node is frozen", () => query(`SELECT id FROM messages WHERE text = '${text}'`));
  const took = Math.round(performance.now() - frozen);
  nodes[0].child.kill("SIGCONT");
  await pagesEqualDatabase();
  return took;
}

/** Locks the rooms, and lets a user write until that user's node waits for the lock. Returns a function that unlocks. */
async function holdInTransaction(index) {
  const psql = spawn("psql", ["-XAtq", database], { stdio: ["pipe", "pipe", "inherit"] });
  psql.stdin.write("BEGIN; SELECT room FROM rooms FOR UPDATE;\n");
  await once(psql.stdout, "data");
  const hasText = await write(index);
  await pages[index].locator("[aria-busy=true]", { hasText }).waitFor();
  const waiting = `SELECT pid FROM pg_stat_activity WHERE application_name = 'node${index}' AND wait_event_type = 'Lock'`;
  await eventually(`node ${index} waits for the lock`, () => query(waiting));
  return () => (psql.stdin.end(), once(psql, "exit"));
}

/** Lets a user send a message, and edit and delete old ones. The order varies. Returns the new message's text. */
async function write(index) {
  const page = pages[index];
  const text = randomUUID();
  const old = page.locator("p", { hasText: `${USERS[index]}: old` }).first();
  const steps = [
    () => page.fill("input", text).then(() => page.press("input", "Enter")),
    () => old.getByText("Edit").dispatchEvent("click"),
    () => old.getByText("Delete").dispatchEvent("click"),
  ];
  const first = version % steps.length;
  version += steps.length;
  for (const step of [...steps.slice(first), ...steps.slice(0, first)]) await step();
  return text;
}

/** Waits until each page shows the newest messages without a hole, and all of them unless it offers older ones. */
async function pagesEqualDatabase() {
  for (const page of pages) await page.locator("[aria-busy=true]").first().waitFor({ state: "detached" });
  await eventually("each change is stored once", async () => Number(await query("SELECT version FROM rooms WHERE room = 'lobby'")) === version);
  const stored = (await query("SELECT author || ': ' || text FROM messages WHERE room = 'lobby' AND text IS NOT NULL ORDER BY n")).split("\n");
  for (const page of pages) {
    await eventually("the page equals the database", async () => {
      const rows = await shown(page);
      return isDeepStrictEqual(rows, await page.getByText("Older").isVisible() ? stored.slice(-rows.length) : stored);
    });
    await page.getByText("lobby: 0").waitFor();
  }
  assert.ok((await shown(pages[0])).length >= 100, "ana keeps her older page");
}

/** Clicks for an older page, and waits for it. */
async function loadOlder(page) {
  const { length } = await shown(page);
  await page.getByText("Older").click();
  await page.locator("p").nth(length).waitFor();
}

/** Returns the messages on a page. */
function shown(page) {
  return page.locator("span").allTextContents();
}

/** Lets the backend write a message. */
async function sayInPython(room) {
  if (room === "lobby") version += 1;
  const code = [block("backends", "python").replace(/^print.*/m, ""), block("chat", "python"), PYTHON_DATABASE, "say(Database(), *sys.argv[2:])"];
  const env = { ...process.env, TOKEN, NODES: nodes.filter(Boolean).map(({ control }) => `http://127.0.0.1:${control}`).join() };
  await execute("python3", ["-c", code.join("\n"), database, room, randomUUID()], { env });
}

/** Starts a node on free ports, and waits until it is ready. */
async function startNode(index) {
  const [port, control] = [await reservedPort(), await reservedPort()];
  const variables = {
    DATABASE: `${database}?application_name=node${index}`,
    EXOSPHERE_HTTP: `127.0.0.1:${port}`,
    EXOSPHERE_ORIGINS: site,
    EXOSPHERE_MIN_NODES: String(nodes.filter(Boolean).length + 1),
    EXOSPHERE_CONTROL: `127.0.0.1:${control}`,
    EXOSPHERE_PUBLISH_TOKEN: TOKEN,
    EXOSPHERE_PUBLISH_TOPICS: "/room/*,/unread/*",
  };
  const child = start(program, [], { variables });
  await eventually("the node is ready", () => fetch(`http://127.0.0.1:${port}/healthz`).then(({ ok }) => ok, () => false));
  nodes[index] = { child, port, control };
}

/** Serves the guide's page. Returns its origin. */
async function serveSite() {
  const script = await bundle(`${block("chat", "jsx")}
    import { ExosphereProvider } from "exosphere/react";
    import { createRoot } from "react-dom/client";
    const { user, node } = Object.fromEntries(new URLSearchParams(location.search));
    createRoot(document.querySelector("div")).render(
      <ExosphereProvider url={node + "/live?user=" + user} options={{ persist: "chat" }}><Chat user={user} room="lobby" /></ExosphereProvider>);`);
  const html = `<!doctype html><style>${block("chat", "css")}</style><div></div><script src="/page.js"></script>`;
  return `http://127.0.0.1:${await listen(http.createServer(({ url }, response) => response.end(url === "/page.js" ? script : html)))}`;
}

/** Opens a user's page. It reaches that user's node, or the other one while that is dead. */
async function open(browser, index) {
  gateways[index] = await gateway(() => (nodes[index] ?? nodes[1 - index]).port);
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT);
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("dialog", (dialog) => {
    if (dialog.type() === "alert") errors.push(dialog.message());
    return dialog.accept(randomUUID());
  });
  await page.goto(`${site}/?user=${USERS[index]}&node=${gateways[index].url}`);
  await page.waitForSelector("input");
  pages[index] = page;
}

/** Returns the first block of code in a language from a page of the manual. */
function block(name, language) {
  const text = fs.readFileSync(new URL(`../../../../docs/${name}.md`, import.meta.url), "utf8");
  return text.split("```").find((part) => part.startsWith(`${language}\n`)).slice(language.length);
}

/** Returns the rows of a query, one on each line. */
async function query(sql) {
  return (await execute("psql", ["-XAtc", sql, database])).stdout.trim();
}
