// The line before an origin: shown once that has suffered, and never on a node that had only quiet days.

import type { OriginLine } from "../logic/documents.ts";
import { age, count, latency, percent, rate } from "../logic/format.ts";
import { makeHref } from "../logic/route.ts";
import { Command } from "./command.tsx";

type Tile = [name: string, value: string, note: string];

export function Line({ origin }: { origin: OriginLine }) {
  const { counts, suffers_for_s } = origin;
  if (suffers_for_s === null && counts.asked + counts.would_send_away === 0) return null;
  const name = `Line before ${origin.url.replace("http://", "")}`;
  return (
    <section aria-label={name}>
      <div className="ranges wraps">
        <b>{name}</b>
        <span className="muted">
          {suffers_for_s === null ? "quiet again" : `suffers for ${age(suffers_for_s)}`}; counts since the start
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

function listTiles({ counts, ...origin }: OriginLine): Tile[] {
  const pace: Tile = ["An answer takes", latency(origin.latency_s ?? 0), `${latency(origin.quiet_s ?? 0)} when quiet`];
  if (origin.mode === "watch") {
    return [pace, ["Would have found no place", count(counts.would_send_away), "the line only watches"]];
  }
  const calm = counts.regulars ? 1 - counts.regulars_noticed / counts.regulars : null;
  return [
    pace,
    ["Waiting", count(origin.waiting), origin.places === null ? "no line now" : `for ${count(origin.places)} places, ${rate(origin.answers_per_s)} answers/s`],
    ["Served after a wait", count(counts.waited), `of ${count(counts.asked)} requests`],
    ["Sent away", count(counts.sent_away + counts.refused), `${count(counts.sent_away)} with the page`],
    ["Came back", count(counts.came_back), "and went ahead"],
    ["Regulars noticed nothing", percent(calm), `of ${count(counts.regulars)} requests`],
  ];
}
