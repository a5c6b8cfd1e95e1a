// Is it healthy, what does it do, what is it worth: the questions in this order.

import { useMemo } from "react";
import type { Alert, Costly, Ranked, Site } from "../logic/documents.ts";
import { bytes, count, latency, percent, rate } from "../logic/format.ts";
import { makeHref, setQuery } from "../logic/route.ts";
import { RANGES, pick, quantile, ratio, spared, total } from "../logic/series.ts";
import type { Range } from "../logic/series.ts";
import { Chart } from "../parts/chart.tsx";
import { Command } from "../parts/command.tsx";
import { Line } from "../parts/line.tsx";
import { useTop } from "../parts/site_choice.tsx";
import { Sums, useSums } from "../parts/sums.tsx";
import { Share, Table } from "../parts/table.tsx";
import { Url } from "../parts/url.tsx";
import type { PageProps } from "./index.ts";

const NAMES: Record<Range, string> = { "5m": "5 minutes", "1h": "hour", "24h": "day" };

export function Overview({ live, history, query, site }: PageProps) {
  const asked = query.get("range") ?? "";
  const range: Range = asked in RANGES ? (asked as Range) : "1h";
  return (
    <>
      {!site && <h1 className="hidden">Overview</h1>}
      <Health rows={live.alerts} />
      {site && <h1>{site.name} on node {live.status.id}</h1>}
      {keepOrigins(live.overload?.origins ?? [], site).map((origin) => <Line key={origin.url} origin={origin} />)}
      {site ? <SiteSums query={query} node={live.status.id} /> : (
        <>
          <Figures live={live} history={history} range={range} />
          <Charts history={history} range={range} />
        </>
      )}
      <div className="columns wide">
        <MostAsked live={live} site={site} />
      </div>
    </>
  );
}

/** The history by the second is of the whole node; of a site there are minutes. */
function SiteSums({ query, node }: { query: URLSearchParams; node: string }) {
  return <Sums {...useSums(query, node)} />;
}

function keepOrigins<T extends { url: string }>(origins: T[], site: Site | null): T[] {
  return origins.filter(({ url }) => site?.origins.includes(url) ?? true);
}

