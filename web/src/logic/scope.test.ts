import assert from "node:assert/strict";
import { test } from "node:test";
import { type Coverage, resolveScope } from "./scope.ts";

const OVERVIEW: Coverage = { sites: "any", nodes: "any", ranges: ["5m", "hour", "day", "month", "year"] };
const OWN_NODE = 2;
const resolve = (text: string, coverage = OVERVIEW) => {
  const { site, node, range } = resolveScope(new URLSearchParams(text), coverage, OWN_NODE);
  return [site, node, range];
};

test("the default scope is the last hour of all sites and nodes", () => {
  assert.deepEqual(resolve(""), ["", 0, "hour"]);
  assert.deepEqual(resolve("range=wrong"), ["", 0, "hour"]);
});

test("a page never claims a scope for which it has no data", () => {
  const selection = "site=a&node=3&range=";
  assert.deepEqual(resolve(`${selection}year`), ["a", 3, "year"]);
  assert.deepEqual(resolve(`${selection}5m`), ["a", 3, "5m"]);
  assert.deepEqual(resolve(`${selection}year`, { sites: "any", nodes: "own", ranges: ["5m", "hour", "day"] }), ["a", 2, "day"]);
  assert.deepEqual(resolve(`${selection}5m`, { sites: "any", nodes: "any", ranges: "Live" }).slice(0, 2), ["a", 3]);
});
