// One phase of a client's state machine. It owns its timers and its connection.

import { now } from "../common.js";

export class Phase {
  /** @type {any[]} */
  timers = [];
  since = now();
  /** @type {import("../transports.js").Connection | undefined} */
  connection = undefined;
  /** @type {((more: object, parameters?: object) => string) | undefined} Returns the URL of a request of this connection. */
  address = undefined;
  /** @type {string | null | undefined} The encoded watch list with which the connection was opened. */
  presenceFilter = undefined;
  /** @type {RequestCredentials | undefined} */
  credentials = undefined;
  /** @type {string | undefined} A session that the node has begun and the client has rejected. The close request names it. */
  unwantedSession = undefined;

  /**
   * @param {"restoring" | "preparing" | "dialing" | "open" | "waiting" | "ended" | "closed"} name
   * @param {Partial<Phase>} [inherited] The connection of the phase before, if this phase keeps it.
   */
  constructor(name, { connection, address, presenceFilter, credentials } = {}) {
    this.name = name;
    Object.assign(this, { connection, address, presenceFilter, credentials });
  }

  /** @type {(ms: number, callback: () => void) => void} Calls `callback` in `ms`, if the phase lasts that long. */
  after(ms, callback) {
    const { timers } = this;
    // `setTimeout` fires at once for a longer delay.
    const timer = setTimeout(() => (timers.splice(timers.indexOf(timer), 1), callback()), Math.min(ms, 2 ** 31 - 1));
    timers.push(timer);
  }
}
