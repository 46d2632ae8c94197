// The window of a long list: all rows from one cursor to the newest row. Any other state passes through unchanged.

/** The most rows of a window. Beyond that, the oldest ones leave it. */
export const WINDOW_ROWS = 5000;

export class RowWindow {
  /** @type {string | undefined} The field that orders the rows, if the state is a list. */
  cursor = undefined;
  /** The lowest cursor that belongs to the window. */
  start = -Infinity;

  get hasOlder() {
    return this.start > -Infinity;
  }

  /** @type {(rows: any, most: number) => any} Returns the newest rows that belong to the window. */
  trim(rows, most) {
    if (this.cursor === undefined) return rows;
    if (rows.length > most) this.start = Math.max(this.start, rows[rows.length - most][this.cursor]);
    const kept = rows.filter((/** @type {any} */ row) => !(row[this.cursor] < this.start));
    return kept.length === rows.length ? rows : kept;
  }

  /** @type {(rows: any[], page: import("./copy.js").Loaded) => any[]} */
  prepend(rows, { state, start = -Infinity }) {
    this.start = start;
    return [...state, ...rows];
  }

  /**
   * Returns a loaded state. Rows that have not changed stay the same objects, so that a page need not draw them again.
   * @param {any} before
   * @param {import("./copy.js").Loaded} loaded
   * @param {number} asked The start when the load began. The window may have shrunk since.
   */
  replace(before, { state, cursor, start = -Infinity }, asked) {
    const old = new Map(this.cursor === undefined ? [] : before.map((/** @type {any} */ row) => [row[this.cursor], row]));
    this.start = asked === this.start || cursor === undefined ? start : Math.max(start, this.start);
    this.cursor = cursor;
    if (cursor === undefined) return state;
    return this.trim(state.map((/** @type {any} */ row) => (isSameJson(row, old.get(row[cursor])) ? old.get(row[cursor]) : row)), WINDOW_ROWS);
  }
}

/** @type {(rows: number) => number} */
export function checkRows(rows) {
  if (!Number.isInteger(rows) || rows < 1 || rows > WINDOW_ROWS) throw new RangeError(`a window has 1 to ${WINDOW_ROWS} rows`);
  return rows;
}

/** @type {(loaded: any, shown: any) => boolean} A reducer may have added `pending: false`. */
function isSameJson(loaded, shown) {
  if (typeof loaded !== "object" || typeof shown !== "object" || loaded === null || shown === null) return loaded === shown;
  if (Array.isArray(loaded) !== Array.isArray(shown) || (Array.isArray(loaded) && loaded.length !== shown.length)) return false;
  return Object.keys({ ...loaded, ...shown }).every((key) => isSameJson(loaded[key], shown[key]) || (key === "pending" && !(key in loaded) && !shown[key]));
}
