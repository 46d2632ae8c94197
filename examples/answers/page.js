// Shows the stream of one chat, and lets its user agree before the server counts.

import { connect } from "./exosphere.mjs";

/** @type {(selector: string) => any} */
const $ = (selector) => document.querySelector(selector);
const randomId = () => crypto.getRandomValues(new BigUint64Array(1))[0].toString(36);

// The address names the chat, so a reload and a second window show the same one. Each window is a user.
if (!/^#\w+$/.test(location.hash)) history.replaceState(null, "", `#${randomId()}`);
const topic = `/chat/${location.hash.slice(1)}`;
const client = connect(`/live?user=${(sessionStorage.user ??= randomId())}`, { persist: "answers" });
const chat = client.subscribe(topic);

/** @type {Record<string, string>} */
const LABELS = { loading: "Loading", idle: "Ready", writing: "Writing", finished: "Finished", stopped: "Stopped" };

const answer = client.stream(topic, "answer", {
  onChange({ text, status, error }) {
    $("#answer").textContent = text;
    $("#answer").scrollTop = $("#answer").scrollHeight;
    $("#state").textContent = LABELS[status] ?? `Failed: ${error?.message}`;
    $("#stop").hidden = status !== "writing";
    document.body.dataset.state = status;
  },
});

client.subscribe("@me").answer("count", (last, { signal }) => new Promise((resolve) => {
  $("#approval").onclick = (/** @type {any} */ { target }) => target.value && resolve(target.value === "yes");
  $("#approval span").textContent = `Shall I count to ${last}?`;
  $("#approval").hidden = false;
  signal.onabort = () => resolve(false);
}).finally(() => ($("#approval").hidden = true)));

/** @param {Error} error */
const showError = (error) => ($("#state").textContent = error.message);

$("form").addEventListener("submit", (/** @type {Event} */ event) => {
  event.preventDefault();
  chat.call("ask", $("#question").value).catch(showError);
});
$("#stop").addEventListener("click", () => answer.stop().catch(showError));
