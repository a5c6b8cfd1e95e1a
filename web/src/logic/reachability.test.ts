import assert from "node:assert/strict";
import { test } from "node:test";
import type { Reachability, Site, Status } from "./api_types.ts";
import { assess } from "./reachability.ts";

const resolve = (is_own: boolean) => [{ name: "a.org", addresses: [{ address: "1.2.3.4", is_own, is_global: true }] }];
const LOCAL = { listeners: [{ address: "127.0.0.1:8080", port: 8080, is_loopback: true }] };
const AUTO = { source: "auto" };

function check(changes: Partial<Reachability>, tls = {}, members = [{}]) {
  const report = { listeners: [{ port: 443 }], public_hosts: resolve(true), may_bind_low_ports: true, command: null, ...changes };
  const https = { source: "acme", certificates: [{ names: ["a.org"], days_left: 60 }], acme: [{ name: "a.org", has_certificate: true }], ...tls };
  return assess({ hosts: ["a.org"] } as Site, report as Reachability, { https, members } as Status);
}

test("a node is ready only with the port, the DNS record and the certificate", () => {
  const results = [
    check({}), check(LOCAL), check({ ...LOCAL, has_proxy: true }), check({}, AUTO), check({}, { acme: [{ name: "a.org", reason: "timeout" }] }),
    check({}, { acme: [], certificates: [{ names: ["a.org"], from: "the local CA" }] }), check({ public_hosts: resolve(false) }), check({ public_hosts: [{ name: "a.org", addresses: [] }] }),
  ];
  assert.deepEqual(results.map(({ text }) => text), [
    "node is ready", "this host only", "behind a proxy", "no trusted certificate", "no trusted certificate",
    "no trusted certificate", "node is ready, DNS unconfirmed", "no DNS record",
  ]);
});

test("the first step for a site that is down is its repair", () => {
  const status = { broken_sites: [{ site: "a", is_down: true, reason: "create `/srv/a`" }] } as Status;
  const report = { ...LOCAL, public_hosts: resolve(true) } as Reachability;
  assert.equal(assess({ name: "a", hosts: ["a.org"] } as Site, report, status).steps[0]?.text, "Create `/srv/a`.");
});

test("the command keeps the other flags, and enables ACME only where a flag is enough", () => {
  const command = { program: "nc", arguments: ["serve", "--edge=:1", "--data", "a b", "--set", "edge.bind=:2", "--tls", "auto"] };
  const find = (...args: Parameters<typeof check>) => check(...args).steps.flatMap((step) => step.command ?? []).join();
  assert.equal(find({ ...LOCAL, command }, AUTO), "nc serve --data 'a b' --edge :443 --tls acme");
  assert.doesNotMatch(find({ ...LOCAL, command }, AUTO, [{}, {}]), /acme/);
  assert.doesNotMatch(find({ ...LOCAL, command, needs_dns_challenge: true }, AUTO), /acme/);
  assert.equal(find(LOCAL, AUTO), "");
});
