import assert from "node:assert/strict";
import { test } from "node:test";
import { mergeLinks, selectPaths } from "./learning_report.ts";

const link = (source: string, target: string, clicks: number, share: number) => ({ source, target, clicks, share });

test("shares refer to the clicks of all nodes", () => {
  const merged = mergeLinks([[link("/", "/a", 10, 1)], [link("/", "/a", 15, 0.5), link("/", "/b", 15, 0.5)]]);
  assert.deepEqual(merged, [link("/", "/a", 25, 0.625), link("/", "/b", 15, 0.375)]);
});

test("each page is reached once, by its likeliest path", () => {
  const best = [link("/", "/a", 9, 0.9), link("/a", "/b", 5, 0.5)];
  const others = [link("/", "/b", 2, 0.1), link("/a", "/", 5, 0.5), link("/x", "/y", 9, 1)];
  assert.deepEqual(selectPaths([...others, ...best], "/"), best);
});
