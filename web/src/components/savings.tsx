// The misses that prediction and the staleness budget have avoided, and their cost in origin requests.

import type { SavingsTotal } from "../logic/api_types.ts";
import { bytes, count, latency, percent } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { summarizeSavings } from "../logic/learning_report.ts";
import { offloadRatio, ratio } from "../logic/time_series.ts";
import { makeOutdatedTile, usePageViews } from "./sites/page_views.tsx";
import { RatioBar, Table } from "./table.tsx";
import { Tiles } from "./tiles.tsx";

/** The waiting time saved, followed by its costs. */
export function SavingsTiles({ savings, node }: { savings: SavingsTotal; node: number }) {
  const pageViews = usePageViews(node).data;
  const { avoided, extra } = summarizeSavings(savings).total;
  const extraBytes = Math.max(0, savings.background_bytes - savings.background_used_bytes);
  const meanWaitS = (ratio(savings.origin_wait_ms, savings.origin_responses) ?? 0) / 1_000;
  const formatTime = (seconds: number) => (seconds >= 60 && seconds < 3_600 ? `${(seconds / 60).toFixed(1)} min` : seconds > 0 ? latency(seconds) : "0 s");
  const formatShare = (part: number, all: number, noun: string) => (all ? `${percent(Math.min(1, part / all))} of ${noun}` : `no ${noun} yet`);
  return (
    <div className="savings">
      <Tiles
        tiles={[
          ["Waiting time saved, estimated", formatTime(avoided * meanWaitS), avoided ? `${count(avoided)} misses avoided, at about ${latency(meanWaitS)} each` : "no misses avoided yet"],
          ["Extra origin requests", count(extra), formatShare(extra, savings.origin_requests, "origin requests")],
          ["Extra origin bytes", bytes(extraBytes), formatShare(extraBytes, savings.origin_bytes, "origin bytes")],
          makeOutdatedTile(pageViews?.sites ?? []),
          ["CPU time of learning", formatTime(savings.learning_cpu_ms / 1_000), "without training jobs"],
        ]}
      />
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
