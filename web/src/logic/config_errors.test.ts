import assert from "node:assert/strict";
import { test } from "node:test";
import { parseErrors, parseFieldErrors } from "./config_errors.ts";

test("an error finds its field, also in a table that is written without its array", () => {
  const list = { type: "array", items: { type: "string" } };
  const site = { type: "object", properties: { origins: list, access: { type: "array", items: { type: "object", properties: { allow: list } } } } };
  const message = "new revision:4: site[3].access[2].allow: a\nnew revision:5: site[3].access.allow: b\norigins: c\nconflict: d";
  assert.deepEqual(parseFieldErrors(message, site).map(({ path, text }) => [path, text]), [
    ["access.1.allow", "a"], ["access.0.allow", "b"], ["origins", "c"], ["", "conflict: d"],
  ]);
});

test("errors keep their line number if they have one", () => {
  assert.deepEqual(parseErrors("editor:4: unknown key\nno quorum", "editor"), [
    { line: 4, text: "unknown key" }, { line: 0, text: "no quorum" },
  ]);
});
