// Time series helpers for the node's history: column selection, totals and quantile estimates.

import type { History } from "./api_types.ts";

export type Column =
  | "requests" | "lookups" | "hits" | "errors" | "sent_bytes"
  | "origin_requests" | "origin_bytes" | "p50_s" | "p95_s" | "p99_s";

export const RANGES = { "5m": 0, "1h": 1, "24h": 2 } as const;
export type Range = keyof typeof RANGES;

export interface Totals {
  seconds: number;
  sums: Record<Column, number>;
  hitRatio: number | null;
  /** Share of the bytes sent to clients that were not fetched from an origin. */
  byteRatio: number | null;
  errorRatio: number | null;
  offloadedRequests: number;
  offloadedBytes: number;
}

/** Return the history with the newest point of each tier added and expired points removed. */
export function append(history: History, newest: (number[] | null)[]): History {
  const tiers = history.tiers.map((tier, index) => {
    const point = newest[index];
    const last = tier.points.at(-1);
    if (!point || (last && last[0]! >= point[0]!)) return tier;
    const oldest = point[0]! - RETENTION_S[index]!;
    const points = [...tier.points, point];
    const first = points.findIndex((each) => each[0]! >= oldest);
    return { ...tier, points: first > 0 ? points.slice(first) : points };
  });
  return { ...history, tiers };
}

const RETENTION_S = [300, 3600, 86_400];

/** Return timestamps and computed values. Downtime becomes a null, which charts draw as a gap. */
export function selectSeries(
  history: History, range: Range, make: (value: (column: Column) => number) => number | null,
): [number[], (number | null)[]] {
  const tier = history.tiers[RANGES[range]]!;
  const times: number[] = [];
  const values: (number | null)[] = [];
  for (const point of tier.points) {
    const before = times.at(-1);
    if (before !== undefined && point[0]! - before > 3 * tier.interval_s) {
      times.push(before + tier.interval_s);
      values.push(null);
    }
    times.push(point[0]!);
    values.push(make((column) => point[history.columns.indexOf(column)]!));
  }
  return [times, values];
}

/** Return the indexes of values with a gap on both sides, which charts must draw as dots. */
export function findIsolatedPoints(values: readonly (number | null | undefined)[]): number[] {
  return values.flatMap((value, index) =>
    value != null && values[index - 1] == null && values[index + 1] == null ? [index] : [],
  );
}

/**
 * Sum each column over a range. Points are per-second rates, so each is weighted by its interval.
 */
export function total(history: History, range: Range): Totals {
  const tier = history.tiers[RANGES[range]]!;
  const sums = {} as Record<Column, number>;
  history.columns.forEach((name, index) => {
    if (name === "time") return;
    sums[name as Column] = tier.points.reduce(
      (sum, point) => sum + point[index]! * tier.interval_s, 0,
    );
  });
  return {
    seconds: tier.points.length * tier.interval_s,
    sums,
    hitRatio: ratio(sums.hits, sums.lookups),
    byteRatio: offloadRatio(sums.sent_bytes, sums.origin_bytes),
    errorRatio: ratio(sums.errors, sums.requests),
    offloadedRequests: Math.max(0, sums.requests - sums.origin_requests),
    offloadedBytes: Math.max(0, sums.sent_bytes - sums.origin_bytes),
  };
}

/**
 * Estimate a response time quantile over a range, in seconds; 0 if there were no requests. Each
 * point only has p50, p95 and p99, so response times are assumed to be log-uniform between them.
 */
export function quantile(history: History, range: Range, share: number): number {
  const at = (["requests", "p50_s", "p95_s", "p99_s"] as const).map((name) => history.columns.indexOf(name));
  const points = history.tiers[RANGES[range]]!.points
    .map((point) => at.map((index) => point[index]!) as [number, number, number, number])
    .filter(([requests, p50]) => requests > 0 && p50 > 0)
    .map(([requests, p50, p95, p99]) => ({ requests, marks: [p50 / 2, p50, p95, p99, 2 * p99].map(Math.log) }));
  if (points.length === 0) return 0;
  const wanted = share * points.reduce((sum, { requests }) => sum + requests, 0);
  let [low, high] = [Math.log(1e-7), Math.log(1e5)];
  while (high - low > 1e-4) {
    const middle = (low + high) / 2;
    const within = points.reduce((sum, { requests, marks }) => sum + requests * interpolateCdf(marks, middle), 0);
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
