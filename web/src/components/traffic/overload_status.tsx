// Overload protection status of this node. An origin has details once it has been overloaded.

import type { OriginOverload } from "../../logic/api_types.ts";
import { age, count, latency, percent, rate } from "../../logic/format.ts";
import { makeHref } from "../../logic/hash_router.ts";
import { Command } from "../cli_command.tsx";
import { State, type Tile, Tiles } from "../tiles.tsx";

export function OverloadStatus({ origins, node }: { origins: OriginOverload[]; node: string }) {
  const affected = origins.filter(({ counts, overloaded_for_s }) => overloaded_for_s !== null || counts.requests + counts.would_shed > 0);
  if (affected.length === 0) {
    const isOff = origins.length > 0 && origins.every(({ mode }) => mode === "off");
    return (
      <div className="card card-head">
        <h2>Overload protection</h2>
        <State tone={isOff ? "neutral" : "good"} text={isOff ? "off" : "idle"} />
        {!isOff && <span className="muted">Node {node} has not detected an overloaded origin since it started.</span>}
      </div>
    );
  }
  return affected.map((origin) => (
    <section key={origin.url} className="stack" aria-label={formatTitle(origin)}>
      <div className="heading">
        <h2>{formatTitle(origin)}</h2>
        {origin.overloaded_for_s === null
          ? <State tone="good" text="no longer overloaded" /> : <State tone="warn" text={`overloaded for ${age(origin.overloaded_for_s)}`} />}
        <span className="muted">Node {node}, since it started</span>
        <a href={makeHref("traffic", { status: "503" })}>View 503 responses</a>
        <span className="end"><Command text="neurocache ctl site overload" /></span>
      </div>
      <Tiles tiles={listTiles(origin)} />
    </section>
  ));
}

function formatTitle({ url }: OriginOverload): string {
  return `Overload protection for ${url.replace("http://", "")}`;
}

function listTiles({ counts, ...origin }: OriginOverload): Tile[] {
  const latencyTile: Tile = ["Origin latency", latency(origin.latency_s ?? 0), `baseline ${latency(origin.baseline_latency_s ?? 0)}`];
  if (origin.mode === "dry-run") {
    return [latencyTile, ["Would be shed", count(counts.would_shed), "dry-run mode"]];
  }
  const unaffected = counts.returning ? 1 - counts.returning_delayed / counts.returning : null;
  return [
    latencyTile,
    ["Queue length", count(origin.waiting), origin.concurrency_limit === null ? "no concurrency limit" : `concurrency limit ${count(origin.concurrency_limit)}, ${rate(origin.responses_per_s)} responses/s`],
    ["Admitted from the queue", count(counts.queued), `of ${count(counts.requests)} requests`],
    ["Shed", count(counts.waiting_page + counts.challenged + counts.shed), `${count(counts.waiting_page + counts.challenged)} got the waiting page`],
    ["Retried", count(counts.retried), "after a 503, with higher priority"],
    ["Returning clients unaffected", percent(unaffected), `of ${count(counts.returning)} requests`],
  ];
}
