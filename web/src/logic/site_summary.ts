// Whether a site is cached and current, and the one thing that its operator should fix first.

import type { AdviceList, PageViewReport, Site, SiteChange, SiteChecks, SitePageViews, Status } from "./api_types.ts";
import type { Statistic } from "./statistics.ts";
import { age, capitalize, count, duration, NONE, percent, plural } from "./format.ts";
import { describeCertificate, describeHealth } from "./site_health.ts";

/** The report lists only this many sites; see `SITES_MAX` in neuro/telemetry/site_metrics.py. */
const REPORTED_SITES_MAX = 100;
/** A few listed pages, such as a cart, are uncacheable on most sites. */
const UNCACHED_SHARE_MAX = 0.1;
/** Changes are promised to appear within about a minute. */
const PROBE_INTERVAL_S_MAX = 60;
/** A site with more anonymous page views is not on trial, and some of its users are logged in. */
const TRIAL_VIEWS_MAX = 100;
const LOADING = "loading…";
const SITEMAP_PROBLEMS = {
  missing: "no sitemap was found",
  truncated: "only a part of the sitemap is used",
  invalid: "the sitemap cannot be used",
  foreign: "the sitemap names another host",
  unavailable: "the sitemap could not be fetched",
};

export interface NextStep {
  tone: "good" | "warn" | "bad" | "neutral";
  label: string;
  text: string;
}

/** What is known about a site. A document is null until it has arrived. */
export interface SiteFacts {
  site: Site;
  status: Status;
  report: PageViewReport | null;
  advice: AdviceList | null;
}

export const findViews = ({ site, report }: SiteFacts) => report?.sites.find((row) => row.site === site.name);

/** The pages that are cached, the views without a wait, and the last change. `nowS` is the node's time. */
export function listMeasures(facts: SiteFacts, nowS: number): Statistic[] {
  const row = findViews(facts);
  const checks = row?.checks;
  const noChecks: [string, string] = [NONE, facts.site.has_checks ? explainAbsence(facts.report, "the checks have not reported yet") : "needs background checks"];
  return [
    ["Pages cached", ...(checks ? describeCached(checks) : noChecks)],
    ["Views without a wait", ...describeViews(row, facts.report)],
    ["Last change found", ...(checks ? describeChange(checks, nowS, facts.report?.gaps.length !== 0) : noChecks)],
  ];
}

function explainAbsence(report: PageViewReport | null, otherwise: string): string {
  if (!report) return LOADING;
  if (report.sites.length >= REPORTED_SITES_MAX) return "shown on the site's page";
  return report.gaps.length > 0 ? "unknown while a node is missing" : otherwise;
}

function describeCached({ cached, pages, sitemap, sitemap_pages, skipped_count }: SiteChecks): [string, string] {
  if (sitemap === "pending") return [NONE, "reading the sitemap…"];
  if (sitemap_pages === 0) return [count(cached), "the total is unknown without a sitemap"];
  const otherCount = pages - cached - skipped_count;
  return [`${count(cached)} of ${count(pages)}`, otherCount > 0 ? `${count(otherCount)} not checked yet` : "listed or popular pages"];
}

function describeViews(row: SitePageViews | undefined, report: PageViewReport | null): [string, string] {
  if (!row?.views) return [NONE, row ? "no anonymous page views yet" : explainAbsence(report, "no anonymous page views yet")];
  return [percent(row.without_wait / row.views), `${count(row.without_wait)} of ${plural(row.views, "anonymous page view")}`];
}

/** A node that is missing may know a change that the others have not heard of. */
function describeChange({ changes: [last], probed_at, state }: SiteChecks, nowS: number, isNodeMissing: boolean): [string, string] {
  const probe = probed_at === null ? "origin not reached yet" : `origin ${state === "paused" ? "last reached" : "checked"} ${age(nowS - probed_at)} ago`;
  if (!last && isNodeMissing) return [NONE, `unknown while a node is missing; ${probe}`];
  if (!last) return [probed_at === null ? NONE : "none", probe];
  return [`${age(nowS - last.found_at)} ago`, [describeChangedPages(last), probe].filter(Boolean).join("; ")];
}

function describeChangedPages({ url, pages }: SiteChange): string {
  const path = url.replace(/^https?:\/\/[^/]*/, "");
  const name = path === "/" ? "the front page" : path;
  if (pages === 0) return name;
  return name ? `${plural(pages, "page")}${pages > 1 ? ", including" : ":"} ${name}` : plural(pages, "page");
}

/** The most urgent problem. It is "Nothing to fix" only if everything that could show one has arrived. */
export function findNextStep(facts: SiteFacts): NextStep {
  const row = findViews(facts);
  const outage = findOutage(facts, row?.checks);
  if (outage) return { tone: "bad", label: "Failing", text: outage };
  if (facts.site.origins.includes("dashboard")) return { tone: "neutral", label: "Dashboard", text: "This site serves the dashboard, which is never cached." };
  if (!facts.report || !facts.advice) return { tone: "neutral", label: "Loading…", text: "" };
  const problem = findProblem(facts, facts.advice, row);
  const bypass = findTrialBypass(facts.site, facts.advice, row);
  if (problem) return { tone: "warn", label: "To fix", text: [bypass, problem].filter(Boolean).join(" ") };
  if (bypass) return { tone: "warn", label: "Cache bypassed", text: bypass };
  if (!facts.site.has_checks) return { tone: "neutral", label: "No background checks", text: "Pages are cached at their first visit, and a change appears after the TTL or a purge." };
  if (!row?.checks) return { tone: "neutral", label: "Unknown", text: `${capitalize(explainAbsence(facts.report, "the checks have not reported yet"))}.` };
  if (isWarming(row.checks)) return { tone: "neutral", label: "Fetching pages", text: "" };
  const text = row.checks.state === "cache_full" ? "The cache is full, which is normal. An evicted page is fetched again at its next request." : "";
  return { tone: "good", label: "Nothing to fix", text };
}

