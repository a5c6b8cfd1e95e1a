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
      caption="PPO decisions" note="Since startup" textColumns={[1]} wideColumns={[2]} isProse empty="None"
      columns={["Decision", "In effect", "Outcomes", "Time saved"]}
      rows={mergeDecisions(nodes).map(({ name, title, baseline, decisions, saved_s, activeCount, note }) => ({
        key: name,
        cells: [
          <>{title}<span className="muted block">Baseline: {baseline}</span>{note && <span className="muted block">{capitalize(note)}</span>}</>,
          <State tone={activeCount ? "good" : "neutral"} text={nameDecider(activeCount)} />,
          count(decisions),
          <b>{signedSeconds(saved_s)}</b>,
        ],
      }))}
      footer="Time saved counts only the choices that no fixed rule would have made. It is an estimate, and can be negative. A node uses the baseline while PPO is clearly worse, and PPO keeps learning."
    />
  );
}
