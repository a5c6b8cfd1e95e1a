// Combines the members' reports for the Learning page.

import type { Analytics, DecisionSavings, NavigationLink, NodeLearning, SavingsTotal } from "./api_types.ts";

const DEPTH_MAX = 4;
const PAGES_PER_DEPTH_MAX = 4;

export const sumOf = <T>(items: T[], read: (item: T) => number) => items.reduce((total, item) => total + read(item), 0);

/** The misses that each mechanism has avoided, and its extra origin requests. */
export function summarizeSavings(savings: SavingsTotal) {
  // A background request that avoids a miss replaces the client's own request, and is not extra.
  const describe = (name: string, avoided: number, sent: number) => ({ name, avoided, extra: Math.max(0, sent - avoided) });
  const rows = [
    describe("Prefetch", savings.prefetch_avoided, savings.prefetches),
    describe("Refresh-ahead", Math.max(0, savings.refresh_avoided - savings.hits_lost), savings.refreshes),
    describe("Staleness budget", savings.stale_avoided, 0),
  ];
  return { rows, total: { name: "Total", avoided: sumOf(rows, (row) => row.avoided), extra: sumOf(rows, (row) => row.extra) } };
}

/** The measured response time of all requests, and an estimate in which each avoided miss waits for an origin. */
export function compareWaiting({ total, savings }: Pick<Analytics, "total" | "savings">) {
  const measuredS = sumOf(total.durations, (count) => count) * (total.mean_s ?? 0);
  const missS = savings.origin_wait_ms / Math.max(1, savings.origin_responses) / 1_000;
  return { measuredS, missS, withoutLearningS: measuredS + summarizeSavings(savings).total.avoided * missS };
}

/** Add up each kind of decision. `activeCount` is the number of nodes on which PPO makes it. */
export function mergeDecisions(nodes: NodeLearning[]): (DecisionSavings & { activeCount: number })[] {
  return groupBy(nodes.flatMap((node) => node.decisions), (row) => row.name).map((rows) => ({
    ...rows[0]!,
    decisions: sumOf(rows, (row) => row.decisions),
    saved_s: sumOf(rows, (row) => row.saved_s),
    activeCount: rows.filter((row) => row.is_active).length,
    note: rows.every((row) => row.note) ? rows[0]!.note : "",
  }));
}

/** Combine the links of several nodes. A share refers to the clicks of all nodes that report the source page. */
export function mergeLinks(byNode: NavigationLink[][]): NavigationLink[] {
  const firsts = byNode.flatMap((links) => groupBy(links, (link) => link.source).map((group) => group[0]!));
  return groupBy(byNode.flat(), (link) => `${link.source} ${link.target}`).map((group) => {
    const clicks = sumOf(group, (link) => link.clicks);
    const total = sumOf(firsts.filter((link) => link.source === group[0]!.source), (link) => link.clicks / link.share);
    return { ...group[0]!, clicks, share: clicks / total };
  });
}

/** Select the likeliest paths from a page, as a tree. The order is alphabetical, which keeps the layout steady. */
export function selectPaths(links: NavigationLink[], start: string): NavigationLink[] {
  const pages = new Map([[start, { depth: 0, probability: 1 }]]);
  const countAt = (depth: number) => [...pages.values()].filter((page) => page.depth === depth).length;
  const chosen: NavigationLink[] = [];
  for (;;) {
    const [best] = links.flatMap((link) => {
      const from = pages.get(link.source);
      if (!from || pages.has(link.target) || countAt(from.depth + 1) >= PAGES_PER_DEPTH_MAX) return [];
      return [{ link, depth: from.depth + 1, probability: from.probability * link.share }];
    }).filter(({ depth }) => depth <= DEPTH_MAX).sort((a, b) => b.probability - a.probability);
    if (!best) break;
    pages.set(best.link.target, best);
    chosen.push(best.link);
  }
  return chosen.sort((a, b) => a.target.localeCompare(b.target));
}

export const pathOf = (url: string) => url.replace(/^https?:\/\/[^/]*/, "");

function groupBy<T>(items: T[], getKey: (item: T) => string): T[][] {
  const groups = new Map<string, T[]>();
  for (const item of items) groups.set(getKey(item), [...groups.get(getKey(item)) ?? [], item]);
  return [...groups.values()];
}
