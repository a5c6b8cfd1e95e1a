// What the cache holds: a search, and its pages as a map.

import { useEffect, useState } from "react";
import { ask } from "../logic/api.ts";
import type { ObjectList } from "../logic/documents.ts";
import { age, bytes, count, latency, NONE, percent } from "../logic/format.ts";
import { setQuery } from "../logic/route.ts";
import { nameSite, quote } from "../logic/words.ts";
import { Ages } from "../parts/ages.tsx";
import { Command } from "../parts/command.tsx";
import { SlabMap } from "../parts/slab_map.tsx";
import { Share, Table } from "../parts/table.tsx";
import { Url } from "../parts/url.tsx";
import type { PageProps } from "./index.ts";

const WAIT_MS = 300;
const ROWS = 12;

export function Objects({ live, query, site }: PageProps) {
  const text = query.get("contains") ?? "";
  const [found, setFound] = useState<ObjectList | null>(null);
  const [fault, setFault] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => {
      ask<ObjectList>(`objects?${new URLSearchParams({ contains: text, site: site?.name ?? "" })}`).then(
        (answer) => { setFound(answer); setFault(""); },
        (error: Error) => setFault(error.message),
      );
    }, WAIT_MS);
    return () => clearTimeout(timer);
  }, [text]);
  const [isAll, setAll] = useState(false);
  const shown = found?.rows.slice(0, isAll ? undefined : ROWS) ?? [];
  const { cache, slab } = live.status;
  const isLarger = slab.arena_bytes > slab.memory_bytes_max;
  return (
    <>
      <div className="heading">
        <h1>Objects</h1>
        <Command text={`neurocache ctl objects${text && ` ${quote(text)}`}${nameSite(site?.name)}`} />
      </div>
      {site && <h2>The whole node</h2>}
      <dl className="tiles">
        <Tile
          name="Objects" value={count(cache.objects)}
          note={slab.restoring ? "so far: the cache is coming back" : `${count(cache.evictions)} made room for others`}
        />
        <Tile
          name="Bodies" value={bytes(cache.bytes)}
          note={`of ${bytes(slab.arena_bytes)} ${isLarger ? "on the disk" : "in memory and on the disk"}`}
        />
        {isLarger && (
          <Tile
            name="In memory" value={bytes(slab.memory_bytes)}
            note={`of ${bytes(slab.memory_bytes_max)}; ${bytes(slab.head_bytes)} for heads and small bodies`}
          />
        )}
        {isLarger && (
          <Tile
            name="A read from the disk" value={slab.disk_read_mean_s === null ? NONE : latency(slab.disk_read_mean_s)}
            note={slab.disk_read_mean_s === null ? "hardly any in the last minute" : "mean of the last minute"}
          />
        )}
        <Tile
          name="Pages in use" value={percent(1 - slab.pages_free / slab.pages_total)}
          note={`${count(slab.pages_total - slab.pages_free)} of ${count(slab.pages_total)}`}
        />
      </dl>
      {site && <h2>Of {site.name}</h2>}
      <form className="filters" onSubmit={(event) => event.preventDefault()}>
        <label className="long">
          Part of the URL
          <input defaultValue={text} placeholder="/img/" onChange={(event) => setQuery({ contains: event.target.value })} />
        </label>
      </form>
      {fault && <p className="notice error" role="alert">{fault}</p>}
      {found && (
        <section className="card found">
          <Table
            caption={tell(found)}
            columns={["URL", "Status", "Size", "Age", "Fresh for"]}
            empty="No object has this in its URL"
            rows={shown.map((row, index) => ({
              key: `${row.url}-${index}`,
              cells: [
                <>
                  <Url text={row.url} />
                  {row.is_variant && <span className="muted"> variant</span>}
                </>,
                row.status, bytes(row.bytes), age(row.age_s), tellFreshness(row.ttl_s),
              ],
            }))}
          />
          {shown.length < found.rows.length && (
            <button type="button" className="quiet more" onClick={() => setAll(true)}>
              Show {found.rows.length}
            </button>
          )}
        </section>
      )}
      {found && <Ages found={found} />}
      {site && <h2>The pages of the whole node</h2>}
      <div className="columns">
        <SlabMap />
        <section className="card classes">
          <Table
            caption="Size classes"
            columns={["Slot", "Pages", "Objects", "Slots taken", "Unused in them", "Evictions"]}
            empty="None yet: nothing has been stored"
            rows={slab.size_classes.map((row) => ({
              key: String(row.slot_bytes),
              cells: [
                bytes(row.slot_bytes), count(row.page_count), count(row.slots_live),
                <Share ratio={row.slots_live / row.slots_total} text={percent(row.slots_live / row.slots_total)} />,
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

export function Tile({ name, value, note }: { name: string; value: string; note: string }) {
  return <div><dt>{name}</dt><dd>{value}</dd><dd className="note">{note}</dd></div>;
}

function tellFreshness(ttl_s: number | null): string {
  if (ttl_s === null) return "ever";
  return ttl_s > 0 ? age(ttl_s) : "stale";
}

function tell({ objects, bytes: size, rows, scanned, is_complete }: ObjectList): string {
  const part = is_complete ? "" : `, of the first ${count(scanned)} looked at`;
  const shown = rows.length < objects ? `; the ${rows.length} largest` : "";
  return `${count(objects)} objects, ${bytes(size)}${part}${shown}`;
}
