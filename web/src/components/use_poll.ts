// Polling of admin API endpoints.

import { useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";

/** Poll `path` while the component is mounted. After an error, `data` keeps its last value. */
export function usePoll<T>(path: string, intervalMs: number): { data: T | null; errorText: string } {
  const [state, setState] = useState<{ data: T | null; errorText: string }>({ data: null, errorText: "" });
  useEffect(() => {
    let isMounted = true;
    let timer = 0;
    const load = async () => {
      const next = await callApi<T>(path).then(
        (data) => ({ data, errorText: "" }),
        (error: Error) => ({ data: null, errorText: error.message }),
      );
      if (!isMounted) return;
      setState((old) => ({ data: next.data ?? old.data, errorText: next.errorText }));
      timer = window.setTimeout(load, intervalMs);
    };
    void load();
    return () => {
      isMounted = false;
      clearTimeout(timer);
    };
  }, [path, intervalMs]);
  return state;
}
