// Where visitors go from a page, and from there on: the thicker a line, the more go that way. The
// table beside it has the same figures for the first step.

import { useEffect, useState } from "react";
import { ask } from "../logic/api.ts";
import type { Successor, Successors } from "../logic/documents.ts";
import { percent } from "../logic/format.ts";

const FIRST_MAX = 6;
const SECOND_MAX = 3;
const WIDTH = 1240;
const ROW = 34;
const COLUMNS = [0, 440, 880];
const BOX = 350;
/** Letters in a box, all of one width (style.css); a share takes some of them. */
const LETTERS = 45;
const SHARE_LETTERS = 8;

interface Step {
  url: string;
  share: number;
  next: Successor[];
}

export function Graph({ url, makeLink }: { url: string; makeLink: (url: string) => string }) {
  const [steps, setSteps] = useState<Step[]>([]);
  useEffect(() => {
    let isOpen = true;
    void load(url).then((found) => isOpen && setSteps(found), () => isOpen && setSteps([]));
    return () => { isOpen = false; };
  }, [url]);
  if (steps.length === 0) return null;
  // A page that several lead to is drawn once.
  const last = [...new Set(steps.flatMap(({ next }) => next.map((each) => each.url)))].slice(0, 2 * FIRST_MAX);
  const rows = Math.max(steps.length, last.length);
  const height = rows * ROW;
  const place = (index: number, count: number) => (index + 0.5) * (height / count);
  const box = (name: string, column: number, y: number, share?: number) => (
    <a key={`${column}-${name}`} href={makeLink(name)}>
      <title>{name}</title>
      <rect x={COLUMNS[column]} y={y - 12} width={BOX} height={24} rx={4} />
      <text x={COLUMNS[column]! + 9} y={y + 4}>{shorten(name, share === undefined ? LETTERS : LETTERS - SHARE_LETTERS)}</text>
      {share !== undefined && <text className="share-of" x={COLUMNS[column]! + BOX - 9} y={y + 4}>{percent(share)}</text>}
    </a>
  );
  return (
    <section className="card graph" aria-label="Where visitors go">
      <h2>Where visitors go from here, and from there on</h2>
      <svg viewBox={`-1 0 ${WIDTH + 2} ${height}`} role="group" aria-label="Graph of likely next requests">
        {steps.map((step, index) => (
          <path key={step.url} d={curve(0, height / 2, place(index, steps.length))} strokeWidth={widen(step.share)} />
        ))}
        {steps.flatMap((step, index) => step.next.filter((each) => last.includes(each.url)).map((each) => (
          <path
            key={`${step.url} ${each.url}`} strokeWidth={widen(each.share)}
            d={curve(1, place(index, steps.length), place(last.indexOf(each.url), last.length))}
          />
        )))}
        {box(url, 0, height / 2)}
        {steps.map((step, index) => box(step.url, 1, place(index, steps.length), step.share))}
        {last.map((name, index) => box(name, 2, place(index, last.length)))}
      </svg>
    </section>
  );
}

async function load(url: string): Promise<Step[]> {
  const find = (from: string) => ask<Successors>("prediction/next", { url: from }).then(({ successors }) => successors);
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

function widen(share: number): number {
  return 1 + 7 * share;
}

function shorten(url: string, letters: number): string {
  const text = url.replace(/^https?:\/\//, "");
  return text.length <= letters ? text : `${text.slice(0, 10)}…${text.slice(11 - letters)}`;
}
