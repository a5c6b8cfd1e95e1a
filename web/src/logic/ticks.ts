// Ranges, ticks and labels for the axes of a chart.

const INTERVALS_MAX = 4;

/**
 * Return evenly spaced values that include 0 and enclose `low` to `high`. The step is 1, 2 or 5
 * times a power of ten. With `isBinary`, it is that many KiB, MiB and so on.
 */
export function roundTicks(low: number, high: number, isBinary = false): number[] {
  const [bottom, top] = [Math.min(0, low), Math.max(0, high)];
  const span = top - bottom || 1;
  // Switch to the next unit at 1,000, so that no tick is a fraction such as 1.17 MiB.
  const unit = isBinary ? 1024 ** Math.max(0, Math.floor(Math.log2(1.024 * span) / 10)) : 1;
  const power = unit * 10 ** Math.floor(Math.log10(span / unit / INTERVALS_MAX));
  const step = power * ([1, 2, 5].find((factor) => span / (factor * power) <= INTERVALS_MAX) ?? 10);
  const [first, last] = [Math.floor(bottom / step), Math.ceil((bottom + span) / step)];
  return Array.from({ length: last - first + 1 }, (_, index) => Number(((first + index) * step).toPrecision(12)));
}

/** Format ticks. A fraction that `format` rounds to a whole number, such as 0.5 to "1", gets no label. */
export function labelTicks(values: (number | null)[], format: (value: number) => string): string[] {
  return values.map((value) => {
    if (!value) return value === 0 ? "0" : "";
    const isRounded = !Number.isInteger(value) && [Math.floor(value), Math.ceil(value)].some((whole) => format(whole) === format(value));
    return isRounded ? "" : format(value);
  });
}

/** Return the range of the x axis. A single point gets `singleS` seconds, where uPlot would use years. */
export function findTimeRange(times: ArrayLike<number>, singleS: number): [number | null, number | null] {
  const [first, last] = [times[0], times[times.length - 1]];
  if (first === undefined || last === undefined) return [null, null];
  return last > first ? [first, last] : [Math.max(0, first - singleS), last];
}
