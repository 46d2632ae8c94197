// What server components import. The directive is not in `react.mjs`, because bundlers without them warn about it.

"use client";

export {
  ExosphereProvider,
  useChannel,
  useClient,
  useConnection,
  usePresence,
  useQuery,
  useQuestion,
  useSharedState,
  useStream,
} from "./react.mjs";
