// One phase of a client's state machine. It owns its timers and its connection.

import { now } from "../common.js";

export class Phase {
  /** @type {any[]} */
  timers = [];
  since = now();
  /** @type {import("../transports.js").Wire | undefined} */
  wire = undefined;
  /** @type {((more: object, parameters?: object) => string) | undefined} Returns the URL of a request of this connection. */
  address = undefined;
  /** @type {string | null | undefined} Whose presence the connection has asked for. */
  viewed = undefined;
  /** @type {RequestCredentials | undefined} */
  credentials = undefined;
  /** @type {string | undefined} A session that the node has begun, and that the client does not want. */
  stray = undefined;

  /**
   * @param {"restoring" | "asking" | "dialing" | "open" | "waiting" | "ended" | "closed"} name
   * @param {Partial<Phase>} [connection] What it takes over from the phase before.
   */
  constructor(name, { wire, address, viewed, credentials } = {}) {
    this.name = name;
    Object.assign(this, { wire, address, viewed, credentials });
  }

  /** @type {(ms: number, act: () => void) => void} Calls `act` in `ms`, if the phase lasts that long. */
  after(ms, act) {
    const { timers } = this;
    // `setTimeout` fires at once for a longer delay.
    const timer = setTimeout(() => (timers.splice(timers.indexOf(timer), 1), act()), Math.min(ms, 2 ** 31 - 1));
    timers.push(timer);
  }
}
