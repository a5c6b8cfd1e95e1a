// Sections of the Learning page: the state of the predictors, and the policy.

import type { CSSProperties } from "react";
import type { Policy, Prediction, Stale } from "../../logic/api_types.ts";
import { count, percent } from "../../logic/format.ts";
import { ratio } from "../../logic/time_series.ts";
import { RatioBar, Table } from "../table.tsx";
import { Tiles } from "../tiles.tsx";

const GOAL_NOTES = { hits: "maximize cache hits", bytes: "minimize bytes from origins", latency: "minimize waiting time, misses and origin traffic" };
/** Request count buckets, as in neuro/features/learning/actions/expiry.py. */
const CURRENT_BUCKETS = ["0", "1", "2", "3–5", "6–9", "10–14", "15–24", "25 or more"];
const PREVIOUS_BUCKETS = ["0", "1", "2", "3–4", "5–7", "8–11", "12+"];

export function PredictionDetails({ prediction: { refresh, budget, threshold } }: { prediction: Prediction }) {
  if (budget === undefined || threshold === undefined) return null;
  return (
    <>
      <Table
        caption="Prefetch budget" columns={["Budget", "Remaining"]} isProse empty=""
        rows={[{ key: "time", cells: ["Origin time, for the site with the least left", <RatioBar ratio={budget} text={percent(budget)} />] }]}
        footer={`Admission threshold: ${threshold.toPrecision(2)}. It rises as the budget runs out. At 0.05 almost every candidate is prefetched, at 10 almost none.`}
      />
      {refresh && <ReuseProbabilities rows={refresh.probabilities} />}
    </>
  );
}

function ReuseProbabilities({ rows }: { rows: number[][] }) {
  return (
    <section className="card">
      <div className="scroll heat" tabIndex={0} role="region" aria-label="Probability of another request">
        <table>
          <caption>
            Estimated probability that an object is requested again
            <div className="muted">Rows: requests in the current TTL period. Columns: how many of about 16 earlier periods had requests. The values start from fixed guesses.</div>
          </caption>
          <thead>
            <tr>
              <th scope="col">Requests</th>
              {PREVIOUS_BUCKETS.map((name) => <th key={name} scope="col">{name}</th>)}
            </tr>
          </thead>
          <tbody>
            {rows.map((cells, row) => (
              <tr key={CURRENT_BUCKETS[row]}>
                <th scope="row">{CURRENT_BUCKETS[row]}</th>
                {cells.map((probability, column) => (
                  <td key={PREVIOUS_BUCKETS[column]} style={{ "--share": probability } as CSSProperties}>{percent(probability)}</td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}

export function PolicyDetails({ policy }: { policy: Policy }) {
  return (
    <>
      <Tiles
        tiles={[
          ["Goal", policy.goal, GOAL_NOTES[policy.goal]],
          ["Origin request cost", policy.origin_cost, "a higher cost means fewer prefetches"],
        ]}
      />
      {policy.stale && <StalenessBudgets rows={policy.stale.budgets} />}
    </>
  );
}

function StalenessBudgets({ rows }: { rows: Stale["budgets"] }) {
  // If a site's rules cover all of its requests, its unused default would read as a missing budget.
  const isShown = (row: Stale["budgets"][number]) => row.is_active || row.requests > 0 || !rows.some((each) => each.site === row.site && each.is_active);
  return (
    <Table
      caption="Staleness budgets" note="Actual or projected stale responses" empty="No data yet"
      columns={["Site", "Budget", "Cacheable requests", "Served stale", "Outdated", "Outdated page views"]} textColumns={[1]} wideColumns={[2, 4, 5]} isProse
      rows={rows.filter(isShown).map((row) => ({
        key: `${row.site} ${row.rule}`,
        cells: [
          row.rule ? `${row.site}, stale[${row.rule}]` : row.site,
          row.is_active ? `1 in ${count(row.one_in)}` : `not set; projected for 1 in ${count(row.one_in)}`,
          count(row.requests), percent(ratio(row.served_stale, row.requests)), count(row.outdated),
          row.outdated_page_views ? `1 in ${count(Math.round(row.page_views / row.outdated_page_views))}` : "none",
        ],
      }))}
    />
  );
}
