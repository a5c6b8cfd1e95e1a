// What was answered for all sites or the chosen one, up to a year back: figures and charts.

import { useMemo } from "react";
import type { Traffic, Analytics } from "../logic/documents.ts";
import { bytes, count, latency, percent } from "../logic/format.ts";
import { setQuery } from "../logic/route.ts";
import { ratio } from "../logic/series.ts";
import { nameSite } from "../logic/words.ts";
import { Chart } from "./chart.tsx";
import { Command } from "./command.tsx";
import { usePoll } from "./use_poll.ts";

const PERIODS: Record<string, string> = { hour: "a minute", day: "an hour", month: "a day", year: "a month" };
/** Durations are counted below 1, 4, 16, 64 ms, and so on. */
const QUICK_BUCKETS = 4;

/** Of one node; "0": of all. */
export function useSums(query: URLSearchParams, node: string) {
  const span = Object.hasOwn(PERIODS, query.get("span") ?? "") ? query.get("span")! : "hour";
  const site = query.get("site") ?? "";
  return { span, site, ...usePoll<Analytics>(`analytics?${new URLSearchParams({ span, site, node })}`, 10_000) };
}

export function Sums({ span, site, data, fault }: ReturnType<typeof useSums>) {
  return (
    <>
      {fault && <p className="notice error" role="alert">{fault}</p>}
      <section aria-label="Figures">
        <div className="ranges" role="group" aria-label="Range">
          <span className="muted">Last</span>
          {Object.keys(PERIODS).map((name) => (
            <button key={name} type="button" aria-pressed={name === span} onClick={() => setQuery({ span: name })}>
              {name}
            </button>
          ))}
          <Command text={`neurocache ctl top --all --span ${span}${nameSite(site)}`} />
        </div>
        {data && <Tiles total={data.total} />}
      </section>
      {data && <Charts data={data} />}
    </>
  );
}

function Tiles({ total }: { total: Traffic }) {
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

function Charts({ data }: { data: Analytics }) {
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
