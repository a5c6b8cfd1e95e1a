// The line before an origin: shown once that has suffered, and never on a node that had only quiet days.

import type { OriginOverload } from "../logic/documents.ts";
import { age, count, latency, percent, rate } from "../logic/format.ts";
import { makeHref } from "../logic/route.ts";
import { Command } from "./command.tsx";

type Tile = [name: string, value: string, note: string];

export function Line({ origin }: { origin: OriginOverload }) {
  const { counts, overloaded_for_s } = origin;
  if (overloaded_for_s === null && counts.requests + counts.would_shed === 0) return null;
  const name = `Line before ${origin.url.replace("http://", "")}`;
  return (
    <section aria-label={name}>
      <div className="ranges wraps">
        <b>{name}</b>
        <span className="muted">
          {overloaded_for_s === null ? "quiet again" : `suffers for ${age(overloaded_for_s)}`}; counts since the start
        </span>
        <a href={makeHref("requests", { status: "503" })}>Who is sent away</a>
        <Command text="neurocache ctl line" />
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
  const pace: Tile = ["An answer takes", latency(origin.latency_s ?? 0), `${latency(origin.baseline_latency_s ?? 0)} when quiet`];
  if (origin.mode === "dry-run") {
    return [pace, ["Would have found no place", count(counts.would_shed), "the line only watches"]];
  }
  const calm = counts.returning ? 1 - counts.returning_delayed / counts.returning : null;
  return [
    pace,
    ["Waiting", count(origin.waiting), origin.concurrency_limit === null ? "no line now" : `for ${count(origin.concurrency_limit)} places, ${rate(origin.responses_per_s)} answers/s`],
    ["Served after a wait", count(counts.queued), `of ${count(counts.requests)} requests`],
    ["Sent away", count(counts.waiting_page + counts.shed), `${count(counts.waiting_page)} with the page`],
    ["Came back", count(counts.retried), "and went ahead"],
    ["Regulars noticed nothing", percent(calm), `of ${count(counts.returning)} requests`],
  ];
}
