import assert from "node:assert/strict";
import { test } from "node:test";
import { compare, meanPerClick, type Period } from "./demo_race.ts";

const period = (clicks: number, ownS: number, plainS: number): Period => ({
  ended_s: 0,
  neurocache: { clicks, failures: 0, wait_s: ownS, received_bytes: 0 },
  plain: { clicks, failures: 0, wait_s: plainS, received_bytes: 0 },
});

test("the mean weights each period by its clicks", () => {
  assert.equal(meanPerClick([period(1, 5, 0), period(9, 5, 0)], "neurocache", "wait_s"), 1);
});

test("a loss is reported like a gain", () => {
  assert.equal(compare([period(10, 3, 4)], "wait_s"), "25% less");
  assert.equal(compare([period(10, 5, 4)], "wait_s"), "25% more");
});

test("periods without a click have no mean and no comparison", () => {
  assert.equal(meanPerClick([period(0, 0, 0)], "plain", "wait_s"), null);
  assert.equal(compare([], "wait_s"), null);
});
