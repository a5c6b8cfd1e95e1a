// Overload protection status of one origin. It is hidden until the origin has been overloaded.

import type { OriginOverload } from "../logic/api_types.ts";
import { age, count, latency, percent, rate } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { Command } from "./cli_command.tsx";

type Tile = [name: string, value: string, note: string];

export function OverloadStatus({ origin }: { origin: OriginOverload }) {
  const { counts, overloaded_for_s } = origin;
  if (overloaded_for_s === null && counts.requests + counts.would_shed === 0) return null;
  const name = `Overload protection for ${origin.url.replace("http://", "")}`;
  return (
    <section aria-label={name}>
      <div className="ranges wraps">
        <b>{name}</b>
        <span className="muted">
          {overloaded_for_s === null ? "no longer overloaded" : `overloaded for ${age(overloaded_for_s)}`}; counts since node start
        </span>
        <a href={makeHref("requests", { status: "503" })}>View 503 responses</a>
        <Command text="neurocache ctl overload" />
      </div>
      <dl className="tiles">
        {listTiles(origin).map(([title, value, note]) => (
          <div key={title}><dt>{title}</dt><dd>{value}</dd><dd className="note">{note}</dd></div>
        ))}
      </dl>
    </section>
  );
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
    ["Shed", count(counts.waiting_page + counts.shed), `${count(counts.waiting_page)} got the waiting page`],
    ["Retried", count(counts.retried), "after a 503, with higher priority"],
    ["Returning clients unaffected", percent(unaffected), `of ${count(counts.returning)} requests`],
  ];
}
