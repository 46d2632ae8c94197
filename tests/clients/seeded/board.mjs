// The shared state of the seeded run: a list in a database. Pages and jobs add, edit, delete and bring back its rows. The
// list is also restored from backups, and made again.
//
// The rule "state": what a page shows as confirmed is a window of the database at one version, without a hole. At rest,
// that is the latest version. Only a list without epochs may show a mix, of versions that it has used twice.
// At rest, the window has the rows that its follower wants, or the whole list. A full window offers no older rows.

export const BOARD = "/board";
export const ROWS = 3;
export const WINDOW_ROWS = 5000;
/** The pages of the seeded run shrink their windows to so many rows. */
const FEWEST_ROWS = 2;
const CHECK_EVERY_MS = 10_000;
const EPOCH = 1000;

/** A page writes a text. The handler publishes the row, which has no text if it is deleted. */
export function reduce(rows, change, { pending }) {
  if (pending) return [...rows, { text: change }];
  return [...rows.filter(({ n }) => n !== change.n), ...(change.text ? [change] : [])].sort((one, other) => one.n - other.n);
}

/** The call "add" leads to the change "set". The change "deleted" has no reducer here, so a load brings it. */
export const REDUCERS = { add: reduce, set: reduce };
export const ALL_REDUCERS = { ...REDUCERS, deleted: reduce };

const textOf = (rows) => rows.map(({ n, text }) => `${n}=${text}`).join();

export class Board {
  /** How often each text was stored. */
  stored = new Map();
  loads = 0;
  #all = [{ version: 0, rows: [] }];
  /** The highest version that a node has seen since its last check. */
  #seen = 0;
  #mixesFrom = Infinity;
  #hasEpochs;
  #cluster;
  #clock;
  #dice;

  constructor(cluster, clock, dice) {
    [this.#cluster, this.#clock, this.#dice] = [cluster, clock, dice];
  }

  get #now() {
    return this.#all.at(-1);
  }

  /** Appends a row, or replaces row `n`. Publishes that: soon, late or never. Returns the answer. */
  change(text, n = (this.#now.version % EPOCH) + 1) {
    if (text.endsWith("!")) return { error: "not this one", code: "loud" };
    const [version, change] = [this.#now.version + 1, { n, text }];
    this.stored.set(text, (this.stored.get(text) ?? 0) + 1);
    this.#commit(version, reduce(this.#now.rows, change, { pending: false }));
    if (this.#dice.chance(0.85)) this.#clock.after(this.#dice.pick([0, 0, 40, 3000]), () => this.#publish({ version, change }));
    return { message: JSON.stringify({ version, data: n }) };
  }

  /** Begins the list with so many rows. */
  fill(count) {
    this.#commit(count, Array.from({ length: count }, (_, at) => ({ n: at + 1, text: `first ${at + 1}` })));
  }

  /** Replaces row `n`, and publishes that at once. */
  publishNow(text, n) {
    const [version, change] = [this.#now.version + 1, { n, text }];
    this.#commit(version, reduce(this.#now.rows, change, { pending: false }));
    this.#publish({ version, change });
  }

  edit(text) {
    this.change(this.#dice.pick([text, ""]), 1 + this.#dice.below(this.#now.version % EPOCH || 1));
  }

  restore(backup = this.#dice.pick([0, this.#dice.below(this.#all.length)]), hasEpochs = this.#dice.chance(0.5)) {
    const { version, rows } = this.#all[backup];
    this.#hasEpochs ??= hasEpochs;
    if (this.#hasEpochs) return this.#commit(this.#all.length * EPOCH + (version % EPOCH), rows);
    this.#mixesFrom = Math.min(this.#mixesFrom, version + 1);
    return version < this.#now.version && this.#commit(version, rows);
  }

  load(user, known, range) {
    const { version, rows } = this.#now;
    const [first, last, limit] = (range ?? ",,50").split(",").map((number) => (number === "" ? undefined : Number(number)));
    const found = rows.filter(({ n }) => !(n < first || n > last));
    const state = found.slice(-limit).map((row) => ({ ...row, user }));
    this.#seen = Math.max(this.#seen, version);
    this.loads += 1;
    return JSON.stringify(known === String(version) ? { version } : { version, state, cursor: "n", start: found.length > limit ? state[0].n : first });
  }

  /** Returns what is wrong with a view, if anything. */
  check({ state, confirmed, version, status, hasOlder }, isAtRest, wanted = FEWEST_ROWS) {
    if (status !== "ready") return isAtRest || state !== undefined ? `the board is ${status}` : null;
    if (version < this.#mixesFrom && new Set(state.map(({ text }) => text)).size < state.length) return `a row shows twice: ${textOf(state)}`;
    const isFull = confirmed.length >= WINDOW_ROWS;
    if (isFull && hasOlder) return "a full window offers older rows";
    const isWindow = (of) => of.version === version && textOf(confirmed) === textOf(of.rows.slice(hasOlder || isFull ? of.rows.length - confirmed.length : 0));
    if (!isAtRest) return version >= this.#mixesFrom || this.#all.some(isWindow) ? null : `version ${version} is ${textOf(confirmed)}`;
    const twice = [...this.stored].find(([text, times]) => text && times > 1);
    if (twice) return `${twice[0]} was stored twice`;
    if (hasOlder && confirmed.length < wanted) return `the window ends with ${confirmed.length} of ${wanted} rows`;
    return isWindow(this.#now) && state === confirmed ? null : `the board ends with ${textOf(state)}, not ${textOf(this.#now.rows)}`;
  }

  #commit(version, rows) {
    this.#all.push({ version, rows });
    this.#planCheck();
  }

  #publish(message) {
    this.#seen = message.reset ? message.version : Math.max(this.#seen, message.version);
    const { change } = message;
    const named = change ? { change: [change.text ? "set" : "deleted", change] } : {};
    this.#cluster.publish(BOARD, JSON.stringify({ ...message, ...named }));
    if (message.change) this.#planCheck();
  }

  #planCheck() {
    if (this.isCheckDue) return;
    this.isCheckDue = true;
    this.#clock.after(CHECK_EVERY_MS, () => {
      this.isCheckDue = false;
      this.#publish({ version: this.#now.version, reset: this.#now.version < this.#seen || undefined });
    });
  }
}
