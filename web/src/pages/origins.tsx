// The Origins page: health of the origins as this node sees it, their load and their slowest URLs.

import type { History, MemberHealth, Origin, Site } from "../logic/api_types.ts";
import { bandwidth, bytes, count, latency, NONE, percent, rate } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import type { Scope } from "../logic/scope.ts";
import { listEndedPeriods, offloadRatio, ratio, smoothHistory } from "../logic/time_series.ts";
import { useAnalytics } from "../components/analytics.tsx";
import { Chart, type Series } from "../components/chart.tsx";
import { Command } from "../components/cli_command.tsx";
import { filterOrigins, useSites, useTop } from "../components/scope_selector.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { State, Tiles, type Tone } from "../components/tiles.tsx";
import { Url } from "../components/url_link.tsx";
import type { PageProps } from "./index.ts";

const HEALTH_TONES: Record<Origin["health"], Tone> = { ok: "good", idle: "neutral", degraded: "warn", failing: "bad" };
const SITES_NAMED_MAX = 3;
const URL_ROWS = 10;

export function Origins({ live, history, scope, site }: PageProps) {
  const sites = useSites();
  const { origins, members } = live.status;
  const nameSites = (url: string) => {
    const names = sites.filter((each) => each.origins.includes(url)).map(({ name }) => name);
    const more = names.length - SITES_NAMED_MAX;
    return names.slice(0, SITES_NAMED_MAX).join(", ") + (more > 0 ? ` and ${more} more` : "");
  };
  return (
    <>
      {site
        ? <p className="muted">Origin load is counted for <a href={makeHref("origins", { site: "" })}>all sites together</a>.</p>
        : <Load history={history} scope={scope} />}
      {members.length > 1 && <h2>As seen from node {live.status.id}</h2>}
      <Table
        caption="Origin health" note="Health covers the last 30 s; counters are since node start" action={<Command text="neurocache doctor" />}
        columns={["Origin", "Health", "Requests", "Errors", "Time to first byte", "Connections"]} textColumns={[1]} wideColumns={[2, 4, 5]} isProse
        empty={live.status.site_count ? "No origin requests yet" : "No sites are configured"}
        rows={filterOrigins(origins, site).map((origin) => ({
          key: origin.url,
          cells: [
            <>{origin.url}<span className="muted block">{nameSites(origin.url)}</span></>, <Health origin={origin} members={members} />,
            count(origin.requests), count(origin.errors + origin.errors_5xx), latency(origin.first_byte_mean_s ?? 0), count(origin.connections_open),
          ],
        }))}
      />
      <CostlyUrls site={site} />
    </>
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

function Load({ history, scope }: { history: History; scope: Scope }) {
  const { data, notices, hasFineCharts } = useAnalytics(scope);
  if (!data) return notices;
  const total = data.savings;
  const periods = hasFineCharts ? smoothHistory(history).map((each) => ({ ...each, bytes: each.sent_bytes })) : listEndedPeriods(data);
  const axis = { times: periods.map(({ time }) => time), isByDay: scope.range === "month" || scope.range === "year" };
  const compare = (origin: "origin_requests" | "origin_bytes", client: "requests" | "bytes"): Series[] => [
    { label: "clients", color: "accent", values: periods.map((each) => ratio(each[client], each.seconds)), isFilled: true },
    { label: "origins", color: "orange", values: periods.map((each) => ratio(each[origin], each.seconds)) },
  ];
  return (
    <>
      {notices}
      <Tiles
        tiles={[
          ["Origin requests", count(total.origin_requests), "including prefetches"],
          ["Origin offload", percent(offloadRatio(total.requests, total.origin_requests)), "of client requests"],
          ["Bytes from origins", bytes(total.origin_bytes), "including prefetches"],
          ["Byte offload", percent(offloadRatio(data.total.bytes, total.origin_bytes)), "of the bytes sent to clients"],
        ]}
      />
      <div className="charts">
        <Chart title="Requests/s" {...axis} format={rate} series={compare("origin_requests", "requests")} />
        <Chart title="Bandwidth" {...axis} format={bandwidth} series={compare("origin_bytes", "bytes")} />
      </div>
    </>
  );
}

/** The URLs on which origins spent the most time, including uncacheable ones. */
function CostlyUrls({ site }: { site: Site | null }) {
  const { data, errorText } = useTop(site, 5000);
  const rows = data?.costly.slice(0, URL_ROWS) ?? [];
  const longest = Math.max(...rows.map(({ taken_s }) => taken_s));
  return (
    <Table
      caption="Top URLs by origin time" note="Last 5 minutes, sampled under load" columns={["URL, without its query", "Requests", "Origin time", "Cacheable"]} wideColumns={[1]}
      empty={errorText || (data ? "No URL has enough origin requests for an estimate" : NONE)}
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
