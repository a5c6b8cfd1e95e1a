// What visitors have gained from everything that the nodes do ahead of a request, and its cost.

import { describeBrowserClicks, describeTimeSaved } from "../../logic/statistics.ts";
import { bytes, count, plural } from "../../logic/format.ts";
import { makeHref } from "../../logic/hash_router.ts";
import type { SavingsTotal } from "../../logic/api_types.ts";
import type { Scope } from "../../logic/scope.ts";
import { useAnalytics } from "../analytics.tsx";
import { type Tile, Tiles } from "../tiles.tsx";

export function Gains({ scope }: { scope: Scope }) {
  const { data, notices } = useAnalytics(scope);
  return (
    <section className="stack" aria-label="What visitors gained">
      <h2 className="section">What visitors gained</h2>
      <p className="muted lead">
        The nodes fetch pages before they are requested, and send the likely next ones to the browser. Fixed rules achieve much of
        this too. The <a href={makeHref("traffic", { site: "" })}>Traffic page</a> shows each mechanism's part of the time saved.
      </p>
      {notices}
      {data && <Tiles tiles={listTiles(data.savings)} />}
    </section>
  );
}

function listTiles(savings: SavingsTotal): Tile[] {
  const requests = savings.prefetches + savings.refreshes;
  const unusedBytes = Math.max(0, savings.browser_bytes - savings.browser_used_bytes);
  return [
    describeBrowserClicks(savings),
    describeTimeSaved(savings),
    ["Misses avoided by prediction", count(savings.prefetch_avoided + savings.refresh_avoided), `prefetch and refresh-ahead, for ${plural(requests, "origin request")}`],
    ["Sent but not displayed", bytes(unusedBytes), "the cost of wrong predictions to browsers"],
  ];
}
