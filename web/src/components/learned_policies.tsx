// The PPO agent: for each decision, the learned policy compared with the baseline policy, as a
// table and as a learning curve.

import type { Learning } from "../logic/api_types.ts";
import { count, percent } from "../logic/format.ts";
import { Chart } from "./chart.tsx";
import { Table } from "./table.tsx";

const QUESTIONS: Record<string, string> = {
  duration: "Serve an expired object at once, or wait for the origin?",
  prefetch: "Fetch a predicted URL now?",
  evict: "Keep an expired object, or evict it first?",
};

const title = (name: string) => name.charAt(0).toUpperCase() + name.slice(1);
const signed = (value: number) => `${Math.round(value) < 0 ? "−" : ""}${count(Math.abs(value))}`;

export function LearnedPolicies({ learning: { is_on, decisions } }: { learning: Learning }) {
  const measured = decisions.filter(({ curve }) => curve.length > 0);
  return (
    <>
      <section className="card">
        <Table
          caption="Learned policies (PPO) compared with the baseline"
          columns={["Decision", "In effect", "Outcomes", "Learned reward", "Baseline reward", "Learned in effect", "Updates"]}
          textColumns={[1]} empty="None"
          rows={decisions.map((row) => ({
            key: row.name,
            cells: [
              <>{title(row.name)}<span className="muted block">{QUESTIONS[row.name]}</span></>,
              <b>{row.policy}</b>, count(row.samples), signed(row.learned.reward), signed(row.baseline.reward),
              percent(row.samples ? row.learned_samples / row.samples : null), count(row.updates),
            ],
          }))}
        />
        <p className="muted footnote">
          Reward is client waits avoided, minus their cost. Both policies are scored on the same outcomes.{" "}
          {is_on ? "The one with the higher recent reward decides." : "The baseline decides, because policy.online_learning is off."}{" "}
          Duration and Evict avoid waits only with a staleness budget, and Evict only in a full cache.
        </p>
      </section>
      {measured.length > 0 && (
        <div className="charts">
          {measured.map(({ name, curve }) => (
            <Chart
              key={name} title={`${title(name)}: total reward by outcomes`} countName="Outcomes" format={signed}
              times={[0, ...curve.map(({ samples }) => samples)]}
              series={[
                { label: "learned", color: "blue", values: [0, ...curve.map(({ learned }) => learned)] },
                { label: "baseline", color: "orange", values: [0, ...curve.map(({ baseline }) => baseline)] },
              ]}
            />
          ))}
        </div>
      )}
    </>
  );
}
