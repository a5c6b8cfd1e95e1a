// The paths that visitors take through a site, and the choice of their first page.

import { Suspense, useMemo } from "react";
import type { NodeLearning } from "../../logic/api_types.ts";
import { setQuery } from "../../logic/hash_router.ts";
import { mergeLinks, selectPaths } from "../../logic/learning_report.ts";
import { fromImport } from "../background_import.tsx";

const NavigationGraph = fromImport(import("./navigation_graph.tsx"));

export function NavigationCard({ nodes, from }: { nodes: NodeLearning[]; from: string }) {
  const starts = [...new Set([from, ...nodes.flatMap((node) => node.starts)])].filter(Boolean);
  const start = starts[0] ?? "";
  const links = useMemo(() => selectPaths(mergeLinks(nodes.map((node) => node.links)), start), [nodes, start]);
  return (
    <section className="card graph">
      <div className="card-head">
        <h2>Where visitors go next</h2>
        {start && <span className="muted">Share of each page's clicks. Select a page to continue from it.</span>}
        {start && (
          <select className="end" aria-label="First page" value={start} onChange={(event) => setQuery({ from: event.target.value })}>
            {starts.map((url) => <option key={url}>{url}</option>)}
          </select>
        )}
      </div>
      <div className="scroll">
        {links.length > 0
          ? <Suspense><NavigationGraph start={start} links={links} /></Suspense>
          : <p className="muted">The graph appears when two visitors have followed the same link.</p>}
      </div>
    </section>
  );
}
