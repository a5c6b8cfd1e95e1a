// The Traffic page: the requests of a time range, their top lists, the origins, and live requests.

import { useAnalytics } from "../components/analytics.tsx";
import { Folded } from "../components/folded.tsx";
import { AvoidedMisses } from "../components/traffic/avoided_misses.tsx";
import { LiveRequests } from "../components/traffic/live_requests.tsx";
import { CostlyUrls, OriginHealth } from "../components/traffic/origins.tsx";
import { TopLists } from "../components/traffic/top_lists.tsx";
import { Breakdowns, Totals } from "../components/traffic/totals.tsx";
import type { PageProps } from "./index.ts";

export function Traffic({ live, query, scope, site }: PageProps) {
  const { data, notices } = useAnalytics(scope);
  const { status } = live;
  return (
    <>
      {notices}
      {data && <Totals data={data} scope={scope} />}
      <OriginHealth status={status} site={site} />
      {data && <Breakdowns data={data} scope={scope} members={status.members} />}
      {data && !site && <AvoidedMisses savings={data.savings} />}
      <Folded title="Live requests"><LiveRequests members={status.members} query={query} scope={scope} /></Folded>
      <TopLists query={query} scope={scope} hasRevisions={Boolean(status.revision)} />
      <CostlyUrls site={site} />
    </>
  );
}
