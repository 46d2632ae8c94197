// Signs in, and connects as that user.

import { ExosphereProvider, useClient, useConnection } from "exosphere/react";
import { type RefObject, useEffect, useRef, useState } from "react";
import { Board } from "./Board";
import { Avatar, Entry } from "./parts";

type User = { name: string; refresh: string };

export function App() {
  // Each tab has its own user, so that one browser can show two people.
  const [user, setUser] = useState<User | null>(() => JSON.parse(sessionStorage.getItem("user") ?? "null"));

  function become(next: User | null) {
    sessionStorage.setItem("user", JSON.stringify(next));
    setUser(next);
  }

  return user ? <SignedIn user={user} onSignOut={() => become(null)} /> : <SignIn onUser={become} />;
}

function SignedIn({ user, onSignOut }: { user: User; onSignOut: () => void }) {
  const tokenRef = useRef("");

  /** The client calls this for each connection, and before its token expires. */
  async function parameters() {
    const response = await fetch("/api/token", { method: "POST", body: user.refresh }).catch(() => null);
    if (response?.status === 401) onSignOut();
    if (response?.ok) tokenRef.current = await response.text();
    if (!tokenRef.current) throw new Error("/api/token gives no access token");
    return { token: tokenRef.current };
  }

  return (
    <ExosphereProvider url="/live" options={{ json: true, parameters }}>
      <SpareToken refresh={user.refresh} tokenRef={tokenRef} />
      <Board topic="/board/launch" user={user.name} onSignOut={onSignOut} />
    </ExosphereProvider>
  );
}

/** Keeps a fresh token at hand, because `/api/token` dies with the node that served the page. Behind a load balancer, omit this. */
function SpareToken({ refresh, tokenRef }: { refresh: string; tokenRef: RefObject<string> }) {
  const client = useClient();
  const connection = useConnection();
  useEffect(() => {
    let isWanted = connection === "connected";
    async function renew() {
      if (!isWanted) return;
      const spare = await client?.ask<{ token: string; seconds: number }>(refresh).catch(() => null);
      if (spare) tokenRef.current = spare.token;
      setTimeout(renew, spare ? (spare.seconds * 1000) / 4 : 5000);
    }
    void renew();
    return () => void (isWanted = false);
  }, [client, connection, refresh, tokenRef]);
  return null;
}

function SignIn({ onUser }: { onUser: (user: User) => void }) {
  const [problem, setProblem] = useState("");

  async function signIn(name: string) {
    try {
      const response = await fetch("/api/sign-in", { method: "POST", body: name });
      if (response.ok) onUser({ name, refresh: await response.text() });
      else setProblem(await response.text());
    } catch {
      setProblem("The server does not answer.");
    }
  }

  return (
    <main className="panel">
      <h1>Launch board</h1>
      <p>Who are you? This example has no passwords.</p>
      <div className="choices">
        {["ana", "bob", "cem", "dee"].map((name) => (
          <button key={name} aria-label={name} autoFocus={name === "ana"} onClick={() => signIn(name)}><Avatar name={name} />{name}</button>
        ))}
      </div>
      <Entry label="Another name" action="Sign in" onText={(name) => signIn(name.toLowerCase())} />
      {problem && <p role="alert">{problem}</p>}
    </main>
  );
}
