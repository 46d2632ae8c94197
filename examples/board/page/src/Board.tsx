// Everything that is live: the board, who is here, cursors and notifications.

import { useChannel, useClient, useConnection, usePresence, useSharedState } from "exosphere/react";
import { useCallback, useRef, useState, useSyncExternalStore } from "react";
import { type BoardChannel, type Cursor, me } from "./channels";
import { Columns } from "./Columns";
import { reducers } from "./model";
import { Avatar, Entry } from "./parts";

const CURSOR_EVERY_MS = 50;

const focus = (element: HTMLElement | null) => element?.focus();

export function Board({ topic, user, onSignOut }: { topic: string; user: string; onSignOut: () => void }) {
  const { state: board, version, error, change } = useSharedState(topic, reducers);
  const here = usePresence(topic)?.people?.flatMap(({ principal }) => principal ?? []) ?? [];
  const { cursors, point } = useCursors(topic);

  const [notices, setNotices] = useState<string[]>([]);
  const notify = (text: string) => setNotices((old) => [...new Set([...old, text])].slice(-3));
  useChannel(me(), { keep: 0, on: { notified: notify } });

  // A change shows at once. If the server refuses it, it is taken back.
  const explain = (why: Error) => notify(why.message);

  return (
    <div className="app" data-version={version}>
      <header>
        <h1 tabIndex={-1} ref={focus}>Launch board</h1>
        <Connection />
        <button onClick={onSignOut}>Sign out {user}</button>
      </header>
      {board ? (
        <main>
          <div className="people">
            <ul aria-label="Members">
              {board.members.map((name) => <li key={name}><Avatar name={name} presence={here.includes(name) ? "here" : "away"} /></li>)}
            </ul>
            <Entry label="New member" action="Invite" onText={(name) => change("invite", name.toLowerCase()).catch(explain)} />
          </div>
          <Columns
            board={board}
            cursors={[...cursors].filter(([name]) => here.includes(name))}
            onAdd={(card) => change("add", card).catch(explain)}
            onMove={(card) => change("move", card).catch(explain)}
            onAssign={(card) => change("assign", card).catch(explain)}
            onRemove={(id) => change("remove", id).catch(explain)}
            onPoint={point}
          />
          <p id="hint">Drag a card by its handle, or focus the handle and press the arrow keys.</p>
        </main>
      ) : <main className="panel"><p>{error?.message ?? "Loading the board..."}</p></main>}
      <aside className="notices" aria-live="polite">
        {notices.map((text) => (
          <p key={text}>
            {text}
            <button className="icon" aria-label="Dismiss" onClick={() => setNotices(notices.filter((other) => other !== text))}>&times;</button>
          </p>
        ))}
      </aside>
    </div>
  );
}

/** Shows which node the page is on, and how many there are. */
function Connection() {
  const client = useClient();
  const state = useConnection();
  const subscribe = useCallback((changed: () => void) => {
    const stops = [client?.on("move", changed), client?.on("nodes", changed)];
    return () => stops.forEach((stop) => stop?.());
  }, [client]);
  const node = useSyncExternalStore(subscribe, () => client?.node?.slice(0, 8));
  const nodes = useSyncExternalStore(subscribe, () => client?.nodes);
  const count = nodes ? ` (${nodes} ${nodes === 1 ? "node" : "nodes"})` : "";
  return <output className={`connection ${state}`}>{state === "connected" ? `live on node ${node}${count}` : state}</output>;
}

/** Cursors matter only now, so they are ephemeral events, and not changes. */
function useCursors(topic: string) {
  const [cursors, setCursors] = useState(new Map<string, Cursor>());
  const { callEphemeral } = useChannel<BoardChannel>(topic, {
    keep: 0,
    on: { pointed: (cursor, { from }) => setCursors((old) => new Map(old).set(from?.principal ?? "", cursor)) },
  });
  const unsent = useRef<Cursor | null>(null);

  function flush() {
    if (unsent.current) callEphemeral("point", unsent.current);
    unsent.current = null;
  }

  function point(cursor: Cursor) {
    if (!unsent.current) setTimeout(flush, CURSOR_EVERY_MS);
    unsent.current = cursor;
  }

  return { cursors, point };
}
