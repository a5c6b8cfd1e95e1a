// The details behind a site's summary: its uncached pages, its changes and its background checks.

import type { ReactNode } from "react";
import type { SiteChange, SiteChecks, SitePageViews } from "../../logic/api_types.ts";
import { age, capitalize, count, duration, NONE, percent, plural } from "../../logic/format.ts";
import { Prose } from "../prose.tsx";
import { Table } from "../table.tsx";
import { State, type Tone } from "../tiles.tsx";
import { Url } from "../url_link.tsx";

const SITEMAP_TONES: Record<SiteChecks["sitemap"], Tone> = {
  pending: "neutral", found: "good", missing: "warn", truncated: "warn", invalid: "bad", foreign: "bad", unavailable: "bad",
};
/** A full cache is normal. The site's summary says so if it keeps many pages out. */
const CHECK_TONES: Record<SiteChecks["state"], Tone> = { running: "good", cache_full: "neutral", paused: "warn", out_of_budget: "warn" };
const EVIDENCE: Record<SiteChange["evidence"], string> = {
  page: "Content of a page", assets: "Scripts or stylesheets", sitemap: "Sitemap or feed",
};

export function UncachedPages({ checks: { skipped, skipped_count, pages, cached } }: { checks: SiteChecks }) {
  if (skipped_count === 0) return null;
  const otherCount = pages - cached - skipped_count;
  return (
    <Table
      caption="Pages that are not cached" columns={["Page", "Reason"]} textColumns={[1]} isProse empty=""
      note={skipped_count > skipped.length && `${count(skipped.length)} of ${count(skipped_count)}`}
      rows={skipped.map((page) => ({ key: page.url, cells: [<Url text={page.url} />, <span><Prose text={capitalize(page.reason)} /></span>] }))}
      footer={otherCount > 0 && `Not fetched yet: ${plural(otherCount, "other page")}.`}
    />
  );
}

export function LastChanges({ checks: { changes }, nowS }: { checks: SiteChecks; nowS: number }) {
  if (changes.length === 0) return null;
  return (
    <Table
      caption="Last changes" columns={["Found", "Evidence", "First page", "Pages changed"]} textColumns={[1, 2]} wideColumns={[2]} isProse empty=""
      rows={changes.map((change) => ({
        key: `${change.found_at} ${change.url}`,
        cells: [`${age(nowS - change.found_at)} ago`, <span className="evidence">{EVIDENCE[change.evidence]}</span>,
          <span className="breakable">{change.url || NONE}</span>, change.pages > 0 ? count(change.pages) : NONE],
      }))}
    />
  );
}

function SitemapState({ checks: { sitemap, sitemap_pages } }: { checks: SiteChecks }) {
  const isEmpty = sitemap === "found" && sitemap_pages === 0;
  return isEmpty ? <State tone="warn" text="empty" /> : <State tone={SITEMAP_TONES[sitemap]} text={sitemap} />;
}

export function CheckDetails({ views, checks }: { views: SitePageViews; checks: SiteChecks }) {
  const facts: [string, ReactNode][] = [
    ["A change appears", `${checks.delay_s === null ? "In no fixed time" : `Within ${duration(checks.delay_s)}`}${checks.delay_reason && `: ${checks.delay_reason}`}`],
    ["Sitemap", <><SitemapState checks={checks} /> <Prose text={capitalize(checks.sitemap_detail)} /></>],
    ["Origin time", `${duration(checks.origin_s)} for ${plural(checks.checks, "background request")}; ${duration(checks.budget_s)} left in the budget`],
  ];
  if (checks.delay_exception) facts.splice(1, 0, ["May take longer", capitalize(checks.delay_exception)]);
  if (views.views > 0 && views.outdated !== null) {
    facts.push(["Outdated views", `About ${count(Math.ceil(views.outdated))} of ${count(views.views)} got a page that had changed at the origin`]);
  }
  if (views.crawler_views > 0) {
    facts.push(["Crawlers", `${percent(views.crawler_without_wait / views.crawler_views)} of ${plural(views.crawler_views, "view")} without a wait`]);
  }
  return (
    <section className="card" aria-label="Background checks">
      <div className="card-head">
        <h3>Background checks</h3><State tone={CHECK_TONES[checks.state]} text={checks.state} />
        <span className="muted">On node {checks.watchers.join(" and node ")}</span>
      </div>
      <dl className="facts">{facts.map(([name, value]) => <div key={name}><dt>{name}</dt><dd>{value}</dd></div>)}</dl>
    </section>
  );
}
