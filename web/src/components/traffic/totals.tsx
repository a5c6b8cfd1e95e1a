// The totals of a time range: as tiles, as charts, and by site and node.

import type { Analytics, Latency, MemberHealth, Traffic } from "../../logic/api_types.ts";
import { bandwidth, bytes, count, latency, NONE, percent, rate } from "../../logic/format.ts";
import { describeBackgroundRequests, describeHitRatio, describeRequests, hitRatio } from "../../logic/statistics.ts";
import { makeHref } from "../../logic/hash_router.ts";
import type { Scope } from "../../logic/scope.ts";
import { DURATION_BOUNDS_MS, findQuantileBucket, ratio } from "../../logic/time_series.ts";
import { Chart, type Series } from "../chart.tsx";
import { RatioBar, Table } from "../table.tsx";
import { MEMBER_TONES, State, type Tile, Tiles } from "../tiles.tsx";
import { usePoll } from "../use_poll.ts";
import { type Counter, type Timeline, useTimeline } from "./use_timeline.ts";

const SITES_SHOWN = 10;

export function Totals({ data, scope }: { data: Analytics; scope: Scope }) {
  const { site, node, range } = scope;
  const timeline = useTimeline(data, scope);
  const exact = usePoll<Latency>(`latency?${new URLSearchParams({ span: range, site, node: String(node) })}`, 10_000).data;
  return (
    <>
      <Tiles tiles={listTiles(data, exact, !site)} />
      <Charts timeline={timeline} hasOrigins={!site} />
    </>
  );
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
    ["Latency p50", p50, `p99 ${p99}`],
    ["Server errors", percent(ratio(total.status_5xx, total.requests)), `5xx responses: ${count(total.status_5xx)}`],
    ...(hasOrigins ? [describeBackgroundRequests(savings)] : []),
  ];
}

const listRates = ({ periods }: Timeline, name: Counter) => periods.map((each) => ratio(each[name], each.seconds));

const describeTimeAxis = ({ periods, isByDay, marks }: Timeline) => ({ times: periods.map(({ time }) => time), isByDay, marks });

export function RequestChart({ timeline }: { timeline: Timeline }) {
  return (
    <Chart
      {...describeTimeAxis(timeline)} title="Requests/s" format={rate}
      series={[
        { label: "all", color: "accent", values: listRates(timeline, "requests"), isFilled: true },
        { label: "hits", color: "teal", values: listRates(timeline, "hits") },
      ]}
    />
  );
}

export function OriginChart({ timeline }: { timeline: Timeline }) {
  const forVisitors = timeline.periods.map((each) => ratio(Math.max(0, each.origin_requests - each.background_requests), each.seconds));
  return (
    <Chart
      {...describeTimeAxis(timeline)} title="Origin requests/s" format={rate}
      series={[
        { label: "for visitors", color: "accent", values: forVisitors },
        { label: "background", color: "orange", values: listRates(timeline, "background_requests") },
      ]}
    />
  );
}

function Charts({ timeline, hasOrigins }: { timeline: Timeline; hasOrigins: boolean }) {
  const { periods, latencies, clientErrors, isFine } = timeline;
  const axis = describeTimeAxis(timeline);
  const fromOrigins: Series[] = hasOrigins ? [{ label: "origins", color: "orange", values: listRates(timeline, "origin_bytes") }] : [];
  return (
    <div className="columns two">
      <RequestChart timeline={timeline} />
      {hasOrigins && <OriginChart timeline={timeline} />}
      <Chart {...axis} title="Response time" format={latency} series={latencies} isLog={isFine} />
      <Chart
        {...axis} title="Error rate" format={percent}
        series={[{ label: "5xx", color: "red", values: periods.map((each) => ratio(each.status_5xx, each.requests)) }, ...clientErrors]}
      />
      <Chart
        {...axis} title="Bandwidth" format={bandwidth}
        series={[{ label: "clients", color: "accent", values: listRates(timeline, "bytes"), isFilled: true }, ...fromOrigins]}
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
