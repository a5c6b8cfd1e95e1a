// Traffic totals and charts for all sites or the selected site, for up to one year.

import { useMemo } from "react";
import type { Traffic, Analytics } from "../logic/api_types.ts";
import { bytes, count, latency, percent } from "../logic/format.ts";
import { setQuery } from "../logic/hash_router.ts";
import { ratio } from "../logic/time_series.ts";
import { siteFlag } from "../logic/shell_quote.ts";
import { Chart } from "./chart.tsx";
import { Command } from "./cli_command.tsx";
import { usePoll } from "./use_poll.ts";

const PERIODS: Record<string, string> = { hour: "per minute", day: "per hour", month: "per day", year: "per month" };
/**
 * Number of response time buckets up to 64 ms. Their upper bounds are 1, 4, 16, 64 ms and so on.
 */
const FAST_BUCKETS = 4;

/** Poll the analytics of one node, or of all nodes if `node` is "0". */
export function useAnalytics(query: URLSearchParams, node: string) {
  const span = Object.hasOwn(PERIODS, query.get("span") ?? "") ? query.get("span")! : "hour";
  const site = query.get("site") ?? "";
  return { span, site, ...usePoll<Analytics>(`analytics?${new URLSearchParams({ span, site, node })}`, 10_000) };
}

export function TrafficSummary({ span, site, data, errorText }: ReturnType<typeof useAnalytics>) {
  return (
    <>
      {errorText && <p className="notice error" role="alert">{errorText}</p>}
      <section aria-label="Summary">
        <div className="ranges" role="group" aria-label="Time range">
          <span className="muted">Last</span>
          {Object.keys(PERIODS).map((name) => (
            <button key={name} type="button" aria-pressed={name === span} onClick={() => setQuery({ span: name })}>
              {name}
            </button>
          ))}
          <Command text={`neurocache ctl top --all --span ${span}${siteFlag(site)}`} />
        </div>
        {data && <Tiles total={data.total} />}
      </section>
      {data && <Charts data={data} />}
    </>
  );
}

function Tiles({ total }: { total: Traffic }) {
  const sum = (values: number[]) => values.reduce((all, value) => all + value, 0);
  const fastShare = ratio(sum(total.durations.slice(0, FAST_BUCKETS)), sum(total.durations));
  const tiles: [string, string, string][] = [
    ["Requests", count(total.requests), `2xx: ${count(total.status_2xx)}, 3xx: ${count(total.status_3xx)}`],
    ["Hit ratio", percent(ratio(total.hits, total.lookups)), `${count(total.hits)} hits`],
    ["Bytes sent", bytes(total.bytes), "response bodies"],
    ["Served within 64 ms", percent(fastShare), `mean ${latency(total.mean_s ?? 0)}`],
    ["Client errors", percent(ratio(total.status_4xx, total.requests)), `4xx responses: ${count(total.status_4xx)}`],
    ["Server errors", percent(ratio(total.status_5xx, total.requests)), `5xx responses: ${count(total.status_5xx)}`],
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
          {...shared} title={`Bytes sent ${PERIODS[span]}`} format={bytes}
          series={[{ label: "response bodies", color: "blue", values: points.map((each) => each.bytes), isFilled: true }]}
        />
        <Chart
          {...shared} title="Response time" format={latency}
          series={[{ label: "mean", color: "blue", values: points.map((each) => each.mean_s) }]}
        />
      </div>
    );
  }, [data]);
}
