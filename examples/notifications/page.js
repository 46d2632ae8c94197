// An inbox and three projects, on one connection.

import { connect } from "./exosphere.mjs";

/** @typedef {{ project: string, from: string, text: string }} Post */

/** @type {(selector: string, within?: ParentNode) => any} */
const $ = (selector, within = document) => within.querySelector(selector);

const client = connect("/live", { json: true, onState: showState, onError: (error) => error.status === 401 || console.error(error) });

client.subscribe("@me", { history: 50, onMessage: (/** @type {any} */ post) => show($("#inbox"), `${post.from} in ${post.project}`, post) });

for (const project of ["apollo", "borealis", "payroll"]) {
  const section = $("template").content.firstElementChild.cloneNode(true);
  section.id = project;
  $("h2", section).textContent = project;
  $("ol", section).setAttribute("aria-label", project);
  $("#inbox").before(section);
  const note = (/** @type {string} */ text) => ($("p", section).textContent = text);
  const channel = client.subscribe(`/project/${project}`, {
    history: 50,
    onMessage: (/** @type {any} */ post) => show(section, post.from, post),
    onPresence: ({ count, people }) => note(`Here: ${people?.map(({ principal }) => principal).join(", ") ?? count}`),
    onGap: () => note("Some posts are missing. Load the page again."),
    onState: (state, why) => {
      $("form", section).hidden = state === "refused";
      if (state === "refused") $("ol", section).dataset.empty = why.message;
    },
  });
  $("form", section).addEventListener("submit", (/** @type {Event} */ event) => {
    event.preventDefault();
    channel.push($("input", section).value).catch((error) => note(error.message));
    $("input", section).value = "";
  });
}

$("#sign-in").addEventListener("submit", (/** @type {Event} */ event) => {
  event.preventDefault();
  signIn($("#name").value).then(() => client.renew());
});
$("#sign-out").addEventListener("click", () => signIn("-").then(() => location.reload()));

/** @type {(name: string) => Promise<Response>} */
function signIn(name) {
  return fetch(`/sign-in/${name}`, { method: "POST" });
}

/** @param {import("./exosphere.js").State} state */
function showState(state) {
  $("#state").dataset.state = state;
  $("#state").textContent = state === "unauthorized" ? "signed out" : state;
  $("#sign-in").hidden = state !== "unauthorized";
  $("main").hidden = $("#sign-out").hidden = state === "unauthorized";
  if (state === "connected") client.ask(null).then((name) => ($("#sign-out").textContent = `Sign out ${name}`), () => {});
}

/** @type {(section: Element, heading: string, post: Post) => void} */
function show(section, heading, { text }) {
  const [list, item] = [$("ol", section), document.createElement("li")];
  item.append(Object.assign(document.createElement("b"), { textContent: heading }), text);
  list.append(item);
  if (list.children.length > 200) list.firstElementChild.remove();
  list.scrollTop = list.scrollHeight;
}
