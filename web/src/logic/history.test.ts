import assert from "node:assert/strict";
import { test } from "node:test";
import type { History } from "./api_types.ts";
import { type CollectedHistory, mergeHistory, sumHistory } from "./history.ts";
import { listElections } from "./marks.ts";

const columns = ["time", "requests", "hits", "errors", "sent_bytes", "origin_requests", "background_requests", "origin_bytes", "p50_s", "p95_s", "p99_s"];
const point = (time: number, requests = 10, s = 0) => [time, requests, 5, 0, 1000, 2, 1, 100, s, 1.5 * s, 2 * s];

/** Node 1 has the first list of points, and so on. A node with null does not respond. */
function respond(now: number, ...lists: (number[][] | null)[]): History {
  const nodes = lists.flatMap((points, index) => (points ? [{ node: index + 1, points, terms: [] }] : []));
  return { schema_version: 1, now, interval_s: 5, columns, nodes };
}

const at = (...times: number[]) => times.map((time) => point(time));
const listRates = (history: CollectedHistory, node = 0) => sumHistory(history, node, 3600).map(({ time, requests, seconds }) => [time, seconds && requests / seconds]);

test("a period is shown once every responding node has reported it", () => {
  const history = mergeHistory(null, respond(1011, at(1000, 1005, 1010), at(1000, 1005)));
  assert.deepEqual(listRates(history), [[1000, 20], [1005, 20]]);
  assert.deepEqual(listRates(history, 2), [[1000, 10], [1005, 10]]);
});

test("a node that is down keeps its past, and repeated points count once", () => {
  const before = mergeHistory(null, respond(1006, at(1000, 1005), at(1000, 1005)));
  const after = mergeHistory(before, respond(1011, null, [point(1005), point(1010, 20)]));
  assert.deepEqual(listRates(after), [[1000, 20], [1005, 20], [1010, 20]]);
});

test("downtime has no seconds, and points expire after an hour", () => {
  const history = mergeHistory(null, respond(1011, at(1000, 1010)));
  assert.deepEqual(sumHistory(history, 0, 300).map(({ seconds }) => seconds), [5, 0, 5]);
  assert.deepEqual(mergeHistory(history, respond(4606, at(4605))).nodes[0]!.points.map(([time]) => time), [1010, 4605]);
  assert.deepEqual(listRates(mergeHistory(null, respond(1000, []))), []);
});

test("steady traffic has the same rate in every period of a long range, also in the first", () => {
  const points = Array.from({ length: 700 }, (_, index) => point(1015 + 5 * index));
  const rates = listRates(mergeHistory(null, respond(4511, points, points)));
  assert.equal(rates.length, 175);
  assert.deepEqual(new Set(rates.map(([, rate]) => rate)), new Set([20]));
});

test("quantiles cover the requests of all nodes", () => {
  const sum = (...points: number[][]) => sumHistory(mergeHistory(null, respond(6, ...points.map((each) => [each]))), 0, 300)[0]!;
  assert.equal(sum(point(5, 0)).p50_s, 0);
  assert.equal(sum(point(5, 5, 1), point(5, 0)).p99_s.toFixed(2), "2.00");
  const mixed = sum(point(5, 98, 0.001), point(5, 2, 1), point(5, 0));
  assert.deepEqual([mixed.p50_s.toFixed(4), mixed.p99_s.toFixed(2)], ["0.0010", "1.00"]);
});

test("an election is marked once, and a node's start is not one", () => {
  const seen = (at: number) => [{ at: 1, term: 1, leader: 1 }, { at: 40, term: 2, leader: 0 }, { at, term: 2, leader: 3 }];
  const restarted = [{ at: 90, term: 0, leader: 0 }, { at: 91, term: 2, leader: 3 }];
  const marks = listElections([{ terms: restarted }, { terms: seen(42) }, { terms: seen(41) }]);
  assert.deepEqual(marks, [{ time: 41, label: "election", text: "Node 3 was elected leader" }]);
});
