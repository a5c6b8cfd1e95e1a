import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { quote } from "./shell_quote.ts";

test("a quoted URL reaches the shell as one unchanged argument", () => {
  for (const text of ["http://a.test/", "http://a.test/';id;'", "''", "a'$(id)`id`\\'b"]) {
    const got = execFileSync("sh", ["-c", `printf %s ${quote(text)}`], { encoding: "utf8" });
    assert.equal(got, text);
  }
});
