// Recent cache misses, which the Explain page offers as starting points.

import type { Site } from "../logic/api_types.ts";
import { age } from "../logic/format.ts";
import { useTop } from "./site_selector.tsx";
import { Table } from "./table.tsx";
import { Url } from "./url_link.tsx";

export function RecentMisses({ site }: { site: Site | null }) {
  const { data, errorText } = useTop(site, 5000);
  if (!data) return errorText ? <p className="notice">{errorText}</p> : null;
  return (
    <section className="card found">
      <Table
        caption="Recent misses"
        columns={["URL", "Status", "Cacheable", "When"]}
        empty="No misses in the last 5 minutes"
        rows={data.missed.map(({ url, status, is_cacheable, age_s }) => ({
          key: url,
          cells: [<Url text={url} />, status, is_cacheable ? "yes" : <b className="cache-status origin">no</b>, `${age(age_s)}\u00a0ago`],
        }))}
      />
    </section>
  );
}
