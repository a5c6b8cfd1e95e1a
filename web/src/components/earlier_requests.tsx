// The most frequent requests of the last 30 days, for a page that has no newer ones to show.

import { useEffect, useState } from "react";
import type { HistoryCount, RequestSummary } from "../logic/api_types.ts";
import { estimate } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { RANGES, type Scope } from "../logic/scope.ts";
import { Table } from "./table.tsx";
import { usePoll } from "./use_poll.ts";

/** On a busy site, live requests arrive within this time, and the expensive query is never sent. */
const DELAY_MS = 1_200;
const ROWS = 5;

export function EarlierRequests({ scope }: { scope: Scope }) {
  const [isDue, setDue] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setDue(true), DELAY_MS);
    return () => clearTimeout(timer);
  }, []);
  return isDue && <Rankings scope={scope} />;
}

function Rankings({ scope: { site, node } }: { scope: Scope }) {
  const { data } = usePoll<RequestSummary>(`requests?${new URLSearchParams({ kind: "all", span: "month", site, node: String(node) })}`, 60_000);
  if (!data?.requests) return null;
  const list = (first: string, rows: HistoryCount[]) => (
    <Table
      caption={`Earlier ${first}s`} note={RANGES.month} columns={[first, "Requests"]} empty=""
      action={<a href={makeHref("history", { range: "month" })}>Show more</a>}
      rows={rows.slice(0, ROWS).map(({ value, ...row }) => ({ key: value, cells: [value || "none", estimate(row)] }))}
    />
  );
  return <div className="columns two">{list("URL", data.urls)}{list("User-Agent", data.agents)}</div>;
}
