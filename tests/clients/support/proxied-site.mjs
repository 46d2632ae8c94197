// A site behind a proxy that lets no WebSocket through, and pages of it in Chromium.

import fs from "node:fs";
import http from "node:http";
import { chromium } from "playwright-core";
import { listen } from "./clients.mjs";

export const CHROMIUM_ARGS = ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];

const PAGE = `<!doctype html>
<title>A page</title>
<link rel="icon" href="data:,">
<script src="/exosphere.js"></script>
<script>
  const { path, options } = JSON.parse(decodeURIComponent(location.hash.slice(1)));
  const heard = [];
  const states = [];
  const client = exosphere.connect(path, {
    ...options,
    onMessage: (message) => void heard.push(message),
    onState: (state) => states.push(state),
  });
  Object.assign(window, { heard, states, client });
</script>`;

/**
 * Starts a site that serves a page at `/`, and forwards other requests to a node. If `script` names a file, serves that
 * as `/exosphere.js`. Calls `watch` for each request that it forwards. Returns the site's URL.
 */
export async function site(node, script, watch = (_request, _response) => {}) {
  const { hostname, port } = new URL(node);
  const server = http.createServer((request, response) => {
    const { method, url, headers } = request;
    if (url === "/") {
      response.writeHead(200, { "Content-Type": "text/html" }).end(PAGE);
      return;
    }
    if (url === "/exosphere.js" && script !== undefined) {
      response.writeHead(200, { "Content-Type": "text/javascript" }).end(fs.readFileSync(script));
      return;
    }
    watch(request, response);
    const far = http.request({ hostname, port, method, path: url, headers }, (answer) => {
      response.writeHead(answer.statusCode, answer.headers);
      response.flushHeaders();
      answer.on("error", () => response.destroy());
      answer.pipe(response);
    });
    far.on("error", () => response.destroy());
    response.on("close", () => far.destroy());
    request.pipe(far);
  });
  server.on("upgrade", (_request, socket) => socket.end("HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\n"));
  return `http://127.0.0.1:${await listen(server)}`;
}

/** Returns the URL of a page that connects to `path`. */
export function pageAt(site, path, options = {}) {
  return `${site}/#${encodeURIComponent(JSON.stringify({ path, options }))}`;
}

export function launch(named, more = {}) {
  return chromium.launch({
    executablePath: named.chromium ?? process.env.CHROMIUM ?? "/usr/bin/chromium",
    args: CHROMIUM_ARGS,
    ...more,
  });
}
