// The sizes and the schedule of the batches in which clients leave a stopping worker.
import test from "node:test";
import assert from "node:assert/strict";
import { planLargeBatches, planOneBatch, planPacedBatches } from "../../../src/workers/npm/transfer/batch_plan.js";

/// 1200 ms is the time that PM2's defaults leave for a stop.
const STOPS = [1200, 8000, 60_000].flatMap((timeoutMs) =>
  [0, 1, 51, 1000, 10_000, 100_000].map((clients) => ({ clients, timeoutMs })),
);

test("paced batches have at least 50 clients, and a short stop has fewer batches", () => {
  const sizes = (timeoutMs) => [1, 1000, 10_000].map((clients) => planPacedBatches({ clients, timeoutMs }).size);
  assert.deepEqual(
    [sizes(1200), sizes(8000), sizes(60_000)],
    [
      [50, 209, 2084],
      [50, 50, 313],
      [50, 50, 313],
    ],
  );
});

test("the last paced batch begins 1.5 s before the deadline, even if the successor restores no client", () => {
  for (const stop of STOPS) {
    const { size, intervalMs } = planPacedBatches(stop);
    let msLeft = stop.timeoutMs;
    for (let left = stop.clients; left > size; left -= size) msLeft -= intervalMs(left, msLeft);
    assert.ok(Math.round(msLeft) >= Math.min(1500, stop.timeoutMs), JSON.stringify({ stop, msLeft }));
  }
});

test("paced batches wait for busy clients for at most a quarter of the stop", () => {
  for (const stop of STOPS) {
    const { size, busyTimeoutMs } = planPacedBatches(stop);
    assert.ok(
      busyTimeoutMs > 0 && Math.round(Math.ceil(stop.clients / size) * busyTimeoutMs) <= stop.timeoutMs / 4,
      JSON.stringify(stop),
    );
  }
});

test("there are at most eight large batches, and they are smaller for a program with several processes", () => {
  const sizes = (isScaledOut) =>
    [1, 4000, 10_000].map((clients) => planLargeBatches({ clients, timeoutMs: 8000, isScaledOut }).size);
  assert.deepEqual(
    [sizes(false), sizes(true)],
    [
      [1000, 1000, 1250],
      [100, 500, 1250],
    ],
  );
});

test("one batch takes all clients", () => {
  for (const stop of STOPS) assert.ok(planOneBatch(stop).size > stop.clients);
});
