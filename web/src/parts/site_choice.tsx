// The site that pages are narrowed to. It stands in the address, and goes along from page to page.

import type { ReactNode } from "react";
import type { Analytics, Site, Top } from "../logic/documents.ts";
import { setQuery } from "../logic/route.ts";
import { usePoll } from "./use_poll.ts";

/** What pages keep in the address that belongs to the site before. */
const FORGOTTEN = { host: "", url: "", method: "", client: "", fields: "", kind: "", value: "", from: "" };

export function SiteChoice({ chosen }: { chosen: string }) {
  const known = usePoll<Analytics>("analytics", 60_000).data?.sites.map(({ name }) => name) ?? [];
  const names = [...new Set([...known, chosen])].filter(Boolean).sort();
  return (
    <select aria-label="Site" value={chosen} onChange={(event) => setQuery({ ...FORGOTTEN, site: event.target.value })}>
      <option value="">all sites</option>
      {names.map((name) => <option key={name}>{name}</option>)}
    </select>
  );
}

/** Nothing is shown before the node has said what belongs to the site: it would be of all. */
export function WithSite({ name, show }: { name: string; show: (site: Site) => ReactNode }) {
  const { data, fault } = usePoll<Site>(`site?${new URLSearchParams({ name })}`, 10_000);
  if (data) return show(data);
  return fault ? <p className="notice error" role="alert">{fault}</p> : <p className="muted">Asking the node…</p>;
}

export function nameTop(site: Site | null): string {
  return `top?${new URLSearchParams({ site: site?.name ?? "" })}`;
}

export function useTop(site: Site | null, interval_ms: number) {
  return usePoll<Top>(nameTop(site), interval_ms);
}

/** Those without a `*`: only they can stand in a URL, or be purged. */
export function listPlainHosts(site: Site | null): string[] {
  return site?.hosts.filter((host) => !host.includes("*")) ?? [];
}
