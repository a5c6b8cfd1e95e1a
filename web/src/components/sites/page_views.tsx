// What people experience on a site: waits, outdated pages, and the state of its background checks.

import type { PageViewReport, SiteChange, SiteChecks, SitePageViews } from "../../logic/api_types.ts";
import { age, capitalize, count, latency, NONE, percent, plural } from "../../logic/format.ts";
import { sumOf } from "../../logic/learning_report.ts";
import { ratio } from "../../logic/time_series.ts";
import { ErrorNotice, Prose } from "../prose.tsx";
import { Table } from "../table.tsx";
import { State, type Tile, Tiles, type Tone } from "../tiles.tsx";
import { usePoll } from "../use_poll.ts";

const SITEMAP_TONES: Record<SiteChecks["sitemap"], Tone> = {
  pending: "neutral", found: "good", missing: "warn", truncated: "warn", invalid: "bad", foreign: "bad", unavailable: "bad",
};
const STATE_NOTES: Record<SiteChecks["state"], string> = {
  running: "",
  paused: "The origin is unreachable, fails, or has sent 429 or 503.",
  out_of_budget: "To allow more origin time, raise `site.checks.origin_percent`.",
  cache_full: "Pages without a request are not fetched.",
};
const EVIDENCE: Record<SiteChange["evidence"], string> = {
  page: "Content of a page", assets: "Scripts or stylesheets", sitemap: "Sitemap or feed",
};

/** Poll the page views of one site or of all. Node 0 selects all nodes. */
export const usePageViews = (node: number, site = "") => usePoll<PageViewReport>(`page-views?${new URLSearchParams({ node: String(node), site })}`, 5_000);

/** The shares of page views without a wait and of outdated ones. */
export function makeViewTiles(sites: SitePageViews[]): Tile[] {
  const views = sumOf(sites, (site) => site.views);
  const share = ratio(sumOf(sites, (site) => site.without_wait), views);
  return [["Page views without a wait", percent(share), `of ${plural(views, "view")} since the start`], makeOutdatedTile(sites)];
}

/** The outdated page views of those sites that measure them. */
export function makeOutdatedTile(sites: SitePageViews[]): Tile {
  const name = "Outdated views, estimated";
  const measured = sites.filter((site) => site.outdated !== null);
  if (measured.length === 0) return [name, NONE, sites.length ? "needs background checks or a staleness budget" : "no page views yet"];
  const sum = (field: "views" | "outdated") => measured.reduce((total, site) => total + site[field]!, 0);
  return [name, percent(ratio(sum("outdated"), sum("views"))), `${count(Math.ceil(sum("outdated")))} since the start`];
}

export function PageViews({ site, node }: { site: string; node: number }) {
  const { data, errorText } = usePageViews(node, site);
  const row = data?.sites[0];
  if (!data || !row) return <ErrorNotice text={errorText} />;
  const { checks } = row;
  const crawlerShare = ratio(row.crawler_without_wait, row.crawler_views);
  return (
    <>
      {data.gaps.map((gap) => <p key={gap.node} className="muted" role="status"><Prose text={`The page views of node ${gap.node} are missing: ${gap.error}`} /></p>)}
      <Tiles
        tiles={[
          ...makeViewTiles([row]),
          ["Crawler views without a wait", percent(crawlerShare), `of ${plural(row.crawler_views, "view")} since the start`],
          checks
            ? ["Pages cached", count(checks.cached), `of ${plural(checks.pages, "known page")}, at their last check`]
            : ["Pages cached", NONE, node ? "this node does not watch the site" : "background checks are off"],
        ]}
      />
      {checks && <Checks checks={checks} />}
    </>
  );
}

const formatTime = (seconds: number) => (seconds > 0 ? latency(seconds) : "0 s");
const formatAge = (unixS: number) => `${age(Date.now() / 1_000 - unixS)} ago`;

/** The state of a site's watcher, the changes that it has found, and the pages that it has skipped. */
function Checks({ checks }: { checks: SiteChecks }) {
  const probe = checks.probed_at === null
    ? "No probe of the origin has succeeded yet."
    : `The origin was last probed ${formatAge(checks.probed_at)}, by node ${checks.watchers.join(" and node ")}.`;
  return (
    <>
      <section className="notice block" aria-label="Background checks">
        <p>
          <b>Background checks</b> <State tone={checks.state === "running" ? "good" : "warn"} text={checks.state} />{" "}
          {probe} <Prose text={STATE_NOTES[checks.state]} />
        </p>
        <p>
          <b>Origin time</b> {formatTime(checks.origin_s)} spent on {plural(checks.checks, "request")}, {formatTime(checks.budget_s)} left.{" "}
          {plural(checks.due, "page")} due.
        </p>
        <p><b>Sitemap</b> <State tone={SITEMAP_TONES[checks.sitemap]} text={checks.sitemap} /> <Prose text={capitalize(checks.sitemap_detail)} /></p>
      </section>
      <Table
        caption="Last changes" columns={["Found", "Evidence", "First page", "Pages"]} textColumns={[1, 2]} wideColumns={[2]} isProse
        empty="No change has been found since the start."
        rows={checks.changes.map((change) => ({
          key: `${change.found_at} ${change.url}`,
          cells: [formatAge(change.found_at), EVIDENCE[change.evidence], change.url || NONE, count(change.pages)],
        }))}
      />
      {checks.skipped_count > 0 && (
        <Table
          caption="Listed pages that are not cached" columns={["Page", "Reason"]} textColumns={[1]} isProse empty=""
          note={checks.skipped_count > checks.skipped.length && `${count(checks.skipped.length)} of ${count(checks.skipped_count)}`}
          rows={checks.skipped.map((page) => ({ key: page.url, cells: [page.url, capitalize(page.reason)] }))}
        />
      )}
    </>
  );
}
