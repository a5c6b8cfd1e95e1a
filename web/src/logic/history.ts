// Collects the nodes' rates of the last hour, and adds them up to the periods that charts show.

import type { History, NodeHistory } from "./api_types.ts";

const COUNTERS = ["requests", "hits", "errors", "sent_bytes", "origin_requests", "background_requests", "origin_bytes"] as const;

/** Totals of a period. It has 0 seconds if no node was running, and percentiles of 0 if there were no requests. */
export type Sums = Record<(typeof COUNTERS)[number] | "time" | "seconds" | "p50_s" | "p99_s", number>;

export const HISTORY_S = 3_600;
/** Up to 15 minutes get a point every 5 s. More points would be closer together than the line is wide. */
const PERIODS_MAX = 180;
/** How long a chart waits for the point of a node whose clock is behind. */
export const NODE_DELAY_S_MAX = 15;

export interface CollectedHistory extends History {
  /** The end of the last period that all responding nodes have reported. */
  endS: number;
}

/** Add a response to the earlier ones. A node that is down keeps its points, or past traffic would seem to shrink. */
export function mergeHistory(known: History | null, update: History): CollectedHistory {
  const nodes = new Map<number, NodeHistory>(known?.nodes.map((each) => [each.node, each]));
  for (const each of update.nodes) {
    const points = new Map([...nodes.get(each.node)?.points ?? [], ...each.points].map((point) => [point[0]!, point]));
    nodes.set(each.node, { ...each, points: [...points.values()].filter(([time]) => time! > update.now - HISTORY_S) });
  }
  const latest = update.nodes.flatMap(({ points }) => points.at(-1)?.[0] ?? []);
  const endS = Math.max(Math.min(update.now, ...latest), update.now - NODE_DELAY_S_MAX);
  return { ...update, nodes: [...nodes.values()], endS };
}

/** Add up the last `lengthS` seconds of one node, or of all if `node` is 0. The periods begin with the first point. */
export function sumHistory({ nodes, columns, interval_s, endS }: CollectedHistory, node: number, lengthS: number): Sums[] {
  const points = nodes.filter((each) => !node || each.node === node).flatMap((each) => each.points).filter(([time]) => time! > endS - lengthS && time! <= endS);
  if (points.length === 0) return [];
  const firstS = points.reduce((earliest, [time]) => Math.min(earliest, time!), endS);
  const stepS = interval_s * Math.ceil((endS - firstS + interval_s) / interval_s / PERIODS_MAX);
  const first = Math.ceil(firstS / stepS);
  const periods = Array.from({ length: Math.max(0, Math.floor(endS / stepS) - first + 1) }, (): number[][] => []);
  for (const point of points) periods[Math.ceil(point[0]! / stepS) - first]?.push(point);
  return periods.map((each, index) => sumPoints(columns, each, interval_s, (first + index) * stepS));
}

/** Points are per-second rates, so each is weighted by its interval. */
function sumPoints(columns: string[], points: number[][], intervalS: number, time: number): Sums {
  const column = (name: string) => points.map((point) => point[columns.indexOf(name)]!);
  const sums = COUNTERS.map((name) => [name, column(name).reduce((sum, value) => sum + value * intervalS, 0)]);
  const [requests, p50, p95, p99] = [column("requests"), column("p50_s"), column("p95_s"), column("p99_s")];
  const timed = requests.flatMap((weight, at) => (weight > 0 && p50[at]! > 0
    ? [{ weight, marks: [p50[at]! / 2, p50[at]!, p95[at]!, p99[at]!, 2 * p99[at]!].map(Math.log) }] : []));
  const seconds = new Set(column("time")).size * intervalS;
  return { ...Object.fromEntries(sums), time, seconds, p50_s: quantile(timed, 0.5), p99_s: quantile(timed, 0.99) };
}

/**
 * Estimate a response time quantile in seconds. Each point only has p50, p95 and p99, so response
 * times are assumed to be log-uniform between them.
 */
function quantile(points: { weight: number; marks: number[] }[], share: number): number {
  if (points.length === 0) return 0;
  const wanted = share * points.reduce((sum, { weight }) => sum + weight, 0);
  let [low, high] = [Math.log(1e-7), Math.log(1e5)];
  while (high - low > 1e-4) {
    const middle = (low + high) / 2;
    const within = points.reduce((sum, { weight, marks }) => sum + weight * interpolateCdf(marks, middle), 0);
    if (within < wanted) low = middle;
    else high = middle;
  }
  return Math.exp(high);
}

const CUMULATIVE_SHARES = [0, 0.5, 0.95, 0.99, 1];

function interpolateCdf(marks: number[], value: number): number {
  const above = marks.findIndex((mark) => mark > value);
  if (above <= 0) return above === 0 ? 0 : 1;
  const part = (value - marks[above - 1]!) / (marks[above]! - marks[above - 1]!);
  return CUMULATIVE_SHARES[above - 1]! + part * (CUMULATIVE_SHARES[above]! - CUMULATIVE_SHARES[above - 1]!);
}
