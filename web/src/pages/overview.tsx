// The Overview page: alerts, and the traffic of the selected sites and nodes.

import type { Alert, Analytics, History, Latency, MemberHealth, Traffic } from "../logic/api_types.ts";
import { bandwidth, bytes, capitalize, count, latency, memberProblems, membersUp, NONE, percent, plural, rate } from "../logic/format.ts";
import { makeHref, parseRoute } from "../logic/hash_router.ts";
import { RANGES } from "../logic/scope.ts";
import { siteFlag } from "../logic/shell_quote.ts";
import { DURATION_BOUNDS_MS, findQuantileBucket, listEndedPeriods, ratio, smoothHistory } from "../logic/time_series.ts";
import { useAnalytics } from "../components/analytics.tsx";
import { CachingAdvice } from "../components/caching_advice.tsx";
import { Chart, type Series } from "../components/chart.tsx";
import { Command } from "../components/cli_command.tsx";
import { Prose } from "../components/prose.tsx";
import { SavingsTables } from "../components/savings.tsx";
import { FirstSite } from "../components/sites/site_list.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { MEMBER_TONES, State, Tiles } from "../components/tiles.tsx";
import { usePoll } from "../components/use_poll.ts";
import type { PageProps } from "./index.ts";

const SITES_SHOWN = 10;

/** The traffic of one period, from either the node's history or the cluster's analytics. */
interface Counts {
  requests: number;
  hits: number;
  lookups: number;
  bytes: number;
  status_5xx: number;
}

interface Summary {
  total: Counts;
  p50: string;
  p99: string;
  periods: (Counts & { time: number; seconds: number })[];
  latencies: Series[];
  clientErrors: Series[];
}

export function Overview({ live, history, scope }: PageProps) {
  const { site, node, range } = scope;
  const { data, notices, hasFineCharts } = useAnalytics(scope);
  // A cluster's analytics have one point per minute, and a line needs two.
  const showsOwnNode = !scope.isOwnTraffic && !site && !node && (range === "5m" || range === "hour") && data !== null && listEndedPeriods(data).length < 2;
  const usesHistory = hasFineCharts || showsOwnNode;
  const summary = data && { ...summarizeAnalytics(data), ...(usesHistory && summarizeHistory(history)) };
  const exact = usePoll<Latency>(`latency?${new URLSearchParams({ span: range, site, node: String(node) })}`, 10_000).data;
  // Without a complete request history, the coarser percentiles of the summary remain.
  const percentiles = exact?.p50_s != null && exact.gaps.length === 0 && { p50: latency(exact.p50_s), p99: latency(exact.p99_s!) };
  const { members, https } = live.status;
  return (
    <>
      {live.status.site_count === 0 && live.status.revision && <FirstSite />}
      <Alerts rows={live.alerts} />
      {notices}
      {summary && <SummaryTiles summary={{ ...summary, ...percentiles }} members={members} />}
      <CachingAdvice site={site} />
      {data && !site && <SavingsTables savings={data.savings} />}
      {showsOwnNode && <p className="muted">The charts show only node {live.status.id} until the cluster has 2 minutes of traffic.</p>}
      {summary && <Charts summary={summary} isByDay={range === "month" || range === "year"} isLog={usesHistory} />}
      {data && (
        <div className="columns">
          <Breakdown
            caption={!site && data.sites.length > SITES_SHOWN ? "Busiest sites" : "Sites"} first="Site" note={RANGES[range]}
            rows={data.sites.filter(({ name }) => !site || name === site).slice(0, SITES_SHOWN).map((row) => ({ ...row, name: row.name || "others", href: row.name && makeHref("overview", { site: row.name }) }))}
          />
          {members.length > 1 && (
            <Breakdown
              caption="Nodes" first="Node" note={RANGES[range]}
              rows={data.nodes.map((row) => ({
                ...row, name: `node ${row.node}`, href: makeHref("overview", { node: String(row.node) }),
                state: members.find((each) => each.node === row.node)?.state,
              }))}
            />
          )}
          {https && https.certificates.length > 0 && (
            <Table
              caption="Certificates" note="All sites" columns={["Names", "Expires in"]} isProse empty=""
              rows={https.certificates.map(({ names, from, days_left }) => ({
                key: names.join(),
                cells: [<>{names.join(", ")}<span className="muted block">Source: {from}</span></>, plural(Math.floor(days_left), "day")],
              }))}
            />
          )}
        </div>
      )}
      <Command text={range === "5m" ? "neurocache ctl site top --once" : `neurocache ctl site top --all --span ${range}${siteFlag(site)}`} />
    </>
  );
}

/** The alerts, each with a link to its page and a command that shows details or fixes the problem. */
function Alerts({ rows }: { rows: Alert[] }) {
  if (rows.length === 0) return <p className="notice good"><b>Healthy.</b> No active alerts.</p>;
  return (
    <section className={`notice alerts ${rows[0]!.level}`} aria-label="Alerts">
      <ul>
        {rows.map(({ level, text, command, page }, index) => (
          <li key={index}>
            <span><b className={level === "error" ? "bad" : "warn"}>{capitalize(level)}:</b> <Prose text={text} /></span>
            {page && <AlertLink target={page} />}
            <Command text={command} />
          </li>
        ))}
      </ul>
    </section>
  );
}

