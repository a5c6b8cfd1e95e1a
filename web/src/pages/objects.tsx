// The Objects page: a search of the cached objects, and memory and disk usage of the slab.

import { useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import type { ObjectList } from "../logic/api_types.ts";
import { age, bytes, count, latency, NONE, percent } from "../logic/format.ts";
import { setQuery } from "../logic/hash_router.ts";
import { siteFlag, quote } from "../logic/shell_quote.ts";
import { AgeHeatmap } from "../components/age_heatmap.tsx";
import { Command } from "../components/cli_command.tsx";
import { SlabMap } from "../components/slab_map.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { Url } from "../components/url_link.tsx";
import type { PageProps } from "./index.ts";

const DEBOUNCE_MS = 300;
const ROWS = 12;

export function Objects({ live, query, site }: PageProps) {
  const text = query.get("contains") ?? "";
  const [found, setFound] = useState<ObjectList | null>(null);
  const [errorText, setErrorText] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => {
      callApi<ObjectList>(`objects?${new URLSearchParams({ contains: text, site: site?.name ?? "" })}`).then(
        (result) => { setFound(result); setErrorText(""); },
        (error: Error) => setErrorText(error.message),
      );
    }, DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  const [showAll, setShowAll] = useState(false);
  const shown = found?.rows.slice(0, showAll ? undefined : ROWS) ?? [];
  const { cache, slab } = live.status;
  const exceedsMemory = slab.arena_bytes > slab.memory_bytes_max;
  return (
    <>
      <div className="heading">
        <h1>Objects</h1>
        <Command text={`neurocache ctl objects${text && ` ${quote(text)}`}${siteFlag(site?.name)}`} />
      </div>
      {site && <h2>All sites on this node</h2>}
      <dl className="tiles">
        <Tile
          name="Objects" value={count(cache.objects)}
          note={slab.restoring ? "so far; the cache is being restored" : `${count(cache.evictions)} evicted`}
        />
        <Tile
          name="Cached bytes" value={bytes(cache.bytes)}
          note={`of ${bytes(slab.arena_bytes)} ${exceedsMemory ? "on disk" : "in memory and on disk"}`}
        />
        {exceedsMemory && (
          <Tile
            name="In memory" value={bytes(slab.memory_bytes)}
            note={`of ${bytes(slab.memory_bytes_max)}; ${bytes(slab.head_bytes)} for headers and small bodies`}
          />
        )}
        {exceedsMemory && (
          <Tile
            name="Disk read latency" value={slab.disk_read_mean_s === null ? NONE : latency(slab.disk_read_mean_s)}
            note={slab.disk_read_mean_s === null ? "too few reads in the last minute" : "mean over the last minute"}
          />
        )}
        <Tile
          name="Slab pages in use" value={percent(1 - slab.pages_free / slab.pages_total)}
          note={`${count(slab.pages_total - slab.pages_free)} of ${count(slab.pages_total)}`}
        />
      </dl>
      {site && <h2>Objects of {site.name}</h2>}
      <form className="filters" onSubmit={(event) => event.preventDefault()}>
        <label className="long">
          URL contains
          <input defaultValue={text} placeholder="/img/" onChange={(event) => setQuery({ contains: event.target.value })} />
        </label>
      </form>
      {errorText && <p className="notice error" role="alert">{errorText}</p>}
      {found && (
        <section className="card found">
          <Table
            caption={summarizeMatches(found)}
            columns={["URL", "Status", "Size", "Age", "Remaining TTL"]}
            empty="No cached objects match"
            rows={shown.map((row, index) => ({
              key: `${row.url}-${index}`,
              cells: [
                <>
                  <Url text={row.url} />
                  {row.is_variant && <span className="muted"> variant</span>}
                </>,
                row.status, bytes(row.bytes), age(row.age_s), formatTtl(row.ttl_s),
              ],
            }))}
          />
          {shown.length < found.rows.length && (
            <button type="button" className="quiet more" onClick={() => setShowAll(true)}>
              Show all {found.rows.length}
            </button>
          )}
        </section>
      )}
      {found && <AgeHeatmap found={found} />}
      {site && <h2>Slab usage of all sites on this node</h2>}
      <div className="columns">
        <SlabMap />
        <section className="card classes">
          <Table
            caption="Size classes"
            columns={["Slot size", "Pages", "Objects", "Slots used", "Slot waste", "Evictions"]}
            empty="Nothing has been cached yet"
            rows={slab.size_classes.map((row) => ({
              key: String(row.slot_bytes),
              cells: [
                bytes(row.slot_bytes), count(row.page_count), count(row.slots_live),
                <RatioBar ratio={row.slots_live / row.slots_total} text={percent(row.slots_live / row.slots_total)} />,
                percent(row.slots_live ? Math.max(0, 1 - row.bytes_requested / (row.slots_live * row.slot_bytes)) : null),
                count(row.evictions),
              ],
            }))}
          />
        </section>
      </div>
    </>
  );
}

/** One statistic in a `<dl className="tiles">`: label, value and a note below the value. */
export function Tile({ name, value, note }: { name: string; value: string; note: string }) {
  return <div><dt>{name}</dt><dd>{value}</dd><dd className="note">{note}</dd></div>;
}

function formatTtl(ttl_s: number | null): string {
  if (ttl_s === null) return "unlimited";
  return ttl_s > 0 ? age(ttl_s) : "stale";
}

function summarizeMatches({ objects, bytes: size, rows, scanned, is_complete }: ObjectList): string {
  const scope = is_complete ? "" : `, among the first ${count(scanned)} scanned`;
  const shown = rows.length < objects ? `; listing the ${rows.length} largest` : "";
  return `${count(objects)} objects, ${bytes(size)}${scope}${shown}`;
}
