// Picture of the cluster as this node sees it. The node table has the same data.

import type { MemberHealth } from "../../logic/api_types.ts";
import { latency } from "../../logic/format.ts";
import { MEMBER_TONES } from "../tiles.tsx";

/** With more nodes, the boxes would overlap. */
export const TOPOLOGY_NODES_MAX = 8;
const WIDTH = 440;
const BOX_WIDTH = 128;
const BOX_HEIGHT = 46;
const REGION_CHARS = 10;

interface Props {
  members: MemberHealth[];
  own: number;
  roundTrips: Map<number, number | null>;
}

/** Other nodes are on the right, one per row, each with its round-trip time from this node. */
export function Topology({ members, own, roundTrips }: Props) {
  const others = members.filter(({ node }) => node !== own);
  const row = others.length > 3 ? BOX_HEIGHT + 10 : BOX_HEIGHT + 40;
  const height = others.length * row;
  const right = WIDTH - BOX_WIDTH;
  const middle = (BOX_WIDTH + right) / 2 - 30;
  const findY = (node: number) => (node === own ? height / 2 : (others.findIndex((each) => each.node === node) + 0.5) * row);
  return (
    <section className="card topology">
      <div className="card-head"><h2>Topology</h2><span className="muted">Round-trip times from node {own}</span></div>
      <svg viewBox={`-2 0 ${WIDTH + 4} ${height}`} role="img" aria-label={members.map(({ node, state }) => `node ${node} is ${state}`).join(", ")}>
        {others.map(({ node, state }) => (
          <g key={node} className={`link ${state === "down" ? "bad" : ""}`}>
            <path d={`M${BOX_WIDTH} ${height / 2}C${middle} ${height / 2} ${middle} ${findY(node)} ${right - 66} ${findY(node)}H${right}`} />
            <text x={right - 10} y={findY(node) - 7}>{describeRoundTrip(state, roundTrips.get(node))}</text>
          </g>
        ))}
        {members.map(({ node, state, role, region }) => (
          <g key={node} className={`node ${MEMBER_TONES[state]}`} transform={`translate(${node === own ? 0 : right} ${findY(node) - BOX_HEIGHT / 2})`}>
            <rect width={BOX_WIDTH} height={BOX_HEIGHT} rx={8} />
            <circle cx={15} cy={16} r={4} />
            <text x={25} y={20} className="name">Node {node}</text>
            <text x={11} y={36}>{[region?.slice(0, REGION_CHARS), state === "up" ? role : state.replace("_", " ")].filter(Boolean).join(" · ")}</text>
          </g>
        ))}
      </svg>
    </section>
  );
}

/** `seconds` is undefined if the member was not measured, and null if it did not respond. */
export function describeRoundTrip(state: MemberHealth["state"], seconds: number | null | undefined): string {
  return state === "down" || seconds === null ? "no reply" : latency(seconds ?? 0);
}
