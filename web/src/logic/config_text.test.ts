import assert from "node:assert/strict";
import { test } from "node:test";
import { addFirstRule, formatDenyRule, parseErrors } from "./config_text.ts";

const TEXT = `[[site]]
name = "shop"
hosts = ["a.test"]
error_page = """
[[site]]
"""
SHOP
# The office is exempt.
[[site.client]]
action = "allow"

[[site]]
hosts = [
  "B.test",
]
OTHER`;
const fill = (shop: string, other: string) => TEXT.replace("SHOP", shop).replace("OTHER", other);

test("a rule goes in front of the other rules of the selected sites", () => {
  const rule = "\nRULE\n";
  assert.equal(addFirstRule(fill("", ""), "", "RULE"), fill(rule, rule));
  assert.equal(addFirstRule(fill("", ""), "shop", "RULE"), fill(rule, ""));
  assert.equal(addFirstRule(fill("", ""), "b.test", "RULE"), fill("", rule));
  assert.equal(addFirstRule(fill("", ""), "a.test", "RULE"), fill("", ""));
});

test("a User-Agent cannot inject configuration", () => {
  const rule = formatDenyRule({ key: "user_agents", value: 'x"]\naction = "allow' });
  assert.equal(rule.split("\n")[1], 'user_agents = ["x\\"]\\naction = \\"allow"]');
});

test("errors keep their line number if they have one", () => {
  assert.deepEqual(parseErrors("editor:4: unknown key\nno quorum", "editor"), [
    { line: 4, text: "unknown key" }, { line: 0, text: "no quorum" },
  ]);
});
