// The misses that prediction and the staleness budget have avoided, and their cost in origin requests.

import type { Analytics, SavingsTotal } from "../logic/api_types.ts";
import { bytes, count, latency, NONE, percent, plural } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { compareWaiting, summarizeSavings, sumOf } from "../logic/learning_report.ts";
import { offloadRatio, ratio } from "../logic/time_series.ts";
import { makeViewTiles, usePageViews } from "./sites/page_views.tsx";
import { RatioBar, Table } from "./table.tsx";
import { Tiles } from "./tiles.tsx";

/** The waiting time with and without learning, what people have experienced, and the costs. */
export function SavingsTiles({ data, node }: { data: Analytics; node: number }) {
  const { savings } = data;
  const sites = usePageViews(node).data?.sites ?? [];
  const checks = sites.flatMap((site) => site.checks ?? []);
  const { avoided, extra } = summarizeSavings(savings).total;
  const { measuredS, missS, withoutLearningS } = compareWaiting(data);
  const extraBytes = Math.max(0, savings.background_bytes - savings.background_used_bytes);
  const formatTime = (seconds: number) => (seconds >= 3_600 ? `${(seconds / 3_600).toFixed(1)} h` : seconds >= 60 ? `${(seconds / 60).toFixed(1)} min` : seconds > 0 ? latency(seconds) : "0 s");
  return (
    <div className="savings">
      <Tiles
        tiles={[
          ["Waiting time with learning", formatTime(measuredS), "measured, all visits together"],
          ["Without learning", formatTime(withoutLearningS), "estimated, for the same visits"],
          ...makeViewTiles(sites),
          checks.length > 0
            ? ["Background checks", count(sumOf(checks, (each) => each.checks)), `${plural(sumOf(checks, (each) => each.change_count), "change")} found since the start`]
            : ["Background checks", NONE, "off on all sites"],
        ]}
      />
      <p className="muted">
        The waiting time is the sum of all response times. The estimate adds the misses that learning has avoided ({count(avoided)}),
        each at the origins' mean time to first byte ({formatTime(missS)}).
        Learning has cost {plural(extra, "extra origin request")} of {count(savings.origin_requests)},{" "}
        {bytes(extraBytes)} of unused prefetches, and {formatTime(savings.learning_cpu_ms / 1_000)} of CPU time without training jobs.
      </p>
    </div>
  );
}

export function SavingsTables({ savings }: { savings: SavingsTotal }) {
  const { requests, origin_requests, stale_outdated, stale_projected } = savings;
  const { rows, total } = summarizeSavings(savings);
  const load: [string, string][] = [
    ["Requests", count(requests)],
    ["Origin requests", count(origin_requests)],
    ["Of these, extra", percent(ratio(Math.min(total.extra, origin_requests), origin_requests))],
    ["Origin offload", percent(offloadRatio(requests, origin_requests))],
  ];
  return (
    <div className="columns">
      <Table
        caption="Misses avoided" note={stale_outdated > 0 && `Served stale although changed: ${count(stale_outdated)}`}
        columns={["Mechanism", "Misses avoided", "Extra origin requests"]} isProse empty=""
        rows={[...rows, total].map(({ name, avoided, extra }) => ({
          key: name,
          cells: [name === total.name ? <b>{name}</b> : name, <RatioBar ratio={ratio(avoided, total.avoided) ?? 0} text={count(avoided)} />, count(extra)],
        }))}
        footer={stale_projected > 0 && (
          <span>A <a href={makeHref("learning", {})}>staleness budget</a> would have avoided {count(stale_projected)} more.</span>
        )}
      />
      <Table caption="Origin load" columns={["Measure", "Value"]} isProse empty="" rows={load.map((cells) => ({ key: cells[0], cells }))} />
    </div>
  );
}
