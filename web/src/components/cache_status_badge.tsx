// A cache status label. Its color is redundant with its text, for accessibility.

const STATUS_CLASSES: Record<string, string> = {
  HIT: "good", PREFETCHED: "good", STALE: "good", ERROR: "bad", MISS: "origin", REVALIDATED: "origin",
  REVALIDATE: "origin", COLLAPSED: "origin",
};

export function CacheStatus({ status }: { status: string }) {
  return <span className={`cache-status ${STATUS_CLASSES[status] ?? "plain"}`}>{status}</span>;
}
