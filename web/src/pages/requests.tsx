// Requests as they are answered. Each line leads to the reason for what became of it.

import { memo, useEffect, useState } from "react";
import { ask } from "../logic/api.ts";
import type { Reasons } from "../logic/documents.ts";
import { bytes, count, latency } from "../logic/format.ts";
import { useRequests } from "../logic/requests.ts";
import type { Row } from "../logic/requests.ts";
import { makeHref, setQuery } from "../logic/route.ts";
import { quote } from "../logic/words.ts";
import { Command } from "../parts/command.tsx";
import { Url } from "../parts/url.tsx";
import { Verdict } from "../parts/verdict.tsx";
import type { PageProps } from "./index.ts";

const WORDS = ["HIT", "STALE", "MISS", "REVALIDATED", "COLLAPSED", "BYPASS", "ERROR", "OBJECT", "PREFETCHED"];
const FILTERS = ["site", "status", "cache_status", "host", "path"] as const;

export function Requests({ query }: PageProps) {
  const [isPaused, setPaused] = useState(false);
  const given = FILTERS.map((name) => [name, query.get(name) ?? ""]).filter(([, value]) => value);
  const slower_s = Number(query.get("slower") ?? 0) / 1000;
  const { rows, seen, lost, fault } = useRequests(new URLSearchParams(given).toString(), isPaused);
  const shown = rows.filter((row) => row.duration_s >= slower_s);
  const reasons = useReasons();
  const flags = given.map(([name, value]) => `--${name} ${quote(value!)}`).join(" ");
  const field = (name: string, label: string, hint: string) => (
    <label>
      {label}
      <input
        defaultValue={query.get(name) ?? ""} placeholder={hint} size={hint.length + 2}
        onChange={(event) => setQuery({ [name]: event.target.value.trim() })}
      />
    </label>
  );
  return (
    <>
      <div className="heading">
        <h1>Requests</h1>
        <Command text={`neurocache ctl log ${flags}`.trim()} />
      </div>
      <form className="filters" onSubmit={(event) => event.preventDefault()}>
        {field("path", "Path", "/img/* or *")}
        {field("host", "Host", "www.example.org")}
        {field("status", "Status", "404, 5xx")}
        <label>
          Outcome
          <select value={query.get("cache_status") ?? ""} onChange={(event) => setQuery({ cache_status: event.target.value })}>
            <option value="">any</option>
            {WORDS.map((word) => <option key={word}>{word}</option>)}
          </select>
        </label>
        {field("slower", "Slower than, ms", "100")}
        <button type="button" aria-pressed={isPaused} onClick={() => setPaused(!isPaused)}>
          {isPaused ? "Go on" : "Pause"}
        </button>
      </form>
      {fault && <p className="notice error" role="alert">{fault}</p>}
      <section className="card">
        <div className="scroll" tabIndex={0} role="region" aria-label="Newest requests">
          <table className="log">
            <caption>
              {isPaused ? "Paused" : "Newest first"}
              <span className="muted"> · {count(seen)} came{lost > 0 && `, ${count(lost)} more were too many to send`}</span>
            </caption>
            <thead>
              <tr>
                <th scope="col" className="wide-only">Time</th>
                <th scope="col" className="wide-only">Outcome</th>
                <th scope="col" className="text">URL</th>
                <th scope="col">Status</th>
                <th scope="col" className="wide-only">Size</th>
                <th scope="col">Took</th>
                <th scope="col" className="text wide-only">Reason</th>
              </tr>
            </thead>
            <tbody>
              {shown.length === 0 && (
                <tr>
                  <td colSpan={7} className="empty">
                    Waiting for a request{given.length > 0 && " that matches"}: it appears here as it is answered.
                    For an earlier one, <a href={makeHref("explain")}>ask by its URL</a>.
                  </td>
                </tr>
              )}
              {shown.map((row) => <Line key={row.id} row={row} reason={reasons(row.reason)} />)}
            </tbody>
          </table>
        </div>
      </section>
    </>
  );
}

/** Where the log names none: browsers speak HTTP/2 and HTTP/3 over TLS only. */
function findScheme({ scheme, protocol }: Row): string {
  return scheme ?? (protocol.startsWith("HTTP/1") ? "http" : "https");
}

/** What the explanation has to suppose, beside the URL, to be about this very request. */
function asItCame({ method, client, user_agent, headers: fields }: Row): Record<string, string> {
  const lines = fields.map(([name, value]) => `${name}: ${value}`);
  if (!fields.some(([name]) => name === "accept-encoding")) lines.push("accept-encoding:");
  if (user_agent) lines.push(`user-agent: ${user_agent}`);
  return { method: method === "GET" ? "" : method, client: client ?? "", fields: lines.join("\n") };
}

/** What the words of the log mean; until that is known, the words themselves. */
function useReasons(): (word: string) => string {
  const [known, setKnown] = useState<Reasons["reasons"]>({});
  useEffect(() => {
    void ask<Reasons>("reasons").then(({ reasons }) => setKnown(reasons), () => undefined);
  }, []);
  return (word) => known[word] ?? word.replace(/^peer-(\d+)$/, "it came from node $1");
}

/** Drawn once: new lines push old ones down, several times a second. */
const Line = memo(function Line({ row, reason }: { row: Row; reason: string }) {
  const url = `${findScheme(row)}://${row.host}${row.target}`;
  return (
    <tr>
      <td className="wide-only muted">{row.ts.slice(11, 23)}</td>
      <td className="wide-only"><Verdict word={row.cache} /></td>
      <td className="text url">
        <span className="narrow-only"><Verdict word={row.cache} /></span>
        {row.method !== "GET" && `${row.method} `}
        <Url text={url} href={makeHref("explain", { url, ...asItCame(row) })} />
      </td>
      <td className={row.status >= 500 ? "bad" : undefined}>
        {row.aborted ? <span className="verdict far">gave up</span> : row.status || "–"}
      </td>
      <td className="wide-only">{bytes(row.bytes)}</td>
      <td>{latency(row.duration_s)}</td>
      <td className="text wide-only muted">{reason}</td>
    </tr>
  );
});
