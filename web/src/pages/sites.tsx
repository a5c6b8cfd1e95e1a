// The whole CDN: what all nodes have answered for all sites, or one for one, up to a year back.

import type { Traffic } from "../logic/documents.ts";
import { bytes, count, latency, percent } from "../logic/format.ts";
import { makeHref } from "../logic/route.ts";
import { ratio } from "../logic/series.ts";
import { Sums, useSums } from "../parts/sums.tsx";
import { Share, Table } from "../parts/table.tsx";
import type { PageProps } from "./index.ts";
import { Health } from "./overview.tsx";

const COLUMNS = ["Requests", "Hits", "Sent", "4xx", "5xx", "Mean time"];

export function Sites({ live, query }: PageProps) {
  const [site, node] = [query.get("site") ?? "", query.get("node") ?? ""];
  const sums = useSums(query, node || "0");
  const { data } = sums;
  const here = (changes: Record<string, string>) => makeHref("sites", { ...Object.fromEntries(query), ...changes });
  return (
    <>
      <Health rows={live.alerts} />
      <div className="heading">
        <h1>{site || "All sites"} on {node ? `node ${node}` : "all nodes"}</h1>
        {(site || node) && <a href={here({ site: "", node: "" })}>The whole CDN</a>}
      </div>
      <Sums {...sums} />
      {data && (
        <div className="stack">
          <Counts
            caption={node ? `Sites on node ${node}` : "Sites"} first="Site"
            rows={data.sites.map((row) => [row.name || "others", row.name && here({ site: row.name }), row])}
          />
          <Counts
            caption={site ? `Nodes for ${site}` : "Nodes"} first="Node"
            rows={data.nodes.map((row) => [`node ${row.node}`, here({ node: String(row.node) }), row])}
          />
        </div>
      )}
    </>
  );
}

function Counts({ caption, first, rows }: { caption: string; first: string; rows: [string, string, Traffic][] }) {
  const most = Math.max(1, ...rows.map(([, , row]) => row.requests));
  return (
    <section className="card">
      <Table
        caption={caption} columns={[first, ...COLUMNS]} empty="None"
        rows={rows.map(([name, href, row]) => ({
          key: name + href,
          cells: [
            href ? <a href={href}>{name}</a> : name,
            <Share ratio={row.requests / most} text={count(row.requests)} />,
            percent(ratio(row.hits, row.lookups)), bytes(row.bytes),
            count(row.status_4xx), count(row.status_5xx), latency(row.mean_s ?? 0),
          ],
        }))}
      />
    </section>
  );
}