/** An alert may concern another site or node than the selected one. */
function AlertLink({ target }: { target: string }) {
  const { page, query } = parseRoute(target);
  return <a href={makeHref(page, { site: "", node: "", ...Object.fromEntries(query) })}>Open {capitalize(page)}</a>;
}

function summarizeHistory(history: History): Pick<Summary, "periods" | "latencies" | "clientErrors"> {
  const periods = smoothHistory(history);
  return {
    periods: periods.map((each) => ({ ...each, bytes: each.sent_bytes, status_5xx: each.errors })),
    latencies: [
      { label: "p50", color: "accent", values: periods.map(({ p50_s }) => p50_s || null) },
      { label: "p99", color: "orange", values: periods.map(({ p99_s }) => p99_s || null) },
    ],
    clientErrors: [],
  };
}

function summarizeAnalytics(data: Analytics): Summary {
  const periods = listEndedPeriods(data);
  const formatBound = (share: number) => {
    const bucket = findQuantileBucket(data.total.durations, share);
    if (bucket === null) return NONE;
    return bucket < DURATION_BOUNDS_MS.length ? `< ${count(DURATION_BOUNDS_MS[bucket]!)} ms` : "> 1 s";
  };
  return {
    total: data.total, p50: formatBound(0.5), p99: formatBound(0.99), periods,
    latencies: [{ label: "mean", color: "accent", values: periods.map(({ mean_s }) => mean_s) }],
    clientErrors: [{ label: "4xx", color: "orange", values: periods.map((each) => ratio(each.status_4xx, each.requests)) }],
  };
}

function SummaryTiles({ summary: { total, p50, p99 }, members }: { summary: Summary; members: MemberHealth[] }) {
  const others = members.filter(({ state }) => state !== "up");
  const problem = others.length === 1 ? `node ${others[0]!.node}: ${others[0]!.state.replace("_", " ")}` : memberProblems(members);
  return (
    <Tiles
      tiles={[
        ["Requests", count(total.requests), `${count(total.lookups)} lookups`],
        ["Hit ratio", percent(ratio(total.hits, total.lookups)), `${count(total.hits)} hits`],
        ["Bytes sent", bytes(total.bytes), "to clients"],
        ["Latency p50", p50, `p99 ${p99}`],
        ["Server errors", percent(ratio(total.status_5xx, total.requests)), `5xx responses: ${count(total.status_5xx)}`],
        ["Nodes up", membersUp(members), others.length ? problem : "now", others.length > 0],
      ]}
    />
  );
}

function Charts({ summary: { periods, latencies, clientErrors }, isByDay, isLog }: { summary: Summary; isByDay: boolean; isLog: boolean }) {
  const shared = { times: periods.map(({ time }) => time), isByDay };
  const perSecond = (name: keyof Counts) => periods.map((each) => ratio(each[name], each.seconds));
  return (
    <>
      <div className="charts">
        <Chart
          {...shared} title="Requests/s" format={rate}
          series={[
            { label: "all", color: "accent", values: perSecond("requests"), isFilled: true },
            { label: "hits", color: "teal", values: perSecond("hits") },
          ]}
        />
        <Chart
          {...shared} title="Hit ratio" format={percent} max={1}
          series={[{ label: "of lookups", color: "accent", values: periods.map((each) => ratio(each.hits, each.lookups)), isFilled: true }]}
        />
      </div>
      <div className="charts">
        <Chart {...shared} title="Bandwidth" format={bandwidth} series={[{ label: "to clients", color: "accent", values: perSecond("bytes"), isFilled: true }]} />
        <Chart {...shared} title="Response time" format={latency} series={latencies} isLog={isLog} />
        <Chart
          {...shared} title="Error rate" format={percent}
          series={[{ label: "5xx", color: "red", values: periods.map((each) => ratio(each.status_5xx, each.requests)) }, ...clientErrors]}
        />
      </div>
    </>
  );
}

interface BreakdownProps {
  caption: string;
  first: string;
  note: string;
  rows: (Traffic & { name: string; href: string; state?: MemberHealth["state"] | undefined })[];
}

function Breakdown({ caption, first, note, rows }: BreakdownProps) {
  const most = Math.max(1, ...rows.map(({ requests }) => requests));
  return (
    <Table
      caption={caption} note={note} columns={[first, "Requests", "Hit ratio", "Sent", "5xx"]} wideColumns={[3, 4]} empty="No sites are configured"
      rows={rows.map(({ name, href, state, ...row }) => ({
        key: name + href,
        cells: [
          <>{href ? <a href={href}>{name}</a> : name} {state && state !== "up" && <State tone={MEMBER_TONES[state]} text={state} />}</>,
          <RatioBar ratio={row.requests / most} text={count(row.requests)} />,
          percent(ratio(row.hits, row.lookups)), bytes(row.bytes), count(row.status_5xx),
        ],
      }))}
    />
  );
}
