// Credits each avoided miss to the one mechanism that has avoided it.

import type { SavingsTotal } from "./api_types.ts";
import { count } from "./format.ts";

export interface Mechanism {
  name: string;
  text: string;
  avoided: number;
  savedMs: number;
  /** The origin requests that it has sent, or null if it sends none that clients would not have caused. */
  requests: number | null;
}

export function listMechanisms(savings: SavingsTotal): Mechanism[] {
  const rows: Mechanism[] = [
    {
      name: "Sitemap", text: "Known pages are fetched before their first visitor",
      avoided: savings.sitemap_avoided, savedMs: savings.sitemap_saved_ms, requests: savings.sitemap_fetches,
    },
    {
      name: "Background checks", text: "Pages are served after the TTL of a rule while the origin is watched for changes",
      avoided: savings.checks_avoided, savedMs: savings.checks_saved_ms, requests: Math.max(0, savings.checks - savings.sitemap_fetches),
    },
    {
      name: "Staleness budget", text: `Expired objects are served during their revalidation; ${count(savings.stale_outdated)} had changed`,
      avoided: savings.stale_avoided, savedMs: savings.stale_saved_ms, requests: null,
    },
    {
      name: "Prefetch", text: "Likely next pages, subresources and video segments are fetched early",
      avoided: savings.prefetch_avoided, savedMs: savings.prefetch_saved_ms, requests: savings.prefetches,
    },
    {
      name: "Refresh-ahead", text: "Popular objects are revalidated before their next request",
      avoided: savings.refresh_avoided, savedMs: savings.refresh_saved_ms, requests: savings.refreshes,
    },
  ];
  if (savings.hits_lost === 0) return rows;
  const lost = { name: "Hits lost", text: "An object that was fetched early also expires early", avoided: -savings.hits_lost, savedMs: -savings.lost_ms, requests: null };
  return [...rows, lost];
}
