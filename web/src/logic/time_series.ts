// Conversion of the node's history and the cluster's analytics to the values that charts show.
// A chart contains only periods that have ended, because an unfinished one looks like a drop.

import type { Analytics, History, TrafficPeriod } from "./api_types.ts";

const COUNTERS = ["requests", "lookups", "hits", "errors", "sent_bytes", "origin_requests", "origin_bytes"] as const;

/** Totals of a period of the node's history. Its percentiles are 0 if there were no requests. */
export type Sums = Record<(typeof COUNTERS)[number] | "time" | "seconds" | "p50_s" | "p99_s", number>;

/** Length of each tier of the history. */
const RETENTION_S = [300, 3600, 86_400];
/** Length of a chart's periods, which gives 60 points. */
const SMOOTHING_S = 5;
/** Time by which another node's clock may be behind, so that it still adds to a period. */
const CLOCK_SKEW_S = 5;
/** Upper bounds of the response time histogram in the analytics. */
export const DURATION_BOUNDS_MS = [1, 4, 16, 64, 256, 1024];

/** Return the history with the newest point of each tier added and expired points removed. */
export function append(history: History, newest: (number[] | null)[]): History {
  const tiers = history.tiers.map((tier, index) => {
    const point = newest[index];
    const last = tier.points.at(-1);
    if (!point || (last && last[0]! >= point[0]!)) return tier;
    const oldest = point[0]! - RETENTION_S[index]!;
    return { ...tier, points: [...tier.points, point].filter((each) => each[0]! >= oldest) };
  });
  return { ...history, tiers };
}

/** Merge the last 5 minutes of the history into periods. Periods of downtime have 0 seconds. */
export function smoothHistory(history: History): Sums[] {
  const { points, interval_s } = history.tiers[0]!;
  const periods = points.map((point) => Math.floor(point[0]! / SMOOTHING_S));
  const first = periods[0] ?? 0;
  const count = Math.min(RETENTION_S[0]! / SMOOTHING_S, Math.max(0, (periods.at(-1) ?? 0) - first));
  return Array.from({ length: count }, (_, index) => {
    const period = periods.at(-1)! - count + index;
    return sumPoints(history.columns, points.filter((__, at) => periods[at] === period), interval_s, period * SMOOTHING_S);
  });
}

/** Points are per-second rates, so each is weighted by its interval. */
function sumPoints(columns: string[], points: number[][], intervalS: number, time: number): Sums {
  const column = (name: string) => points.map((point) => point[columns.indexOf(name)]!);
  const sums = COUNTERS.map((name) => [name, column(name).reduce((sum, value) => sum + value * intervalS, 0)]);
  const [requests, p50, p95, p99] = [column("requests"), column("p50_s"), column("p95_s"), column("p99_s")];
  const timed = requests.flatMap((weight, at) => (weight > 0 && p50[at]! > 0
    ? [{ weight, marks: [p50[at]! / 2, p50[at]!, p95[at]!, p99[at]!, 2 * p99[at]!].map(Math.log) }] : []));
  return {
    ...Object.fromEntries(sums), time, seconds: points.length * intervalS, p50_s: quantile(timed, 0.5), p99_s: quantile(timed, 0.99),
  };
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

/** Return the periods that have ended on all nodes, starting at the first one with traffic. */
export function listEndedPeriods({ points, now }: Pick<Analytics, "points" | "now">): (TrafficPeriod & { seconds: number })[] {
  const ended = points.flatMap((point, index) => {
    const end = points[index + 1]?.time ?? Infinity;
    return end + CLOCK_SKEW_S <= now ? [{ ...point, seconds: end - point.time }] : [];
  });
  const first = ended.findIndex(({ requests }) => requests > 0);
  return first < 0 ? [] : ended.slice(first);
}

/** Return the index of the histogram bucket that contains a quantile, or null if it is empty. */
export function findQuantileBucket(histogram: number[], share: number): number | null {
  let rest = share * histogram.reduce((sum, value) => sum + value, 0);
  return rest > 0 ? histogram.findIndex((value) => (rest -= value) <= 0) : null;
}

/** Return the indexes of values with a gap on both sides, which charts must draw as dots. */
export function findIsolatedPoints(values: readonly (number | null | undefined)[]): number[] {
  return values.flatMap((value, index) =>
    value != null && values[index - 1] == null && values[index + 1] == null ? [index] : [],
  );
}

export function ratio(part: number, whole: number): number | null {
  return whole > 0 ? part / whole : null;
}

/**
 * Return the share of `sent` that was not fetched from an origin, or null if nothing was sent. The
 * result is clamped to 0 because prefetching can fetch more than has been sent.
 */
export function offloadRatio(sent: number, fetched: number): number | null {
  return sent > 0 ? Math.max(0, 1 - fetched / sent) : null;
}
