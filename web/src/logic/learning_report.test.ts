import assert from "node:assert/strict";
import { test } from "node:test";
import type { Analytics } from "./api_types.ts";
import { compareWaiting, mergeLinks, selectPaths } from "./learning_report.ts";

const link = (source: string, target: string, clicks: number, share: number) => ({ source, target, clicks, share });

test("shares refer to the clicks of all nodes", () => {
  const merged = mergeLinks([[link("/", "/a", 10, 1)], [link("/", "/a", 15, 0.5), link("/", "/b", 15, 0.5)]]);
  assert.deepEqual(merged, [link("/", "/a", 25, 0.625), link("/", "/b", 15, 0.375)]);
});

test("without learning, each avoided miss waits for the origin", () => {
  const savings = { prefetch_avoided: 4, refresh_avoided: 3, hits_lost: 1, stale_avoided: 2, origin_wait_ms: 5_000, origin_responses: 10 };
  const data = { total: { requests: 12, durations: [5, 3], mean_s: 0.25 }, savings } as Analytics;
  assert.deepEqual(compareWaiting(data), { measuredS: 2, missS: 0.5, withoutLearningS: 6 });
});

test("each page is reached once, by its likeliest path", () => {
  const best = [link("/", "/a", 9, 0.9), link("/a", "/b", 5, 0.5)];
  const others = [link("/", "/b", 2, 0.1), link("/a", "/", 5, 0.5), link("/x", "/y", 9, 1)];
  assert.deepEqual(selectPaths([...others, ...best], "/"), best);
});
