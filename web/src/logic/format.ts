// Number and time formatting, usually with three significant digits and a unit.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const INTEGER = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

export const NONE = "–";
/** Separates a number from its unit without allowing a line break. */
const NBSP = "\u00a0";

/** Format a count: exact below one million, otherwise three digits and M or G. */
export function count(value: number): string {
  const rounded = Math.round(value);
  if (rounded < 1e6) return INTEGER.format(rounded);
  return rounded < 1e9 ? `${threeDigits(value / 1e6)}${NBSP}M` : `${threeDigits(value / 1e9)}${NBSP}G`;
}

/** Format a rate, with two significant digits below 10. */
export function rate(value: number): string {
  return value < 10 ? String(Number(value.toPrecision(2))) : count(value);
}

/** Format a count with its sign. */
export function signed(value: number): string {
  return `${["−", "", "+"][Math.sign(Math.round(value)) + 1]}${count(Math.abs(value))}`;
}

export function bandwidth(bytesPerS: number): string {
  return `${bytes(bytesPerS)}/s`;
}

/** Format a count with a noun that forms its plural with "s". */
export function plural(value: number, noun: string): string {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function capitalize(text: string): string {
  if (/^https?:\/\//.test(text)) return text;
  return text.charAt(0).toUpperCase() + text.slice(1);
}

export function bytes(value: number): string {
  let index = 0;
  let rest = value;
  while (rest >= 1024 && index < UNITS.length - 1) {
    rest /= 1024;
    index += 1;
  }
  return `${index === 0 ? Math.round(rest) : threeDigits(rest)}${NBSP}${UNITS[index]}`;
}

/** Format a ratio (0 to 1) as a percentage, or as a dash if it is null or NaN. */
export function percent(ratio: number | null): string {
  if (ratio === null || Number.isNaN(ratio)) return NONE;
  // Never round to 100% or 0%: that would hide a small number of misses or errors.
  if (ratio > 0 && ratio < 0.0005) return `<${NBSP}0.1%`;
  const value = ratio < 1 ? Math.min(99.9, 100 * ratio) : 100;
  return `${value.toFixed(value === 100 ? 0 : 1)}%`;
}

/** Remove trailing zeros from an axis label: "1.50 ms" becomes "1.5 ms". */
export function tick(text: string): string {
  return text.replace(/\.\d+/, (fraction) => fraction.replace(/\.?0+$/, ""));
}

/** Format a latency in the best-fitting unit, or as a dash if it is 0. */
export function latency(seconds: number): string {
  if (seconds <= 0) return NONE;
  if (seconds < 1e-3) return `${threeDigits(seconds * 1e6)}${NBSP}µs`;
  if (seconds < 1) return `${threeDigits(seconds * 1e3)}${NBSP}ms`;
  return seconds < 60 ? `${threeDigits(seconds)}${NBSP}s` : age(seconds);
}

/** Format a sum of durations, which may be 0. */
export function duration(seconds: number): string {
  return seconds > 0 ? latency(seconds) : `0${NBSP}s`;
}

/** Format a difference of durations with its sign. */
export function signedSeconds(seconds: number): string {
  return seconds === 0 ? `0${NBSP}s` : `${seconds < 0 ? "−" : "+"}${latency(Math.abs(seconds))}`;
}

/** Format an elapsed time in at most two units. */
export function age(seconds: number): string {
  const totalSeconds = Math.max(0, Math.floor(seconds));
  if (totalSeconds < 60) return `${totalSeconds}${NBSP}s`;
  const minutes = Math.floor(totalSeconds / 60);
  if (minutes < 60) return `${minutes}${NBSP}min`;
  const hours = Math.floor(minutes / 60);
  if (hours >= 48) return `${Math.floor(hours / 24)}${NBSP}d`;
  return minutes % 60 ? `${hours}${NBSP}h${NBSP}${minutes % 60}${NBSP}min` : `${hours}${NBSP}h`;
}

/** Format a Unix time as the local time of day. */
export function clock(seconds: number): string {
  return new Date(1000 * seconds).toLocaleTimeString("en-GB");
}

/** Format a Unix time as a date in UTC, the time zone of the daily and monthly totals. */
export function day(seconds: number): string {
  return new Date(1000 * seconds).toLocaleDateString("en-GB", { day: "numeric", month: "short", timeZone: "UTC" });
}

function threeDigits(value: number): string {
  if (value >= 100) return INTEGER.format(value);
  return value >= 10 ? value.toFixed(1) : value.toFixed(2);
}

/** Return how many members are known to run, as in "2 of 3". A lagging or draining member counts. */
export function membersUp(members: { state: string }[]): string {
  return `${members.filter(({ state }) => state !== "down" && state !== "unknown").length} of ${members.length}`;
}

/** Count the members in each state other than `up`, as in "1 lagging, 2 unknown". */
export function memberProblems(members: { state: string }[]): string {
  const states = members.map(({ state }) => state.replace("_", " ")).filter((state) => state !== "up");
  return [...new Set(states)].map((state) => `${states.filter((each) => each === state).length} ${state}`).join(", ");
}

/** Return the address at which a client on the same host reaches a listener. */
export function toDestination(listener: string): string {
  return listener.replace(/^(0\.0\.0\.0|\[::\])?:/, "127.0.0.1:");
}

/** Format a number of requests from the sampled history. */
export const estimate = ({ requests, is_minimum }: { requests: number; is_minimum?: boolean }) => `${is_minimum ? "at least " : ""}${count(requests)}`;
