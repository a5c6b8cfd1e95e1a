import assert from "node:assert/strict";
import { test } from "node:test";
import * as format from "./format.ts";

// Replace non-breaking spaces so that the expected strings are readable.
const plain = <T extends unknown[]>(make: (...given: T) => string) =>
  (...given: T) => make(...given).replaceAll("\u00a0", " ");
const { rate, tick } = format;
const [age, bytes, count, latency, percent] = [
  plain(format.age), plain(format.bytes), plain(format.count), plain(format.latency), plain(format.percent),
];

test("percentages are never rounded to 100% or 0%", () => {
  assert.equal(percent(0.99999), "99.9%");
  assert.equal(percent(1), "100%");
  assert.equal(percent(0.0001), "< 0.1%");
  assert.equal(percent(0), "0.0%");
  assert.equal(percent(null), "–");
});

test("numbers have three significant digits and a unit", () => {
  assert.equal(count(999_999), "999,999");
  assert.equal(count(1_234_567), "1.23 M");
  assert.equal(rate(0.254), "0.25");
  assert.equal(bytes(1023), "1023 B");
  assert.equal(bytes(1536), "1.50 KiB");
  assert.equal(latency(0.0000535), "53.5 µs");
  assert.equal(latency(1.5), "1.50 s");
  assert.deepEqual([-0.25, 0, 90].map(plain(format.signedSeconds)), ["−250 ms", "0 s", "+1 min"]);
  assert.equal(age(3_725), "1 h 2 min");
  assert.equal(tick("1.00 ms"), "1 ms");
  assert.equal(tick("100 ms"), "100 ms");
});

test("a node without a quorum counts itself as up, and the others as unknown", () => {
  const members = ["lagging", "unknown", "unknown"].map((state) => ({ state }));
  assert.equal(format.membersUp(members), "1 of 3");
  assert.equal(format.memberProblems(members), "1 lagging, 2 unknown");
  assert.equal(format.membersUp([{ state: "up" }, { state: "down" }]), "1 of 2");
  assert.equal(format.memberProblems([{ state: "up" }]), "");
});

test("a URL at the start of a sentence keeps its case", () => {
  assert.deepEqual(["http://a.test/ is down", "hosts"].map(format.capitalize), ["http://a.test/ is down", "Hosts"]);
});
