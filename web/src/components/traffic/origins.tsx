// The health of the origins as this node sees it, and their slowest URLs.

import type { MemberHealth, Origin, Site, Status } from "../../logic/api_types.ts";
import { count, latency, percent } from "../../logic/format.ts";
import { Command } from "../cli_command.tsx";
import { filterOrigins, useSites, useTop } from "../scope_selector.tsx";
import { RatioBar, Table } from "../table.tsx";
import { State, type Tone } from "../tiles.tsx";
import { Url } from "../url_link.tsx";

const HEALTH_TONES: Record<Origin["health"], Tone> = { ok: "good", idle: "neutral", degraded: "warn", failing: "bad" };
const SITES_NAMED_MAX = 3;
const URL_ROWS = 10;

export function OriginHealth({ status, site }: { status: Status; site: Site | null }) {
  const sites = useSites();
  const { origins, members } = status;
  const nameSites = (url: string) => {
    const names = sites.filter((each) => each.origins.includes(url)).map(({ name }) => name);
    const more = names.length - SITES_NAMED_MAX;
    return names.slice(0, SITES_NAMED_MAX).join(", ") + (more > 0 ? ` and ${more} more` : "");
  };
  return (
    <Table
      caption="Origin health" note={`Health of the last 30 s, and counts since node ${status.id} started`} action={<Command text="neurocache doctor" />}
      columns={["Origin", "Health", "Requests", "Errors", "Time to first byte", "Connections"]} textColumns={[1]} wideColumns={[2, 4, 5]} isProse
      empty={status.site_count ? "No origin requests yet" : "No sites are configured"}
      rows={filterOrigins(origins, site).map((origin) => ({
        key: origin.url,
        cells: [
          <>{origin.url}<span className="muted block">{nameSites(origin.url)}</span></>, <Health origin={origin} members={members} />,
          count(origin.requests), count(origin.errors + origin.errors_5xx), latency(origin.first_byte_mean_s ?? 0), count(origin.connections_open),
        ],
      }))}
    />
  );
}

function Health({ origin: { url, state, health }, members }: { origin: Origin; members: MemberHealth[] }) {
  const cutOff = members.filter(({ unreachable_origins }) => unreachable_origins.includes(url)).map(({ node }) => node);
  return (
    <>
      {state === "up" ? <State tone={HEALTH_TONES[health]} text={health} /> : <State tone="bad" text={state.endsWith("open") ? `circuit ${state}` : state} />}
      {cutOff.length > 0 && <span className="bad block">Unreachable from node {cutOff.join(", ")}</span>}
    </>
  );
}

/** The URLs on which origins spent the most time, including uncacheable ones. */
export function CostlyUrls({ site }: { site: Site | null }) {
  const { data, errorText } = useTop(site, 5000);
  const rows = data?.costly.slice(0, URL_ROWS) ?? [];
  const longest = Math.max(...rows.map(({ taken_s }) => taken_s));
  return (
    <Table
      caption="Top URLs by origin time" note="Last 5 minutes on this node, including background requests" columns={["URL, without its query", "Requests", "Origin time", "Cacheable"]} wideColumns={[1]}
      empty={errorText || (data ? "No URL has enough origin requests for an estimate" : "Loading…")}
      rows={rows.map(({ name, taken_s, requests, cacheable }) => ({
        key: name,
        cells: [
          <Url text={name} />, count(requests), <RatioBar ratio={taken_s / longest} text={latency(taken_s)} />,
          cacheable === 0 ? <b className="warn">no</b> : cacheable === requests ? "yes" : percent(cacheable / requests),
        ],
      }))}
    />
  );
}
