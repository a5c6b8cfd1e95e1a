// The headline statistics. Every page that shows one takes its name, value and note from here.

import type { SavingsTotal, Traffic } from "./api_types.ts";
import { bytes, count, duration, percent, plural, signed, signedSeconds } from "./format.ts";
import { ratio } from "./time_series.ts";

const SECONDS_SHOWN_MAX = 1_000;

export type Statistic = [name: string, value: string, note: string];

/** The same ratio as in `neurocache ctl status` and in the alert rules. */
export const hitRatio = ({ hits, lookups }: Traffic) => ratio(hits, lookups);

/** Hits lost can outweigh the misses avoided. */
export const formatAvoided = (avoided: number) => (avoided < 0 ? signed(avoided) : count(avoided));

export function formatSaved(savedMs: number): string {
  const seconds = savedMs / 1_000;
  if (seconds < 0) return signedSeconds(seconds);
  // Whole minutes would be too coarse for the first ones.
  return seconds >= 60 && seconds < SECONDS_SHOWN_MAX ? `${count(seconds)}\u00a0s` : duration(seconds);
}

export function describeRequests(total: Traffic): Statistic {
  return ["Requests", count(total.requests), `${bytes(total.bytes)} sent, including prefetches`];
}

export function describeHitRatio(total: Traffic): Statistic {
  const { requests, lookups, hits } = total;
  const others = requests > lookups ? `; ${count(requests - lookups)} bypassed or failed` : "";
  return ["Hit ratio", percent(hitRatio(total)), requests ? `${count(hits)} of ${plural(lookups, "cache lookup")}${others}` : "no requests in this period"];
}

/** What the nodes' own work costs the origins. */
export function describeBackgroundRequests({ origin_requests, background_requests }: SavingsTotal): Statistic {
  return ["Background requests", count(background_requests), `of ${plural(origin_requests, "origin request")}, started by the nodes`];
}

export function describeBrowserClicks({ browser_clicks, browser_prefetches }: SavingsTotal): Statistic {
  const note = browser_prefetches ? `of ${plural(browser_prefetches, "page")} sent before a click` : "needs Chrome or Edge, and HTTPS or localhost";
  return ["Clicks already in the browser", count(browser_clicks), note];
}

export function describeTimeSaved({ saved_ms, avoided }: SavingsTotal): Statistic {
  return ["Waiting time saved", formatSaved(saved_ms), `${formatAvoided(avoided)} ${avoided === 1 ? "miss" : "misses"} avoided, beyond ordinary hits`];
}
