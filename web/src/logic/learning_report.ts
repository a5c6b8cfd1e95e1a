// Combines the members' reports for the Learning page.

import type { DecisionSavings, NavigationLink, NodeLearning } from "./api_types.ts";

const DEPTH_MAX = 4;
const PAGES_PER_DEPTH_MAX = 4;

export const sumOf = <T>(items: T[], read: (item: T) => number) => items.reduce((total, item) => total + read(item), 0);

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
