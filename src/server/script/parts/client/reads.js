// The GETs with which a client reads history and shared states, beside its connection.

import { now, sleep } from "../common.js";
import { ANSWER_MS, request } from "../http.js";
import { LOOK_EVERY_MS } from "./pulse.js";

/**
 * @typedef {object} ReadHooks
 * @property {() => import("./phase.js").Phase} phase Returns the client's current phase.
 * @property {() => boolean} isPaused Returns true while it is not known who the user is.
 * @property {import("../common.js").Limit} limit
 * @property {(loss: import("../transports.js").Loss) => void} giveUp
 * @property {() => void} reconnect
 */

export class Reads {
  /** When a read has last made the client connect again. */
  #redialed = -Infinity;
  #client;
  #dialing;
  #pulse;
  #hooks;

  /**
   * @param {{ state: string, error: Error | null }} client
   * @param {import("../dialing.js").Dialing} dialing
   * @param {import("./pulse.js").Pulse} pulse
   * @param {ReadHooks} hooks
   */
  constructor(client, dialing, pulse, hooks) {
    this.#client = client;
    this.#dialing = dialing;
    this.#pulse = pulse;
    this.#hooks = hooks;
  }

  /** @type {import("../http.js").Get} Waits for a connection first. */
  async get(query) {
    const hooks = this.#hooks;
    for (const until = now() + ANSWER_MS; hooks.phase().name !== "open" && this.#client.state !== "closed" && now() < until;) await sleep(100);
    const phase = hooks.phase();
    const away = { why: this.#client.error?.message ?? "the client is not connected" };
    if (phase.name !== "open") return { ...away, code: 1000 };
    const asked = now();
    const answer = await request(phase.address(query), { credentials: phase.credentials, limit: hooks.limit });
    const { ok, status, isNodes, isLate, origin } = answer;
    // After `renew`, the answer may be for the user before.
    if (phase !== hooks.phase()) return ok && !hooks.isPaused() ? answer : away;
    // A node's limit is for reads, but that of a proxy is for connections too.
    if (!isNodes) this.#dialing.obey(answer.waitMs, status);
    // With 410, the browser has the cookie of another user. A read that always fails must not keep the client busy.
    if ((answer.endsConnection || status === 410) && now() - this.#redialed > LOOK_EVERY_MS && !(isLate && this.#pulse.hasHeardSince(asked))) {
      this.#redialed = now();
      if (isLate || origin !== undefined) hooks.giveUp(answer);
      else hooks.reconnect();
    }
    return answer;
  }
}
