// The live event stream shared by all pages. It holds the latest node state, detects an idle
// connection and reconnects automatically.

import { useSyncExternalStore } from "react";
import { callApi, streamEvents } from "./admin_api_client.ts";
import type { History, LiveEvent } from "./api_types.ts";
import { refreshSession } from "./session.ts";
import { append } from "./time_series.ts";

const IDLE_TIMEOUT_MS = 5_000;
const RETRY_DELAY_MS = 1_000;

export interface Live {
  event: LiveEvent | null;
  history: History | null;
  /** Browser time of the last event, in milliseconds; 0 before the first event. */
  lastEventAt: number;
  isConnected: boolean;
}

let state: Live = { event: null, history: null, lastEventAt: 0, isConnected: false };
const listeners = new Set<() => void>();

function updateState(changes: Partial<Live>): void {
  state = { ...state, ...changes };
  for (const listener of listeners) listener();
}

async function connect(): Promise<void> {
  // Reload the history on every reconnect to fill in the points that were missed.
  const history = await callApi<History>("history");
  updateState({ history });
  // The session may have ended, or become valid again, while the stream was closed.
  void refreshSession();
  for await (const message of streamEvents("live", IDLE_TIMEOUT_MS, new AbortController().signal)) {
    if (message === null) continue;
    const event = JSON.parse(message.data) as LiveEvent;
    const known = state.history ?? history;
    updateState({
      event, history: append(known, event.points), lastEventAt: Date.now(), isConnected: true,
    });
  }
}

export async function keepConnected(): Promise<never> {
  for (;;) {
    await connect().catch(() => undefined);
    updateState({ isConnected: false });
    await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
    await refreshSession();
  }
}

export function useLive(): Live {
  return useSyncExternalStore(
    (listener) => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
    () => state,
  );
}
