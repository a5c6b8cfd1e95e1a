// The Overview page of one node: alerts, overloaded origins, traffic statistics and top URLs.

import { useMemo } from "react";
import type { Alert, Costly, Ranked, Site } from "../logic/api_types.ts";
import { bytes, count, latency, percent, rate } from "../logic/format.ts";
import { makeHref, setQuery } from "../logic/hash_router.ts";
import { RANGES, selectSeries, quantile, ratio, offloadRatio, total } from "../logic/time_series.ts";
import type { Range } from "../logic/time_series.ts";
import { Chart } from "../components/chart.tsx";
import { Command } from "../components/cli_command.tsx";
import { OverloadStatus } from "../components/overload_status.tsx";
import { useTop } from "../components/site_selector.tsx";
import { TrafficSummary, useAnalytics } from "../components/site_analytics.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { Url } from "../components/url_link.tsx";
import type { PageProps } from "./index.ts";

const RANGE_LABELS: Record<Range, string> = { "5m": "5 minutes", "1h": "hour", "24h": "day" };

export function Overview({ live, history, query, site }: PageProps) {
  const requested = query.get("range") ?? "";
  const range: Range = requested in RANGES ? (requested as Range) : "1h";
  return (
    <>
      {!site && <h1 className="hidden">Overview</h1>}
      <Health rows={live.alerts} />
      {site && <h1>{site.name} on node {live.status.id}</h1>}
      {filterOrigins(live.overload?.origins ?? [], site).map((origin) => <OverloadStatus key={origin.url} origin={origin} />)}
      {site ? <SiteSummary query={query} node={live.status.id} /> : (
        <>
          <SummaryTiles live={live} history={history} range={range} />
          <Charts history={history} range={range} />
        </>
      )}
      <div className="columns wide">
        <TrafficTables live={live} site={site} />
      </div>
    </>
  );
}

/** Per-second history exists only for the entire node, so a site uses the per-minute analytics. */
function SiteSummary({ query, node }: { query: URLSearchParams; node: string }) {
  return <TrafficSummary {...useAnalytics(query, node)} />;
}

function filterOrigins<T extends { url: string }>(origins: T[], site: Site | null): T[] {
  return origins.filter(({ url }) => site?.origins.includes(url) ?? true);
}

/** The node's alerts, each with a command that shows details or fixes the problem. */
export function Health({ rows }: { rows: Alert[] }) {
  if (rows.length === 0) {
    return <p className="notice good"><b>Healthy.</b> No active alerts.</p>;
  }
  return (
    <section className={`notice ${rows[0]!.level}`} aria-label="Alerts">
      <ul>
        {rows.map(({ level, text, command }) => (
          <li key={text} className={level}>
            <span><b>{level === "error" ? "Error" : "Warning"}:</b> {text}</span>
            <Command text={command} />
          </li>
        ))}
      </ul>
    </section>
  );
}

function SummaryTiles({ live, history, range }: Pick<PageProps, "live" | "history"> & { range: Range }) {
  const sums = useMemo(() => total(history, range), [history, range]);
  const p50 = useMemo(() => quantile(history, range, 0.5), [history, range]);
  const p99 = useMemo(() => quantile(history, range, 0.99), [history, range]);
  const now = live.points[0];
  const find = (name: string) => now?.[history.columns.indexOf(name)] ?? 0;
  const tiles: [string, string, string][] = [
    ["Requests", count(sums.sums.requests), `now ${rate(find("requests"))}/s`],
    ["Hit ratio", percent(sums.hitRatio), `now ${percent(ratio(find("hits"), find("lookups")))}`],
    ["Byte hit ratio", percent(sums.byteRatio), `now ${percent(offloadRatio(find("sent_bytes"), find("origin_bytes")))}`],
    ["Origin offload", count(sums.offloadedRequests), `requests, and ${bytes(sums.offloadedBytes)}`],
    ["Latency p50", latency(p50), `p99 ${latency(p99)}`],
    ["Server errors", percent(sums.errorRatio), `5xx responses: ${count(sums.sums.errors)}`],
  ];
  return (
    <section aria-label="Summary">
      <div className="ranges" role="group" aria-label="Time range">
        <span className="muted">Last</span>
        {(Object.keys(RANGES) as Range[]).map((name) => (
          <button
            key={name} type="button" aria-pressed={name === range}
            onClick={() => setQuery({ range: name === "1h" ? "" : name })}
          >
            {RANGE_LABELS[name]}
          </button>
        ))}
        <Command text="neurocache ctl stat --once" />
      </div>
      <dl className="tiles">
        {tiles.map(([name, value, note]) => (
          <div key={name}><dt>{name}</dt><dd>{value}</dd><dd className="note">{note}</dd></div>
        ))}
      </dl>
    </section>
  );
}

