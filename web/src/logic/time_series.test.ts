import assert from "node:assert/strict";
import { test } from "node:test";
import type { TrafficPeriod } from "./api_types.ts";
import { findIsolatedPoints, findQuantileBucket, listEndedPeriods } from "./time_series.ts";

test("analytics omit the periods that may not have ended on all nodes", () => {
  const points = [0, 7, 0, 9, 1].map((requests, index) => ({ time: 60 * index, requests }) as TrafficPeriod);
  const list = (now: number) => listEndedPeriods({ points, now }).map(({ requests, seconds }) => [requests, seconds]);
  assert.deepEqual(list(241), [[7, 60], [0, 60]]);
  assert.deepEqual(list(270), [[7, 60], [0, 60], [9, 60]]);
});

test("analytics omit the period in which steady traffic has begun", () => {
  const list = (...counts: number[]) => {
    const points = counts.map((requests, index) => ({ time: 60 * index, requests }) as TrafficPeriod);
    return listEndedPeriods({ points, now: 200 }).map(({ requests }) => requests);
  };
  assert.deepEqual(list(0, 17, 60, 20), [60]);
  assert.deepEqual(list(50, 17, 60, 20), [50, 17, 60]);
});

test("a histogram gives the bucket of a quantile", () => {
  assert.deepEqual([0.5, 0.99].map((share) => findQuantileBucket([90, 0, 8, 2], share)), [0, 3]);
  assert.equal(findQuantileBucket([0, 0], 0.5), null);
});

test("values between two gaps are reported as isolated", () => {
  assert.deepEqual(findIsolatedPoints([0.5, null, 0.4, 0.6, null, 0, null, 1]), [0, 5, 7]);
  assert.deepEqual(findIsolatedPoints([null]), []);
});
