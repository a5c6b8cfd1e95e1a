// The misses that prediction and the staleness budget have avoided, and their cost in origin requests.

import type { SavingsTotal } from "../logic/api_types.ts";
import { count, percent } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { offloadRatio, ratio } from "../logic/time_series.ts";
import { RatioBar, Table } from "./table.tsx";

export function SavingsTables({ savings }: { savings: SavingsTotal }) {
  const { requests, origin_requests, stale_avoided, stale_projected } = savings;
  // A background request that avoids a wait replaces the client's own request, and is not extra.
  const describe = (name: string, avoided: number, sent: number) => ({ name, avoided, extra: Math.max(0, sent - avoided) });
  const rows = [
    describe("Prefetch", savings.prefetch_avoided, savings.prefetches),
    describe("Refresh-ahead", Math.max(0, savings.refresh_avoided - savings.hits_lost), savings.refreshes),
    describe(`Staleness budget${stale_avoided ? ` (${count(savings.stale_outdated)} outdated)` : ""}`, stale_avoided, 0),
  ];
  const sum = (field: "avoided" | "extra") => rows.reduce((total, row) => total + row[field], 0);
  const total = { name: "Total", avoided: sum("avoided"), extra: sum("extra") };
  const load: [string, string][] = [
    ["Requests", count(requests)],
    ["Origin requests", count(origin_requests)],
    ["Of these, extra", percent(ratio(Math.min(total.extra, origin_requests), origin_requests))],
    ["Origin offload", percent(offloadRatio(requests, origin_requests))],
  ];
  return (
    <div className="columns">
      <Table
        caption="Misses avoided" columns={["Mechanism", "Misses avoided", "Extra origin requests"]} isProse empty=""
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
