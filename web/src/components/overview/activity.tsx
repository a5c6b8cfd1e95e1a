// The top of the Overview page: what all sites' traffic has gained from the cache, and the nodes.

import { describeBrowserClicks, describeHitRatio, describeOffload, describeRequests, describeTimeSaved } from "../../logic/statistics.ts";
import { percent } from "../../logic/format.ts";
import { offloadRatio } from "../../logic/time_series.ts";
import type { PageProps } from "../../pages/index.ts";
import { useAnalytics } from "../analytics.tsx";
import { Chart } from "../chart.tsx";
import { Tiles } from "../tiles.tsx";
import { RequestChart, selectTimeline } from "../traffic/totals.tsx";
import { NodeList } from "./node_list.tsx";

export function Activity({ live: { status }, history, scope }: Pick<PageProps, "live" | "history" | "scope">) {
  const { data, notices, hasFineCharts } = useAnalytics(scope);
  if (!data) return notices;
  const { total, savings } = data;
  const timeline = selectTimeline({ data, history, scope, ownNode: status.id, hasFineCharts });
  const { periods, isByDay, note } = timeline;
  const offloads = periods.map(({ requests, origin_requests }) => offloadRatio(requests, origin_requests));
  return (
    <section className="stack" aria-label="All sites">
      {notices}
      <Tiles tiles={[describeRequests(total), describeHitRatio(total), describeOffload(savings), describeBrowserClicks(savings), describeTimeSaved(savings)]} />
      <div className="activity">
        <RequestChart timeline={timeline} hasOrigins />
        <Chart
          title="Origin offload" format={percent} max={1} times={periods.map(({ time }) => time)} isByDay={isByDay}
          series={[{ label: "offload", color: "accent", values: offloads, isFilled: true }]}
        />
        <NodeList status={status} traffic={data.nodes} />
      </div>
      {note && <p className="muted">{note}</p>}
    </section>
  );
}
