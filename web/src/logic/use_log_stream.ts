// The access log stream for the live requests: the most recent entries, and what is missing from them.

import { useEffect, useState } from "react";
import { ApiError, streamEvents } from "./admin_api_client.ts";
import type { LogLine } from "./api_types.ts";

const ROWS_MAX = 10_000;
const IDLE_TIMEOUT_MS = 25_000;
const RENDER_INTERVAL_MS = 500;
const RETRY_DELAY_MS = 2_000;

export interface Row extends LogLine {
  id: number;
}

interface LogState {
  /** Newest first. */
  rows: Row[];
  lost: number;
  /** Why a member's log is not included, by node ID. */
  excluded: Record<number, string>;
  errorText: string;
}

const EMPTY: LogState = { rows: [], lost: 0, excluded: {}, errorText: "" };
let nextId = 0;

/**
 * Stream the entries that match `query`. Streaming stops while the tab is hidden or paused, because
 * a node only records request details while a client is subscribed. When `members` changes, the
 * stream is reopened, so that it includes a node that has returned.
 */
export function useRequests(query: string, members: string, isPaused: boolean): LogState {
  const [state, setState] = useState<LogState>(EMPTY);
  const isHidden = useHidden();
  useEffect(() => setState(EMPTY), [query]);
  useEffect(() => {
    if (isPaused || isHidden) return undefined;
    const controller = new AbortController();
    let pending: Row[] = [];
    let lost = 0;
    const follow = async () => {
      let isFirst = true;
      for await (const event of streamEvents(`log?${query}`, IDLE_TIMEOUT_MS, controller.signal)) {
        if (isFirst) setState((old) => ({ ...old, excluded: {}, errorText: "" }));
        isFirst = false;
        if (event === null) continue;
        const data = JSON.parse(event.data);
        if (event.name === "lost") lost += data.lost;
        else if (event.name === "excluded") setState((old) => ({ ...old, excluded: { ...old.excluded, [data.node]: data.error } }));
        else pending.push({ ...data, id: nextId++ });
      }
    };
    const run = async () => {
      while (!controller.signal.aborted) {
        await follow().catch((error) => error instanceof ApiError && setState((old) => ({ ...old, errorText: error.message })));
        await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
      }
    };
    void run();
    const timer = setInterval(() => {
      if (pending.length === 0) return;
      // Nodes send their entries in batches, so a merged stream is not in order of time.
      const [rows, lostNow] = [pending.slice(-ROWS_MAX).sort((a, b) => (a.ts < b.ts ? 1 : -1)), lost];
      [pending, lost] = [[], 0];
      setState((old) => ({ ...old, rows: [...rows, ...old.rows].slice(0, ROWS_MAX), lost: old.lost + lostNow }));
    }, RENDER_INTERVAL_MS);
    return () => {
      controller.abort();
      clearInterval(timer);
    };
  }, [query, members, isPaused, isHidden]);
  return state;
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
