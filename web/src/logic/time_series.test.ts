import assert from "node:assert/strict";
import { test } from "node:test";
import type { History } from "./api_types.ts";
import { append, findIsolatedPoints, selectSeries, quantile, offloadRatio, total } from "./time_series.ts";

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

test("node downtime becomes a gap in the series", () => {
  const [times, values] = selectSeries(make(1000, 1001, 1050), "5m", (value) => value("requests"));
  assert.deepEqual(times, [1000, 1001, 1002, 1050]);
  assert.deepEqual(values, [10, 10, null, 10]);
});

test("values between two gaps are reported as isolated", () => {
  assert.deepEqual(findIsolatedPoints([0.5, null, 0.4, 0.6, null, 0, null, 1]), [0, 5, 7]);
  assert.deepEqual(findIsolatedPoints([null]), []);
});

test("totals weight each rate by its interval", () => {
  const found = total(make(1000, 1010), "1h");
  assert.equal(found.sums.requests, 200);
  assert.equal(found.hitRatio, 0.5);
  assert.equal(found.byteRatio, 0.9);
  assert.equal(found.offloadedRequests, 160);
});

test("quantiles cover the whole range, not only the last point", () => {
  const timed = (requests: number, s: number) => [0, requests, 0, 0, 0, 0, 0, 0, s, 1.5 * s, 2 * s];
  const find = (share: number, ...points: number[][]) =>
    quantile({ ...make(), tiers: [{ interval_s: 1, points }] }, "5m", share);
  assert.equal(find(0.5, timed(0, 0)), 0);
  assert.equal(find(0.99, timed(5, 1), timed(0, 0)).toFixed(2), "2.00");
  const mixed = [timed(98, 0.001), timed(2, 1), timed(0, 0)];
  assert.equal(find(0.5, ...mixed).toFixed(4), "0.0010");
  assert.equal(find(0.99, ...mixed).toFixed(2), "1.00");
});

test("offload is 0 if more was fetched than sent, and null without traffic", () => {
  assert.equal(offloadRatio(100, 250), 0);
  assert.equal(offloadRatio(0, 0), null);
});
