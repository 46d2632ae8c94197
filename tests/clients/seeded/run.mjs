// The seeded run of the script and the hooks, against a stand-in for a cluster, in virtual time.
//
//   node seeded/run.mjs [--seeds 100] [--first 0] [--seed N] [--only story|journey|untidy|rush] [--script FOLDER]
//
// Each seed gives a `Story` of users and their rights, and a `Journey` of many tabs and nodes.
// Every fourth also gives a run with `Untidy` listeners, and every third a `Rush` of calls.
// With `--seed`, it prints every step and frame of that run. `--script` names another script, such as a released one.

import { readArguments, run } from "../support/clients.mjs";
import { compile } from "./browser.mjs";
import { Journey } from "./journey.mjs";
import { Rush } from "./rush.mjs";
import { Story } from "./story.mjs";
import { Untidy } from "./untidy.mjs";

const { named } = readArguments("seeded/run.mjs [--seeds 100] [--first 0] [--seed N] [--only story|journey|untidy|rush] [--script FOLDER]", 0);
const first = Number(named.seed ?? named.first ?? 0);
const seeds = named.seed === undefined ? Number(named.seeds ?? 100) : 1;

await run(60_000 + 10_000 * seeds, async () => {
  const script = await compile(named.script ?? "src/server/script");
  const broken = {};
  let story;
  process.removeAllListeners("unhandledRejection").on("unhandledRejection", (/** @type {any} */ error) => story.broken("recovery", `unhandled: ${error?.stack}`));
  const kinds = {
    story: (seed) => new Story(seed, script, named.script === undefined),
    journey: (seed) => new Journey(seed, script),
    untidy: (seed) => new Untidy(seed, script),
    rush: (seed) => new Rush(seed, script),
  };
  for (let seed = first; seed < first + seeds; seed += 1) {
    const usual = Object.keys(kinds).filter((kind) => seed % ({ untidy: 4, rush: 3 }[kind] ?? 1) === 0);
    for (const kind of named.only === undefined ? usual : [named.only]) {
      story = kinds[kind](seed);
      await story.live().catch((error) => story.broken("recovery", error.stack));
      const isFirstFailure = story.failures.size > 0 && Object.keys(broken).length === 0;
      if (named.seed !== undefined || isFirstFailure) {
        for (const { text, isDetail } of story.steps) if (!isDetail || named.seed !== undefined) console.error(text);
      }
      for (const [rule, how] of story.failures) {
        console.error(`seed ${seed}: ${rule}: ${how.slice(0, 300)} (${kind})`);
        broken[rule] = (broken[rule] ?? 0) + 1;
      }
    }
  }
  if (Object.keys(broken).length > 0) throw new Error(`of ${seeds} seeds, so many break each rule: ${JSON.stringify(broken)}`);
  return { seeds };
});
