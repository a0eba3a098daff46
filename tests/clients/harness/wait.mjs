// Waits with a name and a time limit.
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/// Ends a wait that hangs. It decides nothing else, so it suits a machine that is busy with other work.
export const PATIENCE = 60_000;

/// Long waits are probed less often, which saves CPU time and prolongs them by a twentieth at most.
const backoff = (waitedMs) => Math.min(Math.max(waitedMs / 20, 25), 100);

/// Calls `probe` until it returns something truthy, and returns that. If `probe` throws, it is called again. An error
/// that contains the last one of `probe` is thrown after `within` ms.
export async function eventually(what, probe, { within = PATIENCE, every } = {}) {
  const began = performance.now();
  const end = began + within;
  let last = "never true";
  for (;;) {
    try {
      const answer = await probe();
      if (answer) return answer;
      last = "never true";
    } catch (error) {
      last = error.message;
    }
    if (performance.now() > end) throw new Error(`not within ${within} ms: ${what} (${last})`);
    await sleep(every ?? backoff(performance.now() - began));
  }
}

/// The promise's value. An error that names `what` is thrown after `ms`.
export async function within(ms, what, promise) {
  let timer;
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`not within ${ms} ms: ${what}`)), ms);
  });
  try {
    return await Promise.race([promise, late]);
  } finally {
    clearTimeout(timer);
  }
}
