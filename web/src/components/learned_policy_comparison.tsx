// Switchback test results: the reward of each learned policy relative to the baseline policy, with
// its 95% confidence interval, as a chart and as a table.

import type { LearnedPolicy } from "../logic/api_types.ts";
import { count, NONE, percent } from "../logic/format.ts";
import { Table } from "./table.tsx";

const NAMES: Record<string, string> = { ppo: "PPO", learned: "PPO (fine-tuned)" };
const STATES: Record<string, string> = {
  waiting: "waiting", trial: "being tested", active: "active", failed: "failed", idle: "disabled",
};
const MARGIN = 1.15;

export function LearnedPolicies({ policies }: { policies: LearnedPolicy[] }) {
  const measured = policies.filter(({ gain }) => gain !== null);
  const ends = measured.flatMap(({ gain, lower, upper }) => [gain!, lower ?? gain!, upper ?? gain!]);
  const scale = MARGIN * Math.max(1e-6, ...ends.map(Math.abs));
  const position = (value: number) => `${50 + (50 * value) / scale}%`;
  return (
    <section className="card policies">
      <h2>Learned policies compared with the baseline policy</h2>
      {measured.length === 0 && (
        <p className="muted">No results yet. After a waiting period, a learned policy alternates with the baseline policy. It becomes active only if its reward is significantly higher. On public access logs, PPO did not outperform the baseline policy: it learned the same behavior.</p>
      )}
      {measured.length > 0 && (
        <div className="gains" aria-hidden="true">
          {measured.map(({ name, gain, lower, upper }) => (
            <div key={name}>
              <span>{NAMES[name] ?? name}</span>
              <span className="gain">
                <span className="zero" />
                {lower !== null && upper !== null && (
                  <span className="interval" style={{ left: position(lower), width: `${(50 * (upper - lower)) / scale}%` }} />
                )}
                <span className={gain! >= 0 ? "point" : "point below"} style={{ left: position(gain!) }} />
              </span>
              <b>{formatGain(gain)}</b>
            </div>
          ))}
          <div className="muted"><span /><span className="ends"><span>worse</span><span>baseline</span><span>better</span></span><span /></div>
        </div>
      )}
      <Table
        caption="Gain in avoided misses per 1,000 requests"
        columns={["Policy", "State", "Windows", "Differs from baseline", "Gain", "95% CI lower", "95% CI upper"]} textColumns={[1]} empty=""
        rows={policies.map((row) => ({
          key: row.name,
          cells: [
            NAMES[row.name] ?? row.name, STATES[row.state] ?? row.state,
            `${count(row.windows)} of ${count(row.windows_needed)}`, percent(row.differs),
            formatGain(row.gain), formatGain(row.lower), formatGain(row.upper),
          ],
        }))}
      />
    </section>
  );
}

function formatGain(gain: number | null): string {
  if (gain === null) return NONE;
  return `${gain > 0 ? "+" : gain < 0 ? "−" : ""}${Math.abs(1_000 * gain).toFixed(1)}`;
}
