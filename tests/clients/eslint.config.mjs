// How all JavaScript of the repository is written: `npm run check` looks, `npm run fix` formats.

import js from "@eslint/js";
import stylistic from "@stylistic/eslint-plugin";
import globals from "globals";
import baseline, { OLDEST } from "./baseline.mjs";

export default [
  // npm generates this file.
  { ignores: ["src/server/script/exosphere.js"] },
  js.configs.recommended,
  stylistic.configs.customize({ quotes: "double", semi: true, arrowParens: true, braceStyle: "1tbs", quoteProps: "as-needed" }),
  {
    rules: {
      // The message of the cause is in that of the error.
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
    // What browsers load.
    files: ["src/**", "examples/**"],
    languageOptions: { ecmaVersion: 2022, globals: globals.browser },
    plugins: { baseline },
    rules: {
      "baseline/functions": ["error", { oldest: OLDEST, optional: ["locks", "subscribe"] }],
      "no-restricted-syntax": [
        "error",
        { selector: "StaticBlock", message: "Safari 16.4 is the first that has static blocks" },
        { selector: "Literal[regex.pattern=/\\(\\?<[=!]/]", message: "Safari 16.4 is the first that looks behind" },
      ],
    },
  },
  {
    // The rule takes methods of other parts for those of the browser, so it checks only the joined script.
    files: ["src/server/script/parts/*"],
    rules: { "baseline/functions": "off" },
  },
  {
    // `npm run lint:joined` checks the joined parts under this name.
    files: ["src/server/script/wrapper.js"],
    languageOptions: { sourceType: "script" },
  },
  {
    // Dialogs take Firefox 98.
    files: ["src/control/**"],
    rules: { "baseline/functions": ["error", { oldest: { ...OLDEST, firefox: 98 }, optional: ["draw"] }] },
  },
  {
    files: ["benches/**", "src/server/script/join.mjs", "tests/**"],
    // What is evaluated in a page stands among what is not.
    languageOptions: { globals: { ...globals.browser, ...globals.node, client: "readonly" } },
  },
];
