// Conversion of the analytics to the values that charts show. A chart contains only complete periods,
// because an incomplete one looks like a change of the traffic.

import type { Analytics, TrafficPeriod } from "./api_types.ts";

/** Time by which another node's clock may be behind, so that it still adds to a period. */
const CLOCK_SKEW_S = 5;
/** Upper bounds of the response time histogram in the analytics. */
export const DURATION_BOUNDS_MS = [1, 4, 16, 64, 256, 1024];

/** Return the periods that have ended on all nodes, starting at the first one with traffic throughout. */
export function listEndedPeriods({ points, now }: Pick<Analytics, "points" | "now">): (TrafficPeriod & { seconds: number })[] {
  const ended = points.flatMap((point, index) => {
    const end = points[index + 1]?.time ?? Infinity;
    return end + CLOCK_SKEW_S <= now ? [{ ...point, seconds: end - point.time }] : [];
  });
  const first = ended.findIndex(({ requests }) => requests > 0);
  if (first < 0) return [];
  // Traffic that continues has begun within its first period, which would look like a ramp.
  const isPartial = first > 0 && (points[first + 1]?.requests ?? 0) > 0;
  return ended.slice(isPartial ? first + 1 : first);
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
