// Differences between two versions of the configuration, in the style of `diff -u`.

import type { Difference } from "../logic/api_types.ts";
import { ErrorNotice } from "./prose.tsx";
import { usePoll } from "./use_poll.ts";

const LINE_CLASSES: Record<string, string> = { "+": "added", "-": "removed", "@": "muted" };

export function Diff({ lines }: { lines: string[] }) {
  if (lines.length === 0) return <p>No changes</p>;
  return (
    <pre className="lines" tabIndex={0}>
      {lines.map((line, index) => <span key={index} className={LINE_CLASSES[line[0] ?? ""]}>{line}{"\n"}</span>)}
    </pre>
  );
}

/** The changes from revision `from` to revision `to`. If `from` is 0, it is the one before `to`. */
export function RevisionDiff({ from, to }: { from: number; to: number }) {
  const { data, errorText } = usePoll<Difference>(`config/diff?old=${from}&new=${to}`, 60_000);
  if (data) return <Diff lines={data.lines} />;
  return errorText ? <ErrorNotice text={errorText} /> : <p className="muted">Loading…</p>;
}
