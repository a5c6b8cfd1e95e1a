// The events that charts mark with a vertical line.

import type { NodeHistory, RevisionRow, SitePageViews } from "./api_types.ts";

export interface Mark {
  /** Unix time. */
  time: number;
  /** A word or two next to the line. */
  label: string;
  /** The description in the chart's table. */
  text: string;
}

/** A node records the leader that it finds at its start too, so only a later term counts as an election. */
export function listElections(nodes: Pick<NodeHistory, "terms">[]): Mark[] {
  const byTerm = new Map<number, Mark>();
  for (const { terms } of nodes) {
    const withLeader = terms.filter(({ leader }) => leader !== 0);
    for (const { at, term, leader } of withLeader.filter((each) => each.term !== withLeader[0]!.term)) {
      if (at < (byTerm.get(term)?.time ?? Infinity)) byTerm.set(term, { time: at, label: "election", text: `Node ${leader} was elected leader` });
    }
  }
  return [...byTerm.values()];
}

export function listSiteChanges(sites: SitePageViews[]): Mark[] {
  return sites.flatMap(({ site, checks }) => (checks?.changes ?? []).map(({ found_at }) => (
    { time: found_at, label: "site changed", text: `A change of ${site} was found` }
  )));
}

/** The first revision is the configuration with which the cluster has started. */
export function listRevisions(revisions: RevisionRow[]): Mark[] {
  return revisions.filter(({ number }) => number > 1).map(({ at, number }) => (
    { time: at, label: `revision ${number}`, text: `Revision ${number} of the configuration was pushed` }
  ));
}
