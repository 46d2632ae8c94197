// The queues of one session in the stand-in cluster, and its guards that still run.

const OPEN_PUSHES = 256;
const OPEN_RAW_PUSHES = 64;
const EARLY_ANSWER_MS = 250;

export class Queues {
  /** The keys that the client has withdrawn. */
  withdrawn = new Set();
  /** The last outcome of each guard that has failed. The node repeats it while the guard runs again. */
  failures = new Map();
  /** @type {(() => void)[]} What the node has not read from the WebSocket, for want of room. */
  #unread = [];
  #open = { all: 0, raw: 0 };
  #tails = new Map();
  #guards = new Map();
  #clock;

  /** @param {import("./clock.mjs").Clock} clock */
  constructor(clock) {
    this.#clock = clock;
  }

  get hasRoom() {
    return this.#open.all < OPEN_PUSHES && this.#open.raw < OPEN_RAW_PUSHES;
  }

  /** @param {() => void} receive Reads a frame, once there is room. */
  read(receive) {
    this.#unread.push(receive);
    this.#readOn();
  }

  /** @type {(queue: string, isRaw: boolean, handle: () => Promise<unknown>) => void} */
  add(queue, isRaw, handle) {
    const count = (step) => {
      this.#open.all += step;
      if (isRaw) this.#open.raw += step;
    };
    count(1);
    this.#tails.set(queue, Promise.resolve(this.#tails.get(queue)).then(handle).then(() => {
      count(-1);
      this.#readOn();
    }));
  }

  /** @type {(topic: string, ms: number) => Promise<boolean>} Returns false if the guard outlasts the request. */
  async awaitGuard(topic, ms) {
    const { now } = this.#clock;
    const endsAt = this.#guards.get(topic) ?? now + ms;
    this.#guards.set(topic, endsAt);
    await this.#clock.sleep(Math.min(endsAt - now, EARLY_ANSWER_MS));
    if (endsAt - now > EARLY_ANSWER_MS) return false;
    this.#guards.delete(topic);
    return true;
  }

  #readOn() {
    while (this.hasRoom && this.#unread.length > 0) this.#unread.shift()();
  }
}
