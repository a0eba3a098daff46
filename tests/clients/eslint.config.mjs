// Rules for the JavaScript of the tests, the pages and the package for workers. They find faults, and leave style alone.
import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["**/*.min.js"] },
  js.configs.recommended,
  {
    rules: {
      "array-callback-return": "error",
      "no-constructor-return": "error",
      "no-control-regex": "off",
      "no-self-compare": "error",
      "no-template-curly-in-string": "error",
      "no-throw-literal": "error",
      "no-unreachable-loop": "error",
      "no-unused-expressions": ["error", { allowShortCircuit: true, allowTernary: true }],
      "no-unused-vars": ["error", { ignoreRestSiblings: true }],
      "no-useless-assignment": "off",
      "preserve-caught-error": "off",
    },
  },
  { files: ["tests/**", "src/examples/**"], languageOptions: { globals: globals.node } },
  { files: ["src/workers/npm/**"], languageOptions: { sourceType: "commonjs", globals: globals.node } },
  { files: ["src/chat/**"], languageOptions: { globals: globals["shared-node-browser"] } },
  // These pass functions to the browser, which see the page's own names.
  {
    files: ["tests/clients/{page,dashboard}.test.mjs", "tests/clients/harness/browser.mjs"],
    languageOptions: {
      globals: { ...globals.browser, band: "readonly", problemsOf: "readonly", socket: "readonly", store: "readonly" },
    },
  },
  // The scripts of a page share their names. `tsc` knows all of them, and finds those that do not exist.
  {
    files: ["src/web/**"],
    languageOptions: { sourceType: "script" },
    rules: { "no-undef": "off", "no-unused-vars": ["error", { vars: "local" }] },
  },
];
