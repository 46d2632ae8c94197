// The tables: their leader, the vote and the lag of each member, their sizes, and their recovery.

import { get, path, post, postAndWait, Problem } from "../api.js";
import { h, say } from "../dom.js";
import { bytes, number, plural, short } from "../format.js";
import { may } from "../live.js";
import { act, badge, figure, head, nodeLink, panel, poll, showOnce, table } from "../parts.js";

/** @typedef {{ node: string, address: string, is_voter: boolean, is_leader: boolean, has_store: boolean, lag: number | null }} Member */
/** @typedef {{ obstacle: string | null, generation: number, commits: number, tables: number, keys: number, bytes: number, members: Member[] }} Report */
/** @typedef {{ source: string, commits: number, must_stay_off: string[], may_lose_writes: boolean, rival_commits: number }} Plan */

/** @type {(member: Member) => string} */
const roleOf = (member) => (member.is_leader ? "leader" : member.is_voter ? "voter" : "learner");

/** @type {(member: Member) => boolean} */
const isAbsentVoter = (member) => member.is_voter && member.lag === null;

/** @param {{ signal: AbortSignal }} route */
export function tables({ signal }) {
  const figures = { leader: figure("Leader", { kind: "nodes" }), voters: figure("Voters"), size: figure("Size"), commits: figure("Commits") };
  const summary = h("div", { class: "figures", hidden: true }, Object.values(figures).map((it) => it.element));
  const obstacle = h("p", { class: "notice bad", role: "status", hidden: true });
  const tools = h("div", { class: "row" });
  const list = table("Members of the tables", [
    { name: "Node", text: (it) => `${it.node} ${it.lag === null}`, draw: (it) => (it.lag === null ? h("span", { class: "mono", title: it.node }, short(it.node)) : nodeLink(it.node)) },
    { name: "Address", text: (it) => it.address, kind: "mono" },
    { name: "Role", text: roleOf },
    { name: "Lag", text: (it) => it.lag ?? "absent", draw: (it) => (it.lag === null ? badge("bad", "absent") : number(it.lag)), kind: "num" },
    { name: "Kept in", text: (it) => (it.has_store ? "store" : "memory"), hideable: true },
    { name: "", text: isAbsentVoter, draw: (it) => (isAbsentVoter(it) ? dismiss(it, () => again()) : null) },
  ], (it) => `${it.node} ${it.address}`, { empty: "This node has no tables. They begin with the first transaction.", cards: true });
  const members = panel("Members", { note: "The lag counts the entries of the log that a member lacks" }, list.element);

  /** @param {AbortSignal} own */
  const read = (own) => Promise.all([get(path("tables"), own), may("admin") ? get(path("tables", "recovery"), own) : null]);
  /** @param {[Report | null, Plan | null]} answers */
  const show = ([report, plan]) => {
    summary.hidden = report === null;
    if (report !== null) showFigures(figures, report);
    obstacle.hidden = !report?.obstacle;
    say(obstacle, report?.obstacle ? `No transaction can begin: ${report.obstacle.replaceAll("`", "")}.` : "");
    list.update(report?.members ?? []);
    showOnce(tools, plan, () => (plan === null ? null : recover(plan, () => again())));
  };
  const again = poll(signal, members, read, show);
  return { title: "Tables", element: h("div", {}, head("Tables", { tools }), obstacle, summary, members.element) };
}

/**
 * @param {Record<string, ReturnType<typeof figure>>} figures
 * @param {Report} report
 */
function showFigures(figures, report) {
  const leader = report.members.find((it) => it.is_leader);
  const voters = report.members.filter((it) => it.is_voter);
  const present = voters.filter((it) => it.lag !== null).length;
  figures.leader.update(leader ? short(leader.node) : "none", leader?.address ?? "", leader ? "good" : "bad");
  figures.voters.update(`${present} of ${voters.length}`, "reachable", present === voters.length ? "good" : present > voters.length / 2 ? "warn" : "bad");
  figures.size.update(bytes(report.bytes), `${plural(report.keys, "key")} in ${plural(report.tables, "table")}`);
  figures.commits.update(number(report.commits), report.generation === 0 ? "" : `after ${plural(report.generation, "recovery", "recoveries")}`);
}

/**
 * @param {Member} voter
 * @param {() => void} then
 */
function dismiss({ node, address }, then) {
  return act("Dismiss", "admin", () => post(path("nodes", node, "dismiss")), {
    class: "small danger quiet",
    then,
    confirm: {
      title: `Dismiss the voter at ${address}?`,
      says: ["It no longer counts for the majority of the tables. That takes effect only while a majority of the voters runs.", "Make sure that it has stopped. If the node does come back, it joins again."],
      action: "Dismiss this voter",
      done: `The voter at ${address} is dismissed`,
    },
  });
}

/**
 * @param {Plan} plan
 * @param {() => void} then
 */
function recover(plan, then) {
  const run = async () => {
    const latest = await get(path("tables", "recovery"));
    if (JSON.stringify(latest) !== JSON.stringify(plan)) throw new Problem(409, "Conflict", "Nothing changed, because other nodes answer now. Cancel, and look again.");
    return postAndWait(path("tables", "recovery"));
  };
  const lost = ["These machines must stay off. If they are only cut off, they may take writes that are lost later.", h("ul", {}, plan.must_stay_off.map((address) => h("li", { class: "mono" }, address)))];
  return act("Recover", "admin", run, {
    class: "danger",
    then,
    confirm: {
      title: "Recover the tables?",
      says: [
        `The tables go on from the node at ${plan.source}, which has ${plural(plan.commits, "commit")}. All missing members are dismissed.`,
        plan.must_stay_off.length === 0 ? null : lost,
        plan.rival_commits === 0 ? null : `Other nodes have different tables, with ${plural(plan.rival_commits, "commit")}. Those stop, and are set aside into files.`,
        plan.may_lose_writes ? "Answered writes may be lost, because only the lost voters may have them." : null,
        plan.may_lose_writes || plan.rival_commits > 0 ? null : "No answered write is lost, unless a lost machine was itself recovered, and went on alone.",
      ],
      action: "Recover the tables",
      done: "The tables are recovered",
    },
  });
}
