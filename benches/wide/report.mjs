// Judges the figures, and writes them as Markdown.

/**
 * @typedef {{ sizes: number[], costs: number[], baselines: number[] }} Figures One cost and one baseline for each size.
 * @typedef {import("./run.mjs").Row & Partial<Figures> & { group?: string, error?: string }} RowResult
 * @typedef {import("./run.mjs").Goal & { result?: number, least?: number, error?: string }} GoalResult
 */

/** A cost may grow so many times faster than its work, because caches and noise do that too. */
const GROWTH_MARGIN = 1.75;
const DEAREST = 10;

export const ROWS_HEAD = "| row | size | us | ratio | to | at ten times the size: cost, work | remark |\n|---|---|---|---|---|---|---|";
export const GOALS_HEAD = "| what a user does | result | goal | remark |\n|---|---|---|---|";

/** @type {(row: RowResult) => string} */
export function rowLine(row) {
  if (row.error !== undefined) return line([row.name, "", "", "", "", "", `**failed:** ${row.error}`]);
  const list = (/** @type {number[]} */ values) => values.map(rounded).join(" / ");
  const sizes = `${row.sizes.map((size) => size.toLocaleString("en")).join(" / ")} ${row.unit}`;
  const remarks = [
    growsTooFast(row) && "**grows faster than its work**",
    lacksReason(row) && "**over twice its peer**",
    worstRatio(row) > 2 && row.reason,
  ];
  const against = `${row.against.kind}: ${row.against.name}`;
  return line([row.name, sizes, list(row.costs), list(ratios(row)), against, `${rounded(growth(row.costs))}, ${row.work}`, remarks.filter(Boolean).join("; ")]);
}

/** @type {(goal: GoalResult) => string} */
export function goalLine({ name, result, most, unit, floor, least, error }) {
  if (error !== undefined) return line([name, "", `at most ${most} ${unit}`, `**failed:** ${error}`]);
  const remarks = [result <= most ? "met" : "**missed**", floor && `${floor.name}: ${rounded(least)} ${unit}`];
  return line([name, `${rounded(result)} ${unit}`, `at most ${most} ${unit}`, remarks.filter(Boolean).join("; ")]);
}

/** @type {(rows: RowResult[], goals: GoalResult[]) => string} */
export function worstRows(rows, goals) {
  const timed = rows.filter(({ error }) => error === undefined).sort((one, other) => worstRatio(other) - worstRatio(one));
  const flagged = timed.filter((row) => growsTooFast(row) || lacksReason(row));
  const dearest = timed.filter((row) => !flagged.includes(row) && row.against.kind !== "tuned").slice(0, DEAREST);
  const named = (/** @type {RowResult} */ row) => rowLine({ ...row, name: `${row.group}: ${row.name}` });
  const table = (/** @type {string} */ title, /** @type {string} */ head, /** @type {string[]} */ lines) =>
    lines.length === 0 ? `${title}: none.` : `${title}:\n\n${head}\n${lines.join("\n")}`;
  return [
    table("Goals that are not met", GOALS_HEAD, goals.filter(({ result, most }) => !(result <= most)).map(goalLine)),
    table("Rows that failed", ROWS_HEAD, rows.filter(({ error }) => error !== undefined).map(named)),
    table("Rows that grow faster than their work, or cost over twice their peer without a reason", ROWS_HEAD, flagged.map(named)),
    table("Of the other rows, those that are furthest from a peer or a floor", ROWS_HEAD, dearest.map(named)),
  ].join("\n\n");
}

/** @type {(row: RowResult) => boolean} */
const growsTooFast = (row) => growth(row.costs) > GROWTH_MARGIN * row.work;
/** @type {(row: RowResult) => boolean} */
const lacksReason = (row) => row.against.kind === "peer" && worstRatio(row) > 2 && row.reason === undefined;
/** @type {(row: RowResult) => number} */
const worstRatio = (row) => Math.max(...ratios(row));
/** @type {(row: RowResult) => number[]} */
const ratios = ({ costs, baselines }) => costs.map((cost, index) => cost / baselines[index]);
/** @type {(costs: number[]) => number} */
const growth = (costs) => costs.at(-1) / costs.at(-2);
/** @type {(value: number) => string} */
const rounded = (value) => value.toLocaleString("en", { maximumSignificantDigits: value < 10 ? 2 : 3 });
/** @type {(cells: string[]) => string} */
const line = (cells) => `| ${cells.map((cell) => cell.replaceAll("|", "\\|")).join(" | ")} |`;
