// Relays on the loopback interface, which fail as networks do: between nodes, and in front of a node.

import dgram from "node:dgram";
import { once } from "node:events";
import net from "node:net";
import { listen } from "./clients.mjs";

/** Carries the datagrams between nodes. Each node advertises the address of one relay, and its datagrams come from there. */
export class Links {
  /** @type {number[]} The nodes' own ports. They are learned from datagrams, so the nodes must start one by one. */
  ports = [];
  /** @type {number[]} The two nodes that do not reach each other. */
  broken = [];
  /** @type {(dgram.Socket | null)[]} */
  #relays = [];

  /** @param {number} nodes */
  static async between(nodes) {
    const links = new Links();
    for (let node = 0; node < nodes; node += 1) {
      const relay = dgram.createSocket("udp4", (datagram, { port }) => links.#pass(datagram, port, node));
      await once(relay.bind(0, "127.0.0.1"), "listening");
      links.#relays.push(relay);
    }
    return links;
  }

  /** @type {(node: number) => Record<string, string>} Returns the settings with which a node uses only the relays. */
  variablesOf(node) {
    const addresses = this.#relays.map((relay) => `127.0.0.1:${relay.address().port}`);
    return { EXOSPHERE_ADVERTISE: addresses[node], EXOSPHERE_SEEDS: addresses.filter((_, other) => other !== node).join() };
  }

  /** @param {number} node Its address refuses datagrams from now on, as that of a killed process does. */
  remove(node) {
    this.#relays[node]?.close();
    this.#relays[node] = null;
  }

  close() {
    for (const node of this.#relays.keys()) this.remove(node);
  }

  /** @type {(datagram: Buffer, port: number, to: number) => void} */
  #pass(datagram, port, to) {
    // A node probes from another port whether a peer's port is closed.
    if (datagram.length === 1) return;
    if (!this.ports.includes(port)) this.ports.push(port);
    const from = this.ports.indexOf(port);
    const isLost = this.broken.includes(from) && this.broken.includes(to);
    if (!isLost && to < this.ports.length) this.#relays[from]?.send(datagram, this.ports[to], "127.0.0.1");
  }
}

/** Carries the connections to a node. */
export class Entrance {
  port = 0;
  /** @type {Set<{ near: net.Socket, far: net.Socket, isMute: boolean }>} */
  #connections = new Set();
  /** @type {net.Server} */
  #server;

  /** @param {number} port The node's own. */
  static async to(port) {
    const entrance = new Entrance();
    entrance.#server = net.createServer({ noDelay: true }, (near) => entrance.#pass(near, port));
    entrance.port = await listen(entrance.#server);
    return entrance;
  }

  /** The node gets nothing more on the connections that have brought a request, not even their ends. */
  mute() {
    for (const connection of this.#connections) connection.isMute = connection.near.bytesRead > 0;
  }

  /** Ends the mute connections for their clients only. */
  cutMute() {
    for (const { near, isMute } of this.#connections) if (isMute) near.destroy();
  }

  /** Ends all connections, and refuses new ones. */
  close() {
    this.#server.close();
    for (const { near, far } of this.#connections) {
      near.destroy();
      far.destroy();
    }
  }

  /** @type {(near: net.Socket, port: number) => void} */
  #pass(near, port) {
    const far = net.connect({ port, host: "127.0.0.1", noDelay: true });
    const connection = { near, far, isMute: false };
    this.#connections.add(connection);
    // A close follows each error.
    for (const socket of [near, far]) socket.on("error", () => {});
    near.on("data", (bytes) => connection.isMute || far.write(bytes));
    near.on("close", () => connection.isMute || far.end());
    far.on("data", (bytes) => near.writable && near.write(bytes));
    far.on("close", () => {
      near.end();
      this.#connections.delete(connection);
    });
  }
}
