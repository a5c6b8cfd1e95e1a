// The Sites page: traffic of the cluster by site and by node, for up to one year.

import type { Traffic } from "../logic/api_types.ts";
import { bytes, count, latency, percent } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { ratio } from "../logic/time_series.ts";
import { TrafficSummary, useAnalytics } from "../components/site_analytics.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import type { PageProps } from "./index.ts";
import { Health } from "./overview.tsx";

const COLUMNS = ["Requests", "Hit ratio", "Sent", "4xx", "5xx", "Mean latency"];

export function Sites({ live, query }: PageProps) {
  const [site, node] = [query.get("site") ?? "", query.get("node") ?? ""];
  const analytics = useAnalytics(query, node || "0");
  const { data } = analytics;
  const linkWith = (changes: Record<string, string>) => makeHref("sites", { ...Object.fromEntries(query), ...changes });
  return (
    <>
      <Health rows={live.alerts} />
      <div className="heading">
        <h1>{site || "All sites"} on {node ? `node ${node}` : "all nodes"}</h1>
        {(site || node) && <a href={linkWith({ site: "", node: "" })}>Show all sites and nodes</a>}
      </div>
      <TrafficSummary {...analytics} />
      {data && (
        <div className="stack">
          <TrafficTable
            caption={node ? `Sites on node ${node}` : "Sites"} first="Site"
            rows={data.sites.map((row) => [row.name || "others", row.name && linkWith({ site: row.name }), row])}
          />
          <TrafficTable
            caption={site ? `Nodes for ${site}` : "Nodes"} first="Node"
            rows={data.nodes.map((row) => [`node ${row.node}`, linkWith({ node: String(row.node) }), row])}
          />
        </div>
      )}
    </>
  );
}

function TrafficTable({ caption, first, rows }: { caption: string; first: string; rows: [string, string, Traffic][] }) {
  const most = Math.max(1, ...rows.map(([, , row]) => row.requests));
  return (
    <section className="card">
      <Table
        caption={caption} columns={[first, ...COLUMNS]} empty="No traffic in this time range"
        rows={rows.map(([name, href, row]) => ({
          key: name + href,
          cells: [
            href ? <a href={href}>{name}</a> : name,
            <RatioBar ratio={row.requests / most} text={count(row.requests)} />,
            percent(ratio(row.hits, row.lookups)), bytes(row.bytes),
            count(row.status_4xx), count(row.status_5xx), latency(row.mean_s ?? 0),
          ],
        }))}
      />
    </section>
  );
}
