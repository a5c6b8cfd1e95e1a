import assert from "node:assert/strict";
import { test } from "node:test";
import { completeUrl } from "./absolute_url.ts";

test("a missing host or scheme is taken from the most requested URLs", () => {
  const known = ["an-object", "https://www.a.test/", "http://b.test/x"];
  assert.equal(completeUrl(" /x?a=http://c ", known), "https://www.a.test/x?a=http://c");
  assert.equal(completeUrl("/x", known), "https://www.a.test/x");
  assert.equal(completeUrl("www.a.test/y", known), "https://www.a.test/y");
  assert.equal(completeUrl("b.test", known), "http://b.test");
  assert.equal(completeUrl("new.test/", known), "http://new.test/");
  assert.equal(completeUrl("https://c.test/", known), "https://c.test/");
  assert.equal(completeUrl("", known), "");
});
