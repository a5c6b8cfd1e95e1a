import assert from "node:assert/strict";
import { test } from "node:test";
import type { History, TrafficPeriod } from "./api_types.ts";
import {
  append, findIsolatedPoints, findQuantileBucket, listEndedPeriods, offloadRatio, smoothHistory,
} from "./time_series.ts";

const columns = [
  "time", "requests", "lookups", "hits", "errors", "sent_bytes", "origin_requests", "origin_bytes",
  "p50_s", "p95_s", "p99_s",
];
const point = (time: number, requests = 10) => [time, requests, 10, 5, 0, 1000, 2, 100, 0, 0, 0];

function make(...times: number[]): History {
  return {
    schema_version: 1,
    columns,
    tiers: [1, 10, 60].map((interval_s) => ({ interval_s, points: times.map((t) => point(t)) })),
  };
}

test("append skips duplicate points and drops expired ones", () => {
  const history = make(1000, 1001);
  assert.equal(append(history, [point(1001), null, null]).tiers[0]!.points.length, 2);
  const later = append(history, [point(1301), null, null]).tiers[0]!.points;
  assert.deepEqual(later.map((each) => each[0]), [1001, 1301]);
});

test("smoothing omits the unfinished period, and downtime has no seconds", () => {
  const found = smoothHistory(make(1000, 1001, 1010, 1015));
  assert.deepEqual(found.map(({ time, seconds, requests }) => [time, seconds, requests]), [[1000, 2, 20], [1005, 0, 0], [1010, 1, 10]]);
  assert.deepEqual(smoothHistory(make()), []);
});

test("analytics omit the periods that may not have ended on all nodes", () => {
  const points = [0, 7, 0, 9, 1].map((requests, index) => ({ time: 60 * index, requests }) as TrafficPeriod);
  const list = (now: number) => listEndedPeriods({ points, now }).map(({ requests, seconds }) => [requests, seconds]);
  assert.deepEqual(list(241), [[7, 60], [0, 60]]);
  assert.deepEqual(list(270), [[7, 60], [0, 60], [9, 60]]);
});

test("a histogram gives the bucket of a quantile", () => {
  assert.deepEqual([0.5, 0.99].map((share) => findQuantileBucket([90, 0, 8, 2], share)), [0, 3]);
  assert.equal(findQuantileBucket([0, 0], 0.5), null);
});

test("values between two gaps are reported as isolated", () => {
  assert.deepEqual(findIsolatedPoints([0.5, null, 0.4, 0.6, null, 0, null, 1]), [0, 5, 7]);
  assert.deepEqual(findIsolatedPoints([null]), []);
});

test("quantiles cover the whole period, not only the last point", () => {
  const timed = (requests: number, s: number) => [0, requests, 0, 0, 0, 0, 0, 0, s, 1.5 * s, 2 * s];
  const sum = (...points: number[][]) => smoothHistory({ ...make(), tiers: [{ interval_s: 1, points: [...points, point(5)] }] })[0]!;
  assert.equal(sum(timed(0, 0)).p50_s, 0);
  assert.equal(sum(timed(5, 1), timed(0, 0)).p99_s.toFixed(2), "2.00");
  const mixed = sum(timed(98, 0.001), timed(2, 1), timed(0, 0));
  assert.deepEqual([mixed.p50_s.toFixed(4), mixed.p99_s.toFixed(2)], ["0.0010", "1.00"]);
});

test("offload is 0 if more was fetched than sent, and null without traffic", () => {
  assert.equal(offloadRatio(100, 250), 0);
  assert.equal(offloadRatio(0, 0), null);
});
