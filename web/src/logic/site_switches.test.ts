import assert from "node:assert/strict";
import { test } from "node:test";
import { readSwitch, SWITCHES, toggle } from "./site_switches.ts";

test("a switch overrides the recipe only if needed, and restores a saved value", () => {
  const item = SWITCHES[2]!;
  const make = (origin_percent?: number) => ({ checks: { origin_percent, sitemap: "/a" } });
  assert.equal(readSwitch(item, toggle(item, {}, {}, {})), 5);
  assert.deepEqual(toggle(item, make(), make(), make(5)), make(0));
  assert.deepEqual(toggle(item, make(0), make(0), make(5)), make());
  assert.deepEqual(toggle(item, make(0), make(20), make(5)), make(20));
});
