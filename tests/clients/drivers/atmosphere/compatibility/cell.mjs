// One cell of the table: a client version, a transport, and the framing and protocol options. Also describes the
// known quirks of the client that no server can fix.

import { VERSIONS } from "../../../support/clients.mjs";

export class Cell {
  urls;
  generation;
  transport;
  framing;
  protocol;

  constructor(urls, generation, transport, framing, protocol) {
    Object.assign(this, { urls, generation, transport, framing, protocol });
    const on = (is) => (is ? "on " : "off");
    this.name = `${VERSIONS[generation].padEnd(6)} ${transport.padEnd(12)} ${on(framing)} ${on(protocol)}`;
  }

  get isLegacy() {
    return this.generation < 5;
  }

  get polls() {
    return this.transport === "long-polling";
  }

  /**
   * Whether the client has a tracking id to reconnect with. It learns one only from the protocol's handshake.
   */
  get hasId() {
    return this.protocol;
  }

  /** Whether the client sends heartbeats. With long polling, 5.0.45 starts before it knows their interval. */
  get beats() {
    return this.protocol && (this.isLegacy || !this.polls);
  }

  /**
   * Whether the client reports "open" again at the first message. Versions up to 4.0.1 do so without a
   * handshake.
   */
  get opensTwice() {
    return this.isLegacy && !this.protocol && ["websocket", "sse"].includes(this.transport);
  }

  /**
   * Whether the client joins messages that arrive together, as it does when streaming without length prefixes.
   */
  get glues() {
    return this.transport === "streaming" && !this.framing;
  }

  /** Returns a text as the client passes it to the application, or `null` if the client drops it. */
  seen(text) {
    // An EventSource turns every line ending into a line feed.
    const came = this.transport === "sse" ? text.replace(/\r\n?/g, "\n") : text;
    // Versions up to 4.0.1 trim each text, and drop it if it is then empty.
    if (this.isLegacy) return came.trim() === "" ? null : came.trim();
    // 5.0.45 drops an empty text that comes without its length, and a poll's answer that is blank.
    if (!this.framing && (came === "" || (this.polls && came.trim() === ""))) return null;
    return came;
  }
}

export function cells(urls) {
  const all = [];
  for (const generation of [2, 3, 4, 5]) {
    for (const transport of ["websocket", "sse", "streaming", "long-polling"]) {
      for (const framing of [true, false]) {
        for (const protocol of [true, false]) all.push(new Cell(urls, generation, transport, framing, protocol));
      }
    }
  }
  return all;
}
