// What was fetched before anybody asked: whether it paid, what it may still cost, and what it is judged by.

import type { CSSProperties } from "react";
import type { Expert, Outcomes, Prediction } from "../logic/documents.ts";
import { bytes, count, percent } from "../logic/format.ts";
import { makeHref } from "../logic/route.ts";
import { ratio } from "../logic/series.ts";
import { Command } from "../parts/command.tsx";
import { Graph } from "../parts/graph.tsx";
import { Next } from "../parts/next.tsx";
import { useTop } from "../parts/site_choice.tsx";
import { Share, Table } from "../parts/table.tsx";
import { tellWho } from "./learning.tsx";
import { Tile } from "./objects.tsx";
import type { PageProps } from "./index.ts";

const PURSES: [string, string][] = [
  ["extra_requests", "extra requests to origins"],
  ["origin_growth", "growth of what origins get"],
  ["wasted_bytes", "bytes fetched for nobody"],
];
/** The steps of neuro/predict/lifetimes.py; its first row is of objects that nobody asked for. */
const HITS = ["1", "2", "3–5", "6–9", "10–14", "15–24", "25 or more"];
const BEFORE = ["none", "1–2", "3–6", "7 or more"];

export function Predictions({ live, query, site }: PageProps) {
  const prediction = live.prediction!;
  const kinds: [string, Outcomes][] = [];
  if (prediction.refresh) kinds.push(["renewed in time", prediction.refresh]);
  if (prediction.next) kinds.push(["likely next", prediction.next]);
  const sum = (name: keyof Outcomes) => kinds.reduce((all, [, kind]) => all + kind[name], 0);
  const settled = sum("used") + sum("wasted");
  return (
    <>
      <div className="heading">
        <h1>Prediction</h1>
        <Command text="neurocache ctl predict status" />
      </div>
      <dl className="tiles">
        <Tile name="Visitors who did not wait" value={count(sum("saved"))} note="for an origin, since the start" />
        <Tile name="Fetched ahead" value={count(sum("fetched"))} note={`${count(sum("confirmed"))} confirmed without a body`} />
        <Tile name="Of use" value={percent(ratio(sum("used"), settled))} note={`${count(sum("used"))} of ${count(settled)} that are over`} />
        <Tile name="Fetched for nobody" value={bytes(sum("wasted_bytes"))} note={`${count(sum("wasted"))} of ${count(sum("fetched"))} fetched`} />
      </dl>
      {live.policy && (
        <p className="notice">
          Who decides how much is fetched ahead: <b>{tellWho(live.policy.active)}</b>.{" "}
          <a href={makeHref("learning")}>Why, and how to switch it off</a>
        </p>
      )}
      <div className="columns">
        <Budgets prediction={prediction} />
        <section className="card">
          <Table
            caption="What became of them"
            columns={["Objects", "Fetched", "Used", "Wasted", "Late", "Failed"]} empty=""
            rows={kinds.map(([name, kind]) => ({
              key: name,
              cells: [name, ...(["fetched", "used", "wasted", "late", "failed"] as const).map((each) => count(kind[each]))],
            }))}
          />
        </section>
      </div>
      {prediction.next && <Walk query={query} site={site} />}
      {prediction.next?.experts && <Experts experts={prediction.next.experts} asked={prediction.next.evaluated ?? 0} />}
      {prediction.refresh && <Chances rows={prediction.refresh.probabilities.slice(1)} />}
      <p className="muted">
        To switch it off: <a href={makeHref("learning")}>on the page Learning</a>, for good with{" "}
        <code>--no-prediction</code>, for one site with <code>prediction = false</code>.
      </p>
    </>
  );
}

function Budgets({ prediction: { budgets: purses = {}, threshold: price = 0 } }: { prediction: Prediction }) {
  return (
    <section className="card">
      <Table
        caption="Budgets: what is left" columns={["For", "Left"]} empty=""
        rows={PURSES.filter(([name]) => name in purses).map(([name, text]) => {
          const left = Math.max(0, purses[name]!);
          return { key: name, cells: [text, <Share ratio={left} text={percent(left)} />] };
        })}
      />
      <p className="muted footnote">
        They set one price for all: {price.toPrecision(2)} now. At 0.05 nearly everything is bought, at 10 hardly anything.
      </p>
    </section>
  );
}

/** What the node has learned: a site that changes its ways changes this table within minutes. */
function Chances({ rows }: { rows: number[][] }) {
  return (
    <section className="card">
      <div className="scroll heat" tabIndex={0} role="region" aria-label="Learned chances">
        <table>
          <caption>
            Learned by this node: will it be asked for again?
            <div className="muted">By requests in the lifetime that ends (down) and in the one before (across)</div>
          </caption>
          <thead>
            <tr>
              <th scope="col">Requests</th>
              {BEFORE.map((name) => <th key={name} scope="col">{name}</th>)}
            </tr>
          </thead>
          <tbody>
            {rows.map((cells, row) => (
              <tr key={HITS[row]}>
                <th scope="row">{HITS[row]}</th>
                {cells.map((chance, column) => (
                  <td key={BEFORE[column]} style={{ "--share": chance } as CSSProperties}>{percent(chance)}</td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}

/** From page to page as visitors go; begins at the one that is asked for most. */
function Walk({ query, site }: Pick<PageProps, "query" | "site">) {
  const { data } = useTop(site, 10_000);
  const url = query.get("from") ?? data?.urls.find(({ name }) => name.startsWith("http"))?.name;
  if (!url) {
    return <p className="notice">Where visitors go next is shown here once somebody asks for a page</p>;
  }
  const makeLink = (next: string) => makeHref("prediction", { from: next });
  return (
    <>
      <Graph url={url} makeLink={makeLink} />
      <Next url={url} makeLink={makeLink} isFirst />
    </>
  );
}

function Experts({ experts, asked }: { experts: Expert[]; asked: number }) {
  return (
    <section className="card">
      <Table
        caption={`Who foresaw the next request, of ${count(asked)}`}
        columns={["Expert", "First guess", "Among 5", "Among 10"]} empty="Nobody has been asked yet"
        rows={experts.map(({ name, top1, top5, top10 }) => ({
          key: name, cells: [name.replaceAll("_", " "), percent(top1), percent(top5), percent(top10)],
        }))}
      />
    </section>
  );
}
