import assert from "node:assert/strict";
import { test } from "node:test";
import { findNetwork, rank } from "./request_ranking.ts";

test("keys are ranked by requests, with their errors", () => {
  const rows = ([["b", 200], ["a", 403], [null, 200], ["a", 200], ["c", 200]] as const).map(([client, status]) => ({ client, status }));
  assert.deepEqual(rank(rows, ({ client }) => client, 2), [
    { key: "a", requests: 2, errors: 1 }, { key: "b", requests: 1, errors: 0 },
  ]);
});

test("addresses are grouped by /24 and /48", () => {
  assert.equal(findNetwork("192.0.2.77"), "192.0.2.0/24");
  assert.equal(findNetwork("2001:db8:1:2::9"), "2001:db8:1::/48");
  assert.equal(findNetwork("2001:db8::9"), "2001:db8:0::/48");
});
