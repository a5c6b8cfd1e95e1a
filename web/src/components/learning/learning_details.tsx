// Sections of the Learning page: the state of the predictors, and the knobs.

import { type CSSProperties, useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { Knob, Policy, Prediction, RequestSummary, Stale, Successors } from "../../logic/api_types.ts";
import { age, bytes, clock, count, percent, tick } from "../../logic/format.ts";
import { makeHref } from "../../logic/hash_router.ts";
import { ratio } from "../../logic/time_series.ts";
import { Graph } from "./next_requests_graph.tsx";
import { NextRequests } from "../predicted_urls.tsx";
import { Prose } from "../prose.tsx";
import { useTop } from "../scope_selector.tsx";
import { Name, RatioBar, Table } from "../table.tsx";
import { Tiles } from "../tiles.tsx";
import { usePoll } from "../use_poll.ts";

const KNOB_CHANGES_SHOWN = 20;
const GOAL_NOTES = { hits: "maximize cache hits", bytes: "minimize bytes from origins", latency: "minimize client waiting time" };
const BUDGET_LABELS: [string, string][] = [
  ["extra_requests", "Extra origin requests"], ["origin_growth", "Growth of origin traffic"], ["wasted_bytes", "Wasted bytes"],
];
/** Request count buckets, as in neuro/learning/actions/refresh_ahead.py. */
const CURRENT_BUCKETS = ["0", "1", "2", "3–5", "6–9", "10–14", "15–24", "25 or more"];
const PREVIOUS_BUCKETS = ["0", "1", "2", "3–4", "5–7", "8–11", "12+"];

export function ModelAccuracy({ next }: { next: NonNullable<Prediction["next"]> }) {
  const makeRow = (name: string, recall: number | null) => ({ key: name, cells: [name, <RatioBar ratio={recall ?? 0} text={percent(recall)} />] });
  return (
    <Table
      caption="Model accuracy" note={`How many of ${count(next.clicks)} clicks went to one of the 4 likeliest pages`}
      columns={["Predictor", "Correct"]} empty="Accuracy appears when visitors have followed links"
      rows={next.clicks ? [
        ...(next.model.name ? [makeRow(`GPT-2, ${next.model.name === "pretrained" ? "pretrained" : "fine-tuned"}`, next.recall)] : []),
        makeRow(`Hand rule, on the counts of ${count(next.urls)} URLs`, next.rule_recall),
      ] : []}
    />
  );
}

export function PredictionDetails({ prediction: { refresh, budgets = {}, threshold = 0 } }: { prediction: Prediction }) {
  return (
    <>
      <Table
        caption="Prefetch budgets" columns={["Budget", "Remaining"]} empty=""
        rows={BUDGET_LABELS.filter(([name]) => name in budgets).map(([name, text]) => {
          const left = Math.max(0, budgets[name]!);
          return { key: name, cells: [text, <RatioBar ratio={left} text={percent(left)} />] };
        })}
        footer={`Admission threshold: ${threshold.toPrecision(2)}. It rises as the budgets run out. At 0.05 almost every candidate is prefetched, at 10 almost none.`}
      />
      {refresh && <ReuseProbabilities rows={refresh.probabilities} />}
    </>
  );
}

/** The predicted next requests after `from`, or else after a popular URL or a front page. */
export function NavigationGraph({ from }: { from: string | null }) {
  const { data } = useTop(null, 15_000);
  const past = usePoll<RequestSummary>("requests?kind=all&span=day", 600_000).data;
  const [start, setStart] = useState("");
  useEffect(() => {
    const urls = [...data?.urls.map(({ name }) => name) ?? [], ...past?.urls.map(({ value }) => value) ?? []];
    if (!start && !from) void findStart(urls).then((found) => setStart((old) => old || found));
  }, [data, past, from]);
  const url = from ?? start;
  if (!url) return <p className="notice">The navigation graph appears here when several visitors have followed links.</p>;
  const makeLink = (next: string) => makeHref("learning", { from: next });
  return (
    <>
      <Graph url={url} makeLink={makeLink} />
      <div className="graph-table"><NextRequests url={url} makeLink={makeLink} showWhenEmpty /></div>
    </>
  );
}

/** Return the first URL that has successors, or an empty string. Most popular URLs are not pages. */
async function findStart(urls: string[]): Promise<string> {
  const frontPages = urls.flatMap((url) => /^https?:\/\/[^/]+\//.exec(url) ?? []);
  for (const url of new Set([...frontPages, ...urls.filter((each) => each.startsWith("http"))])) {
    const found = await callApi<Successors>("prediction/next", { url }).catch(() => null);
    if (found?.successors.length) return url;
  }
  return "";
}

function ReuseProbabilities({ rows }: { rows: number[][] }) {
  return (
    <section className="card">
      <div className="scroll heat" tabIndex={0} role="region" aria-label="Probability of another request">
        <table>
          <caption>
            Learned probability that an object is requested again
            <div className="muted">Rows: requests in the current TTL period. Columns: how many of about 16 earlier periods had requests.</div>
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

export function PolicyDetails({ policy, now }: { policy: Policy; now: number }) {
  const units = new Map(policy.knobs.map(({ name, unit }) => [name, unit]));
  return (
    <>
      <Tiles
        tiles={[
          ["Goal", policy.goal, GOAL_NOTES[policy.goal]],
          ["Origin request cost", policy.origin_cost, `${policy.cost.now.toPrecision(2)} × the cost of one client miss`],
          ["Guardrail trips", count(policy.guardrail?.trips ?? 0), "times that prefetching was suspended"],
        ]}
      />
      {policy.stale && <StalenessBudgets rows={policy.stale.budgets} />}
      <Knobs knobs={policy.knobs} now={now} />
      <Table
        caption="Knob changes" note="Newest first" empty="No changes yet"
        columns={["Knob", "Time", "From", "To", "Set by", "Reason"]} textColumns={[4, 5]} wideColumns={[1, 2, 4]} isProse
        rows={policy.decisions.slice(0, KNOB_CHANGES_SHOWN).map((row, index) => ({
          key: `${row.at}-${row.knob}-${index}`,
          cells: [
            <Name text={row.knob} />, clock(Date.parse(row.at) / 1_000),
            formatKnobValue(row.from, units.get(row.knob) ?? ""), formatKnobValue(row.to, units.get(row.knob) ?? ""), row.by, row.reason,
          ],
        }))}
      />
    </>
  );
}

function StalenessBudgets({ rows }: { rows: Stale["budgets"] }) {
  return (
    <Table
      caption="Staleness budgets" note="Actual or projected stale responses" empty="No data yet"
      columns={["Site", "Budget", "Requests", "Served stale", "Outdated"]} textColumns={[1]} wideColumns={[2, 4]} isProse
      rows={rows.map((row) => ({
        key: `${row.site} ${row.rule}`,
        cells: [
          row.rule ? `${row.site}, stale[${row.rule}]` : row.site,
          row.is_active ? `1 in ${count(row.one_in)}` : `not set; projected for 1 in ${count(row.one_in)}`,
          count(row.requests), percent(ratio(row.served_stale, row.requests)), count(row.outdated),
        ],
      }))}
    />
  );
}

function Knobs({ knobs, now }: { knobs: Knob[]; now: number }) {
  return (
    <Table
      caption="Knobs" note="Parameters that the node adjusts" empty="None"
      columns={["Knob", "Value", "Set by", "Unchanged for", "Reason"]} textColumns={[2, 4]} wideColumns={[2, 3]} isProse
      rows={knobs.map((knob) => ({
        key: knob.name,
        cells: [
          <><Name text={knob.name} /><span className="muted block"><Prose text={knob.text} /></span></>,
          <b>{formatKnobValue(knob.value, knob.unit)}</b>,
          knob.set_by, age(now - Date.parse(knob.since) / 1_000), knob.reason,
        ],
      }))}
    />
  );
}

function formatKnobValue(value: number | null, unit: string): string {
  if (value === null) return "off";
  if (unit.startsWith("B/")) return `${tick(bytes(value))}${unit.slice(1)}`;
  const text = Number.isInteger(value) ? count(value) : String(Number(value.toPrecision(3)));
  if (unit === "x") return `${text}\u00a0×`;
  return unit === "" ? text : `${text}\u00a0${unit}`;
}
