// Puts the latest run of a stream together from its messages, which may come in any order, and twice.
//
// A run comes as parts while it is written, and merged after its end. The two forms are collected apart.

/**
 * @typedef {{ end: "finished" | "stopped" | "failed", reason?: string }} StreamEnd
 * @typedef {{ next: number, text: string, json: [number, unknown][] }} PartSpan The parts of one message.
 * @typedef {Omit<import("../../exosphere.js").StreamView, "error"> & { reason?: string }} RunView
 */

/** @type {StreamEnd} */
const WRITER_GONE = { end: "failed", reason: "the writer's node is gone" };
/** @type {StreamEnd} */
const PART_NOT_KEPT = { end: "failed", reason: "a part of the stream is no longer kept" };

export class StreamAssembly {
  /** True once the history has been read as far as the run needs it. */
  hasHistory = false;
  #run = 0;
  #written = new PartSequence();
  #merged = new PartSequence();
  /** The orders of the writer's last message, and of the last notice that its node is gone. */
  #heardAt = "";
  #goneAt = "";

  /** True if no part of the run is known to be missing. */
  get isWhole() {
    return this.#best.isWhole;
  }

  /** @type {(entry: any, order: string) => void} */
  add(entry, order) {
    const { run, start, parts, end, count = 0, notice, merged, json = [] } = entry ?? {};
    if (!(run >= this.#run)) return;
    if (run > this.#run) this.#begin(run);
    if (start !== undefined) this.#written.hasStart = true;
    if (end !== undefined) this.#written.end ??= { count, ...end };
    if (notice === "gone" && order > this.#goneAt) this.#goneAt = order;
    if (parts !== undefined) {
      const [first, texts] = parts;
      if (order > this.#heardAt) this.#heardAt = order;
      this.#written.add(first, { next: first + texts.length, text: texts.join(""), json });
    }
    if (merged !== undefined) {
      this.#merged.hasStart ||= merged.first === 0;
      this.#merged.add(merged.first, { ...merged, json });
      if (merged.end !== undefined) this.#merged.end = { count: merged.next, ...merged.end };
    }
  }

  /** @type {(shown: RunView) => RunView} Returns what follows the view that is shown. The text of one run only grows. */
  view(shown) {
    const isShownOpen = shown.status === "writing";
    if (this.#run === 0 && shown.id === null) return { ...shown, status: "idle" };
    if (this.#run === 0) return isShownOpen ? { ...shown, status: "failed", reason: PART_NOT_KEPT.reason } : shown;
    const id = String(this.#run);
    const known = shown.id === id ? shown : { text: "", data: [] };
    const best = this.#best;
    const openEnd = this.#goneAt > this.#heardAt ? WRITER_GONE : undefined;
    const end = best.isWhole ? (best.end ?? openEnd) : PART_NOT_KEPT;
    const text = best.text.length > known.text.length ? best.text : known.text;
    const data = best.data.length > known.data.length ? [...best.data] : known.data;
    return { id, text, data, status: end?.end ?? "writing", reason: end?.reason };
  }

  get #best() {
    return this.#merged.end !== undefined && this.#merged.isWhole ? this.#merged : this.#written;
  }

  /** @param {number} run */
  #begin(run) {
    this.#run = run;
    this.#written = new PartSequence();
    this.#merged = new PartSequence();
    this.#heardAt = this.#goneAt = "";
  }
}

/** The parts of one form of a run. */
class PartSequence {
  hasStart = false;
  text = "";
  /** @type {unknown[]} */
  data = [];
  /** @type {StreamEnd & { count: number } | undefined} The end, and after how many parts it comes. */
  end = undefined;
  /** How many parts `text` and `data` have. */
  #count = 0;
  /** @type {Map<number, PartSpan>} The parts that follow a missing one, by their first number. */
  #waiting = new Map();

  get isWhole() {
    return this.hasStart && this.#waiting.size === 0 && (this.end?.count ?? 0) <= this.#count;
  }

  /** @type {(first: number, span: PartSpan) => void} */
  add(first, span) {
    if (first >= this.#count && span.next > first) this.#waiting.set(first, span);
    while (this.#waiting.has(this.#count)) {
      const { next, text, json } = this.#waiting.get(this.#count);
      this.#waiting.delete(this.#count);
      this.#count = next;
      this.text += text;
      for (const [, part] of json) this.data.push(part);
    }
  }
}
