// The site selector and helpers for filtering by site. The selection is kept in the URL.

import type { ReactNode } from "react";
import type { Analytics, Site, Top } from "../logic/api_types.ts";
import { setQuery } from "../logic/hash_router.ts";
import { usePoll } from "./use_poll.ts";

/** Query parameters that are cleared when another site is selected. */
const SITE_SPECIFIC_PARAMS = { host: "", url: "", method: "", client: "", headers: "", kind: "", value: "", from: "" };

export function SiteSelector({ selected }: { selected: string }) {
  const known = usePoll<Analytics>("analytics", 60_000).data?.sites.map(({ name }) => name) ?? [];
  const names = [...new Set([...known, selected])].filter(Boolean).sort();
  return (
    <select aria-label="Site" value={selected} onChange={(event) => setQuery({ ...SITE_SPECIFIC_PARAMS, site: event.target.value })}>
      <option value="">all sites</option>
      {names.map((name) => <option key={name}>{name}</option>)}
    </select>
  );
}

/**
 * Render `show` once the site is loaded. Rendering earlier would briefly show data of all sites.
 */
export function WithSite({ name, show }: { name: string; show: (site: Site) => ReactNode }) {
  const { data, errorText } = usePoll<Site>(`site?${new URLSearchParams({ name })}`, 10_000);
  if (data) return show(data);
  return errorText ? <p className="notice error" role="alert">{errorText}</p> : <p className="muted">Loading…</p>;
}

export function topPath(site: Site | null): string {
  return `top?${new URLSearchParams({ site: site?.name ?? "" })}`;
}

export function useTop(site: Site | null, intervalMs: number) {
  return usePoll<Top>(topPath(site), intervalMs);
}

/** Return the site's hosts that have no wildcard. Only these can be used in a URL or a purge. */
export function listPlainHosts(site: Site | null): string[] {
  return site?.hosts.filter((host) => !host.includes("*")) ?? [];
}
