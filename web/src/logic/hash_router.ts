// Hash-based routing. View state lives in the URL, such as `#/traffic?status=5xx`, so that views
// can be bookmarked and shared and the back button works.

import { useSyncExternalStore } from "react";

export interface Route {
  page: string;
  query: URLSearchParams;
}

export function parseRoute(hash: string): Route {
  const [path = "", ...query] = hash.replace(/^#\/?/, "").split("?");
  // A parameter value can be a URL that contains an unencoded question mark.
  return { page: path, query: new URLSearchParams(query.join("?")) };
}

/**
 * Build a link to a page. It keeps the selected site, node and time range unless `query` sets them.
 * Empty values are omitted.
 */
export function makeHref(page: string, query: Record<string, string> = {}): string {
  const current = parseRoute(globalThis.location?.hash ?? "").query;
  const scope = Object.fromEntries(["site", "node", "range"].map((name) => [name, current.get(name) ?? ""]));
  const given = Object.entries({ ...scope, ...query }).filter(([, value]) => value !== "");
  const text = new URLSearchParams(given).toString();
  return `#/${page}${text ? `?${text}` : ""}`;
}

const subscribe = (listener: () => void) => {
  addEventListener("hashchange", listener);
  return () => removeEventListener("hashchange", listener);
};

export function useRoute(): Route {
  return parseRoute(useSyncExternalStore(subscribe, () => location.hash));
}

/** Update query parameters without adding a browser history entry. */
export function setQuery(changes: Record<string, string>): void {
  const { page, query } = parseRoute(location.hash);
  const next = makeHref(page, { ...Object.fromEntries(query), ...changes });
  history.replaceState(null, "", next);
  dispatchEvent(new HashChangeEvent("hashchange"));
}
