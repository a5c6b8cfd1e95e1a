// The live event stream shared by all pages. It holds the latest node state, detects an idle
// connection and reconnects automatically.

import { useSyncExternalStore } from "react";
import { streamEvents } from "./admin_api_client.ts";
import type { LiveEvent } from "./api_types.ts";
import { refreshSession } from "./session.ts";

const IDLE_TIMEOUT_MS = 5_000;
const RETRY_DELAY_MS = 1_000;

export interface Live {
  event: LiveEvent | null;
  /** Browser time of the last event, in milliseconds; 0 before the first event. */
  lastEventAt: number;
  isConnected: boolean;
}

let state: Live = { event: null, lastEventAt: 0, isConnected: false };
const listeners = new Set<() => void>();

function updateState(changes: Partial<Live>): void {
  state = { ...state, ...changes };
  for (const listener of listeners) listener();
}

async function connect(): Promise<void> {
  for await (const message of streamEvents("live", IDLE_TIMEOUT_MS, new AbortController().signal)) {
    if (message === null) continue;
    // The session may have ended, or become valid again, while the stream was closed.
    if (!state.isConnected) void refreshSession();
    updateState({ event: JSON.parse(message.data) as LiveEvent, lastEventAt: Date.now(), isConnected: true });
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
