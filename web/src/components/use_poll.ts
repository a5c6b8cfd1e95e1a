// Polling of admin API endpoints.

import { useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";

const RETRY_MS = 5_000;

/**
 * Poll `path` while the component is mounted. After an error, `data` keeps its last value. It is
 * null until the first response for this path, so that a page never shows data of another scope.
 * A change of `version` polls at once. A failed request is repeated after at most `RETRY_MS`.
 */
export function usePoll<T>(path: string, intervalMs: number, version = ""): { data: T | null; errorText: string } {
  const [state, setState] = useState({ path, data: null as T | null, errorText: "" });
  useEffect(() => {
    let isMounted = true;
    let timer = 0;
    const load = async () => {
      const next = await callApi<T>(path).then(
        (data) => ({ data, errorText: "" }),
        (error: Error) => ({ data: null, errorText: error.message }),
      );
      if (!isMounted) return;
      setState((old) => ({ path, data: next.data ?? (old.path === path ? old.data : null), errorText: next.errorText }));
      timer = window.setTimeout(load, next.errorText ? Math.min(intervalMs, RETRY_MS) : intervalMs);
    };
    void load();
    return () => {
      isMounted = false;
      clearTimeout(timer);
    };
  }, [path, intervalMs, version]);
  return state.path === path ? state : { data: null, errorText: "" };
}
