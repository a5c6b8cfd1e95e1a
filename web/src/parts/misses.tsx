// The last misses: most likely what somebody came to have explained.

import type { Site } from "../logic/documents.ts";
import { age } from "../logic/format.ts";
import { useTop } from "./site_choice.tsx";
import { Table } from "./table.tsx";
import { Url } from "./url.tsx";

export function Misses({ site }: { site: Site | null }) {
  const { data, fault } = useTop(site, 5000);
  if (!data) return fault ? <p className="notice">{fault}</p> : null;
  return (
    <section className="card found">
      <Table
        caption="The last misses"
        columns={["URL", "Status", "Can be cached", "When"]}
        empty="None in the last 5 minutes"
        rows={data.missed.map(({ url, status, is_cacheable, age_s }) => ({
          key: url,
          cells: [<Url text={url} />, status, is_cacheable ? "yes" : <b className="verdict far">no</b>, `${age(age_s)}\u00a0ago`],
        }))}
      />
    </section>
  );
}
