// The totals of a time range: as tiles, as charts, and by site and node.

import type { Analytics, History, Latency, MemberHealth, Traffic } from "../../logic/api_types.ts";
import { bandwidth, bytes, count, latency, NONE, percent, rate } from "../../logic/format.ts";
import { describeHitRatio, describeOffload, describeRequests, hitRatio } from "../../logic/statistics.ts";
import { makeHref } from "../../logic/hash_router.ts";
import type { Scope } from "../../logic/scope.ts";
import { DURATION_BOUNDS_MS, findQuantileBucket, listEndedPeriods, ratio, smoothHistory } from "../../logic/time_series.ts";
import { Chart, type Series } from "../chart.tsx";
import { RatioBar, Table } from "../table.tsx";
import { MEMBER_TONES, State, type Tile, Tiles } from "../tiles.tsx";
import { usePoll } from "../use_poll.ts";

const SITES_SHOWN = 10;

type Counter = "requests" | "hits" | "bytes" | "status_5xx" | "origin_requests" | "origin_bytes";

/** The values of the charts, from either the node's history or the cluster's analytics. */
interface Values {
  periods: Record<Counter | "time" | "seconds", number>[];
  latencies: Series[];
  clientErrors: Series[];
}

export interface Timeline extends Values {
  /** Whether the periods are a few seconds long. */
  isFine: boolean;
  isByDay: boolean;
  /** Why the charts cover less than the totals; or empty. */
  note: string;
}

export interface TotalsProps {
  data: Analytics;
  history: History;
  scope: Scope;
  ownNode: string;
  hasFineCharts: boolean;
}

export function Totals(props: TotalsProps) {
  const { site, node, range } = props.scope;
  const timeline = selectTimeline(props);
  const exact = usePoll<Latency>(`latency?${new URLSearchParams({ span: range, site, node: String(node) })}`, 10_000).data;
  return (
    <>
      <Tiles tiles={listTiles(props.data, exact, !site)} />
      {timeline.note && <p className="muted">{timeline.note}</p>}
      <Charts timeline={timeline} hasOrigins={!site} />
    </>
  );
}

export function selectTimeline({ data, history, scope, ownNode, hasFineCharts }: TotalsProps): Timeline {
  const { site, node, range } = scope;
  // A cluster's analytics have one point per minute, and a line needs two.
  const showsOwnNode = !scope.isOwnTraffic && !site && !node && (range === "5m" || range === "hour") && listEndedPeriods(data).length < 2;
  const isFine = hasFineCharts || showsOwnNode;
  return {
    ...(isFine ? readHistory(history) : readAnalytics(data)),
    isFine,
    isByDay: range === "month" || range === "year",
    note: showsOwnNode ? `The charts show only node ${ownNode} until the cluster has 2 minutes of traffic.` : "",
  };
}

/** The origins' requests are counted only for all sites together. */
function listTiles({ total, savings }: Analytics, exact: Latency | null, hasOrigins: boolean): Tile[] {
  const formatBound = (share: number) => {
    const bucket = findQuantileBucket(total.durations, share);
    if (bucket === null) return NONE;
    return bucket < DURATION_BOUNDS_MS.length ? `< ${count(DURATION_BOUNDS_MS[bucket]!)} ms` : "> 1 s";
  };
  // Without a complete request history, only the coarser percentiles of the analytics remain.
  const [p50, p99] = exact?.p50_s != null && exact.gaps.length === 0 ? [latency(exact.p50_s), latency(exact.p99_s!)] : [formatBound(0.5), formatBound(0.99)];
  return [
    describeRequests(total),
    describeHitRatio(total),
    ...(hasOrigins ? [describeOffload(savings)] : []),
    ["Latency p50", p50, `p99 ${p99}`],
    ["Server errors", percent(ratio(total.status_5xx, total.requests)), `5xx responses: ${count(total.status_5xx)}`],
  ];
}

