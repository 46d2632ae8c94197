// Known cases for the order and the encoding of what a page sends. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { bodyLength, readMessage, writeBody } from "../../../src/server/script/parts/common.js";
import { Backlog } from "../../../src/server/script/parts/outbox/backlog.js";

/** @type {(pushes: Iterable<{ key: string }>) => string} */
const keysOf = (pushes) => Array.from(pushes, ({ key }) => key).join(" ");

export const BACKLOG_CASES = {
  async "bytes of any length are written as base64, and read again"(_world) {
    for (const length of [0, 1, 2, 3, 4, 256, 70_001]) {
      const bytes = Uint8Array.from({ length: length + 1 }, (_, at) => 256 - at).subarray(1);
      const body = JSON.parse(`{${writeBody(bytes)}}`);
      assert.deepEqual(body, { binary: Buffer.from(bytes).toString("base64") });
      assert.deepEqual([readMessage({ message: undefined, ...body }), bodyLength(bytes)], [bytes, body.binary.length]);
    }
  },

  async "questions return to their places among raw pushes once their channel loses its queue"(_world) {
    const apart = new Set(["/a"]);
    const pushes = [{ key: "ask:1", topic: "/a" }, { key: "run.1" }, { key: "ask:2", topic: "/a" }];
    const backlog = new Backlog(({ topic }) => apart.has(topic), pushes);
    const orders = [keysOf(backlog.raw)];
    for (const change of [() => apart.delete("/a"), () => apart.add("/a")]) {
      change();
      backlog.regroup("/a");
      orders.push(keysOf(backlog.raw));
    }
    assert.deepEqual(orders, ["run.1", "ask:1 run.1 ask:2", "run.1"]);
  },

  async "an acknowledgement covers the earlier pushes of its run, or all with its name"(_world) {
    const backlog = new Backlog(() => false, ["a.3", "b.1", "answer:1", "a.2", "a.1", "answer:1"].map((key) => ({ key })));
    assert.deepEqual(["a.2", "answer:1"].map((key) => keysOf(backlog.coveredBy(key))), ["a.1 a.2", "answer:1 answer:1"]);
  },
};
