// The site, node and time range selectors, and helpers for filtering by site.

import type { ReactNode } from "react";
import type { MemberHealth, Site, SiteList, Top } from "../logic/api_types.ts";
import { makeHref, setQuery } from "../logic/hash_router.ts";
import { type Coverage, RANGES, type Scope } from "../logic/scope.ts";
import { ErrorNotice } from "./prose.tsx";
import { usePoll } from "./use_poll.ts";

/** Query parameters that are cleared when another site is selected. */
const SITE_SPECIFIC_PARAMS = { host: "", url: "", headers: "", value: "", from: "", add: "", of: "", hour: "" };

interface Props {
  scope: Scope;
  coverage: Coverage;
  members: MemberHealth[];
}

/** What the user cannot select on this page is stated as text, in front of the selectors. */
export function ScopeSelector({ scope, coverage, members }: Props) {
  const ranges = (scope.site && coverage.sitePeriod) || coverage.ranges;
  const names = [...new Set([...useSites().map(({ name }) => name), scope.site])].filter(Boolean).sort();
  const isCluster = members.length > 1;
  const fixed = [
    !scope.canSelectSite && "All sites",
    isCluster && !scope.canSelectNode && (scope.node ? `Node ${scope.node}` : "All nodes"),
    typeof ranges === "string" && ranges,
  ].filter(Boolean);
  return (
    <div className="scope" role="group" aria-label="Scope">
      {fixed.length > 0 && <span className="muted">{fixed.join(" · ")}</span>}
      {scope.canSelectSite && (
        <select aria-label="Site" value={scope.site} onChange={(event) => setQuery({ ...SITE_SPECIFIC_PARAMS, site: event.target.value })}>
          <option value="">All sites</option>
          {names.map((name) => <option key={name}>{name}</option>)}
        </select>
      )}
      {isCluster && scope.canSelectNode && (
        <select aria-label="Node" value={scope.node || ""} onChange={(event) => setQuery({ node: event.target.value })}>
          <option value="">All nodes</option>
          {members.map(({ node }) => <option key={node} value={node}>Node {node}</option>)}
        </select>
      )}
      {typeof ranges !== "string" && (
        <select aria-label="Time range" value={scope.range} onChange={(event) => setQuery({ range: event.target.value })}>
          {ranges.map((range) => <option key={range} value={range}>{RANGES[range]}</option>)}
        </select>
      )}
    </div>
  );
}

export function useSites(): Site[] {
  return usePoll<SiteList>("sites", 10_000).data?.sites ?? [];
}

/** Render `show` once the site is loaded. Rendering earlier would briefly show data of all sites. */
export function WithSite({ name, show }: { name: string; show: (site: Site) => ReactNode }) {
  const { data, errorText } = usePoll<Site>(`site?${new URLSearchParams({ name })}`, 10_000);
  if (data) return show(data);
  return errorText ? <><ErrorNotice text={errorText} /><a href={makeHref("overview", { site: "" })}>Show all sites</a></> : <p className="muted">Loading…</p>;
}

export function topPath(site: Site | null): string {
  return `top?${new URLSearchParams({ site: site?.name ?? "" })}`;
}

export function useTop(site: Site | null, intervalMs: number) {
  return usePoll<Top>(topPath(site), intervalMs);
}

export function filterOrigins<T extends { url: string }>(origins: T[], site: Site | null): T[] {
  return origins.filter(({ url }) => site?.origins.includes(url) ?? true);
}

/** Return the site's hosts that have no wildcard. Only these can be used in a URL or a purge. */
export function listPlainHosts(site: Site | null): string[] {
  return site?.hosts.filter((host) => !host.includes("*")) ?? [];
}
