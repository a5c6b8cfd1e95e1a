// The Prediction page: prefetch results, remaining budgets, predicted next requests and predictor
// accuracy.

import type { CSSProperties } from "react";
import type { Expert, Outcomes, Prediction } from "../logic/api_types.ts";
import { bytes, count, percent } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { ratio } from "../logic/time_series.ts";
import { Command } from "../components/cli_command.tsx";
import { Graph } from "../components/next_requests_graph.tsx";
import { NextRequests } from "../components/predicted_urls.tsx";
import { useTop } from "../components/site_selector.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { Tile } from "./objects.tsx";
import type { PageProps } from "./index.ts";

const BUDGET_LABELS: [string, string][] = [
  ["extra_requests", "extra origin requests"],
  ["origin_growth", "growth of origin traffic"],
  ["wasted_bytes", "wasted bytes"],
];
/**
 * Request count buckets, as in neuro/prefetch/predictors/refresh_ahead.py. Its first row (no requests) is not
 * shown.
 */
const CURRENT_BUCKETS = ["1", "2", "3–5", "6–9", "10–14", "15–24", "25 or more"];
const PREVIOUS_BUCKETS = ["none", "1–2", "3–6", "7 or more"];

export function Predictions({ live, query, site }: PageProps) {
  const prediction = live.prediction!;
  const kinds: [string, Outcomes][] = [];
  if (prediction.refresh) kinds.push(["refresh-ahead", prediction.refresh]);
  if (prediction.next) kinds.push(["next-page prefetch", prediction.next]);
  const sum = (name: keyof Outcomes) => kinds.reduce((all, [, kind]) => all + kind[name], 0);
  const settled = sum("used") + sum("wasted");
  return (
    <>
      <div className="heading">
        <h1>Prediction</h1>
        <Command text="neurocache ctl predict status" />
      </div>
      <dl className="tiles">
        <Tile name="Misses avoided" value={count(sum("saved"))} note="since node start" />
        <Tile name="Prefetched" value={count(sum("fetched"))} note={`${count(sum("confirmed"))} revalidated with a 304`} />
        <Tile name="Used" value={percent(ratio(sum("used"), settled))} note={`${count(sum("used"))} of ${count(settled)} with a known outcome`} />
        <Tile name="Wasted" value={bytes(sum("wasted_bytes"))} note={`${count(sum("wasted"))} of ${count(sum("fetched"))} prefetches`} />
      </dl>
      {live.policy && (
        <p className="notice">
          Active prefetch policy: <b>{live.policy.learning?.decisions.find(({ name }) => name === "prefetch")?.policy ?? "baseline"}</b>.{" "}
          <a href={makeHref("learning")}>View the policy or disable prefetching</a>
        </p>
      )}
      <div className="columns">
        <Budgets prediction={prediction} />
        <section className="card">
          <Table
            caption="Prefetch results"
            columns={["Type", "Fetched", "Used", "Wasted", "Late", "Failed"]} empty=""
            rows={kinds.map(([name, kind]) => ({
              key: name,
              cells: [name, ...(["fetched", "used", "wasted", "late", "failed"] as const).map((each) => count(kind[each]))],
            }))}
          />
        </section>
      </div>
      {prediction.next && <SuccessorBrowser query={query} site={site} />}
      {prediction.next?.experts && <PredictorAccuracy experts={prediction.next.experts} evaluated={prediction.next.evaluated ?? 0} />}
      {prediction.refresh && <ReuseProbabilities rows={prediction.refresh.probabilities.slice(1)} />}
      <p className="muted">
        Disable prefetching at run time on the <a href={makeHref("learning")}>Learning page</a>, permanently with{" "}
        <code>--no-prediction</code>, or for one site with <code>prediction = false</code>.
      </p>
    </>
  );
}

function Budgets({ prediction: { budgets = {}, threshold = 0 } }: { prediction: Prediction }) {
  return (
    <section className="card">
      <Table
        caption="Prefetch budgets" columns={["Budget", "Remaining"]} empty=""
        rows={BUDGET_LABELS.filter(([name]) => name in budgets).map(([name, text]) => {
          const left = Math.max(0, budgets[name]!);
          return { key: name, cells: [text, <RatioBar ratio={left} text={percent(left)} />] };
        })}
      />
      <p className="muted footnote">
        Admission threshold: {threshold.toPrecision(2)}. It rises as the budgets run out. At 0.05 almost every candidate is prefetched, at 10 almost none.
      </p>
    </section>
  );
}

/**
 * Learned probabilities that an object is requested again. They follow traffic changes within
 * minutes.
 */
function ReuseProbabilities({ rows }: { rows: number[][] }) {
  return (
    <section className="card">
      <div className="scroll heat" tabIndex={0} role="region" aria-label="Probability of another request">
        <table>
          <caption>
            Learned probability that an object is requested again
            <div className="muted">Rows: requests in the current TTL period. Columns: requests in the previous one.</div>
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

/**
 * The predicted next requests for a URL, starting at the most requested one. Each link selects that
 * URL.
 */
function SuccessorBrowser({ query, site }: Pick<PageProps, "query" | "site">) {
  const { data } = useTop(site, 10_000);
  const url = query.get("from") ?? data?.urls.find(({ name }) => name.startsWith("http"))?.name;
  if (!url) {
    return <p className="notice">Predicted next requests appear here after the first page request.</p>;
  }
  const makeLink = (next: string) => makeHref("prediction", { from: next });
  return (
    <>
      <Graph url={url} makeLink={makeLink} />
      <NextRequests url={url} makeLink={makeLink} showWhenEmpty />
    </>
  );
}

function PredictorAccuracy({ experts, evaluated }: { experts: Expert[]; evaluated: number }) {
  return (
    <section className="card">
      <Table
        caption={`Next-request accuracy over ${count(evaluated)} requests`}
        columns={["Predictor", "Top-1", "Top-5", "Top-10"]} empty="No predictions evaluated yet"
        rows={experts.map(({ name, top1, top5, top10 }) => ({
          key: name, cells: [name.replaceAll("_", " "), percent(top1), percent(top5), percent(top10)],
        }))}
      />
    </section>
  );
}
