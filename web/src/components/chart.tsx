// A line chart with a legend and a data table. Series differ in dash pattern as well as color. The
// legend shows the values under the pointer, or the latest values.

import { useEffect, useRef, useState } from "react";
import uPlot from "uplot";
import { bandwidth, clock, count, day, tick } from "../logic/format.ts";
import type { Mark } from "../logic/marks.ts";
import { findTimeRange, labelTicks, roundTicks } from "../logic/ticks.ts";
import { findIsolatedPoints } from "../logic/time_series.ts";
import { useTheme } from "./theme.tsx";

export interface Series {
  label: string;
  color: "accent" | "teal" | "orange" | "red";
  values: (number | null)[];
  isFilled?: boolean;
}

interface Props {
  title: string;
  times: number[];
  series: Series[];
  format: (value: number) => string;
  /** Fixed upper end of the y axis, such as 1 for ratios. */
  max?: number;
  isLog?: boolean;
  /** Whether the points are days or months, which are labeled with dates. */
  isByDay?: boolean;
  /** If set, `times` holds counts of this thing instead of times. */
  countName?: string | undefined;
  /** Events, of which those within `times` get a vertical line. */
  marks?: Mark[];
}

const HEIGHT = 160;
const DAY_S = 86_400;
const TABLE_ROWS = 12;
/** More lines would hide the values. */
const MARKS_MAX = 12;
const DASHES: Record<Series["color"], number[]> = { accent: [], teal: [6, 3], orange: [6, 3], red: [] };

export function Chart({ title, times, series, format, max, isLog, isByDay, countName, marks = [] }: Props) {
  const formatTime = countName ? count : isByDay ? day : clock;
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const [index, setIndex] = useState<number | null>(null);
  const theme = useTheme();
  const shownMarks = marks.filter(({ time }) => time >= times[0]! && time <= times.at(-1)!).sort((a, b) => a.time - b.time).slice(-MARKS_MAX);
  const marksToDraw = useRef(shownMarks);
  const shape = series.map((each) => each.label).join() + String(max) + String(isLog) + String(isByDay);

  useEffect(() => {
    const element = container.current!;
    const options = makeOptions(element, series, format, max, isLog ?? false, !countName, isByDay ?? false, setIndex);
    const markColor = resolveColor(element, "var(--muted)");
    const draw = [(self: uPlot) => drawMarks(self, marksToDraw.current, markColor)];
    const instance = new uPlot({ ...options, hooks: { ...options.hooks, draw } }, [[]], element);
    plot.current = instance;
    const observer = new ResizeObserver(() => {
      instance.setSize({ width: element.clientWidth, height: HEIGHT });
    });
    observer.observe(element);
    return () => {
      observer.disconnect();
      instance.destroy();
      plot.current = null;
    };
    // The chart is only recreated when its series or theme change. The next effect sets the data.
  }, [shape, theme]);

  useEffect(() => {
    marksToDraw.current = shownMarks;
    plot.current?.setData([times, ...series.map((each) => each.values)] as uPlot.AlignedData);
  }, [times, series, marks, shape, theme]);

  const at = index ?? times.length - 1;
  const formatCurrent = (each: Series) => {
    const value = each.values[at];
    return value === null || value === undefined ? "–" : format(value);
  };
  return (
    <figure className="chart">
      <figcaption>
        <h2>{title}</h2>
        <ul className="legend">
          {series.map((each) => (
            <li key={each.label}>
              <span className={`line ${each.color}`} aria-hidden="true" /> {each.label}{" "}
              <b>{formatCurrent(each)}</b>
            </li>
          ))}
        </ul>
        <span className="cursor-time">{index === null || !times[at] ? "" : formatTime(times[at])}</span>
      </figcaption>
      <div ref={container} className="plot" aria-hidden="true" />
      {times.length === 0 && <p className="no-data">The chart starts when the first period with traffic has ended.</p>}
      <details>
        <summary>Table</summary>
        <ChartTable title={title} times={times} series={series} format={format} countName={countName} formatTime={formatTime} />
        {shownMarks.length > 0 && (
          <ul className="marks" aria-label={`${title}, events`}>
            {shownMarks.map(({ time, text }) => <li key={`${time} ${text}`}>{formatTime(time)} {text}</li>).reverse()}
          </ul>
        )}
      </details>
    </figure>
  );
}

