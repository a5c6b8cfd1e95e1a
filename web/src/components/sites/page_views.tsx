// What people experience on a site: waits, outdated pages, and the state of its background checks.

import type { PageViewReport, SiteChecks, SitePageViews } from "../../logic/api_types.ts";
import { capitalize, count, latency, NONE, percent, plural } from "../../logic/format.ts";
import { sumOf } from "../../logic/learning_report.ts";
import { ratio } from "../../logic/time_series.ts";
import { ErrorNotice, Prose } from "../prose.tsx";
import { State, type Tile, Tiles, type Tone } from "../tiles.tsx";
import { usePoll } from "../use_poll.ts";

const SITEMAP_TONES: Record<SiteChecks["sitemap"], Tone> = {
  pending: "neutral", found: "good", missing: "warn", truncated: "warn", invalid: "bad", foreign: "bad", unavailable: "bad",
};
const STATE_NOTES: Record<SiteChecks["state"], string> = {
  running: "",
  paused: "The origin is slow, unreachable or has sent 429 or 503.",
  out_of_budget: "To allow more origin time, raise `site.checks.origin_percent`.",
  cache_full: "Pages without a request are not fetched.",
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
  const formatTime = (seconds: number) => (seconds > 0 ? latency(seconds) : "0 s");
  const off = "background checks are off";
  return (
    <>
      {data.gaps.map((gap) => <p key={gap.node} className="muted" role="status"><Prose text={`The page views of node ${gap.node} are missing: ${gap.error}`} /></p>)}
      <Tiles
        tiles={[
          ...makeViewTiles([row]),
          ["From edit to current pages", typeof checks?.edit_delay_s === "number" ? formatTime(checks.edit_delay_s) : NONE, checks ? `${plural(checks.edits, "edit")} since the start` : off],
          ["Origin time spent", checks ? formatTime(checks.origin_s) : NONE, checks ? `on ${plural(checks.checks, "check")}; ${formatTime(checks.budget_s)} left` : off],
        ]}
      />
      {checks && (
        <section className="notice block" aria-label="Background checks">
          <p>
            <b>Background checks</b> <State tone={checks.state === "running" ? "good" : "warn"} text={checks.state} />{" "}
            {plural(checks.pages, "page")}, {count(checks.due)} due. <Prose text={STATE_NOTES[checks.state]} />
          </p>
          <p><b>Sitemap</b> <State tone={SITEMAP_TONES[checks.sitemap]} text={checks.sitemap} /> <Prose text={capitalize(checks.sitemap_detail)} /></p>
        </section>
      )}
    </>
  );
}
