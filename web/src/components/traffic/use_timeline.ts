// Polls the values of the traffic charts, and the events that they mark.

import { useEffect, useMemo, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { Analytics, History, PageViewReport, Revisions } from "../../logic/api_types.ts";
import { type CollectedHistory, HISTORY_S, mergeHistory, NODE_DELAY_S_MAX, sumHistory } from "../../logic/history.ts";
import { listElections, listRevisions, listSiteChanges, type Mark } from "../../logic/marks.ts";
import type { Range, Scope } from "../../logic/scope.ts";
import { listEndedPeriods, ratio } from "../../logic/time_series.ts";
import type { Series } from "../chart.tsx";
import { usePoll } from "../use_poll.ts";

const POLL_INTERVAL_MS = 5_000;
const MARKS_INTERVAL_MS = 15_000;
/** The ranges that the nodes' histories cover. */
const FINE_RANGES_S: Partial<Record<Range, number>> = { "5m": 300, hour: HISTORY_S };

export type Counter = "requests" | "hits" | "bytes" | "status_5xx" | "origin_requests" | "background_requests" | "origin_bytes";

/** The values of the charts, from either the nodes' histories or the analytics. */
interface Values {
  periods: Record<Counter | "time" | "seconds", number>[];
  latencies: Series[];
  clientErrors: Series[];
  /** Whether the periods are a few seconds long. */
  isFine: boolean;
}

export interface Timeline extends Values {
  isByDay: boolean;
  marks: Mark[];
}

/** The histories do not distinguish sites, so the charts of one site have a point per minute. */
export function useTimeline(data: Analytics, { site, node, range }: Scope): Timeline {
  const history = useHistory();
  const views = usePoll<PageViewReport>(`page-views?${new URLSearchParams({ site })}`, MARKS_INTERVAL_MS).data;
  const revisions = usePoll<Revisions>("config/history", MARKS_INTERVAL_MS).data;
  const lengthS = site ? undefined : FINE_RANGES_S[range];
  const values = useMemo(() => (lengthS ? readHistory(history, node, lengthS) : readAnalytics(data)), [history, data, node, lengthS]);
  const marks = [...listElections(history?.nodes ?? []), ...listSiteChanges(views?.sites ?? []), ...listRevisions(revisions?.revisions ?? [])];
  return { ...values, marks, isByDay: range === "month" || range === "year" };
}

/** Outlives a page, so that it keeps the points of a node that has gone down. */
let collected: CollectedHistory | null = null;

/** Request the whole history once, and then only the new points. */
function useHistory(): CollectedHistory | null {
  const [history, setHistory] = useState(collected);
  useEffect(() => {
    let isMounted = true;
    let timer = 0;
    let sinceS = 0;
    let respondingNodes: number[] = [];
    const load = async () => {
      const update = await callApi<History>(`history?since=${sinceS}`).catch(() => null);
      if (!isMounted) return;
      if (update) {
        collected = mergeHistory(collected, update);
        setHistory(collected);
        const isNodeBack = sinceS > 0 && update.nodes.some(({ node }) => !respondingNodes.includes(node));
        sinceS = isNodeBack ? 0 : update.now - 2 * NODE_DELAY_S_MAX;
        respondingNodes = update.nodes.map(({ node }) => node);
      }
      timer = window.setTimeout(load, POLL_INTERVAL_MS);
    };
    void load();
    return () => {
      isMounted = false;
      clearTimeout(timer);
    };
  }, []);
  return history;
}

function readHistory(history: CollectedHistory | null, node: number, lengthS: number): Values {
  const periods = history ? sumHistory(history, node, lengthS) : [];
  return {
    periods: periods.map((each) => ({ ...each, bytes: each.sent_bytes, status_5xx: each.errors })),
    latencies: [
      { label: "p50", color: "accent", values: periods.map(({ p50_s }) => p50_s || null) },
      { label: "p99", color: "orange", values: periods.map(({ p99_s }) => p99_s || null) },
    ],
    clientErrors: [],
    isFine: true,
  };
}

function readAnalytics(data: Analytics): Values {
  const periods = listEndedPeriods(data);
  return {
    periods,
    latencies: [{ label: "mean", color: "accent", values: periods.map(({ mean_s }) => mean_s) }],
    clientErrors: [{ label: "4xx", color: "orange", values: periods.map((each) => ratio(each.status_4xx, each.requests)) }],
    isFine: false,
  };
}
