// The top of the Overview page: what all sites' traffic has gained from the cache, and the nodes.

import type { Analytics } from "../../logic/api_types.ts";
import { describeBackgroundRequests, describeBrowserClicks, describeHitRatio, describeRequests, describeTimeSaved } from "../../logic/statistics.ts";
import type { PageProps } from "../../pages/index.ts";
import { useAnalytics } from "../analytics.tsx";
import { Tiles } from "../tiles.tsx";
import { OriginChart, RequestChart } from "../traffic/totals.tsx";
import { useTimeline } from "../traffic/use_timeline.ts";
import { NodeList } from "./node_list.tsx";

type Props = Pick<PageProps, "live" | "scope">;

export function Activity(props: Props) {
  const { data, notices } = useAnalytics(props.scope);
  if (!data) return notices;
  const { total, savings } = data;
  return (
    <section className="stack" aria-label="All sites">
      {notices}
      <Tiles tiles={[describeRequests(total), describeHitRatio(total), describeBrowserClicks(savings), describeTimeSaved(savings), describeBackgroundRequests(savings)]} />
      <Charts {...props} data={data} />
    </section>
  );
}

function Charts({ data, live, scope }: Props & { data: Analytics }) {
  const timeline = useTimeline(data, scope);
  return (
    <div className="activity">
      <RequestChart timeline={timeline} />
      <OriginChart timeline={timeline} />
      <NodeList status={live.status} traffic={data.nodes} />
    </div>
  );
}
