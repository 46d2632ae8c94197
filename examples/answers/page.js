// Shows the stream of one chat, with a plain `EventSource`.

/** @type {(selector: string) => any} */
const $ = (selector) => document.querySelector(selector);

// The address names the chat, so a reload and a second window show the same one.
if (!/^#\w+$/.test(location.hash)) history.replaceState(null, "", `#${crypto.getRandomValues(new BigUint64Array(1))[0].toString(36)}`);
const id = location.hash.slice(1);

/** @type {EventSource | undefined} */
let source;
let scrolling = 0;
/** The id of the answer that is shown. */
let run = "";
let retry = 0;

/** A node sends something every 3 s, so a longer silence means a dead connection. */
const SILENCE_MS = 8000;

/** @param {number} ms Reads the answer again after this time, unless something arrives. */
function followAfter(ms) {
  clearTimeout(retry);
  retry = setTimeout(follow, ms);
}

/** An `EventSource` does not tell "there is no answer" from an error of a proxy, so this asks again. */
async function afterRefusal() {
  const own = source;
  const response = await fetch(`/api/chat/${id}/events`, { method: "HEAD" }).catch(() => null);
  if (own !== source) return;
  if (response?.status !== 204) return followAfter(1000);
  clearTimeout(retry);
  show("idle", "Ready");
}

function follow() {
  source?.close();
  followAfter(SILENCE_MS);
  if (run) show("lost", "Reconnecting");
  const own = (source = new EventSource(`/api/chat/${id}/events`));
  // What is shown stays until the answer begins again.
  let hasBegun = false;
  const handleEvent = () => {
    if (!hasBegun) $("#answer").textContent = "";
    hasBegun = true;
    followAfter(SILENCE_MS);
    if (document.body.dataset.state !== "writing") show("writing", "Writing");
  };
  own.onerror = () => {
    if (run) show("lost", "Reconnecting");
    if (own.readyState === own.CLOSED) afterRefusal();
  };
  own.addEventListener("alive", handleEvent);
  own.onmessage = ({ data, lastEventId }) => {
    handleEvent();
    [run] = lastEventId.split(".");
    $("#answer").append(JSON.parse(data));
    // Once for each frame: a reload brings thousands of parts at once.
    scrolling ||= requestAnimationFrame(() => {
      scrolling = 0;
      $("#answer").normalize();
      $("#answer").scrollTop = $("#answer").scrollHeight;
    });
  };
  own.addEventListener("end", ({ data }) => {
    const { end, reason } = JSON.parse(data);
    handleEvent();
    own.close();
    clearTimeout(retry);
    show(end, { finished: "Finished", stopped: "Stopped" }[end] ?? `Failed: ${reason}`);
  });
}

/** @type {(state: string, text: string) => void} */
function show(state, text) {
  document.body.dataset.state = state;
  $("#state").textContent = text;
  $("#stop").hidden = state !== "writing";
}

$("form").addEventListener("submit", async (/** @type {Event} */ event) => {
  event.preventDefault();
  const body = JSON.stringify({ id, messages: [{ parts: [{ text: $("#question").value }] }] });
  try {
    const post = () => fetch("/api/chat", { method: "POST", headers: { "Content-Type": "application/json" }, body });
    let response = await post();
    // A node that drains starts no answer. The balancer gives the next request to another one.
    for (let tries = 1; response.status === 503 && tries < 5; tries++) response = await post();
    if (!response.ok) throw new Error(await response.text());
    // The response has the answer for the AI SDK. Leaving it stops nothing.
    response.body.cancel();
    $("#answer").textContent = run = "";
    show("writing", "Writing");
    follow();
  } catch (error) {
    show("failed", `Failed: ${error.message}`);
  }
});
$("#stop").addEventListener("click", () => fetch(`/api/chat/${id}/stop`, { method: "POST", body: run }));

follow();

export {};
