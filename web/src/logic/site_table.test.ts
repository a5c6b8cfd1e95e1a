import assert from "node:assert/strict";
import { test } from "node:test";
import { formatSetting, fromForm, merge, parseSetting, type Schema, type Table, toForm } from "./site_table.ts";

const LIST: Schema = { type: "array", items: { type: ["string", "integer", "object"] } };
const RULE: Schema = { type: "object", properties: { allow: LIST } };
const SITE: Schema = { type: "object", properties: { access: { type: "array", items: RULE }, limits: RULE } };

function mergeRules(base: unknown, mine: unknown, theirs: unknown) {
  const clashes: string[] = [];
  const merged = merge({ ttl: base }, { ttl: mine }, { ttl: theirs }, (clash) => { clashes.push(clash.path); return clash.theirs; });
  return [(merged as Table).ttl, ...clashes];
}

test("a form keeps unknown keys, explicit empty lists and single tables, and adds nothing", () => {
  const written: Table = { newer: { a: 1 }, access: { allow: [] } };
  const form = toForm(SITE, written);
  assert.deepEqual(form.access, [{ allow: [] }]);
  assert.deepEqual(fromForm(SITE, { ...form, limits: { allow: undefined } }, written), written);
  assert.deepEqual(fromForm(SITE, { access: [{ allow: ["x"] }] }, written), { access: { allow: ["x"] } });
  assert.deepEqual(fromForm(SITE, { access: [] }, written), {});
  assert.deepEqual(fromForm(SITE, { limits: { allow: [] } }, {}), { limits: { allow: [] } });
});

test("edits of different rules or keys are both kept", () => {
  const [a, b, c, d] = [{ a: 1 }, { b: 1 }, { c: 1 }, { d: 1 }];
  assert.deepEqual(mergeRules(undefined, [a], [b]), [[b, a]]);
  assert.deepEqual(mergeRules([a, b], [c, b], [d, a, b]), [[d, c, b]]);
  assert.deepEqual(mergeRules([a], undefined, [a, b]), [[b]]);
  assert.deepEqual(mergeRules([{ a: 1, b: 1 }], [{ a: 2, b: 1 }], [{ a: 1, b: 2 }]), [[{ a: 2, b: 2 }]]);
});

test("an edit of a value that was changed, moved or removed is a clash", () => {
  assert.deepEqual(mergeRules([{ a: 1 }], [{ a: 2 }], [{ a: 3 }]), [[{ a: 3 }], "ttl[1].a"]);
  assert.deepEqual(mergeRules([{ a: 1 }, { b: 1 }], [{ a: 1, c: 1 }, { b: 1 }], [{ b: 1 }, { a: 1 }]), [[{ b: 1 }, { a: 1 }], "ttl"]);
  assert.deepEqual(mergeRules([{ a: 1 }], [{ a: 2 }], undefined), [undefined, "ttl"]);
});

test("two edits of one list of values are a clash, because their combination may match more", () => {
  assert.deepEqual(mergeRules(["a", "b"], ["a"], ["b"]), [["b"], "ttl"]);
  assert.deepEqual(mergeRules(["a"], undefined, ["a", "b"]), [["a", "b"], "ttl"]);
});

test("the text of a setting has the same value when it is parsed", () => {
  const cases: [Schema, unknown][] = [
    [LIST, [404, "a, b", { url: "http://a", weight: 2 }]], [LIST, undefined], [LIST, []], [{ type: "boolean" }, false],
    [{ type: "object" }, { Link: "<https://a>" }], [{ type: "string" }, "12"], [{ type: "string" }, "a\n b\n"],
  ];
  for (const [schema, value] of cases) assert.deepEqual(parseSetting(schema, formatSetting(schema, value)), value);
});
