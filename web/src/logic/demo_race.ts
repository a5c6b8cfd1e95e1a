// The report of the demo's race, which neuro/testbed/demo/race.py writes, and the figures derived from it.

export interface Totals {
  clicks: number;
  failures: number;
  wait_s: number;
  received_bytes: number;
}

export interface Period {
  ended_s: number;
  neurocache: Totals;
  plain: Totals;
}

export interface RaceReport {
  visitors: number;
  cache_bytes: number;
  link_bits_per_s: number;
  round_trip_s: number;
  period_s: number;
  periods: Period[];
  shifts_s: number[];
}

/** Return the mean per click over some periods, or null if they have no click. */
export function meanPerClick(periods: Period[], cache: "neurocache" | "plain", field: "wait_s" | "received_bytes"): number | null {
  const sum = (name: keyof Totals) => periods.reduce((total, period) => total + period[cache][name], 0);
  return sum("clicks") > 0 ? sum(field) / sum("clicks") : null;
}

export function countFailures(periods: Period[], cache: "neurocache" | "plain"): number {
  return periods.reduce((total, period) => total + period[cache].failures, 0);
}

/** Compare NeuroCache's mean with that of the plain cache, as in "30% less". Null if either has no click. */
export function compare(periods: Period[], field: "wait_s" | "received_bytes"): string | null {
  const own = meanPerClick(periods, "neurocache", field);
  const plain = meanPerClick(periods, "plain", field);
  if (own === null || !plain) return null;
  const percent = Math.round(100 * (own / plain - 1));
  return `${Math.abs(percent)}% ${percent < 0 ? "less" : "more"}`;
}
