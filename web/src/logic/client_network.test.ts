import assert from "node:assert/strict";
import { test } from "node:test";
import { findNetwork } from "./client_network.ts";

test("addresses are grouped by /24 and /48", () => {
  assert.equal(findNetwork("192.0.2.77"), "192.0.2.0/24");
  assert.equal(findNetwork("2001:db8:1:2::9"), "2001:db8:1::/48");
  assert.equal(findNetwork("2001:db8::9"), "2001:db8:0::/48");
});
