// The Objects tab of the Cache page: a search of the cached objects, and usage of the slab.

import { useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { ObjectList, Slab } from "../../logic/api_types.ts";
import { age, bytes, count, percent, plural } from "../../logic/format.ts";
import { setQuery } from "../../logic/hash_router.ts";
import { siteFlag, quote } from "../../logic/shell_quote.ts";
import type { PageProps } from "../../pages/index.ts";
import { AgeHeatmap } from "./age_heatmap.tsx";
import { Command } from "../cli_command.tsx";
import { Folded } from "../folded.tsx";
import { ErrorNotice } from "../prose.tsx";
import { SlabMap } from "./slab_map.tsx";
import { Table } from "../table.tsx";
import { Url } from "../url_link.tsx";

const DEBOUNCE_MS = 300;
const ROWS = 10;

export function Objects({ live, query, site }: PageProps) {
  const text = query.get("contains") ?? "";
  const [found, setFound] = useState<ObjectList | null>(null);
  const [errorText, setErrorText] = useState("");
  const [showAll, setShowAll] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => {
      callApi<ObjectList>(`objects?${new URLSearchParams({ contains: text, site: site?.name ?? "" })}`).then(
        (result) => { setFound(result); setErrorText(""); },
        (error: Error) => setErrorText(error.message),
      );
    }, DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  const shown = found?.rows.slice(0, showAll ? undefined : ROWS) ?? [];
  return (
    <>
      <form className="filters" onSubmit={(event) => event.preventDefault()}>
        <label className="long">
          URL contains
          <input defaultValue={text} placeholder="/img/" onChange={(event) => setQuery({ contains: event.target.value })} />
        </label>
        <Command text={`neurocache ctl site objects${text && ` ${quote(text)}`}${siteFlag(site?.name)}`} />
      </form>
      <ErrorNotice text={errorText} />
      {!found && !errorText && <p className="muted">Loading…</p>}
      {found && (
        <Table
          caption={`${plural(found.objects, "object")}, ${bytes(found.bytes)}`}
          note={found.is_complete ? "Largest first" : `Largest of the first ${count(found.scanned)} scanned`}
          columns={["URL", "Status", "Size", "Age", "Expires in"]} wideColumns={[1, 3]} empty="No cached objects match"
          rows={shown.map((row, index) => ({
            key: `${row.url}-${index}`,
            cells: [
              <><Url text={row.url} />{row.is_variant && <span className="muted"> variant</span>}</>,
              row.status, bytes(row.bytes), age(row.age_s), formatTtl(row.ttl_s),
            ],
          }))}
          footer={shown.length < found.rows.length && <button type="button" onClick={() => setShowAll(true)}>Show {found.rows.length} largest</button>}
        />
      )}
      <Folded title="Storage internals">
        {found && <AgeHeatmap found={found} />}
        <div className="columns">
          <SlabMap />
          <SizeClasses slab={live.status.slab} />
        </div>
      </Folded>
    </>
  );
}

function SizeClasses({ slab }: { slab: Slab }) {
  return (
    <Table
      caption="Size classes" note="All sites" empty="Nothing has been cached yet"
      columns={["Slot size", "Pages", "Objects", "Slots used", "Waste", "Evictions"]} wideColumns={[1, 4]} isProse
      rows={slab.size_classes.map((row) => ({
        key: String(row.slot_bytes),
        cells: [
          bytes(row.slot_bytes), count(row.page_count), count(row.slots_live), percent(row.slots_live / row.slots_total),
          percent(row.slots_live ? Math.max(0, 1 - row.bytes_requested / (row.slots_live * row.slot_bytes)) : null),
          count(row.evictions),
        ],
      }))}
    />
  );
}

function formatTtl(ttl_s: number | null): string {
  if (ttl_s === null) return "never";
  return ttl_s > 0 ? age(ttl_s) : "stale";
}
