// Nodes of `tests/released/app.rs`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { TIMEOUT, within } from "./clients.mjs";
import { eventually, reservedPort, start } from "./processes.mjs";

export const TRANSPORTS = ["websocket", "sse", "long-polling"];

const ports = [];

/** Starts a node. It has the port and the store of the last node with this index. */
export async function startApp(program, index) {
  ports[index] ??= await reservedPort();
  const address = `127.0.0.1:${ports[index]}`;
  const child = start(program, [address, `store-${index}`]);
  const exited = once(child, "exit");
  await within(TIMEOUT, `node ${index} listens`, once(child.stdout, "data"));
  return {
    url: `http://${address}`,
    async drain() {
      child.kill("SIGTERM");
      assert.deepEqual(await within(TIMEOUT, `node ${index} exits`, exited), [0, null]);
    },
  };
}

/** Waits until each node is ready, and has exactly these members. */
export async function formCluster(nodes) {
  for (const { url } of nodes) {
    await eventually(`${url} knows all nodes`, async () => (await (await fetch(`${url}/members`)).json()) === nodes.length);
    await eventually(`${url} is ready`, async () => (await fetch(`${url}/healthz`)).ok);
  }
}