/** The notice about bypassed page requests. It is empty after a trial, or if the caching advice names the cookies. */
function findTrialBypass(site: Site, { advice, bypasses }: AdviceList, row: SitePageViews | undefined): string {
  const isAdvised = advice.some((each) => each.site === site.name && each.cause === "cookie");
  if (isAdvised || (row?.views ?? 0) > TRIAL_VIEWS_MAX) return "";
  return bypasses.find((each) => each.site === site.name)?.text ?? "";
}

const isWarming = ({ sitemap, cached, pages, skipped_count }: SiteChecks) => sitemap === "pending" || pages - cached - skipped_count > UNCACHED_SHARE_MAX * pages;

function findOutage({ site, status }: SiteFacts, checks: SiteChecks | null | undefined): string {
  const health = describeHealth(site, status);
  if (health.text === "down") return `The site is down, and responds with 503. ${capitalize(health.detail ?? "")}`;
  if (health.tone === "bad" || checks?.state === "paused") {
    return `The origin ${site.origins.join(", ")} is unreachable or responds with errors. Only cached pages can be served, and changes are not found.`;
  }
  const certificate = describeCertificate(site, status.https);
  return certificate.tone === "bad" ? `Certificate: ${certificate.text}. ${capitalize(certificate.detail ?? "")}` : "";
}

function findProblem({ site, status }: SiteFacts, { advice }: AdviceList, row: SitePageViews | undefined): string {
  const own = advice.filter((each) => each.site === site.name);
  const checks = row?.checks;
  // The entries of another host's sitemap also count as uncached pages.
  if (checks?.sitemap === "foreign") return describeCheckProblem(checks);
  const uncached = checks && describeUncached(checks);
  if (uncached && checks.skipped.some((page) => page.is_requested)) return uncached;
  const withRule = own.find(({ fix }) => fix);
  if (withRule) return `${withRule.text} The caching advice offers a rule.`;
  if (!site.recipe && !site.has_checks && site.origins.length > 0) {
    return "This site has no recipe and no background checks, so only responses with their own TTL are cached, and edits are not noticed. For a website, select a recipe.";
  }
  const health = describeHealth(site, status);
  const certificate = describeCertificate(site, status.https);
  return [
    own[0]?.text,
    uncached,
    health.tone === "warn" && `The site is ${health.text}. ${capitalize(health.detail || "some origin requests fail.")}`,
    certificate.tone === "warn" && certificate.text !== "ordering" && `Certificate: ${certificate.text}. ${capitalize(certificate.detail ?? "")}`,
    checks && describeCheckProblem(checks),
  ].find(Boolean) || "";
}

function describeUncached({ skipped, skipped_count, pages, cached }: SiteChecks): string {
  if (skipped_count === 1 && cached > 1) return ""; // A small site's contact form.
  if (skipped_count <= UNCACHED_SHARE_MAX * pages || skipped.length === 0) return "";
  const countSame = (reason: string) => skipped.filter((page) => page.reason === reason).length;
  // A reason that the origin gave matters more than why an entry of the sitemap is ignored.
  const requested = skipped.filter((page) => page.is_requested);
  const [example] = [...(requested.length > 0 ? requested : skipped)].sort((a, b) => countSame(b.reason) - countSame(a.reason));
  return `The background checks could not cache ${count(skipped_count)} of ${plural(pages, "page")}. For example, \`${example!.url}\`: ${example!.reason}.`;
}

function describeCheckProblem({ state, cached, pages, probe_interval_s, sitemap, sitemap_pages, sitemap_detail }: SiteChecks): string {
  // A full cache is normal, and matters only if many pages are missing from it.
  if (state === "cache_full" && pages - cached > UNCACHED_SHARE_MAX * pages) return "The cache is full, so pages are not fetched before their first visitor. Raise `node.cache_size`.";
  if (state === "out_of_budget") return "The background checks have used up their origin time, so they are delayed. Raise `site.checks.origin_percent`.";
  if (probe_interval_s > PROBE_INTERVAL_S_MAX) {
    return `The origin has responded slowly, so it is checked only every ${duration(probe_interval_s)}, and a change can take that long to appear. If this lasts, raise \`site.checks.origin_percent\`.`;
  }
  if (sitemap === "found" && sitemap_pages === 0) return `Pages are not cached before their first visitor, because none are listed. ${sitemap_detail}`;
  if (sitemap === "found" || sitemap === "pending") return "";
  return `Some pages are not cached before their first visitor, because ${SITEMAP_PROBLEMS[sitemap]}. ${sitemap_detail}`;
}
