// What each adviser has earned beside the rule, in turns with it: a point with the bounds
// between which it lies in 95 of 100 cases. A table behind it says the same.

import type { LearnedPolicy } from "../logic/documents.ts";
import { count, NONE, percent } from "../logic/format.ts";
import { Table } from "./table.tsx";

const NAMES: Record<string, string> = { ppo: "PPO", learned: "PPO, learned here" };
const STATES: Record<string, string> = {
  waiting: "waits for its turn", trial: "is tried", active: "is in force", failed: "failed", idle: "is switched off",
};
const MARGIN = 1.15;

export function Advisers({ advisers }: { advisers: LearnedPolicy[] }) {
  const known = advisers.filter(({ gain }) => gain !== null);
  const ends = known.flatMap(({ gain, lower, upper }) => [gain!, lower ?? gain!, upper ?? gain!]);
  const reach = MARGIN * Math.max(1e-6, ...ends.map(Math.abs));
  const place = (value: number) => `${50 + (50 * value) / reach}%`;
  return (
    <section className="card advisers">
      <h2>What each adviser has earned beside the rule, in turns with it</h2>
      {known.length === 0 && (
        <p className="muted">Nobody was tried yet. An adviser waits first, then decides in some windows of requests, and is in force only once it earns more than the rule. On public logs PPO has not: it has learned to do as the rule does.</p>
      )}
      {known.length > 0 && (
        <div className="gains" aria-hidden="true">
          {known.map(({ name, gain, lower, upper }) => (
            <div key={name}>
              <span>{NAMES[name] ?? name}</span>
              <span className="gain">
                <span className="zero" />
                {lower !== null && upper !== null && (
                  <span className="reach" style={{ left: place(lower), width: `${(50 * (upper - lower)) / reach}%` }} />
                )}
                <span className={gain! >= 0 ? "point" : "point below"} style={{ left: place(gain!) }} />
              </span>
              <b>{tellGain(gain)}</b>
            </div>
          ))}
          <div className="muted"><span /><span className="ends"><span>fewer</span><span>as the rule</span><span>more</span></span><span /></div>
        </div>
      )}
      <Table
        caption="In waits of visitors that were spared, for 1,000 requests"
        columns={["Adviser", "Now", "Windows", "Differs from the rule", "Gain", "At least", "At most"]} texts={[1]} empty=""
        rows={advisers.map((row) => ({
          key: row.name,
          cells: [
            NAMES[row.name] ?? row.name, STATES[row.state] ?? row.state,
            `${count(row.windows)} of ${count(row.windows_needed)}`, percent(row.differs),
            tellGain(row.gain), tellGain(row.lower), tellGain(row.upper),
          ],
        }))}
      />
    </section>
  );
}

function tellGain(gain: number | null): string {
  if (gain === null) return NONE;
  return `${gain > 0 ? "+" : gain < 0 ? "−" : ""}${Math.abs(1_000 * gain).toFixed(1)}`;
}
