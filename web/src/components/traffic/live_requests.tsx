// The requests that complete while the page is open, with filters.

import { memo, useMemo, useState } from "react";
import type { MemberHealth, Reasons } from "../../logic/api_types.ts";
import { age, bytes, clock, count, latency, NONE, plural } from "../../logic/format.ts";
import { makeHref, setQuery } from "../../logic/hash_router.ts";
import type { Scope } from "../../logic/scope.ts";
import { quote } from "../../logic/shell_quote.ts";
import { type Row, useRequests } from "../../logic/use_log_stream.ts";
import { CacheStatus } from "../cache_status_badge.tsx";
import { Command } from "../cli_command.tsx";
import { ErrorNotice } from "../prose.tsx";
import { Url } from "../url_link.tsx";
import { usePoll } from "../use_poll.ts";

const CACHE_STATUSES = ["HIT", "STALE", "MISS", "REVALIDATED", "COLLAPSED", "BYPASS", "ERROR", "OBJECT", "PREFETCHED"];
/** Name, label and example of each text filter. */
const FILTERS = [
  ["client", "Client or network", "192.0.2.0/24"], ["method", "Method", "POST"], ["host", "Host", "example.org"], ["path", "Path", "/img/*"],
  ["status", "Status", "404, 5xx"], ["agent", "User-Agent", "bot"], ["slower", "Slower than (ms)", "100"],
] as const;
/** The filters that the node applies. The others are applied here. */
const NODE_FILTERS = ["site", "status", "cache_status", "host", "path", "client"];
const LOG_ROWS = 25;

export function LiveRequests({ members, query, scope }: { members: MemberHealth[]; query: URLSearchParams; scope: Scope }) {
  const [isPaused, setPaused] = useState(false);
  const isMerged = scope.node === 0 && members.length > 1;
  const given = NODE_FILTERS.map((name) => [name, query.get(name) ?? ""]).filter(([, value]) => value);
  const source = isMerged ? ["cluster", "true"] : ["node", String(scope.node)];
  const log = useRequests(new URLSearchParams([...given, source]).toString(), members.map(({ state }) => state).join(), isPaused);
  const rows = useMemo(() => filterRows(log.rows, query), [log.rows, query.toString()]);
  const flags = given.map(([name, value]) => ` --${name!.replaceAll("_", "-")} ${quote(value!)}`).join("");
  const gaps = [
    ...Object.keys(log.excluded).map((node) => `node ${node} is not included`),
    ...(log.lost ? [`${count(log.lost)} dropped because of high volume`] : []),
  ];
  const seconds = rows.length ? (Date.parse(rows[0]!.ts) - Date.parse(rows.at(-1)!.ts)) / 1000 : 0;
  return (
    <>
      <Filters query={query} />
      <ErrorNotice text={log.errorText} />
      <div className="heading">
        <button type="button" aria-pressed={isPaused} onClick={() => setPaused(!isPaused)}>{isPaused ? "Resume" : "Pause"}</button>
        <span className="muted" title={Object.values(log.excluded).join("\n")}>{[rows.length ? `${plural(rows.length, "request")} in ${age(seconds)}` : "Waiting for requests", ...gaps].join("; ")}</span>
        <span className="end"><Command text={`neurocache ctl log${isMerged ? " --cluster" : ""}${flags}`} /></span>
      </div>
      <RequestLog rows={rows.slice(0, LOG_ROWS)} hasNodes={isMerged} />
    </>
  );
}

function filterRows(rows: Row[], query: URLSearchParams): Row[] {
  const [method, agent] = [query.get("method")?.toUpperCase(), query.get("agent")?.toLowerCase() ?? ""];
  const minDurationS = Number(query.get("slower")) / 1000 || 0;
  return rows.filter((row) => row.duration_s >= minDurationS && (!method || row.method === method) && row.user_agent.toLowerCase().includes(agent));
}

function Filters({ query }: { query: URLSearchParams }) {
  const names = [...FILTERS.map(([name]) => name), "cache_status"];
  const apply = (form: FormData) => setQuery(Object.fromEntries(names.map((name) => [name, String(form.get(name)).trim()])));
  return (
    // The key resets the inputs when a link changes a filter.
    <form key={names.map((name) => query.get(name)).join()} className="filters even" action={apply}>
      {FILTERS.map(([name, label, hint]) => (
        <label key={name}>{label}<input name={name} defaultValue={query.get(name) ?? ""} placeholder={hint} /></label>
      ))}
      <label>
        Cache status
        <select name="cache_status" defaultValue={query.get("cache_status") ?? ""} onChange={(event) => event.target.form!.requestSubmit()}>
          <option value="">any</option>
          {CACHE_STATUSES.map((code) => <option key={code}>{code}</option>)}
        </select>
      </label>
      <span className="buttons">
        <button type="submit">Filter</button>
        {names.some((name) => query.get(name)) && <button type="button" onClick={() => setQuery(Object.fromEntries(names.map((name) => [name, ""])))}>Clear</button>}
      </span>
    </form>
  );
}

