// The two applications of the seeded run: one calls the script, the other uses the hooks. Both are driven alike.
//
// A reader is one part of a page that follows a topic. It has `topic`, `history`, and callbacks that record what it gets.

import { ALL_REDUCERS, BOARD, REDUCERS, ROWS } from "./board.mjs";

export function plainPage({ loaded }, options, { isApp, onBoard }) {
  const client = loaded.connect("/live", options);
  const channels = new Map();
  const board = onBoard && client.follow(BOARD, isApp ? REDUCERS : ALL_REDUCERS, { onChange: onBoard, rows: ROWS });
  const add = (reader) => {
    const { on = {}, ...rest } = reader.options;
    const channel = client.subscribe(reader.topic, rest);
    for (const [name, listener] of Object.entries(on)) channel.on(name, listener);
    channels.set(reader, channel);
  };
  return {
    board: () => board,
    client: () => client,
    add,
    remove: (reader) => channels.get(reader).unsubscribe(),
    /** Returns what the reader would push with now. */
    writerOf: (reader) => channels.get(reader),
    stateOf: (reader) => channels.get(reader).state,
    older: (reader, limit) => channels.get(reader).history({ limit }),
    signIn: (_user, how) => client.renew(how),
  };
}

export function reactPage({ loaded, element }, options, { isApp, isStrict, onMount, onBoard }) {
  const { React, createRoot, flushSync, ExosphereProvider, useChannel, useClient } = loaded;
  const { Activity, createElement: h, Fragment, StrictMode, useEffect, useRef } = React;
  const root = createRoot(element);
  /** For each component, its reader and whether it is hidden. */
  const parts = [];
  const used = new Map();
  let client = null;
  let board = null;
  let signIn = { count: 0, how: undefined };

  function Reader({ reader }) {
    const channel = useChannel(reader.topic, { ...reader.options, keep: 10_000 });
    useEffect(() => void used.set(reader, channel));
    useEffect(() => onMount(reader, channel), [reader]);
    return null;
  }

  function Shared() {
    const view = (board = loaded.useSharedState(BOARD, isApp ? REDUCERS : ALL_REDUCERS, { rows: ROWS }));
    useEffect(() => onBoard(view), [view.state, view.status, view.version, view.hasOlder]);
    return null;
  }

  function Session({ signIn }) {
    const own = (client = useClient());
    const done = useRef(0);
    useEffect(() => {
      if (own !== null && done.current !== signIn.count) own.renew(signIn.how);
      done.current = signIn.count;
    });
    return null;
  }

  const render = () => {
    const readers = parts.map(({ key, reader, isHidden }) => h(Activity, { key, mode: isHidden ? "hidden" : "visible" }, h(Reader, { reader })));
    // As in a component, `parameters` or `token` has the values of its render.
    const provider = h(ExosphereProvider, { url: "/live", options: { ...options, ...options.loginNow() } }, h(Session, { signIn }), onBoard && h(Shared), onBoard && h(Shared), readers);
    flushSync(() => root.render(h(isStrict ? StrictMode : Fragment, null, provider)));
  };
  const partOf = (reader) => parts.find((part) => part.reader === reader);
  render();
  return {
    board: () => board,
    client: () => client,
    add: (reader) => (parts.push({ key: reader.id, reader, isHidden: false }), render()),
    remove: (reader) => (parts.splice(parts.indexOf(partOf(reader)), 1), render()),
    /** Lets the component of one reader show another topic. */
    replace: (reader, next) => ((partOf(reader).reader = next), render()),
    hide: (reader, isHidden) => ((partOf(reader).isHidden = isHidden), render()),
    writerOf: (reader) => used.get(reader),
    stateOf: (reader) => used.get(reader)?.state,
    listOf: (reader) => used.get(reader)?.[isApp ? "events" : "messages"].map(({ id }) => id),
    signIn: (_user, how) => ((signIn = { count: signIn.count + 1, how }), render()),
  };
}