function ChartTable({ title, times, series, format, countName, formatTime }: Props & { formatTime: typeof clock }) {
  const step = Math.max(1, Math.floor(times.length / TABLE_ROWS));
  const rows = times.map((_, index) => index).filter((index) => (times.length - 1 - index) % step === 0);
  return (
    <div className="scroll" tabIndex={0} role="region" aria-label={`${title}, table`}>
      <table>
        <thead>
          <tr>
            <th scope="col">{countName ?? "Time"}</th>
            {series.map((each) => <th key={each.label} scope="col">{each.label}</th>)}
          </tr>
        </thead>
        <tbody>
          {rows.reverse().map((index) => (
            <tr key={times[index]}>
              <th scope="row">{formatTime(times[index]!)}</th>
              {series.map((each) => {
                const value = each.values[index];
                return <td key={each.label}>{value == null ? "–" : format(value)}</td>;
              })}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function makeOptions(
  element: HTMLElement, series: Series[], format: Props["format"], max: number | undefined,
  isLog: boolean, isTime: boolean, isByDay: boolean, setIndex: (index: number | null) => void,
): uPlot.Options {
  const color = (name: string) => resolveColor(element, `var(--${name})`);
  const axis = { stroke: color("muted"), font: "11px system-ui, sans-serif" };
  const grid = { stroke: color("line"), width: 1 };
  const findTicks = (low: number, high: number) => (max ? [0, max / 4, max / 2, 0.75 * max, max] : roundTicks(low, high, format === bandwidth));
  let ticks = findTicks(0, 0);
  const findRange = (_: uPlot, low: number | null, high: number | null): uPlot.Range.MinMax => {
    ticks = findTicks(low ?? 0, high ?? 0);
    return [ticks[0]!, ticks.at(-1)!];
  };
  return {
    padding: [16, 26, 0, 0], // The labels of marks are above the plot, and half of the last time label is beyond it.
    width: Math.max(1, element.clientWidth),
    height: HEIGHT,
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { size: 6 }, ...(isTime ? { sync: { key: "all" } } : {}) },
    hooks: { setCursor: [(self) => setIndex(self.cursor.idx ?? null)] },
    scales: {
      x: { time: isTime, range: (self) => findTimeRange(self.data[0] ?? [], isByDay ? 3 * DAY_S : 60) },
      y: isLog ? { distr: 3, range: findLogRange } : { range: findRange },
    },
    axes: [
      {
        ...axis, grid: { show: false }, ticks: { ...grid, size: 4 }, size: 26, gap: 4, space: 68,
        ...(isByDay ? { incrs: [1, 2, 7, 14, 30, 60, 90, 180].map((days) => days * DAY_S) } : {}),
        values: isTime ? formatTimeTicks : (_, values) => labelTicks(values, (value) => tick(count(value))),
      },
      {
        ...axis, grid, ticks: { show: false }, size: format === bandwidth ? 72 : 54, gap: 6, space: 20,
        splits: isLog ? findDecades : () => ticks,
        values: (_, values) => labelTicks(values, (value) => tick(format(value))),
      },
    ],
    series: [
      {},
      ...series.map((each) => ({
        label: each.label,
        stroke: color(each.color),
        width: 2,
        dash: DASHES[each.color],
        points: {
          show: false, size: 6, fill: color(each.color),
          filter: (self: uPlot, index: number) => findIsolatedPoints(Array.from(self.data[index]!)),
        },
        ...(each.isFilled ? { fill: color("fill") } : {}),
      })),
    ],
  };
}

/** Draw the newest mark first, and omit a label that would cover another. */
function drawMarks(plot: uPlot, marks: Mark[], color: string): void {
  const { ctx, bbox } = plot;
  const scale = uPlot.pxRatio;
  const gap = 4 * scale;
  let labelsStart = Infinity;
  ctx.save();
  Object.assign(ctx, { font: `${11 * scale}px system-ui, sans-serif`, textAlign: "left", textBaseline: "bottom", fillStyle: color, strokeStyle: color, lineWidth: scale });
  ctx.setLineDash([2 * scale, 2 * scale]);
  for (const { time, label } of [...marks].reverse()) {
    const x = Math.round(plot.valToPos(time, "x", true)) + scale / 2;
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    const { width } = ctx.measureText(label);
    const left = Math.max(bbox.left, Math.min(x - width / 2, ctx.canvas.width - width));
    if (left + width + gap > labelsStart) continue;
    ctx.fillText(label, left, bbox.top - scale);
    labelsStart = left;
  }
  ctx.restore();
}

function findLogRange(_: uPlot, low: number | null, high: number | null): uPlot.Range.MinMax {
  return [10 ** Math.floor(Math.log10(low || 1e-3)), 10 ** (Math.floor(Math.log10(high || 0.1)) + 1)];
}

/** Return the powers of ten in a range, for the grid lines of a logarithmic axis. */
function findDecades(_: uPlot, __: number, low: number, high: number): number[] {
  const first = Math.ceil(Math.log10(low));
  const count = Math.floor(Math.log10(high)) - first + 1;
  return Array.from({ length: Math.max(0, count) }, (___, index) => 10 ** (first + index));
}

function formatTimeTicks(_: uPlot, values: number[]): string[] {
  const step = (values[1] ?? 0) - (values[0] ?? 0);
  if (step >= DAY_S) return values.map((value) => day(value - 60 * new Date(1000 * value).getTimezoneOffset()));
  return values.map((value) => (step > 0 && step < 60 ? clock(value) : clock(value).slice(0, 5)));
}

/** Resolve a theme-dependent CSS color to a concrete color that a canvas accepts. */
function resolveColor(element: HTMLElement, text: string): string {
  const probe = document.createElement("span");
  probe.style.color = text;
  element.append(probe);
  const found = getComputedStyle(probe).color;
  probe.remove();
  return found;
}
