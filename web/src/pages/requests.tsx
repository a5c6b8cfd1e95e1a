// The Requests page: the live access log. Each entry links to the Explain page for that request.

import { memo, useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import type { Reasons } from "../logic/api_types.ts";
import { bytes, count, latency } from "../logic/format.ts";
import { useRequests } from "../logic/use_log_stream.ts";
import type { Row } from "../logic/use_log_stream.ts";
import { makeHref, setQuery } from "../logic/hash_router.ts";
import { quote } from "../logic/shell_quote.ts";
import { Command } from "../components/cli_command.tsx";
import { Url } from "../components/url_link.tsx";
import { CacheStatus } from "../components/cache_status_badge.tsx";
import type { PageProps } from "./index.ts";

const CACHE_STATUSES = ["HIT", "STALE", "MISS", "REVALIDATED", "COLLAPSED", "BYPASS", "ERROR", "OBJECT", "PREFETCHED"];
const FILTERS = ["site", "status", "cache_status", "host", "path"] as const;

export function Requests({ query }: PageProps) {
  const [isPaused, setPaused] = useState(false);
  const given = FILTERS.map((name) => [name, query.get(name) ?? ""]).filter(([, value]) => value);
  const minDurationS = Number(query.get("slower") ?? 0) / 1000;
  const { rows, seen, lost, errorText } = useRequests(new URLSearchParams(given).toString(), isPaused);
  const shown = rows.filter((row) => row.duration_s >= minDurationS);
  const reasons = useReasons();
  const flags = given.map(([name, value]) => `--${name!.replaceAll("_", "-")} ${quote(value!)}`).join(" ");
  const filterInput = (name: string, label: string, hint: string) => (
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
        {filterInput("path", "Path", "/img/* or *")}
        {filterInput("host", "Host", "www.example.org")}
        {filterInput("status", "Status", "404, 5xx")}
        <label>
          Cache status
          <select value={query.get("cache_status") ?? ""} onChange={(event) => setQuery({ cache_status: event.target.value })}>
            <option value="">any</option>
            {CACHE_STATUSES.map((code) => <option key={code}>{code}</option>)}
          </select>
        </label>
        {filterInput("slower", "Slower than (ms)", "100")}
        <button type="button" aria-pressed={isPaused} onClick={() => setPaused(!isPaused)}>
          {isPaused ? "Resume" : "Pause"}
        </button>
      </form>
      {errorText && <p className="notice error" role="alert">{errorText}</p>}
      <section className="card">
        <div className="scroll" tabIndex={0} role="region" aria-label="Recent requests">
          <table className="log">
            <caption>
              {isPaused ? "Paused" : "Newest first"}
              <span className="muted"> · {count(seen)} received{lost > 0 && `, ${count(lost)} dropped because of high volume`}</span>
            </caption>
            <thead>
              <tr>
                <th scope="col" className="wide-only">Time</th>
                <th scope="col" className="wide-only">Cache status</th>
                <th scope="col" className="text">URL</th>
                <th scope="col">Status</th>
                <th scope="col" className="wide-only">Size</th>
                <th scope="col">Duration</th>
                <th scope="col" className="text wide-only">Reason</th>
              </tr>
            </thead>
            <tbody>
              {shown.length === 0 && (
                <tr>
                  <td colSpan={7} className="empty">
                    Waiting for {given.length > 0 && "matching "}requests. They appear here as they complete.
                    For an earlier request, <a href={makeHref("explain")}>look up its URL</a>.
                  </td>
                </tr>
              )}
              {shown.map((row) => <LogRow key={row.id} row={row} reason={reasons(row.reason)} />)}
            </tbody>
          </table>
        </div>
      </section>
    </>
  );
}

/** Return the logged scheme, or infer it: browsers only use HTTP/2 and HTTP/3 over TLS. */
function inferScheme({ scheme, protocol }: Row): string {
  return scheme ?? (protocol.startsWith("HTTP/1") ? "http" : "https");
}

/** Build the query parameters with which the Explain page reproduces this request. */
function toExplainQuery({ method, client, user_agent, headers }: Row): Record<string, string> {
  const lines = headers.map(([name, value]) => `${name}: ${value}`);
  if (!headers.some(([name]) => name === "accept-encoding")) lines.push("accept-encoding:");
  if (user_agent) lines.push(`user-agent: ${user_agent}`);
  return { method: method === "GET" ? "" : method, client: client ?? "", headers: lines.join("\n") };
}

/**
 * Return a function that maps a reason code to its explanation, or to the code itself if unknown.
 */
function useReasons(): (code: string) => string {
  const [known, setKnown] = useState<Reasons["reasons"]>({});
  useEffect(() => {
    void callApi<Reasons>("reasons").then(({ reasons }) => setKnown(reasons), () => undefined);
  }, []);
  return (code) => known[code] ?? code.replace(/^peer-(\d+)$/, "Fetched from node $1");
}

/**
 * Memoized because the table is rendered several times per second and existing rows never change.
 */
const LogRow = memo(function LogRow({ row, reason }: { row: Row; reason: string }) {
  const url = `${inferScheme(row)}://${row.host}${row.target}`;
  return (
    <tr>
      <td className="wide-only muted">{row.ts.slice(11, 23)}</td>
      <td className="wide-only"><CacheStatus status={row.cache} /></td>
      <td className="text url">
        <span className="narrow-only"><CacheStatus status={row.cache} /></span>
        {row.method !== "GET" && `${row.method} `}
        <Url text={url} href={makeHref("explain", { url, ...toExplainQuery(row) })} />
      </td>
      <td className={row.status >= 500 ? "bad" : undefined}>
        {row.aborted ? <span className="cache-status origin">aborted</span> : row.status || "–"}
      </td>
      <td className="wide-only">{bytes(row.bytes)}</td>
      <td>{latency(row.duration_s)}</td>
      <td className="text wide-only muted">{reason}</td>
    </tr>
  );
});
