// Raft leader history, as a timeline and as a table.

import type { TermChange } from "../../logic/api_types.ts";
import { age, clock, count } from "../../logic/format.ts";
import { Table } from "../table.tsx";

const ROWS = 12;
/** Periods shorter than this share of the timeline appear only in the table. */
const SEGMENT_MIN_SHARE = 0.005;

interface Props {
  terms: TermChange[];
  now: number;
}

export function LeaderHistory({ terms, now }: Props) {
  const start = terms[0]?.at ?? now;
  const length = Math.max(1, now - start);
  const ends = terms.map((_, index) => terms[index + 1]?.at ?? now);
  // Segments have a minimum width, which would make a very short election look long.
  const segments = terms.map(({ at, leader }, index) => ({ at, leader, share: (ends[index]! - at) / length }))
    .filter(({ share }) => share >= SEGMENT_MIN_SHARE);
  const leaders = [...new Set(terms.map(({ leader }) => leader).filter(Boolean))].sort((a, b) => a - b);
  return (
    <section className="card terms">
      <div className="card-head"><h2>Leader history, last {age(length)}</h2></div>
      <div className="band" aria-hidden="true">
        {segments.map(({ at, leader, share }) => (
          <span
            key={at} className={leader === 0 ? "none" : `leader-${leaders.indexOf(leader) % 4}`}
            style={{ flexGrow: share }}
          >
            {leader === 0 ? "none" : `node ${leader}`}
          </span>
        ))}
      </div>
      <Table
        caption="Leader changes, newest first" columns={["Since", "Leader", "Term", "Duration"]} empty="None"
        rows={terms.map(({ at, term, leader }, index) => ({
          key: `${at}-${index}`,
          cells: [clock(at), leader === 0 ? "none" : `node ${leader}`, count(term), age(ends[index]! - at)],
        })).reverse().slice(0, ROWS)}
      />
    </section>
  );
}
