// The address is the state: `#/requests?status=5xx` can be kept, sent and gone back from.

import { useSyncExternalStore } from "react";

export interface Route {
  page: string;
  query: URLSearchParams;
}

export function parseRoute(hash: string): Route {
  const [path = "", ...query] = hash.replace(/^#\/?/, "").split("?");
  // A URL among the values may have a question mark of its own.
  return { page: path, query: new URLSearchParams(query.join("?")) };
}

/** The chosen site goes along with every link that does not name another, or none. */
export function makeHref(page: string, query: Record<string, string> = {}): string {
  const site = parseRoute(globalThis.location?.hash ?? "").query.get("site") ?? "";
  const given = Object.entries({ site, ...query }).filter(([, value]) => value !== "");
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

/** Puts a filter into the address without another step for the back button. */
export function setQuery(changes: Record<string, string>): void {
  const { page, query } = parseRoute(location.hash);
  const next = makeHref(page, { ...Object.fromEntries(query), ...changes });
  history.replaceState(null, "", next);
  dispatchEvent(new HashChangeEvent("hashchange"));
}
