// Nodes as processes that a driver starts and kills, a gateway in front of them, and bundles for pages.

import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { listen, sleep, TIMEOUT } from "./clients.mjs";

const here = (path) => fileURLToPath(new URL(path, import.meta.url));

/** The home of all processes. It has the secret that makes them one cluster. */
export const home = fs.mkdtempSync(join(tmpdir(), "exosphere-"));
const children = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  fs.rmSync(home, { recursive: true, force: true, maxRetries: 5 });
});

/** Starts a process that ends with the driver. With `log`, all its output goes to that file in `home`. */
export function start(program, args, { variables = {}, log = "" } = {}) {
  const env = { ...process.env, HOME: home, XDG_RUNTIME_DIR: home, ...variables };
  const file = log === "" ? null : fs.openSync(join(home, log), "a");
  const child = spawn(program, args, { cwd: home, env, stdio: ["ignore", file ?? "pipe", file ?? "inherit"] });
  children.push(child);
  return child;
}

/** Returns a port for a process to listen on. An idle connection to it keeps the system from giving it to another test. */
export async function reservedPort() {
  const server = net.createServer((accepted) => accepted.unref());
  const port = await listen(server);
  net.connect(port, "127.0.0.1").unref();
  await once(server, "connection");
  server.close();
  return port;
}

/** Starts a node that prints its address. */
export async function startNode(program, args) {
  const child = start(program, args ?? [`127.0.0.1:${await reservedPort()}`]);
  const [line] = await once(createInterface({ input: child.stdout }), "line");
  const url = line.replace("listening ", "");
  const kill = () => (child.kill("SIGKILL"), once(child, "exit"));
  return { url, pid: child.pid, port: Number(new URL(url).port), kill, signal: (name) => child.kill(name), get: async (path) => (await fetch(url + path)).text() };
}

/** Passes connections on to a port or a path that `target` returns. With null, ends them. Listens at `path`, or on a port. */
export async function gateway(target, path) {
  const open = new Set();
  const server = net.createServer((near) => {
    const to = target();
    if (to === null) return void near.destroy();
    const far = typeof to === "string" ? net.connect(to) : net.connect(to, "127.0.0.1");
    open.add(near);
    for (const [one, other] of [[near, far], [far, near]]) one.setNoDelay(true).on("error", () => other.destroy()).pipe(other);
    near.on("close", () => (open.delete(near), far.destroy()));
  });
  const port = path === undefined ? await listen(server) : await once(server.listen(path), "listening");
  return { url: `http://127.0.0.1:${port}`, cut: () => open.forEach((near) => near.destroy()) };
}

/**
 * Starts nginx, which sends each request below `location` to the port of the next target, and serves `home` otherwise.
 * A plain one speaks HTTP/1.0 to the nodes. Returns where it listens.
 */
export async function nginx(targets, location, isPlain = false) {
  const at = (name) => join(home, name);
  await Promise.all(targets.map((target, node) => gateway(target, at(`node-${node}`))));
  startNginx("nginx", `unix:${at("nginx")}`, targets.map((_, node) => `unix:${at(`node-${node}`)}`), location, isPlain);
  await eventually("nginx listens", () => fs.existsSync(at("nginx")));
  return at("nginx");
}

/**
 * Starts nginx, which sends each request straight to the next of these ports.
 * @param {number[]} ports
 * @param {string} location Other paths are files in `home`.
 */
export async function roundRobin(ports, location = "/") {
  const port = await reservedPort();
  const url = `http://127.0.0.1:${port}`;
  const child = startNginx(`nginx-${port}`, `127.0.0.1:${port}`, ports.map((node) => `127.0.0.1:${node}`), location, false);
  await eventually("nginx listens", () => fetch(url).then(() => true, () => false));
  return { url, child };
}

/** @type {(name: string, address: string, servers: string[], location: string, isPlain: boolean) => import("node:child_process").ChildProcess} */
function startNginx(name, address, servers, location, isPlain) {
  const at = (ending) => join(home, `${name}.${ending}`);
  const upgrades = "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $upgrade;";
  fs.writeFileSync(at("conf"), `
    daemon off; master_process off; pid ${at("pid")}; events {}
    http {
      access_log off;
      types { text/html html; text/javascript js; }
      ${["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${at(kind)};`).join(" ")}
      map $http_upgrade $upgrade { default upgrade; "" close; }
      upstream nodes { ${servers.map((server) => `server ${server} max_fails=0;`).join(" ")} }
      server {
        listen ${address};
        root ${home};
        location ${location} { proxy_pass http://nodes; proxy_set_header Host $http_host; ${isPlain ? "proxy_http_version 1.0;" : upgrades} }
      }
    }`);
  return start("nginx", ["-p", home, "-e", at("log"), "-c", at("conf")]);
}

/** Waits until a condition holds that takes a request to find out. */
export async function eventually(what, condition) {
  const end = performance.now() + TIMEOUT;
  while (!(await condition())) {
    if (performance.now() > end) throw new Error(`not within ${TIMEOUT} ms: ${what}`);
    await sleep(50);
  }
}

/** Bundles a module with JSX, which may import `exosphere` and the packages of the tests. */
export async function bundle(contents, more = {}) {
  const alias = { exosphere: here("../../../src/server/script/exosphere.mjs"), "exosphere/react": here("../../../src/server/script/react.mjs") };
  const stdin = { contents, loader: /** @type {const} */ ("jsx"), resolveDir: here(".") };
  const { outputFiles } = await build({ stdin, bundle: true, write: false, jsx: "automatic", nodePaths: [here("../node_modules")], logLevel: "error", ...more, alias: { ...alias, ...more.alias } });
  return outputFiles[0].text;
}