/** If the scheme is not logged, infer it: browsers only use HTTP/2 and HTTP/3 over TLS. */
function formatUrl({ scheme, protocol, host, target }: Row): string {
  return `${scheme ?? (protocol.startsWith("HTTP/1") ? "http" : "https")}://${host}${target}`;
}

function RequestLog({ rows, hasNodes }: { rows: Row[]; hasNodes: boolean }) {
  const reasons = usePoll<Reasons>("reasons", 3_600_000).data?.reasons;
  const explain = (code: string) => reasons?.[code] ?? code.replace(/^peer-(\d+)$/, "Fetched from node $1");
  const wide = (name: string, align = "") => <th scope="col" className={`wide-only ${align}`}>{name}</th>;
  return (
    <div className="card">
      <div className="card-head"><span className="muted">Select a URL to see why it is or is not cached</span></div>
      <div className="scroll" tabIndex={0} role="region" aria-label="Live requests">
        <table className="log" aria-label="Live requests">
          <thead>
            <tr>
              {wide("Time")}{hasNodes && wide("Node")}{wide("Client", "text")}{wide("Method", "text")}
              <th scope="col" className="text">URL</th><th scope="col">Status</th>{wide("Cache", "text")}{wide("Size")}
              <th scope="col">Duration</th>
            </tr>
          </thead>
          <tbody>
            {rows.length === 0 && (
              <tr>
                <td colSpan={9} className="empty">
                  Requests appear here as they complete. For an earlier request, <a href={makeHref("cache")}>look up its URL</a>.
                </td>
              </tr>
            )}
            {rows.map((row) => <LogRow key={row.id} row={row} reason={explain(row.reason)} hasNode={hasNodes} />)}
          </tbody>
        </table>
      </div>
    </div>
  );
}

/** Build the query parameters with which the Cache page reproduces this request. */
function toExplainQuery({ method, client, user_agent, headers, causes = [] }: Row): Record<string, string> {
  const cookies = causes.flatMap((cause) => /^(?:session-)?cookie:(.*)/.exec(cause)?.[1] ?? []).map((name) => `${name}=hidden`);
  const lines = headers.map(([name, value]) => `${name}: ${(name === "cookie" && cookies.join("; ")) || value}`);
  if (!headers.some(([name]) => name === "accept-encoding")) lines.push("accept-encoding:");
  if (user_agent) lines.push(`user-agent: ${user_agent}`);
  return { method: method === "GET" ? "" : method, client: client ?? "", headers: lines.join("\n") };
}

/** Memoized because the table is rendered several times per second and existing rows never change. */
const LogRow = memo(function LogRow({ row, reason, hasNode }: { row: Row; reason: string; hasNode: boolean }) {
  const url = formatUrl(row);
  return (
    <tr>
      <td className="wide-only muted">{clock(Date.parse(row.ts) / 1000)}</td>
      {hasNode && <td className="wide-only">{row.node}</td>}
      <td className="wide-only text" title={row.user_agent}>{row.client ?? NONE}</td>
      <td className="wide-only text">{row.method}</td>
      <td className="text url">
        <span className="narrow-only muted"><CacheStatus status={row.cache} /> {row.method} from {row.client}</span>
        <Url text={url} href={makeHref("cache", { url, ...toExplainQuery(row) })} />
      </td>
      <td className={row.status >= 500 ? "bad" : row.status >= 400 || row.aborted ? "warn" : undefined}>{row.aborted ? "aborted" : row.status || NONE}</td>
      <td className="wide-only text" title={[reason, row.causes?.join(", "), row.fix].filter(Boolean).join("\n")}>
        <CacheStatus status={row.cache} /> <span className="muted">{row.reason}</span>
        {row.causes && <div className="causes">{row.causes.join(", ")}</div>}
      </td>
      <td className="wide-only">{bytes(row.bytes)}</td>
      <td>{latency(row.duration_s)}</td>
    </tr>
  );
});
