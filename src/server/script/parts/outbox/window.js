// Decides which of the waiting pushes may be on their way.
//
// A push stands in the queue of its channel. Unless it is a call, it also stands in the one queue of raw routes. It
// waits only for the earlier pushes of its queues. A node stops reading once a session has too many open pushes, so
// the backlog of a slow channel stays here.

// How many pushes are sent before the first is acknowledged.
const WINDOW = 32;
// How many unanswered calls one channel may have at the node, and all channels together. A node accepts 256.
const USUAL_ROOM = {
  window: WINDOW,
  channel: { calls: 32, length: 1 << 18 },
  all: { calls: 96, length: 1 << 20 },
};
// The same for a page that is left, and would lose what it keeps back.
const LAST_ROOM = {
  window: 192,
  channel: { calls: 192, length: 3 << 20 },
  all: { calls: 192, length: 3 << 20 },
};

/**
 * @typedef {object} WindowHooks
 * @property {(push: any) => boolean} isSent Returns true if the push was sent on this connection.
 * @property {(push: any) => boolean} isCall Returns true if the push has an order only within its channel.
 * @property {(push: any) => boolean} awaitsChannel Returns true until the node has decided the push's subscription.
 *
 * @typedef {{ push: any, queues: SendQueue[], turn: number }} Candidate `turn` counts from 1 in each queue.
 */

export class SendWindow {
  /** True while calls have their last chance. They then wait neither for answers nor for subscriptions. */
  isLast = false;
  /** @type {Map<string, { topic: string, length: number }>} The calls that are sent and not answered, by key. */
  #unanswered = new Map();
  #hooks;

  /** @param {WindowHooks} hooks */
  constructor(hooks) {
    this.#hooks = hooks;
  }

  /** @param {any} push */
  handleSent(push) {
    if (this.#needsPlace(push)) this.#unanswered.set(push.key, { topic: push.topic, length: push.text.length });
  }

  /** @type {(keys?: string[]) => boolean} Frees the places of these calls, or all. Returns false for none. */
  tryFree(keys = [...this.#unanswered.keys()]) {
    const { size } = this.#unanswered;
    for (const key of keys) this.#unanswered.delete(key);
    return this.#unanswered.size < size;
  }

  /** @type {(pushes: any[]) => any[]} Returns the pushes that may be on their way. The queues take turns. */
  choose(pushes) {
    const { isSent } = this.#hooks;
    const room = this.isLast ? LAST_ROOM : USUAL_ROOM;
    const queues = new SendQueues();
    const all = new CallLoad();
    for (const { topic, length } of this.#unanswered.values()) {
      queues.ofChannel(topic).load.add(length);
      all.add(length);
    }
    const candidates = this.#candidates(pushes, queues, room.window);
    let free = room.window - candidates.filter(({ push }) => isSent(push) && !push.overtakes).length;
    const tryAdmit = (/** @type {any} */ push) => {
      if (free <= 0) return false;
      if (this.#needsPlace(push)) {
        const { load } = queues.ofChannel(push.topic);
        const { length } = push.text;
        if (load.calls > 0 && !(load.fits(length, room.channel) && all.fits(length, room.all))) return false;
        load.add(length);
        all.add(length);
      }
      free -= 1;
      return true;
    };
    const chosen = [];
    for (const { push, queues: own } of candidates.sort((one, other) => one.turn - other.turn)) {
      if (isSent(push) || push.overtakes || (!own.some(({ isFull }) => isFull) && tryAdmit(push))) chosen.push(push);
      else for (const queue of own) queue.isFull = true;
    }
    return chosen;
  }

  /** @type {(pushes: any[], all: SendQueues, mostCalls: number) => Candidate[]} Returns the front of each queue. */
  #candidates(pushes, all, mostCalls) {
    const hooks = this.#hooks;
    const candidates = [];
    let waiting = null;
    for (const push of pushes) {
      // A backlog mostly consists of like pushes, and only the first of them changes anything.
      if (waiting !== null && areAlike(push, waiting) && !hooks.isSent(push)) continue;
      const isCall = hooks.isCall(push);
      const queues = all.of(push, isCall);
      let turn = 0;
      for (const queue of queues) turn = Math.max(turn, queue.turn + 1);
      const waits = turn > (isCall ? mostCalls : WINDOW) || (!(isCall && this.isLast) && hooks.awaitsChannel(push));
      if (!waits || hooks.isSent(push)) candidates.push({ push, queues, turn });
      for (const queue of queues) queue.turn = waits ? Infinity : turn;
      if (waits) waiting = push;
    }
    return candidates;
  }

  /** @type {(push: any) => boolean} */
  #needsPlace(push) {
    return this.#hooks.isCall(push) && !push.isAnswered && !this.#unanswered.has(push.key);
  }
}

/** The queues during one choice. */
class SendQueues {
  #raw = new SendQueue();
  #overtaking = new SendQueue();
  /** @type {Map<string, SendQueue>} */
  #channels = new Map();

  /** @type {(push: any, isCall: boolean) => SendQueue[]} */
  of({ topic, overtakes }, isCall) {
    if (topic === undefined) return [overtakes ? this.#overtaking : this.#raw];
    return isCall ? [this.ofChannel(topic)] : [this.ofChannel(topic), this.#raw];
  }

  /** @type {(topic: string) => SendQueue} */
  ofChannel(topic) {
    return this.#channels.get(topic) ?? this.#channels.set(topic, new SendQueue()).get(topic);
  }
}

class SendQueue {
  /** The turn of its last push. Infinity once a push must wait, because all later ones must too. */
  turn = 0;
  /** True once a push has found no room. */
  isFull = false;
  load = new CallLoad();
}

/** A number of unanswered calls, and the length of their frames. */
class CallLoad {
  calls = 0;
  length = 0;

  /** @param {number} length */
  add(length) {
    this.calls += 1;
    this.length += length;
  }

  /** @type {(length: number, limit: { calls: number, length: number }) => boolean} */
  fits(length, limit) {
    return this.calls < limit.calls && this.length + length <= limit.length;
  }
}

/** @type {(one: any, other: any) => boolean} Returns true for pushes that certainly stand in the same queues. */
function areAlike(one, other) {
  const isSameKind = one.isCall === other.isCall && one.isQuestion === other.isQuestion;
  return isSameKind && one.topic === other.topic && one.overtakes === other.overtakes;
}
