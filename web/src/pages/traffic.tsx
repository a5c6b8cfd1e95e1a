// The Traffic page: live requests with their top clients, URLs, User-Agents and status codes.
// Like `neurocache ctl site top`, it aggregates the access log on the client.

import { memo, type ReactNode, useMemo, useState } from "react";
import type { Reasons } from "../logic/api_types.ts";
import { age, bytes, clock, count, latency, NONE, percent, plural } from "../logic/format.ts";
import { makeHref, setQuery } from "../logic/hash_router.ts";
import { findNetwork, rank } from "../logic/request_ranking.ts";
import { quote } from "../logic/shell_quote.ts";
import { type Row, useRequests } from "../logic/use_log_stream.ts";
import { BlockDialog, type BlockTarget } from "../components/traffic/block_client.tsx";
import { CacheStatus } from "../components/cache_status_badge.tsx";
import { Command } from "../components/cli_command.tsx";
import { EarlierRequests } from "../components/earlier_requests.tsx";
import { ErrorNotice } from "../components/prose.tsx";
import { Table } from "../components/table.tsx";
import { Url } from "../components/url_link.tsx";
import { usePoll } from "../components/use_poll.ts";
import type { PageProps } from "./index.ts";

const CACHE_STATUSES = ["HIT", "STALE", "MISS", "REVALIDATED", "COLLAPSED", "BYPASS", "ERROR", "OBJECT", "PREFETCHED"];
/** Name, label and example of each text filter. */
const FILTERS = [
  ["client", "Client or network", "192.0.2.0/24"], ["method", "Method", "POST"], ["host", "Host", "example.org"], ["path", "Path", "/img/*"],
  ["status", "Status", "404, 5xx"], ["agent", "User-Agent", "bot"], ["slower", "Slower than (ms)", "100"],
] as const;
/** The filters that the node applies. The others are applied here. */
const NODE_FILTERS = ["site", "status", "cache_status", "host", "path", "client"];
const TOP_ROWS = 5;
const LOG_ROWS = 25;

export function Traffic({ live, query, scope }: PageProps) {
  const [isPaused, setPaused] = useState(false);
  const [target, setTarget] = useState<BlockTarget | null>(null);
  const [done, setDone] = useState("");
  const { members, revision } = live.status;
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
      <p className={done ? "notice good" : "hidden"} role="status">{done}</p>
      <div className="heading">
        <button type="button" aria-pressed={isPaused} onClick={() => setPaused(!isPaused)}>{isPaused ? "Resume" : "Pause"}</button>
        <span className="muted" title={Object.values(log.excluded).join("\n")}>{[`${plural(rows.length, "request")} in ${age(seconds)}`, ...gaps].join("; ")}</span>
        <span className="end"><Command text={`neurocache ctl log${isMerged ? " --cluster" : ""}${flags}`} /></span>
      </div>
      {rows.length > 0 && <TopLists rows={rows} onBlock={setTarget} />}
      {log.rows.length === 0 && given.every(([name]) => name === "site") && <EarlierRequests scope={scope} />}
      <RequestLog rows={rows.slice(0, LOG_ROWS)} hasNodes={isMerged} />
      {target && <BlockDialog target={target} site={scope.site} hasClusterConfig={Boolean(revision)} onEnd={(text) => { setTarget(null); setDone(text); }} />}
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
        {names.some((name) => query.get(name)) && <a href={makeHref("traffic")}>Clear</a>}
      </span>
    </form>
  );
}

const TopLists = memo(function TopLists({ rows, onBlock }: { rows: Row[]; onBlock: (target: BlockTarget) => void }) {
  const [isByNetwork, setByNetwork] = useState(false);
  const list = (caption: string, first: string, findKey: (row: Row) => string | null, show: (key: string) => ReactNode, blockKey?: BlockTarget["key"]) => (
    <Table
      caption={caption} columns={[first, "Requests", "Share", "Errors", ...(blockKey ? ["Action"] : [])]} wideColumns={[1, 3]} empty="Waiting for requests"
      action={blockKey === "networks" && (
        <label className="check"><input type="checkbox" checked={isByNetwork} onChange={(event) => setByNetwork(event.target.checked)} />By network</label>
      )}
      rows={rank(rows, findKey, TOP_ROWS).map(({ key, requests, errors }) => ({
        key,
        cells: [
          show(key), count(requests), percent(requests / rows.length), count(errors),
          ...(blockKey ? [
            key && <button type="button" aria-label={`Block ${key}`} onClick={() => onBlock({ key: blockKey, value: key })}>Block</button>,
          ] : []),
        ],
      }))}
    />
  );
  const linkTo = (name: string) => (key: string) => (key ? <a href={makeHref("traffic", { [name]: key })} title={key}>{key}</a> : "none");
  return (
    <div className="columns two">
      {list("Top clients", "Client", ({ client }) => (client && isByNetwork ? findNetwork(client) : client), linkTo("client"), "networks")}
      {list("Top URLs", "URL, without its query", (row) => formatUrl(row).split("?", 1)[0]!, (url) => <Url text={url} href={makeUrlFilter(url)} />)}
      {list("Top User-Agents", "User-Agent", ({ user_agent }) => user_agent, linkTo("agent"), "user_agents")}
      {list("Status codes", "Status", ({ status }) => (status ? String(status) : null), linkTo("status"))}
    </div>
  );
});

/** Link to the requests for a URL with any query string. */
function makeUrlFilter(url: string): string {
  const [, host = "", path = ""] = /^\w+:\/\/([^/]*)(.*)$/s.exec(url) ?? [];
  return makeHref("traffic", { host, path: `${path}*` });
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
      <div className="card-head"><h2>Live requests</h2><span className="muted">Select a URL to see why it is or is not cached</span></div>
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
