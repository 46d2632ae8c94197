// The style rules for all JavaScript in the repository. `npm run check` checks them, and `npm run fix` formats.

import js from "@eslint/js";
import stylistic from "@stylistic/eslint-plugin";
import globals from "globals";
import baseline, { OLDEST } from "./lint/baseline.mjs";

export default [
  // npm generates these files.
  { ignores: ["examples/board/page/dist", "src/server/script/served", "tests/clients/stack/target"] },
  js.configs.recommended,
  stylistic.configs.customize({ quotes: "double", semi: true, arrowParens: true, braceStyle: "1tbs", quoteProps: "as-needed" }),
  {
    rules: {
      // Our errors include the message of their cause in their own message.
      "preserve-caught-error": "off",
      "no-unused-vars": ["error", { argsIgnorePattern: "^_", ignoreRestSiblings: true, varsIgnorePattern: "^_" }],
      "@stylistic/list-style": "off",
      "@stylistic/max-statements-per-line": "off",
      "@stylistic/multiline-ternary": "off",
      "@stylistic/no-mixed-operators": "off",
      "@stylistic/operator-linebreak": "off",
      "@stylistic/quotes": ["error", "double", { avoidEscape: true }],
    },
  },
  {
    // Code that runs in browsers.
    files: ["src/**", "examples/**"],
    languageOptions: { ecmaVersion: 2022, globals: globals.browser },
    plugins: { baseline },
    rules: {
      "baseline/functions": ["error", { oldest: OLDEST, optional: ["grow", "locks", "subscribe", "unsubscribe"] }],
      "no-restricted-syntax": [
        "error",
        { selector: "StaticBlock", message: "Safari 16.4 is the first that has static blocks" },
        { selector: "Literal[regex.pattern=/\\(\\?<[=!]/]", message: "Safari 16.4 is the first that looks behind" },
      ],
    },
  },
  {
    // Prettier formats the script.
    files: ["src/server/script/**"],
    rules: Object.fromEntries(Object.keys(stylistic.rules).map((name) => [`@stylistic/${name}`, "off"])),
  },
  {
    // In a single part of the script, the rule mistakes methods of other parts for browser APIs. So it checks only the
    // joined script.
    files: ["src/server/script/parts/**"],
    rules: { "baseline/functions": "off" },
  },
  {
    // `npm run lint:joined` checks the joined parts under this name.
    files: ["src/server/script/wrapper.js"],
    languageOptions: { sourceType: "script" },
  },
  {
    // The console uses `<dialog>`, which needs Firefox 98.
    files: ["src/control/**"],
    rules: { "baseline/functions": ["error", { oldest: { ...OLDEST, firefox: 98 }, optional: ["draw"] }] },
  },
  {
    files: ["benches/**", "src/server/script/{join,pack}.mjs", "tests/**"],
    // These files mix code for Node with functions that run in a browser page.
    languageOptions: { globals: { ...globals.browser, ...globals.node, client: "readonly" } },
  },
];
