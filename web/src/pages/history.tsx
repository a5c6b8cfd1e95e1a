// The History page: who caused past errors, and why misses were not cached.

import type { ReactNode } from "react";
import type { HistoryCount, RequestSummary } from "../logic/api_types.ts";
import { estimate, NONE, percent, plural } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { EarlierRequests } from "../components/earlier_requests.tsx";
import { ErrorNotice, Prose } from "../components/prose.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { Url } from "../components/url_link.tsx";
import { usePoll } from "../components/use_poll.ts";
import type { PageProps } from "./index.ts";

const KINDS = { all: "All", misses: "Misses", "5xx": "Server errors", "4xx": "Client errors" };
const EMPTY = "No such requests in this time range";

export function RequestHistory({ query, scope }: PageProps) {
  const { site, node, range } = scope;
  const filter = { kind: query.get("kind") || "all", hour: query.get("hour") ?? "", client: query.get("client") ?? "" };
  const parameters = new URLSearchParams({ ...filter, hour: filter.hour || "0", span: range, site, node: String(node) });
  const { data, errorText } = usePoll<RequestSummary>(`requests?${parameters}`, 60_000);
  const narrow = (change: Partial<typeof filter>) => makeHref("history", { ...filter, ...change });
  const list = (caption: string, first: string, rows: HistoryCount[], show: (value: string) => ReactNode = (value) => value) => (
    <Table
      caption={caption} columns={[first, "Requests", "Share"]} wideColumns={[2]} empty={EMPTY}
      footer={rows.some((row) => row.is_minimum) && "Rows with “at least” have too few samples for an estimate or a rank."}
      rows={rows.map(({ value, ...row }) => ({
        key: value,
        cells: [value ? <span title={value}>{show(value)}</span> : "none", estimate(row), row.is_minimum || data!.is_minimum ? NONE : <Share ratio={row.requests / data!.requests} />],
      }))}
    />
  );
  return (
    <>
      <nav className="tabs" aria-label="History">
        {Object.entries(KINDS).map(([kind, title]) => (
          <a key={kind} href={narrow({ kind })} aria-current={kind === filter.kind ? "page" : undefined}>{title}</a>
        ))}
      </nav>
      <ErrorNotice text={errorText} />
      {data?.gaps.map((gap) => <ErrorNotice key={gap.node} text={`The history of node ${gap.node} is incomplete: ${gap.error}`} />)}
      {!data && !errorText && <p className="muted">Loading…</p>}
      {data && (
        <>
          <div className="heading">
            <span className="muted">
              {data.is_minimum && "At least "}{plural(data.requests, "request")}{filter.client && ` from ${filter.client}`}
              {filter.hour && ` in the hour after ${formatHour(filter.hour)}`}, estimated from a sample
            </span>
            {(filter.client || filter.hour) && <a href={narrow({ hour: "", client: "" })}>Clear filters</a>}
          </div>
          {filter.kind === "all" && data.requests === 0 && <EarlierRequests scope={scope} />}
          {filter.kind === "misses" && <MissReasons data={data} />}
          <div className="columns two">
            {list("Top clients", "Client", data.clients, (client) => <a href={narrow({ client })}>{client}</a>)}
            {list("Busiest hours", "Start, local time", data.hours, (hour) => <a href={narrow({ hour })}>{formatHour(hour)}</a>)}
            {list("Top User-Agents", "User-Agent", data.agents)}
            {list("Status codes", "Status", data.statuses)}
          </div>
          {list("Top URLs", "URL, without its query", data.urls, linkToExplanation)}
        </>
      )}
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
