// The site, node and time range that a page shows. The selection is kept in the URL. If a page has
// no data for a selection, it shows the closest scope that it has, and the selectors say so.

export const RANGES = {
  "5m": "Last 5 minutes", hour: "Last hour", day: "Last 24 hours", month: "Last 30 days", year: "Last 12 months",
} as const;
export type Range = keyof typeof RANGES;

/** The selections for which a page has data. */
export interface Coverage {
  sites: "any" | "all";
  nodes: "any" | "all" | "own";
  /** The time ranges, shortest first, or the label of the only period that the page shows. */
  ranges: Range[] | string;
  /** The label of the only period that the page shows for one site, if that differs from `ranges`. */
  sitePeriod?: string;
}

export interface Scope {
  /** Site name; empty for all sites. */
  site: string;
  /** Node ID; 0 for all nodes. */
  node: number;
  range: Range;
  canSelectSite: boolean;
  canSelectNode: boolean;
}

export function resolveScope(query: URLSearchParams, coverage: Coverage, ownNode: number): Scope {
  const ranges = typeof coverage.ranges === "string" ? [] : coverage.ranges;
  const wanted = query.get("range") ?? "";
  const range = ranges.find((each) => each === wanted) ?? (Object.hasOwn(RANGES, wanted) ? ranges.at(-1) : undefined) ?? "hour";
  const canSelectSite = coverage.sites === "any";
  const canSelectNode = coverage.nodes === "any";
  const site = canSelectSite ? query.get("site") ?? "" : "";
  const node = canSelectNode ? Number(query.get("node")) || 0 : coverage.nodes === "all" ? 0 : ownNode;
  return { site, node, range, canSelectSite, canSelectNode };
}
