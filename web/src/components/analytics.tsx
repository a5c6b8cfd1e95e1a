// Polls the totals of the selected sites, nodes and time range.

import type { Analytics } from "../logic/api_types.ts";
import type { Scope } from "../logic/scope.ts";
import { listEndedPeriods } from "../logic/time_series.ts";
import { ErrorNotice, Prose } from "./prose.tsx";
import { usePoll } from "./use_poll.ts";

/** The caller renders `notices`, which name the nodes that the totals lack. */
export function useAnalytics({ site, node, range, isOwnTraffic }: Scope) {
  const { data, errorText } = usePoll<Analytics>(`analytics?${new URLSearchParams({ span: range, site, node: String(node) })}`, 5_000);
  const notices = (
    <>
      <ErrorNotice text={errorText} />
      {!data && !errorText && <p className="muted">Loading…</p>}
      {data?.gaps.map((gap) => <p key={gap.node} className="muted" role="status"><Prose text={`The totals of node ${gap.node} are missing: ${gap.error}`} /></p>)}
    </>
  );
  // This node also has per-second rates, which give a chart before the first minutes have ended.
  const hasFineCharts = isOwnTraffic && (range === "5m" || (range === "hour" && data !== null && listEndedPeriods(data).length < 4));
  return { data, notices, hasFineCharts };
}