export function Health({ rows }: { rows: Alert[] }) {
  if (rows.length === 0) {
    return <p className="notice good"><b>Healthy.</b> Nothing needs attention.</p>;
  }
  return (
    <section className={`notice ${rows[0]!.level}`} aria-label="Needs attention">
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

function Figures({ live, history, range }: Pick<PageProps, "live" | "history"> & { range: Range }) {
  const sums = useMemo(() => total(history, range), [history, range]);
  const p50 = useMemo(() => quantile(history, range, 0.5), [history, range]);
  const p99 = useMemo(() => quantile(history, range, 0.99), [history, range]);
  const now = live.points[0];
  const find = (name: string) => now?.[history.columns.indexOf(name)] ?? 0;
  const tiles: [string, string, string][] = [
    ["Requests", count(sums.sums.requests), `now ${rate(find("requests"))}/s`],
    ["Hit ratio", percent(sums.hitRatio), `of requests; now ${percent(ratio(find("hits"), find("lookups")))}`],
    ["Bytes from cache", percent(sums.byteRatio), `now ${percent(spared(find("sent_bytes"), find("origin_bytes")))}`],
    ["Origin spared", count(sums.sparedRequests), `requests, and ${bytes(sums.sparedBytes)}`],
    ["Half answered within", latency(p50), `99 of 100 within ${latency(p99)}`],
    ["Server errors", percent(sums.errorRatio), `${count(sums.sums.errors)} answers 5xx`],
  ];
  return (
    <section aria-label="Figures">
      <div className="ranges" role="group" aria-label="Range">
        <span className="muted">Last</span>
        {(Object.keys(RANGES) as Range[]).map((name) => (
          <button
            key={name} type="button" aria-pressed={name === range}
            onClick={() => setQuery({ range: name === "1h" ? "" : name })}
          >
            {NAMES[name]}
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
  const made = useMemo(() => {
    const column = (make: Parameters<typeof pick>[2]) => pick(history, range, make)[1];
    const seconds = (name: "p50_s" | "p95_s" | "p99_s") => column((value) => value(name) || null);
    return {
      times: pick(history, range, () => null)[0],
      requests: [
        { label: "from clients", color: "blue", values: column((v) => v("requests")), isFilled: true },
        { label: "to origins", color: "orange", values: column((v) => v("origin_requests")) },
      ],
      ratios: [
        { label: "of requests", color: "blue", values: column((v) => ratio(v("hits"), v("lookups"))) },
        { label: "of bytes", color: "orange", values: column((v) => spared(v("sent_bytes"), v("origin_bytes"))) },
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
      <Chart title="Requests a second" times={made.times} series={[...made.requests]} format={rate} />
      <Chart title="Answered from the cache" times={made.times} series={[...made.ratios]} format={percent} max={1} />
      <Chart title="Time to answer" times={made.times} series={[...made.latencies]} format={latency} isLog />
    </div>
  );
}

type Narrowed = Pick<PageProps, "live" | "site">;

function MostAsked({ live, site }: Narrowed) {
  const { data, fault } = useTop(site, 5000);
  return (
    <>
      {fault && !data && <p className="notice">{fault}</p>}
      <div className="stack">
        {data && <Ranking caption="Top cached URLs, last 5 minutes" rows={data.urls} />}
        {data && <CostlyUrls rows={data.costly} />}
      </div>
      <div className="stack">
        {data && <Ranking caption={`Top ${site ? "hosts" : "sites"}, last 5 minutes`} rows={data.hosts} />}
        <Outcomes live={live} site={site} />
        <Origins live={live} site={site} />
        <Certificates live={live} site={site} />
      </div>
    </>
  );
}

/** What is asked of origins, also what no cache may keep. */
function CostlyUrls({ rows }: { rows: Costly[] }) {
  const longest = Math.max(...rows.map(({ taken_s }) => taken_s));
  return (
    <section className="card ranking">
      <Table
        caption="What costs origins most, last 5 minutes"
        columns={["Path", "Requests", "Time they took", "Can be cached"]}
        empty="No origin was asked in these minutes"
        rows={rows.slice(0, 8).map(({ name, taken_s, requests, cacheable: kept }) => ({
          key: name,
          cells: [
            <Url text={name} />, count(requests), <Share ratio={taken_s / longest} text={latency(taken_s)} />,
            kept === 0 ? <b className="verdict far">no</b> : kept === requests ? "yes" : percent(kept / requests),
          ],
        }))}
      />
    </section>
  );
}

/** The bars compare the rows: each is as long as its part of the first. */
function Ranking({ caption, rows }: { caption: string; rows: Ranked[] }) {
  return (
    <section className="card ranking">
      <Table
        caption={caption}
        columns={["Name", "Requests", "Hits", "Sent"]}
        empty="None in these minutes"
        rows={rows.slice(0, 10).map(({ name, requests, hits, bytes: size }) => ({
          key: name,
          cells: [
            <Url text={name} />,
            <Share ratio={requests / rows[0]!.requests} text={count(requests)} />,
            percent(hits / requests),
            bytes(size),
          ],
        }))}
      />
    </section>
  );
}

function Outcomes({ live, site }: Narrowed) {
  const found = Object.entries(live.status.cache.outcomes).filter(([, value]) => value > 0);
  const all = found.reduce((sum, [, value]) => sum + value, 0);
  return (
    <section className="card">
      <Table
        caption={`What happened to requests${site ? " of all sites" : ""} since the start`}
        columns={["Outcome", "Answers", "Share"]}
        empty="No request yet"
        rows={found.map(([name, value]) => ({
          key: name,
          cells: [
            <a href={makeHref("requests", { cache_status: name.toUpperCase() })}>{name.replaceAll("_", " ")}</a>, count(value),
            <Share ratio={value / all} text={percent(value / all)} />,
          ],
        }))}
      />
    </section>
  );
}

function Origins({ live, site }: Narrowed) {
  return (
    <section className="card origins">
      <Table
        caption="Origins, health of the last half minute"
        columns={["Origin", "Health", "Requests", "Errors", "First byte"]}
        empty={site ? "Not asked yet" : "None configured: neurocache serve --origin URL"}
        texts={[1]}
        rows={keepOrigins(live.status.origins, site).map((origin) => ({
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

function Certificates({ live, site }: Narrowed) {
  const found = live.status.https?.certificates ?? [];
  if (found.length === 0) return null;
  return (
    <section className="card certificates">
      <Table
        caption={site ? "Certificates of all sites" : "Certificates"} columns={["Names", "Ends in"]} empty=""
        rows={found.map(({ names, from, days_left }) => ({
          key: names.join(),
          cells: [
            <>{names.join(", ")}<span className="muted block">from {from}</span></>,
            `${Math.floor(days_left)}\u00a0days`,
          ],
        }))}
      />
    </section>
  );
}
