// The access log stream for the Requests page: the most recent entries and a count of dropped ones.

import { useEffect, useRef, useState } from "react";
import { ApiError, streamEvents } from "./admin_api_client.ts";
import type { LogLine } from "./api_types.ts";

export const LINES_MAX = 100;
const IDLE_TIMEOUT_MS = 25_000;
const RENDER_INTERVAL_MS = 500;
const RETRY_DELAY_MS = 2_000;

export interface Row extends LogLine {
  id: number;
}

interface LogState {
  rows: Row[];
  /** Entries received since the filters last changed, including those no longer in `rows`. */
  seen: number;
  lost: number;
  errorText: string;
}

const EMPTY: LogState = { rows: [], seen: 0, lost: 0, errorText: "" };

/**
 * Stream the entries that match `query`. Streaming stops while the tab is hidden or paused, because
 * the node only records request details while a client is subscribed.
 */
export function useRequests(query: string, isPaused: boolean): LogState {
  const [lines, setLines] = useState<LogState>(EMPTY);
  const isHidden = useHidden();
  const pending = useRef<Row[]>([]);
  useEffect(() => setLines(EMPTY), [query]);
  useEffect(() => {
    if (isPaused || isHidden) return undefined;
    const controller = new AbortController();
    let lost = 0;
    let id = 0;
    const run = async () => {
      while (!controller.signal.aborted) {
        try {
          for await (const event of streamEvents(`log?${query}`, IDLE_TIMEOUT_MS, controller.signal)) {
            if (event?.name === "lost") lost += (JSON.parse(event.data) as { lost: number }).lost;
            else if (event) pending.current.push({ ...(JSON.parse(event.data) as LogLine), id: id++ });
          }
        } catch (error) {
          if (error instanceof ApiError) setLines((old) => ({ ...old, errorText: error.message }));
        }
        await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
      }
    };
    void run();
    const timer = setInterval(() => {
      const rows = pending.current.splice(0);
      if (rows.length === 0) return;
      const lostNow = lost;
      lost = 0;
      setLines((old) => ({
        rows: [...rows.slice(-LINES_MAX).reverse(), ...old.rows].slice(0, LINES_MAX),
        seen: old.seen + rows.length,
        lost: old.lost + lostNow,
        errorText: "",
      }));
    }, RENDER_INTERVAL_MS);
    return () => {
      controller.abort();
      clearInterval(timer);
    };
  }, [query, isPaused, isHidden]);
  return lines;
}

function useHidden(): boolean {
  const [isHidden, setHidden] = useState(document.hidden);
  useEffect(() => {
    const listen = () => setHidden(document.hidden);
    document.addEventListener("visibilitychange", listen);
    return () => document.removeEventListener("visibilitychange", listen);
  }, []);
  return isHidden;
}
