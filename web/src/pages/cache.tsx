// The Cache page: usage of this node's cache, with tabs to explain a URL, purge and list objects.

import type { Status } from "../logic/api_types.ts";
import { bytes, count, latency, percent } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { Explain } from "../components/cache/explain.tsx";
import { Objects } from "../components/cache/objects.tsx";
import { Purge } from "../components/cache/purge.tsx";
import { type Tile, Tiles } from "../components/tiles.tsx";
import type { PageProps } from "./index.ts";

const TABS = [
  { name: "", title: "Explain a URL", View: Explain },
  { name: "purge", title: "Purge", View: Purge },
  { name: "objects", title: "Objects", View: Objects },
];

export function Cache(props: PageProps) {
  const current = TABS.find(({ name }) => name === props.query.get("tab")) ?? TABS[0]!;
  return (
    <>
      <nav className="tabs" aria-label="Cache">
        {TABS.map(({ name, title }) => (
          <a key={name} href={makeHref("cache", { tab: name })} aria-current={name === current.name ? "page" : undefined}>{title}</a>
        ))}
      </nav>
      {current.View === Objects && <Tiles tiles={listTiles(props.live.status)} />}
      <current.View {...props} />
    </>
  );
}

function listTiles({ cache, slab }: Status): Tile[] {
  const tiles: Tile[] = [
    ["Capacity in use", percent(1 - slab.pages_free / slab.pages_total), `of ${bytes(slab.arena_bytes)}, ${slab.restoring ? "while the cache is being restored" : "by all sites"}`],
    ["Evictions", count(cache.evictions), "since the node started"],
  ];
  if (slab.arena_bytes <= slab.memory_bytes_max) return tiles;
  return [
    ...tiles,
    ["In memory", bytes(slab.memory_bytes), `of ${bytes(slab.memory_bytes_max)}; ${bytes(slab.head_bytes)} for headers and small bodies`],
    ["Disk read latency", latency(slab.disk_read_mean_s ?? 0), slab.disk_read_mean_s === null ? "too few reads in the last minute" : "mean over the last minute"],
  ];
}
