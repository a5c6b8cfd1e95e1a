// Figures as people read them: three digits that matter, and the unit.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

export const NONE = "–";
/** Between a figure and its unit, so that no line breaks there. */
const SP = "\u00a0";

/** A number of things: all digits up to a million, then three and a word. */
export function count(value: number): string {
  const rounded = Math.round(value);
  if (rounded < 1e6) return WHOLE.format(rounded);
  return rounded < 1e9 ? `${digits(value / 1e6)}${SP}M` : `${digits(value / 1e9)}${SP}G`;
}

/** A rate: small ones with a digit after the point. */
export function rate(value: number): string {
  return value > 0 && value < 10 ? value.toFixed(1) : count(value);
}

export function bytes(value: number): string {
  let index = 0;
  let rest = value;
  while (rest >= 1024 && index < UNITS.length - 1) {
    rest /= 1024;
    index += 1;
  }
  return `${index === 0 ? Math.round(rest) : digits(rest)}${SP}${UNITS[index]}`;
}

/** A share of 1 as a percentage; null where there is nothing to share. */
export function percent(ratio: number | null): string {
  if (ratio === null || Number.isNaN(ratio)) return NONE;
  // Nearly all is not all, and a few errors are not none.
  if (ratio > 0 && ratio < 0.0005) return `<${SP}0.1${SP}%`;
  const value = ratio < 1 ? Math.min(99.9, 100 * ratio) : 100;
  return `${value.toFixed(value === 100 ? 0 : 1)}${SP}%`;
}

/** A figure beside an axis: without the zeros that say how exact it is. */
export function tick(text: string): string {
  return text.replace(/\.0+(?=\D|$)/, "");
}

/** Seconds of waiting: microseconds to minutes. */
export function latency(seconds: number): string {
  if (seconds <= 0) return NONE;
  if (seconds < 1e-3) return `${digits(seconds * 1e6)}${SP}µs`;
  if (seconds < 1) return `${digits(seconds * 1e3)}${SP}ms`;
  return seconds < 60 ? `${digits(seconds)}${SP}s` : age(seconds);
}

/** Seconds that went by, in the two largest units. */
export function age(seconds: number): string {
  const whole = Math.max(0, Math.floor(seconds));
  if (whole < 60) return `${whole}${SP}s`;
  const minutes = Math.floor(whole / 60);
  if (minutes < 60) return `${minutes}${SP}min`;
  const hours = Math.floor(minutes / 60);
  if (hours >= 48) return `${Math.floor(hours / 24)}${SP}d`;
  return minutes % 60 ? `${hours}${SP}h${SP}${minutes % 60}${SP}min` : `${hours}${SP}h`;
}

export function clock(seconds: number): string {
  return new Date(1000 * seconds).toLocaleTimeString("en-GB");
}

/** Of UTC, by which days and months are counted. */
export function day(seconds: number): string {
  return new Date(1000 * seconds).toLocaleDateString("en-GB", { day: "numeric", month: "short", timeZone: "UTC" });
}

function digits(value: number): string {
  if (value >= 100) return WHOLE.format(value);
  return value >= 10 ? value.toFixed(1) : value.toFixed(2);
}