function readHistory(history: History): Values {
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

function readAnalytics(data: Analytics): Values {
  const periods = listEndedPeriods(data);
  return {
    periods,
    latencies: [{ label: "mean", color: "accent", values: periods.map(({ mean_s }) => mean_s) }],
    clientErrors: [{ label: "4xx", color: "orange", values: periods.map((each) => ratio(each.status_4xx, each.requests)) }],
  };
}

interface ChartProps {
  timeline: Timeline;
  hasOrigins: boolean;
}

const listRates = ({ periods }: Timeline, name: Counter) => periods.map((each) => ratio(each[name], each.seconds));

function listOriginSeries({ timeline, hasOrigins }: ChartProps, name: Counter): Series[] {
  return hasOrigins ? [{ label: "origins", color: "orange", values: listRates(timeline, name) }] : [];
}

export function RequestChart(props: ChartProps) {
  const { timeline } = props;
  return (
    <Chart
      title="Requests/s" format={rate} times={timeline.periods.map(({ time }) => time)} isByDay={timeline.isByDay}
      series={[
        { label: "clients", color: "accent", values: listRates(timeline, "requests"), isFilled: true },
        { label: "hits", color: "teal", values: listRates(timeline, "hits") },
        ...listOriginSeries(props, "origin_requests"),
      ]}
    />
  );
}

function Charts(props: ChartProps) {
  const { periods, latencies, clientErrors, isByDay, isFine } = props.timeline;
  const shared = { times: periods.map(({ time }) => time), isByDay };
  return (
    <div className="columns two">
      <RequestChart {...props} />
      <Chart
        {...shared} title="Bandwidth" format={bandwidth}
        series={[{ label: "clients", color: "accent", values: listRates(props.timeline, "bytes"), isFilled: true }, ...listOriginSeries(props, "origin_bytes")]}
      />
      <Chart {...shared} title="Response time" format={latency} series={latencies} isLog={isFine} />
      <Chart
        {...shared} title="Error rate" format={percent}
        series={[{ label: "5xx", color: "red", values: periods.map((each) => ratio(each.status_5xx, each.requests)) }, ...clientErrors]}
      />
    </div>
  );
}

/** The totals of each site and each node, if there are several. */
export function Breakdowns({ data, scope, members }: { data: Analytics; scope: Scope; members: MemberHealth[] }) {
  return (
    <div className="columns">
      {!scope.site && data.sites.length > 1 && (
        <Breakdown
          caption={data.sites.length > SITES_SHOWN ? "Busiest sites" : "Sites"} first="Site"
          rows={data.sites.slice(0, SITES_SHOWN).map((row) => ({ ...row, name: row.name || "others", href: row.name && makeHref("traffic", { site: row.name }) }))}
        />
      )}
      {members.length > 1 && (
        <Breakdown
          caption="Nodes" first="Node"
          rows={data.nodes.map((row) => ({
            ...row, name: `node ${row.node}`, href: makeHref("traffic", { node: String(row.node) }),
            state: members.find((each) => each.node === row.node)?.state,
          }))}
        />
      )}
    </div>
  );
}

interface BreakdownProps {
  caption: string;
  first: string;
  rows: (Traffic & { name: string; href: string; state?: MemberHealth["state"] | undefined })[];
}

function Breakdown({ caption, first, rows }: BreakdownProps) {
  const most = Math.max(1, ...rows.map(({ requests }) => requests));
  return (
    <Table
      caption={caption} columns={[first, "Requests", "Hit ratio", "Sent", "5xx"]} wideColumns={[3, 4]} empty="No node has responded"
      rows={rows.map(({ name, href, state, ...row }) => ({
        key: name + href,
        cells: [
          <>{href ? <a href={href}>{name}</a> : name} {state && state !== "up" && <State tone={MEMBER_TONES[state]} text={state} />}</>,
          <RatioBar ratio={row.requests / most} text={count(row.requests)} />,
          percent(hitRatio(row)), bytes(row.bytes), count(row.status_5xx),
        ],
      }))}
    />
  );
}
