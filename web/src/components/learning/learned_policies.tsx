// The decisions that are learned online: each learned policy compared with its baseline policy, as a
// table and as a learning curve.

import type { Learning, Policy } from "../../logic/api_types.ts";
import { capitalize, count, NONE, percent, signed } from "../../logic/format.ts";
import { ratio } from "../../logic/time_series.ts";
import { Chart } from "../chart.tsx";
import { Table } from "../table.tsx";

const DESCRIPTIONS: Record<string, string> = {
  refresh: "Revalidate an object before its next request, or let it expire?",
  duration: "Serve an expired object at once, or wait for the origin?",
};

/** Whether the decision's reward is hypothetical, because it needs a staleness budget and there is none. */
function isProjected(name: string, policy: Policy): boolean {
  return name === "duration" && !policy.stale?.active.requests;
}

export function LearnedPolicies({ learning: { is_on, decisions }, policy }: { learning: Learning; policy: Policy }) {
  // Each curve ends at the current totals, so that it agrees with the table.
  const measured = decisions.filter(({ curve, updates }) => updates > 0 && curve.length > 0).map(({ name, curve, samples, learned, baseline }) => ({
    name, curve: [...curve.filter((point) => point.samples < samples), { samples, learned: learned.reward, baseline: baseline.reward }],
  }));
  return (
    <>
      <Table
        caption="Rewards of the policies that are learned online" textColumns={[1]} wideColumns={[2, 3, 4, 5]} isProse empty="None"
        columns={["Decision", "In effect", "Outcomes", "Learned in effect", "Baseline reward", "Learned reward", "Reward gained"]}
        rows={decisions.map((row) => ({
          key: row.name,
          cells: [
            <>{capitalize(row.name)}<span className="muted block">{DESCRIPTIONS[row.name]}</span></>,
            row.policy, count(row.samples), percent(ratio(row.learned_samples, row.samples)),
            signed(row.baseline.reward), row.updates ? signed(row.learned.reward) : NONE,
            <><b>{row.updates ? signed(row.chosen.reward - row.baseline.reward) : NONE}</b>{isProjected(row.name, policy) && <span className="muted block">projected</span>}</>,
          ],
        }))}
        footer={
          <>
            Reward is misses avoided, minus their cost. Both policies are scored on the same outcomes.{" "}
            {is_on ? "The recent reward determines which one decides." : "The baseline decides, because policy.online_learning is off."}{" "}
            Without a staleness budget, the rewards of the duration decision are a projection.
          </>
        }
      />
      {measured.length > 0 && (
        <div className="charts">
          {measured.map(({ name, curve }) => (
            <Chart
              key={name} title={`${capitalize(name)}: total reward by outcomes`} countName="Outcomes" format={signed}
              times={[0, ...curve.map(({ samples }) => samples)]}
              series={[
                { label: "learned", color: "accent", values: [0, ...curve.map(({ learned }) => learned)] },
                { label: "baseline", color: "orange", values: [0, ...curve.map(({ baseline }) => baseline)] },
              ]}
            />
          ))}
        </div>
      )}
    </>
  );
}
