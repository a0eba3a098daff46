// Runs in the launcher of tsx. That waits 30 ms for a signal of the process group, relays the signal, and kills the program
// unless it reports the signal within 30 ms more. Here SIGUSR2 ends the second wait, so a busy machine does not decide it.
const { setTimeout } = globalThis;
let waits = 0;

globalThis.setTimeout = (callback, ms, ...args) => {
  if (ms !== 30 || ++waits !== 2) return setTimeout(callback, ms, ...args);
  process.once("SIGUSR2", () =>
    setImmediate(() => {
      callback();
      setImmediate(() => console.log("the timeout of tsx is over"));
    }),
  );
};
