// What must hold once the faults have stopped. `tab.mjs` checks meanwhile what a page shows and how often it connects.

export function checkRecovery(story) {
  const { cluster, user } = story;
  for (const tab of story.tabs) {
    const { state, transport, pending } = tab.client;
    if (state !== "connected" || tab.greeted !== user) story.broken("recovery", `the page of ${user} is ${state}, as ${tab.greeted}`);
    else if (transport !== "websocket") story.broken("recovery", `the page stays on ${transport}`);
    else if (pending > 0) story.broken("recovery", `${pending} pushes are pending`);
    for (const reader of tab.readers) {
      const now = tab.app.stateOf(reader);
      const mayBeRefused = reader.topic === "/live" || story.everBanned.has(`${user} ${reader.topic}`) || isReplaced(story, reader);
      if (now !== "subscribed" && !(now === "refused" && mayBeRefused) && !(now === "closed" && isReplaced(story, reader))) story.broken("recovery", `reader ${reader.id} of ${reader.topic} is ${now}`);
      if (now === "subscribed" && cluster.banned.has(`${user} ${reader.topic}`) && reader.turns.at(-1).subscribedAt === undefined) story.broken("recovery", `reader ${reader.id} has no right`);
    }
  }
}

/** Holds at any time: a page that has lost its connection knows why. */
export function checkReasons(story) {
  for (const { client } of story.tabs) {
    if (client && "error" in client && !["connecting", "connected"].includes(client.state) && client.error === null) story.broken("reason", `the page is ${client.state}, and does not know why`);
  }
}

/** A page that subscribes to a refused topic again has given the earlier channel up. */
function isReplaced({ readers, setup }, { id, tab, topic }) {
  return !setup.hasReact && readers.slice(id + 1).some((later) => later.tab === tab && later.topic === topic);
}

export function checkReaders(story) {
  for (const reader of story.readers) {
    const isLive = !reader.tab.isGone && !reader.isRemoved && (reader === reader.tab.own || reader.tab.app.stateOf(reader) === "subscribed");
    for (const turn of reader.turns) {
      const how = brokenIn(story, reader, turn, isLive && turn === reader.turns.at(-1));
      if (how) story.broken(how.includes("another") ? "owner" : "once", `reader ${reader.id} of ${reader.topic} as ${turn.user}: ${how}`);
    }
    const [list, { live, listedFrom }] = [isLive && reader !== reader.tab.own && reader.tab.app.listOf?.(reader), reader.turns.at(-1)];
    if (list && String(list) !== String(live.slice(listedFrom))) story.broken(reader.turns.length > 1 ? "owner" : "once", `reader ${reader.id} lists ${list}, and has got ${live}`);
  }
}

function brokenIn(story, reader, turn, isLast) {
  const ids = story.logOf(reader.topic, turn.user).map(({ id }) => id);
  const [live, older] = [turn.live, turn.older].map((got) => got.map((id) => ids.indexOf(id)));
  const all = [...live, ...older].sort((a, b) => a - b);
  const isKept = !story.cluster.unkept.has(reader.topic);
  const isOwn = reader === reader.tab.own;
  if (all.includes(-1)) return `it gets a message of another topic or user: ${turn.live}`;
  if (new Set(all).size < all.length) return `it gets a message twice: ${live}, and by pages ${older}`;
  if (live.some((at, index) => at < live[index - 1])) return `its messages are out of order: ${live}`;
  const mayMiss = turn.wasHidden || (!isKept && (turn.wasAway || turn.wasRefused || story.setup.persists));
  if (turn.gaps > 0 && !mayMiss) return "its gap is false";
  if (isLast && live.at(-1) !== ids.length - 1) return `it lacks the last of ${ids.length} messages: ${live}`;
  // The state `expired` stands for a gap in the client's own path.
  if (turn.gaps > 0 || (isOwn && (turn.wasAway || story.setup.persists))) return null;
  if (all.some((at, index) => index > 0 && at !== all[index - 1] + 1)) return `it misses messages without a gap: ${live}, and by pages ${older}`;
  if (!isLast || isOwn || turn.subscribedAt === undefined) return null;
  if (all[0] > turn.subscribedAt) return `it begins with ${all[0]}, and was subscribed at ${turn.subscribedAt}`;
  if (isKept && reader.history > 0 && all[0] > Math.max(0, turn.subscribedAt - reader.history)) return `its history begins with ${all[0]}`;
  return null;
}

/** The pushes of one session and tab keep their order: calls within their channel, all others across topics. */
export function checkOrder(story) {
  const calls = story.writes.map(({ text }) => text);
  const lastOfSession = new Map();
  for (const { session, topic, text } of story.cluster.handled) {
    const { tab: { storage }, isCall } = story.writes[calls.indexOf(text)];
    const queue = isCall ? `${session} ${topic}` : session;
    if (!lastOfSession.has(storage)) lastOfSession.set(storage, {});
    const last = lastOfSession.get(storage)[queue];
    if (calls.indexOf(text) < calls.indexOf(last)) story.broken("order", `"${text.slice(0, 12)}" is handled after "${last.slice(0, 12)}"`);
    lastOfSession.get(storage)[queue] = text;
  }
}

export function checkOutcomes(story) {
  const { cluster, setup } = story;
  for (const { tab, reader, user, text, isAsk, isCall, at, presumed, between, result } of story.writes) {
    const name = `"${text.slice(0, 12)}"`;
    const handled = cluster.handled.filter((push) => push.text === text);
    for (const push of handled) {
      if (push.user !== user && push.user !== presumed && (push.user !== between || (setup.hasTokens && !tab.hasHung))) story.broken("owner", `${name} is handled as ${push.user || "a guest"}'s`);
      if (push.topic !== reader.topic) story.broken("outcome", `${name} was for ${reader.topic}, and is handled in ${push.topic}`);
    }
    if (isCall && result && !result.error && result.answer !== text.length) story.broken("outcome", `${name} has the answer ${result.answer}`);
    // Only a new session does not know what the one before has handled.
    if (new Set(handled.map(({ session }) => session)).size < handled.length) story.broken("outcome", `${name} is handled twice`);
    if (handled.length > 0 || story.told.has(text)) continue;
    // A page cannot be told of a refusal once its session or its user is another one.
    const isUntold = cluster.dropped.has(text) && (!cluster.isOpen(cluster.dropped.get(text)) || story.signedInAt >= at || tab.isGone);
    const wasRefused = story.everBanned.has(`${user} ${reader.topic}`) || cluster.dropped.has(text);
    if (result === undefined && !tab.isGone) story.broken("outcome", `${name} is never settled`);
    else if (result?.error && !isAsk && !result.hasOtherUser && !wasRefused) story.broken("outcome", `${name} is rejected: ${result.error.message}`);
    else if (result && !result.error && !isUntold) story.broken("outcome", `${name} was acknowledged, and nobody has handled it`);
    else if (result === undefined && setup.persists && (!isAsk || isCall) && !isUntold && story.signedInAt < at && tab.greeted === user && tab.goneAt > at + 100) story.broken("outcome", `${name} is lost with its page`);
  }
}
