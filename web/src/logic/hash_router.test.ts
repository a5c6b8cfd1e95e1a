import assert from "node:assert/strict";
import { test } from "node:test";
import { makeHref, parseRoute } from "./hash_router.ts";

test("a URL parameter keeps its own query string, encoded or not", () => {
  const url = "http://a.test/p?x=1";
  for (const hash of [`#/cache?kind=urls&value=${url}`, makeHref("cache", { value: url })]) {
    assert.equal(parseRoute(hash).query.get("value"), url);
  }
});
