// Graph of the next two requests that clients make after a URL. Line width shows the probability.
// The table in predicted_urls.tsx has the same data for the first step.

import { useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { Successor, Successors } from "../../logic/api_types.ts";
import { percent } from "../../logic/format.ts";

const FIRST_MAX = 6;
const SECOND_MAX = 3;
const WIDTH = 1240;
const ROW = 34;
const COLUMNS = [0, 440, 880];
const BOX = 350;
/** Characters that fit in a box in the monospace font of style.css, including the percentage. */
const LABEL_CHARS = 45;
const PERCENT_CHARS = 8;

interface Step {
  url: string;
  share: number;
  next: Successor[];
}

export function Graph({ url, makeLink }: { url: string; makeLink: (url: string) => string }) {
  const [steps, setSteps] = useState<Step[]>([]);
  useEffect(() => {
    let isMounted = true;
    void load(url).then((found) => isMounted && setSteps(found), () => isMounted && setSteps([]));
    return () => { isMounted = false; };
  }, [url]);
  if (steps.length === 0) return null;
  // A URL with several predecessors is drawn only once.
  const last = [...new Set(steps.flatMap(({ next }) => next.map((each) => each.url)))].slice(0, 2 * FIRST_MAX);
  const rows = Math.max(steps.length, last.length);
  const height = rows * ROW;
  const position = (index: number, count: number) => (index + 0.5) * (height / count);
  const box = (name: string, column: number, y: number, share?: number) => (
    <a key={`${column}-${name}`} href={makeLink(name)}>
      <title>{name}</title>
      <rect x={COLUMNS[column]} y={y - 12} width={BOX} height={24} rx={4} />
      <text x={COLUMNS[column]! + 9} y={y + 4}>{shorten(name, share === undefined ? LABEL_CHARS : LABEL_CHARS - PERCENT_CHARS)}</text>
      {share !== undefined && <text className="probability" x={COLUMNS[column]! + BOX - 9} y={y + 4}>{percent(share)}</text>}
    </a>
  );
  return (
    <section className="card graph" aria-label="Navigation paths">
      <div className="card-head"><h2>Navigation paths: the next two requests</h2></div>
      <svg viewBox={`-1 0 ${WIDTH + 2} ${height}`} role="group" aria-label="Graph of likely next requests">
        {steps.map((step, index) => (
          <path key={step.url} d={curve(0, height / 2, position(index, steps.length))} strokeWidth={strokeWidth(step.share)} />
        ))}
        {steps.flatMap((step, index) => step.next.filter((each) => last.includes(each.url)).map((each) => (
          <path
            key={`${step.url} ${each.url}`} strokeWidth={strokeWidth(each.share)}
            d={curve(1, position(index, steps.length), position(last.indexOf(each.url), last.length))}
          />
        )))}
        {box(url, 0, height / 2)}
        {steps.map((step, index) => box(step.url, 1, position(index, steps.length), step.share))}
        {last.map((name, index) => box(name, 2, position(index, last.length)))}
      </svg>
    </section>
  );
}

async function load(url: string): Promise<Step[]> {
  const find = (from: string) => callApi<Successors>("prediction/next", { url: from }).then(({ successors }) => successors);
  const first = (await find(url)).slice(0, FIRST_MAX);
  const next = await Promise.all(first.map((each) => find(each.url)));
  return first.map((each, index) => ({ url: each.url, share: each.share, next: next[index]!.slice(0, SECOND_MAX) }));
}

function curve(column: number, from: number, to: number): string {
  const start = COLUMNS[column]! + BOX;
  const end = COLUMNS[column + 1]!;
  const middle = (start + end) / 2;
  return `M${start} ${from}C${middle} ${from} ${middle} ${to} ${end} ${to}`;
}

function strokeWidth(share: number): number {
  return 1 + 7 * share;
}

function shorten(url: string, maxChars: number): string {
  const text = url.replace(/^https?:\/\//, "");
  return text.length <= maxChars ? text : `${text.slice(0, 10)}…${text.slice(11 - maxChars)}`;
}
