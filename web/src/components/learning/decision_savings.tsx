// The waiting time that each of PPO's decisions has saved, compared with its baseline policy.

import type { DecisionSavings } from "../../logic/api_types.ts";
import { count, signedSeconds } from "../../logic/format.ts";
import { Table } from "../table.tsx";
import { State } from "../tiles.tsx";

export function DecisionSavingsTable({ savings }: { savings: DecisionSavings[] }) {
  return (
    <Table
      caption="Waiting time saved by PPO" textColumns={[1]} wideColumns={[2]} isProse empty="None"
      columns={["Decision", "Learned policy", "Decisions", "Waiting time saved"]}
      rows={savings.map(({ name, title, baseline, decisions, saved_s, is_active, note }) => ({
        key: name,
        cells: [
          <>{title}<span className="muted block">Baseline: {baseline}</span></>,
          <><State tone={is_active ? "good" : "neutral"} text={is_active ? "active" : "not active"} />{note && <span className="muted block">{note}</span>}</>,
          count(decisions),
          <b>{signedSeconds(saved_s)}</b>,
        ],
      }))}
      footer="Estimated for this node since its start, compared with the baseline on the same requests. A negative time means that the baseline would have saved more."
    />
  );
}
