// A chat with the AI SDK's `useChat` that reconnects, for the routes of `main.rs`.
//
// It needs the npm package `ai` 7.0.138 or later: older versions repeat the start of a resumed answer.

import { useChat } from "@ai-sdk/react";
import { DefaultChatTransport } from "ai";
import { useEffect } from "react";

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// A node sends something every 3 s. After a longer silence, this aborts the request.
async function fetchUntilSilent(url, options) {
  const silence = new AbortController();
  let timer;
  const watch = () => {
    clearTimeout(timer);
    timer = setTimeout(() => silence.abort(new TypeError("The network is silent. Reload the page.")), 8000);
  };
  watch(); // So your routes must answer within that time.
  options.signal.throwIfAborted();
  options.signal.addEventListener("abort", () => silence.abort(options.signal.reason));
  const response = await fetch(url, { ...options, signal: silence.signal });
  if (response.status !== 200) return response;
  const watched = new TransformStream({
    start: watch,
    transform(chunk, body) {
      watch();
      body.enqueue(chunk);
    },
  });
  return new Response(response.body.pipeThrough(watched), response);
}

// Repeats a GET until a node answers it, and a POST that a draining node has refused.
async function patientFetch(url, options) {
  const isGet = options.method === "GET";
  for (let tries = 1; ; tries++) {
    try {
      const response = await fetchUntilSilent(url, options);
      const mayRepeat = isGet ? response.status >= 500 : response.status === 503 && tries < 5;
      if (!mayRepeat) return response;
    } catch (error) {
      if (!isGet || options.signal.aborted) throw error;
    }
    await pause(Math.min(250 * tries, 4000));
  }
}

const transport = new DefaultChatTransport({ fetch: patientFetch });

export function Chat({ id }) {
  const { messages, sendMessage, resumeStream, status, error } = useChat({ id, transport, resume: true });
  const answer = messages.at(-1)?.role === "assistant" ? messages.at(-1) : undefined;
  const isBroken = error instanceof TypeError || error?.message === "the node is shutting down";
  // The node names the end of each answer. Without that, the connection has broken, whatever a proxy says.
  const isCut = answer?.metadata?.stream === "open" && (status === "ready" || isBroken);
  useEffect(() => {
    let isWanted = isCut;
    // A node that is cut off from its peers may not know the answer yet, so this asks for a minute.
    const resume = async () => {
      for (let tries = 1; isWanted && tries <= 15; tries++) {
        await pause(500 * tries);
        if (isWanted) await resumeStream();
      }
    };
    resume();
    return () => void (isWanted = false);
  }, [isCut, resumeStream]);
  return (
    <>
      {messages.map(({ id, parts }) => <p key={id}>{parts.map(({ text }) => text)}</p>)}
      <div role="alert">{isCut ? "The answer is cut off." : error?.message}</div>
      <button onClick={() => sendMessage({ text: "Count to 2000" })}>Ask</button>
      <button onClick={() => fetch(`/api/chat/${id}/stop`, { method: "POST", body: answer?.id })}>Stop</button>
    </>
  );
}
