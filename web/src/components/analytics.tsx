// Polls the totals of the selected sites, nodes and time range.

import type { Analytics } from "../logic/api_types.ts";
import type { Scope } from "../logic/scope.ts";
import { ErrorNotice, Prose } from "./prose.tsx";
import { usePoll } from "./use_poll.ts";

/** The caller renders `notices`, which name the nodes that the totals lack. */
export function useAnalytics({ site, node, range }: Scope) {
  const { data, errorText } = usePoll<Analytics>(`analytics?${new URLSearchParams({ span: range, site, node: String(node) })}`, 5_000);
  const notices = (
    <>
      <ErrorNotice text={errorText} />
      {!data && !errorText && <p className="muted">Loading…</p>}
      {data?.gaps.map((gap) => <p key={gap.node} className="muted" role="status"><Prose text={`The totals of node ${gap.node} are missing: ${gap.error}`} /></p>)}
    </>
  );
  return { data, notices };
}
