// The waiting time that each of PPO's decisions has saved, compared with its baseline policy.

import type { NodeLearning } from "../../logic/api_types.ts";
import { capitalize, count, signedSeconds } from "../../logic/format.ts";
import { mergeDecisions } from "../../logic/learning_report.ts";
import { Table } from "../table.tsx";
import { State } from "../tiles.tsx";

export function DecisionSavingsTable({ nodes }: { nodes: NodeLearning[] }) {
  const nameDecider = (active: number) => (active === 0 ? "fixed rule" : active === nodes.length ? "PPO" : `PPO on ${active} of ${nodes.length} nodes`);
  return (
    <Table
      caption="PPO decisions" note="Compared with fixed rules" textColumns={[1]} wideColumns={[2]} isProse empty="None"
      columns={["Decision", "In effect", "Count", "Time gained"]}
      rows={mergeDecisions(nodes).map(({ name, title, baseline, decisions, saved_s, activeCount, note }) => ({
        key: name,
        cells: [
          <>{title}<span className="muted block">Fixed rule: {baseline}</span>{note && <span className="muted block">{capitalize(note)}</span>}</>,
          <State tone={activeCount ? "good" : "neutral"} text={nameDecider(activeCount)} />,
          count(decisions),
          <b>{signedSeconds(saved_s)}</b>,
        ],
      }))}
      footer="Time gained is the waiting time saved by choices that no fixed rule would have made. It is an estimate, and is negative if PPO did worse. A node uses the fixed rule while PPO is clearly worse, and PPO keeps learning."
    />
  );
}
