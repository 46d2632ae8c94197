// Socket.IO clients on two nodes: rooms, `except`, binary data, questions to each other, and refused connections.

import { io } from "socket.io-client";
import { check, TIMEOUT, readArguments, run, sleep, until } from "../../support/clients.mjs";

const { alone: urls } = readArguments("drivers/socketio/rooms-and-questions.mjs URL_A URL_B", 2);

await run(300_000, async () => {
  const stranger = io(urls[0], { auth: { token: "wrong" }, forceNew: true });
  const refusal = await new Promise((resolve) => stranger.once("connect_error", resolve));
  check(refusal.message === "wrong token" && refusal.data.code === 7, `refused by ${refusal.message}`);
  stranger.close();

  const [a, b, c] = [urls[0], urls[1], urls[1]].map(open);
  await until(() => [a, b, c].every(({ socket }) => socket.connected), TIMEOUT, "all connect");
  for (const [{ socket }, rooms] of /** @type {const} */ ([[a, ["one", "probe"]], [b, ["one", "two"]], [c, ["one", "muted"]]])) {
    const joined = await socket.timeout(10_000).emitWithAck("join", rooms);
    check(joined.join() === [...rooms].sort().join(), `joined ${joined}`);
  }

  // Operations of a node arrive in order. So once client `a` has a probe from the other node, its own node knows of the
  // joins there.
  await until(() => {
    c.socket.emit("share", ["probe"], "muted", Buffer.from([0]), () => {});
    return a.probes.length > 0;
  }, TIMEOUT, "the first node knows who is in the rooms");
  const file = Buffer.from([0, 10, 255]);
  await a.socket.timeout(10_000).emitWithAck("share", ["one", "two"], "muted", file);
  await until(() => b.files.length > 0, TIMEOUT, "the file arrives");
  const answer = await a.socket.timeout(10_000).emitWithAck("ask", b.socket.id, { n: 6 });
  check(answer === 42, `the answer is ${answer}`);
  await sleep(300); // Wait, so that any extra event has time to arrive.
  check(b.files.length === 1 && file.equals(b.files[0]), `b got ${b.files.length} files`);
  check(a.files.length === 0 && c.files.length === 0, "only b is in a room and not muted");

  a.socket.emit("kick", c.socket.id);
  await until(() => c.ends.length > 0, TIMEOUT, "c is disconnected");
  check(c.ends[0] === "io server disconnect", c.ends[0]);
  check(a.socket.connected && b.socket.connected, "the others stay");
  for (const { socket } of [a, b, c]) socket.close();
  return {};
});

function open(url) {
  const socket = io(url, { auth: { token: "open" }, forceNew: true });
  const client = { socket, files: [], probes: [], ends: [] };
  socket.on("file", (rooms, file) => (rooms.includes("probe") ? client.probes : client.files).push(file));
  socket.on("question", ({ n }, answer) => answer(n * 7));
  socket.on("disconnect", (reason) => client.ends.push(reason));
  return client;
}
