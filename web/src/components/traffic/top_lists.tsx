// The top clients, URLs, User-Agents, status codes and miss reasons of a time range.

import { type ReactNode, useEffect, useRef, useState } from "react";
import type { HistoryCount, RequestSummary } from "../../logic/api_types.ts";
import { estimate, NONE, percent, plural } from "../../logic/format.ts";
import { makeHref } from "../../logic/hash_router.ts";
import type { Scope } from "../../logic/scope.ts";
import { ErrorNotice, Prose } from "../prose.tsx";
import { RatioBar, Table } from "../table.tsx";
import { Url } from "../url_link.tsx";
import { usePoll } from "../use_poll.ts";
import { BlockDialog, type BlockTarget } from "./block_client.tsx";

const KINDS = { all: "All requests", misses: "Misses", "5xx": "Server errors", "4xx": "Client errors" };
const EMPTY = "No such requests in this time range";

export function TopLists({ query, scope: { site, node, range }, hasRevisions }: { query: URLSearchParams; scope: Scope; hasRevisions: boolean }) {
  const [target, setTarget] = useState<BlockTarget | null>(null);
  const [done, setDone] = useState("");
  const [kind, hour, client] = [query.get("kind") || "all", query.get("hour") ?? "", query.get("of") ?? ""];
  const parameters = new URLSearchParams({ kind, client, hour: hour || "0", span: range, site, node: String(node) });
  const isRecent = range === "5m" || range === "hour";
  const { data, errorText } = usePoll<RequestSummary>(`requests?${parameters}`, isRecent ? 10_000 : 60_000);
  // A link to one kind of request leads here, far down the page.
  const heading = useRef<HTMLHeadingElement>(null);
  const [isLinked] = useState(query.has("kind"));
  const [hasLoaded, setLoaded] = useState(false);
  useEffect(() => void (data && setLoaded(true)), [data]);
  useEffect(() => void (isLinked && hasLoaded && heading.current!.scrollIntoView()), [hasLoaded]);
  const narrow = (change: Record<string, string>) => makeHref("traffic", { ...Object.fromEntries(query), ...change });
  const list = (caption: string, first: string, rows: HistoryCount[], show: (value: string) => ReactNode = (value) => value, blockKey?: BlockTarget["key"]) => (
    <Table
      caption={caption} columns={[first, "Requests", "Share", ...(blockKey ? ["Action"] : [])]} wideColumns={[2]} empty={EMPTY}
      footer={rows.some((row) => row.is_minimum) && "Rows with “at least” have too few samples for an estimate or a rank."}
      rows={rows.map(({ value, ...row }) => ({
        key: value,
        cells: [
          value ? <span title={value}>{show(value)}</span> : "none", estimate(row),
          row.is_minimum || data!.is_minimum ? NONE : <Share ratio={row.requests / data!.requests} />,
          ...(blockKey ? [value && <button type="button" aria-label={`Block ${value}`} onClick={() => setTarget({ key: blockKey, value })}>Block</button>] : []),
        ],
      }))}
    />
  );
  return (
    <>
      <h2 ref={heading} className="section">Top lists</h2>
      <nav className="tabs" aria-label="Requests in the top lists">
        {Object.entries(KINDS).map(([name, title]) => (
          <a key={name} href={narrow({ kind: name })} aria-current={name === kind ? "page" : undefined}>{title}</a>
        ))}
      </nav>
      <ErrorNotice text={errorText} />
      <p className={done ? "notice good" : "hidden"} role="status">{done}</p>
      {data?.gaps.map((gap) => <p key={gap.node} className="muted" role="status"><Prose text={`The history of node ${gap.node} is incomplete: ${gap.error}`} /></p>)}
      {!data && !errorText && <p className="muted">Loading…</p>}
      {data && (
        <div className="heading">
          <span className="muted">
            {data.requests === 0 ? "The request history has no such requests" : `${data.is_minimum ? "At least " : ""}${plural(data.requests, "request")}`}
            {client && ` from ${client}`}{hour && ` in the hour after ${formatHour(hour)}`}
            {data.requests > 0 && ", estimated from a sample if traffic is high"}
            {(range === "month" || range === "year") && ". Samples are kept for 7 days by default"}
          </span>
          {(client || hour) && <a href={narrow({ hour: "", of: "" })}>Clear filters</a>}
        </div>
      )}
      {data && data.requests > 0 && (
        <>
          {kind === "misses" && <MissReasons data={data} />}
          <div className="columns two">
            {list("Top URLs", "URL, without its query", data.urls, linkToExplanation)}
            {list("Top clients", "Client", data.clients, (value) => <a href={narrow({ of: value })}>{value}</a>, "networks")}
            {list("Top User-Agents", "User-Agent", data.agents, undefined, "user_agents")}
            {list("Status codes", "Status", data.statuses)}
            {!isRecent && list("Busiest hours", "Start, local time", data.hours, (value) => <a href={narrow({ hour: value })}>{formatHour(value)}</a>)}
          </div>
        </>
      )}
      {target && <BlockDialog target={target} site={site} hasClusterConfig={hasRevisions} onEnd={(text) => { setTarget(null); setDone(text); }} />}
    </>
  );
}

function MissReasons({ data }: { data: RequestSummary }) {
  return (
    <Table
      caption="Misses by reason" columns={["Reason", "Requests", "Fix"]} textColumns={[2]} isProse empty={EMPTY}
      rows={data.misses.map(({ reason, causes, url, explanation, fix, setting, ...row }) => ({
        key: [reason, ...causes].join(),
        cells: [
          <>
            <b>{reason}</b> {causes.join(", ")}
            <span className="muted block"><Prose text={explanation} /></span>
            {linkToExplanation(url)}
          </>,
          estimate(row),
          <div><Prose text={fix} />{setting.length > 0 && <>, add:<pre>{setting.join("\n")}</pre></>}</div>,
        ],
      }))}
    />
  );
}

const Share = ({ ratio }: { ratio: number }) => <RatioBar ratio={ratio} text={percent(ratio)} />;

const linkToExplanation = (url: string) => <Url text={url.replace(/\?$/, "?…")} href={makeHref("cache", { url: url.replace(/\?$/, "") })} />;

function formatHour(seconds: string): string {
  return new Date(1000 * Number(seconds)).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "short" });
}
