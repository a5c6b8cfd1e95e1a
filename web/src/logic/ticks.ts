// Round values for the y axis of a chart.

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
