import assert from "node:assert/strict";
import { test } from "node:test";
import type { AdviceList, PageViewReport, Site, SiteChecks, Status } from "./api_types.ts";
import { findNextStep, listMeasures, type SiteFacts } from "./site_summary.ts";

const site = { name: "blog", hosts: ["blog.test"], origins: ["http://origin"], recipe: "website", public_url: "", has_checks: true } as Site;
const status = { origins: [], members: [] } as unknown as Status;
const advice: AdviceList = { advice: [], bypasses: [], warnings: [], gaps: [] };
const healthy = { state: "running", sitemap: "found", sitemap_pages: 20, pages: 20, cached: 20, due: 0, skipped: [], skipped_count: 0, changes: [], probed_at: 90, probe_interval_s: 10 };

function makeFacts(changes: Partial<SiteChecks> = {}): SiteFacts {
  const report = { sites: [{ site: "blog", views: 84, without_wait: 44, checks: { ...healthy, ...changes } }], gaps: [] } as unknown as PageViewReport;
  return { site, status, report, advice };
}

const listValues = (facts: SiteFacts) => listMeasures(facts, 100).map(([, value]) => value);

test("data that has not arrived is neither 0 nor off nor healthy", () => {
  const facts = { ...makeFacts(), report: null };
  assert.deepEqual(listMeasures(facts, 100).map(([, value, note]) => `${value} ${note}`), Array(3).fill("– loading…"));
  assert.equal(findNextStep(facts).label, "Loading…");
  assert.equal(findNextStep({ ...makeFacts(), advice: null }).label, "Loading…");
  assert.equal(findNextStep({ ...facts, report: { sites: [], gaps: [{ node: 2, error: "down" }] } }).label, "Unknown");
  assert.deepEqual(listValues(makeFacts({ sitemap: "pending", probed_at: null })), ["–", "52.4%", "–"]);
});

test("the last change is unknown while a node that may know one is missing", () => {
  const facts = makeFacts();
  facts.report!.gaps.push({ node: 2, error: "down" });
  const [, value, note] = listMeasures(facts, 100)[2]!;
  assert.equal(value, "–");
  assert.match(note!, /^unknown while a node is missing/);
});

test("a full cache is a problem only if many pages are missing", () => {
  const { label, text } = findNextStep(makeFacts({ state: "cache_full", cached: 19 }));
  assert.equal(label, "Nothing to fix");
  assert.match(text, /full, which is normal/);
  assert.match(findNextStep(makeFacts({ state: "cache_full", cached: 10 })).text, /The cache is full/);
});

test("a site has nothing to fix only once its pages are cached", () => {
  assert.deepEqual(listValues(makeFacts()), ["20 of 20", "52.4%", "none"]);
  assert.equal(findNextStep(makeFacts()).label, "Nothing to fix");
  assert.equal(findNextStep(makeFacts({ cached: 3 })).label, "Fetching pages");
});

test("a site without a recipe or checks says so", () => {
  const facts = { ...makeFacts(), report: { sites: [], gaps: [] } };
  assert.match(findNextStep({ ...facts, site: { ...site, recipe: null, has_checks: false } }).text, /no recipe/);
  assert.equal(findNextStep({ ...facts, site: { ...site, has_checks: false } }).label, "No background checks");
});

test("an outage goes before uncached pages, of which the most common reason is shown", () => {
  const skipped = [{ url: "/a", reason: "rare", is_requested: true }, { url: "/b", reason: "common", is_requested: true }, { url: "/c", reason: "common", is_requested: true }];
  const uncached = { cached: 17, skipped, skipped_count: 3 };
  assert.match(findNextStep(makeFacts(uncached)).text, /could not cache 3 of 20 pages.*common/);
  assert.equal(findNextStep(makeFacts({ ...uncached, state: "paused" })).label, "Failing");
});

test("the sitemap of another host goes before its entries", () => {
  const skipped = [{ url: "http://other.test/", reason: "not fetched in advance", is_requested: false }];
  assert.match(findNextStep(makeFacts({ sitemap: "foreign", cached: 1, skipped, skipped_count: 19 })).text, /names another host/);
});

test("the origin's reason goes before ignored entries, however many they are", () => {
  const ignored = { url: "/feed?a", reason: "has a query", is_requested: false };
  const skipped = [{ url: "/", reason: "no-store", is_requested: true }, ignored, ignored];
  assert.match(findNextStep(makeFacts({ pages: 3, cached: 0, skipped, skipped_count: 3 })).text, /no-store/);
});

test("an offered rule goes before ignored entries", () => {
  const facts = makeFacts({ pages: 2, cached: 1, skipped: [{ url: "/a?b", reason: "has a query", is_requested: false }], skipped_count: 1 });
  assert.match(findNextStep(facts).text, /has a query/);
  const offer = { ...advice, advice: [{ site: "blog", text: "A cookie.", fix: {} }] } as AdviceList;
  assert.match(findNextStep({ ...facts, advice: offer }).text, /offers a rule/);
});

test("a bypass is named during a trial, but logins on a site with visitors are normal", () => {
  const facts = { ...makeFacts(), advice: { ...advice, bypasses: [{ site: "blog", text: "A cookie." }] } };
  assert.deepEqual(findNextStep(facts), { tone: "warn", label: "Cache bypassed", text: "A cookie." });
  assert.match(findNextStep({ ...makeFacts({ state: "out_of_budget" }), advice: facts.advice }).text, /^A cookie\. .*origin time/);
  assert.equal(findNextStep({ ...facts, advice: { ...advice, bypasses: [{ site: "shop", text: "A cookie." }] } }).label, "Nothing to fix");
  facts.report!.sites[0]!.views = 1_000;
  assert.equal(findNextStep(facts).label, "Nothing to fix");
});

test("views that waited before a correction are nothing to fix", () => {
  const facts = makeFacts();
  facts.report!.sites[0]!.without_wait = 0;
  assert.equal(findNextStep(facts).label, "Nothing to fix");
});

test("without listed pages, the cached ones do not look complete", () => {
  const facts = makeFacts({ sitemap_pages: 0, pages: 1, cached: 1 });
  assert.deepEqual(listMeasures(facts, 100)[0], ["Pages cached", "1", "the total is unknown without a sitemap"]);
  assert.match(findNextStep(facts).text, /none are listed/);
});

test("the last change is named by its first page", () => {
  const describe = (url: string, pages: number) => listMeasures(makeFacts({ changes: [{ found_at: 80, evidence: "page", url, pages }] }), 100)[2]![2];
  assert.match(describe("http://blog.test/a/", 3), /^3 pages, including \/a\/; origin checked/);
  assert.match(describe("http://blog.test/", 0), /^the front page; origin checked/);
  assert.match(describe("", 0), /^origin checked/);
});

test("one form on a small site is no problem, but rare probes are", () => {
  const form = { pages: 8, cached: 7, skipped: [{ url: "/contact/", reason: "cookie", is_requested: true }], skipped_count: 1 };
  assert.equal(findNextStep(makeFacts(form)).label, "Nothing to fix");
  assert.equal(findNextStep(makeFacts({ ...form, pages: 1, cached: 0 })).label, "To fix");
  assert.match(findNextStep(makeFacts({ probe_interval_s: 220 })).text, /checked only every/);
});
