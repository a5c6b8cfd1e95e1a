import assert from "node:assert/strict";
import { test } from "node:test";
import type { Https, Site, Status } from "./api_types.ts";
import { describeCertificate, describeHealth } from "./site_health.ts";

test("every host needs a certificate, and a wildcard covers one label", () => {
  const certificates = [{ names: ["*.a.test"], days_left: 60.5 }, { names: ["a.test"], days_left: 9 }, { names: ["old.test"], days_left: -1 }];
  const https = { source: "acme", certificates, acme: [{ name: "new.test", has_certificate: false, reason: null }] } as Https;
  const texts = [["www.a.test"], ["www.a.test", "a.test"], ["a.test", "x.y.a.test"], ["old.test"], ["new.test"]].map(
    (hosts) => describeCertificate({ hosts } as Site, https).text,
  );
  assert.deepEqual(texts, ["60 days left", "9 days left", "missing", "expired", "ordering"]);
});

test("the local CA's certificate does not hide the expiry of an ACME certificate", () => {
  const certificates = [{ names: ["a.org", "localhost"], days_left: 90, from: "the local CA in /data" }, { names: ["a.org"], days_left: 9 }];
  const texts = [["localhost"], ["a.org", "localhost"]].map((hosts) => describeCertificate({ hosts } as Site, { source: "acme", certificates } as Https).text);
  assert.deepEqual(texts, ["local CA", "9 days left"]);
});

test("a site is degraded if one origin fails or another node cannot reach it", () => {
  const status = {
    origins: [{ url: "a", state: "up", health: "ok" }, { url: "b", state: "unreachable", health: "idle" }],
    members: [{ node: 2, unreachable_origins: ["c"] }],
  } as Status;
  const texts = [["a"], ["a", "b"], ["b"], ["c"], ["d"]].map((origins) => describeHealth({ origins } as Site, status).text);
  assert.deepEqual(texts, ["ok", "degraded", "failing", "degraded", "idle"]);
});

test("a broken site is shown on every node", () => {
  const broken_sites = [{ site: "a", is_down: true }, { site: "b", is_down: false }];
  const status = { broken_sites, members: [{ node: 2, down_sites: ["c"] }] } as Status;
  assert.deepEqual(["a", "b", "c"].map((name) => describeHealth({ name } as Site, status).text), ["down", "at risk", "down"]);
});
