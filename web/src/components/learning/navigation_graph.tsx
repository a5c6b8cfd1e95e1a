// Draws navigation paths. dagre computes the layout, and is loaded with this module. The nodes are
// ordinary SVG links, so the keyboard, screen readers and both color schemes work.

import { Graph, layout } from "@dagrejs/dagre";
import { useMemo } from "react";
import type { NavigationLink } from "../../logic/api_types.ts";
import { makeHref } from "../../logic/hash_router.ts";
import { pathOf } from "../../logic/learning_report.ts";

const LABEL_CHARS_MAX = 24;
/** Of the monospace font in style.css. */
const CHAR_WIDTH = 7.3;
const BOX_HEIGHT = 26;

export default function NavigationGraph({ start, links }: { start: string; links: NavigationLink[] }) {
  const graph = useMemo(() => arrange(start, links), [start, links]);
  const { width, height } = graph.graph();
  return (
    <svg viewBox={`0 0 ${width} ${height}`} style={{ minWidth: 0.85 * width, maxWidth: 1.1 * width }} role="group" aria-label="Graph of the most common paths">
      {links.map(({ source, target, share }) => {
        const [from, to] = [graph.node(source), graph.node(target)];
        const [left, right] = [from.x + from.width / 2, to.x - to.width / 2];
        const [middle, bendEnd] = [(left + right - 30) / 2, right - 30];
        return (
          <g key={target} aria-hidden="true">
            <path d={`M${left} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${bendEnd} ${to.y}H${right}`} strokeWidth={1 + 9 * share} />
            <text className="probability" x={right - 5} y={to.y - 4 - 4.5 * share}>{Math.round(100 * share)}%</text>
          </g>
        );
      })}
      {graph.nodes().map((url) => {
        const box = graph.node(url);
        const link = links.find(({ target }) => target === url);
        return (
          <a key={url} href={makeHref("learning", { from: url })} className={link ? undefined : "start"}>
            <title>{link ? `${url}: ${Math.round(100 * link.share)}% of the clicks on ${pathOf(link.source)}` : url}</title>
            <rect x={box.x - box.width / 2} y={box.y - BOX_HEIGHT / 2} width={box.width} height={BOX_HEIGHT} rx={BOX_HEIGHT / 2} />
            <text x={box.x} y={box.y + 4}>{box.label}</text>
          </a>
        );
      })}
    </svg>
  );
}

function arrange(start: string, links: NavigationLink[]) {
  const graph = new Graph().setGraph({ rankdir: "LR", nodesep: 9, edgesep: 0, ranksep: 100, marginx: 4, marginy: 6 });
  for (const url of [start, ...links.map(({ target }) => target)]) {
    const path = pathOf(url);
    const label = path.length <= LABEL_CHARS_MAX ? path : `…${path.slice(1 - LABEL_CHARS_MAX)}`;
    graph.setNode(url, { label, width: 24 + CHAR_WIDTH * Math.max(3, label.length), height: BOX_HEIGHT });
  }
  for (const { source, target } of links) graph.setEdge(source, target, {});
  layout(graph);
  return graph;
}
