import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes, tick } from "./format.ts";
import { findTimeRange, labelTicks, roundTicks } from "./ticks.ts";

test("ticks are round and enclose the data", () => {
  assert.deepEqual(roundTicks(3, 487), [0, 200, 400, 600]);
  assert.deepEqual(roundTicks(0, 0.031), [0, 0.01, 0.02, 0.03, 0.04]);
  assert.deepEqual(roundTicks(-12, 55), [-20, 0, 20, 40, 60]);
  assert.deepEqual(roundTicks(0, 0), [0, 0.5, 1]);
});

test("byte ticks are round in their own unit", () => {
  const labels = (high: number) => roundTicks(0, high, true).map((value) => tick(bytes(value)).replace("\u00a0", " "));
  assert.deepEqual(labels(4_000_000), ["0 B", "1 MiB", "2 MiB", "3 MiB", "4 MiB"]);
  assert.deepEqual(labels(1_040_000), ["0 B", "512 KiB", "1 MiB"]);
});

test("a tick that would be rounded to a whole number has no label", () => {
  assert.deepEqual(labelTicks([0, 0.5, 1], (value) => value.toFixed(0)), ["0", "", "1"]);
  assert.deepEqual(labelTicks([0, 0.5, 1], String), ["0", "0.5", "1"]);
});

test("the axis of a single point ends at that point", () => {
  assert.deepEqual(findTimeRange([600], 60), [540, 600]);
  assert.deepEqual(findTimeRange([600, 720], 60), [600, 720]);
  assert.deepEqual(findTimeRange([], 60), [null, null]);
});
