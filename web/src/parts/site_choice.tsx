// The site that pages are narrowed to. It stands in the address, and goes along from page to page.

import type { Numbers } from "../logic/documents.ts";
import { setQuery } from "../logic/route.ts";
import { usePoll } from "./use_poll.ts";

/** Pages that know of requests and objects go by the first host, unless that has a `*`. */
export function chooseSite(site?: { name: string; host: string }): Record<string, string> {
  return { site: site?.name ?? "", host: site && !site.host.includes("*") ? site.host : "" };
}

/** What of a query goes along to another page. */
export function keepSite(query: URLSearchParams): Record<string, string> {
  return query.has("site") ? { site: query.get("site")!, host: query.get("host") ?? "" } : {};
}

export function SiteChoice({ query }: { query: URLSearchParams }) {
  const sites = (usePoll<Numbers>("numbers", 60_000).data?.sites ?? []).filter(({ name }) => name);
  return (
    <select
      aria-label="Site" value={query.get("site") ?? ""}
      onChange={(event) => setQuery(chooseSite(sites.find(({ name }) => name === event.target.value)))}
    >
      <option value="">all sites</option>
      {sites.map(({ name }) => name).sort().map((name) => <option key={name}>{name}</option>)}
    </select>
  );
}