function Charts({ history, range }: Pick<PageProps, "history"> & { range: Range }) {
  const data = useMemo(() => {
    const column = (make: Parameters<typeof selectSeries>[2]) => selectSeries(history, range, make)[1];
    const seconds = (name: "p50_s" | "p95_s" | "p99_s") => column((value) => value(name) || null);
    return {
      times: selectSeries(history, range, () => null)[0],
      requests: [
        { label: "from clients", color: "blue", values: column((v) => v("requests")), isFilled: true },
        { label: "to origins", color: "orange", values: column((v) => v("origin_requests")) },
      ],
      ratios: [
        { label: "requests", color: "blue", values: column((v) => ratio(v("hits"), v("lookups"))) },
        { label: "bytes", color: "orange", values: column((v) => offloadRatio(v("sent_bytes"), v("origin_bytes"))) },
      ],
      latencies: [
        { label: "p50", color: "blue", values: seconds("p50_s") },
        { label: "p95", color: "orange", values: seconds("p95_s") },
        { label: "p99", color: "muted", values: seconds("p99_s") },
      ],
    } as const;
  }, [history, range]);
  return (
    <div className="charts">
      <Chart title="Requests/s" times={data.times} series={[...data.requests]} format={rate} />
      <Chart title="Hit ratio" times={data.times} series={[...data.ratios]} format={percent} max={1} />
      <Chart title="Response time" times={data.times} series={[...data.latencies]} format={latency} isLog />
    </div>
  );
}

type SiteScopedProps = Pick<PageProps, "live" | "site">;

function TrafficTables({ live, site }: SiteScopedProps) {
  const { data, errorText } = useTop(site, 5000);
  return (
    <>
      {errorText && !data && <p className="notice">{errorText}</p>}
      <div className="stack">
        {data && <Ranking caption="Top cached URLs, last 5 minutes" rows={data.urls} />}
        {data && <CostlyUrls rows={data.costly} />}
      </div>
      <div className="stack">
        {data && <Ranking caption={`Top ${site ? "hosts" : "sites"}, last 5 minutes`} rows={data.hosts} />}
        <CacheStatusCounts live={live} site={site} />
        <Origins live={live} site={site} />
        <Certificates live={live} site={site} />
      </div>
    </>
  );
}

/** The URLs on which origins spent the most time, including uncacheable ones. */
function CostlyUrls({ rows }: { rows: Costly[] }) {
  const longest = Math.max(...rows.map(({ taken_s }) => taken_s));
  return (
    <section className="card ranking">
      <Table
        caption="Top URLs by origin time, last 5 minutes"
        columns={["Path", "Requests", "Origin time", "Cacheable"]}
        empty="No origin requests in the last 5 minutes"
        rows={rows.slice(0, 8).map(({ name, taken_s, requests, cacheable }) => ({
          key: name,
          cells: [
            <Url text={name} />, count(requests), <RatioBar ratio={taken_s / longest} text={latency(taken_s)} />,
            cacheable === 0 ? <b className="cache-status origin">no</b> : cacheable === requests ? "yes" : percent(cacheable / requests),
          ],
        }))}
      />
    </section>
  );
}

/** The top 10 URLs or hosts. Bar lengths are relative to the first row. */
function Ranking({ caption, rows }: { caption: string; rows: Ranked[] }) {
  return (
    <section className="card ranking">
      <Table
        caption={caption}
        columns={["Name", "Requests", "Hit ratio", "Sent"]}
        empty="No requests in the last 5 minutes"
        rows={rows.slice(0, 10).map(({ name, requests, hits, bytes: size }) => ({
          key: name,
          cells: [
            <Url text={name} />,
            <RatioBar ratio={requests / rows[0]!.requests} text={count(requests)} />,
            percent(hits / requests),
            bytes(size),
          ],
        }))}
      />
    </section>
  );
}

function CacheStatusCounts({ live, site }: SiteScopedProps) {
  const found = Object.entries(live.status.cache.outcomes).filter(([, value]) => value > 0);
  const all = found.reduce((sum, [, value]) => sum + value, 0);
  return (
    <section className="card">
      <Table
        caption={`Cache status${site ? " of all sites" : ""} since node start`}
        columns={["Cache status", "Responses", "Share"]}
        empty="No requests yet"
        rows={found.map(([name, value]) => ({
          key: name,
          cells: [
            <a href={makeHref("requests", { cache_status: name.toUpperCase() })}>{name.replaceAll("_", " ")}</a>, count(value),
            <RatioBar ratio={value / all} text={percent(value / all)} />,
          ],
        }))}
      />
    </section>
  );
}

function Origins({ live, site }: SiteScopedProps) {
  return (
    <section className="card origins">
      <Table
        caption="Origins, health over the last 30 s"
        columns={["Origin", "Health", "Requests", "Errors", "TTFB"]}
        empty={site ? "No origin requests yet" : "No origins configured. Start the node with: neurocache serve --origin URL"}
        textColumns={[1]}
        rows={filterOrigins(live.status.origins, site).map((origin) => ({
          key: origin.url,
          cells: [
            origin.url.replace("http://", ""),
            <span className={`health ${origin.state === "up" ? origin.health : "failing"}`}>
              {origin.state === "up" ? origin.health : origin.state}
            </span>,
            count(origin.requests), count(origin.errors + origin.errors_5xx),
            latency(origin.first_byte_mean_s ?? 0),
          ],
        }))}
      />
    </section>
  );
}

function Certificates({ live, site }: SiteScopedProps) {
  const found = live.status.https?.certificates ?? [];
  if (found.length === 0) return null;
  return (
    <section className="card certificates">
      <Table
        caption={site ? "Certificates of all sites" : "Certificates"} columns={["Names", "Expires in"]} empty=""
        rows={found.map(({ names, from, days_left }) => ({
          key: names.join(),
          cells: [
            <>{names.join(", ")}<span className="muted block">source: {from}</span></>,
            `${Math.floor(days_left)}\u00a0days`,
          ],
        }))}
      />
    </section>
  );
}
