// Refuses the option `move` on a JavaScript runtime that lacks its hooks.
"use strict";

const { createHook } = require("node:async_hooks");
const v8 = require("node:v8");

/**
 * True if the hooks report a promise and a timer. A runtime may have their functions, and do nothing or throw in them.
 */
function hasAsyncHooks() {
  const seen = new Set();
  try {
    const stopPromiseHooks = v8.promiseHooks.createHook({ init: () => void seen.add("promise hook") });
    void Promise.resolve();
    stopPromiseHooks();
    const hook = createHook({ init: (_id, type) => void seen.add(type) }).enable();
    clearTimeout(setTimeout(() => {}));
    hook.disable();
  } catch {
    return false;
  }
  return seen.has("promise hook") && seen.has("Timeout");
}

function checkRuntime() {
  if (!hasAsyncHooks()) {
    throw new Error(
      "moim: the move option needs v8.promiseHooks and async_hooks, which this runtime lacks. " +
        "Run the program with Node.js, or replace move with handover",
    );
  }
}

exports.checkRuntime = checkRuntime;
