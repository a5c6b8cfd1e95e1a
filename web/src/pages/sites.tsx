// The whole CDN: what all nodes have answered for all sites, or one for one, up to a year back.

import { useMemo } from "react";
import type { Counted, Numbers } from "../logic/documents.ts";
import { bytes, count, latency, percent } from "../logic/format.ts";
import { makeHref, setQuery } from "../logic/route.ts";
import { ratio } from "../logic/series.ts";
import { quote } from "../logic/words.ts";
import { Chart } from "../parts/chart.tsx";
import { Command } from "../parts/command.tsx";
import { chooseSite } from "../parts/site_choice.tsx";
import { Share, Table } from "../parts/table.tsx";
import { usePoll } from "../parts/use_poll.ts";
import type { PageProps } from "./index.ts";
import { Health } from "./overview.tsx";

const PERIODS: Record<string, string> = { hour: "a minute", day: "an hour", month: "a day", year: "a month" };
const COLUMNS = ["Requests", "Hits", "Sent", "4xx", "5xx", "Mean time"];
/** Durations are counted below 1, 4, 16, 64 ms, and so on. */
const QUICK_BUCKETS = 4;

export function Sites({ live, query }: PageProps) {
  const span = Object.hasOwn(PERIODS, query.get("span") ?? "") ? query.get("span")! : "hour";
  const [site, node] = [query.get("site") ?? "", query.get("node") ?? ""];
  const { data, fault } = usePoll<Numbers>(`numbers?${new URLSearchParams({ span, site, node: node || "0" })}`, 10_000);
  const here = (changes: Record<string, string>) => makeHref("sites", { ...Object.fromEntries(query), ...changes });
  return (
    <>
      <Health rows={live.attention} />
      <div className="heading">
        <h1>{site || "All sites"} on {node ? `node ${node}` : "all nodes"}</h1>
        {(site || node) && <a href={here({ site: "", host: "", node: "" })}>The whole CDN</a>}
      </div>
      {fault && <p className="notice error" role="alert">{fault}</p>}
      <section aria-label="Figures">
        <div className="ranges" role="group" aria-label="Range">
          <span className="muted">Last</span>
          {Object.keys(PERIODS).map((name) => (
            <button key={name} type="button" aria-pressed={name === span} onClick={() => setQuery({ span: name })}>
              {name}
            </button>
          ))}
          <Command text={`neurocache ctl top --all --span ${span}${site && ` --site ${quote(site)}`}`} />
        </div>
        {data && <Tiles total={data.total} />}
      </section>
      {data && <Charts data={data} />}
      {data && (
        <div className="stack">
          <Counts
            caption={node ? `Sites on node ${node}` : "Sites"} first="Site"
            rows={data.sites.map((row) => [row.name || "others", row.name && here(chooseSite(row)), row])}
          />
          <Counts
            caption={site ? `Nodes for ${site}` : "Nodes"} first="Node"
            rows={data.nodes.map((row) => [`node ${row.node}`, here({ node: String(row.node) }), row])}
          />
        </div>
      )}
    </>
  );
}

function Tiles({ total }: { total: Counted }) {
  const sum = (values: number[]) => values.reduce((all, value) => all + value, 0);
  const quick = ratio(sum(total.durations.slice(0, QUICK_BUCKETS)), sum(total.durations));
  const tiles: [string, string, string][] = [
    ["Requests", count(total.requests), `${count(total.status_2xx)} answers 2xx, ${count(total.status_3xx)} 3xx`],
    ["Hit ratio", percent(ratio(total.hits, total.lookups)), `${count(total.hits)} hits`],
    ["Sent", bytes(total.bytes), "in bodies"],
    ["Answered within 64 ms", percent(quick), `mean ${latency(total.mean_s ?? 0)}`],
    ["Client errors", percent(ratio(total.status_4xx, total.requests)), `${count(total.status_4xx)} answers 4xx`],
    ["Server errors", percent(ratio(total.status_5xx, total.requests)), `${count(total.status_5xx)} answers 5xx`],
  ];
  return (
    <dl className="tiles">
      {tiles.map(([name, value, note]) => (
        <div key={name}><dt>{name}</dt><dd>{value}</dd><dd className="note">{note}</dd></div>
      ))}
    </dl>
  );
}

function Charts({ data }: { data: Numbers }) {
  return useMemo(() => {
    const { points, span } = data;
    const shared = { times: points.map(({ time }) => time), isByDay: span === "month" || span === "year" };
    return (
      <div className="charts">
        <Chart
          {...shared} title={`Requests ${PERIODS[span]}`} format={count}
          series={[
            { label: "all", color: "blue", values: points.map((each) => each.requests), isFilled: true },
            { label: "hits", color: "muted", values: points.map((each) => each.hits) },
            { label: "5xx", color: "orange", values: points.map((each) => each.status_5xx) },
          ]}
        />
        <Chart
          {...shared} title={`Sent ${PERIODS[span]}`} format={bytes}
          series={[{ label: "bodies", color: "blue", values: points.map((each) => each.bytes), isFilled: true }]}
        />
        <Chart
          {...shared} title="Time to answer" format={latency}
          series={[{ label: "mean", color: "blue", values: points.map((each) => each.mean_s) }]}
        />
      </div>
    );
  }, [data]);
}

function Counts({ caption, first, rows }: { caption: string; first: string; rows: [string, string, Counted][] }) {
  const most = Math.max(1, ...rows.map(([, , row]) => row.requests));
  return (
    <section className="card">
      <Table
        caption={caption} columns={[first, ...COLUMNS]} empty="None"
        rows={rows.map(([name, href, row]) => ({
          key: name + href,
          cells: [
            href ? <a href={href}>{name}</a> : name,
            <Share ratio={row.requests / most} text={count(row.requests)} />,
            percent(ratio(row.hits, row.lookups)), bytes(row.bytes),
            count(row.status_4xx), count(row.status_5xx), latency(row.mean_s ?? 0),
          ],
        }))}
      />
    </section>
  );
}
