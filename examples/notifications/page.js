// An inbox and three projects, on one connection.

import { connect, Refusal } from "./exosphere.mjs";

/** @typedef {{ project?: string, from?: string, text: string }} Post A backend may send only a text. */
/** @typedef {{ calls: { post(text: string): void }, events: { posted: Post } }} Project */
/** @typedef {{ events: { notified: Post } }} Inbox */
/** @typedef {{ calls: { name(): string } }} Account */
/** @template Table @typedef {import("./exosphere.js").Channel<Table>} Channel */

/** @type {(selector: string, within?: ParentNode) => any} */
const $ = (selector, within = document) => within.querySelector(selector);

const client = connect("/live", {
  persist: "projects",
  onUser: clear,
  onState: showState,
  onMove: () => showState(client.state),
  onError: (error) => error.status === 401 || console.error(error),
});

/** @type {Channel<Account>} */
const account = client.subscribe("/account", { onState: (state) => state === "subscribed" && showName() });

/** @type {Channel<Inbox>} */
const inbox = client.subscribe("@me", { history: 50 });
inbox.on("notified", (post) => show($("#inbox"), post.from && `${post.from} in ${post.project}`, post));

for (const project of ["apollo", "borealis", "payroll"]) {
  const section = $("template").content.firstElementChild.cloneNode(true);
  section.id = project;
  $("h2", section).textContent = project;
  $("ol", section).setAttribute("aria-label", project);
  $("#inbox").before(section);
  const note = (/** @type {string} */ text) => ($("p", section).textContent = text);
  /** @type {Channel<Project>} */
  const channel = client.subscribe(`/project/${project}`, {
    history: 50,
    onPresence: ({ count, people }) => note(`Here: ${people?.map(({ principal }) => principal).join(", ") ?? count}`),
    onGap: () => note("Some posts are missing. Load the page again."),
    onState: (state, why) => {
      $("form", section).hidden = state === "refused";
      $("ol", section).dataset.empty = state === "refused" ? why.message : "No posts yet.";
    },
  });
  channel.on("posted", (post) => show(section, post.from, post));
  $("form", section).addEventListener("submit", (/** @type {Event} */ event) => {
    event.preventDefault();
    channel.call("post", $("input", section).value).catch((error) => error instanceof Refusal && note(error.message));
    $("input", section).value = "";
  });
}

// All tabs share the cookie, so each must hear of a sign-in and a sign-out.
const tabs = new BroadcastChannel("sign-in");
tabs.onmessage = ({ data }) => client.renew(data);

$("#sign-in").addEventListener("submit", (/** @type {Event} */ event) => {
  event.preventDefault();
  change(`/sign-in/${$("#name").value}`, { forget: false });
});
$("#sign-out").addEventListener("click", () => change("/sign-out", { forget: true }));

/** @type {(path: string, how: { forget: boolean }) => Promise<void>} */
async function change(path, how) {
  const answer = await fetch(path, { method: "POST" }).catch(() => null);
  if (!answer?.ok) return void ($("#state").textContent = "that has failed: try again");
  tabs.postMessage(how);
  return client.renew(how);
}

/** @param {string | null} user The key of the next user, or null after a sign-out. */
function clear(user) {
  for (const list of document.querySelectorAll("ol")) list.replaceChildren();
  for (const input of document.querySelectorAll("input")) input.value = "";
  for (const note of document.querySelectorAll("section:not(#inbox) p")) note.textContent = "\u00a0";
  $("#sign-out").textContent = "Sign out";
  showForm(user === null);
}

/** @param {import("./exosphere.js").State} state */
function showState(state) {
  const isOut = state === "unauthorized" || state === "closed";
  $("#state").dataset.state = state;
  $("#state").textContent = isOut ? "signed out" : state;
  if (state === "connected") $("#state").textContent = `connected to node ${client.node.slice(0, 8)}`;
  if (isOut || state === "connected") showForm(isOut);
}

function showName() {
  account.call("name").then((name) => ($("#sign-out").textContent = `Sign out ${name}`), () => {});
}

/** @param {boolean} isShown */
function showForm(isShown) {
  const isNews = $(isShown ? "#sign-in" : "main").hidden;
  $("#sign-in").hidden = !isShown;
  $("main").hidden = $("#sign-out").hidden = isShown;
  if (isNews) $(isShown ? "#name" : "main input").focus();
}

/** @type {(section: Element, heading: string | undefined, post: Post) => void} */
function show(section, heading, { text }) {
  const [list, item] = [$("ol", section), document.createElement("li")];
  item.append(Object.assign(document.createElement("b"), { textContent: heading ?? "Notice" }), text);
  list.append(item);
  if (list.children.length > 200) list.firstElementChild.remove();
  list.scrollTop = list.scrollHeight;
}
