// The Explain tab of the Cache page: the cache decision for a URL, followed by the state and rules behind it.

import { type ReactNode, useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import { completeUrl } from "../../logic/absolute_url.ts";
import type { ExplainedRule, ExplainResponse, Site, Top } from "../../logic/api_types.ts";
import { age, bytes, capitalize, clock } from "../../logic/format.ts";
import { makeHref, setQuery } from "../../logic/hash_router.ts";
import { quote } from "../../logic/shell_quote.ts";
import { Command } from "../cli_command.tsx";
import { NextRequests } from "../predicted_urls.tsx";
import { ErrorNotice, Prose } from "../prose.tsx";
import { listPlainHosts, topPath, useTop } from "../scope_selector.tsx";
import { Table } from "../table.tsx";
import { CacheStatus } from "../cache_status_badge.tsx";
import { Url } from "../url_link.tsx";
import type { PageProps } from "../../pages/index.ts";

const TIMESTAMP_TERMS = /^(date|expires|.*_until)$/;

export function Explain({ live, query, site }: PageProps) {
  const url = query.get("url") ?? "";
  const method = query.get("method") ?? undefined;
  const client = query.get("client") ?? undefined;
  const lines = query.get("headers")?.split("\n") ?? [];
  const flags = [
    ...(method ? ["-X", method] : []), ...(client ? ["--client", client] : []), ...lines.flatMap((line) => ["-H", line]),
  ].map((arg) => ` ${quote(arg)}`).join("");
  const [result, setResult] = useState<ExplainResponse | null>(null);
  const [errorText, setErrorText] = useState("");
  const [submitCount, setSubmitCount] = useState(0);
  useEffect(() => {
    if (!url) {
      setResult(null);
      setErrorText("");
      return;
    }
    const headers = lines.map((line) => [line.split(":", 1)[0], line.slice(line.indexOf(":") + 1)]);
    callApi<ExplainResponse>("explain", { url, method, client, headers }).then(
      (found) => { setResult(found); setErrorText(""); },
      (error: Error) => { setResult(null); setErrorText(error.message); },
    );
  }, [url, flags, submitCount]);
  const submit = (form: FormData) => {
    const typed = String(form.get("url"));
    const own = listPlainHosts(site).map((host) => `http://${host}`);
    void callApi<Top>(topPath(site)).then(({ urls }) => urls.map(({ name }) => name), () => []).then((known) => {
      setQuery({ url: completeUrl(typed, [...known, ...own]), ...(typed !== url && { method: "", client: "", headers: "" }) });
      setSubmitCount((count) => count + 1);
    });
  };
  return (
    <>
      <form className="filters" action={submit}>
        <label className="long">
          URL
          <input key={url} name="url" type="text" defaultValue={url} placeholder="/page, or http://www.example.org/page" />
        </label>
        <button type="submit" className="main">Explain</button>
      </form>
      {url && <Command text={`neurocache ctl explain ${quote(url)}${flags}`} />}
      {!url && <RecentMisses site={site} />}
      <ErrorNotice text={errorText} />
      {site && result?.site && result.site.title !== site.name && (
        <p className="notice">This URL belongs to <b>{result.site.title}</b>, not to {site.name}.</p>
      )}
      {result && <Explanation result={result} url={url} />}
      {result && live.prediction?.next && <NextRequests url={url} makeLink={(next) => makeHref("cache", { url: next })} />}
    </>
  );
}

function RecentMisses({ site }: { site: Site | null }) {
  const { data, errorText } = useTop(site, 5000);
  if (!data) return errorText ? <p className="notice">{errorText}</p> : <p className="muted">Loading…</p>;
  return (
    <Table
      caption="Recent misses" note="Select a URL to see why it was not served from the cache"
      columns={["URL", "Status", "Cacheable", "When"]} wideColumns={[1]} empty="No misses in the last 5 minutes"
      rows={data.missed.map(({ url, status, is_cacheable, age_s }) => ({
        key: url,
        cells: [<Url text={url} />, status, is_cacheable ? "yes" : <b className="warn">no</b>, `${age(age_s)}\u00a0ago`],
      }))}
    />
  );
}

/** Return the reason that matters most, and its source. For a miss, it is why nothing was stored. */
function summarize({ decision, stored, storability }: ExplainResponse): [string, string] {
  if (decision.cache_status === "MISS" && !stored && storability?.cache_status === "NOT-STORED") {
    return [`An earlier request was not cacheable: ${storability.explanation}`, storability.source];
  }
  return [capitalize(decision.explanation), decision.source];
}

function formatCauses(causes: string[]): string {
  return causes.map((cause) => `\`${cause}\``).join(", ");
}

function Explanation({ result, url }: { result: ExplainResponse; url: string }) {
  const { decision, stored, freshness, advice, causes = [], events = [] } = result;
  const [headline, source] = summarize(result);
  return (
    <>
      <section className="notice decision" aria-label="Cache decision">
        <div>
          <p className="large">
            <CacheStatus status={decision.cache_status} />{" "}
            <Prose text={headline} />
          </p>
          <p className="muted">
            {source}
            {decision.then && ` · ${decision.then}`}
          </p>
          {causes.length > 0 && <p>Cause, in this or an earlier request: <Prose text={formatCauses(causes)} /></p>}
        </div>
        {stored && <a href={makeHref("cache", { tab: "purge", kind: "urls", value: url })}>Purge this URL…</a>}
      </section>
      {advice && (
        <section className="notice advice" aria-label="Advice">
          <p><Prose text={advice.text} />, add these lines to the configuration, above the site's other rules:</p>
          <pre>{advice.lines.join("\n")}</pre>
          {advice.lines.includes("[site.key]") && (
            <p><Prose text="If the site already has `[site.key]`, put the setting in that table. The list includes its current values." /></p>
          )}
        </section>
      )}
      <div className="columns">
        <section className="card">
          <h2>Cached response</h2>
          <PropertyList rows={describeStored(result)} />
        </section>
        <section className="card">
          <h2>Cache key and rules</h2>
          <PropertyList rows={describeKey(result)} />
        </section>
      </div>
      <Table
        caption="Recent cache decisions"
        columns={["Time", "Cache status", "Reason", "Rule"]} textColumns={[1, 2, 3]} wideColumns={[3]} isProse
        empty="No recent decisions. Plain cache hits are not recorded."
        rows={events.toReversed().map((event, index) => ({
          key: `${event.at_ms}-${index}`,
          cells: [
            clock(event.at_ms / 1000), <CacheStatus status={event.cache_status} />,
            <span><Prose text={event.explanation + (event.causes.length ? `: ${formatCauses(event.causes)}` : "")} /></span>, event.source,
          ],
        }))}
      />
      {freshness && (
        <Table
          caption={`Freshness calculation: ${freshness.is_fresh ? "fresh" : "not fresh"}`}
          columns={["Term", "Value", "Source"]} textColumns={[2]} isProse empty=""
          rows={freshness.lines.map(({ name, value_s, how }) => ({
            key: name,
            cells: [name.replaceAll("_", " "), formatFreshnessTerm(name, value_s), how],
          }))}
        />
      )}
      {stored && (
        <details className="card">
          <summary>Response headers ({stored.headers.length})</summary>
          <PropertyList rows={stored.headers} />
        </details>
      )}
    </>
  );
}

function describeStored({ stored, filled_from, holders, purge, uncacheable_for_s, storability, variants = [], ignored_regions = [] }: ExplainResponse): [string, ReactNode][] {
  const rows: [string, ReactNode][] = [];
  if (stored) {
    const size = stored.bytes === null ? "download in progress" : bytes(stored.bytes);
    rows.push(["response", `${stored.status}, ${size}, ${age(stored.age_s)} old`]);
    if (filled_from) rows.push(["fetched from", filled_from]);
    if (stored.tags.length) rows.push(["tags", stored.tags.join(" ")]);
  } else {
    rows.push(["response", "not cached"]);
    if (storability) rows.push(["last response", <Prose text={`${storability.cache_status.toLowerCase().replace("-", " ")}: ${storability.explanation}`} />]);
  }
  for (const { headers, ttl_s } of variants) {
    rows.push([ttl_s > 0 ? "variant" : "stale variant", headers.map((header) => header.join(": ")).join("; ")]);
  }
  for (const region of ignored_regions) rows.push(["ignored region", `${region} differs at each rendering`]);
  if (holders?.owner) rows.push(["key owner", `node ${holders.owner}`]);
  if (uncacheable_for_s) rows.push(["hit-for-miss", `marked as uncacheable for ${age(uncacheable_for_s)}`]);
  if (purge?.is_soft_purged) rows.push(["purged", "soft purge: stale until revalidated"]);
  for (const item of purge?.recent ?? []) rows.push(["purged", `${clock(item.at)} by ${item.by}`]);
  if (holders?.peers?.length) rows.push(["also cached on", `node ${holders.peers.join(", ")}`]);
  return rows;
}

function describeRule({ name, location, summary, note }: ExplainedRule): string {
  return `${name}${location ? ` at ${location}` : ""}${summary ? `: ${summary}` : ""}${note ? ` (${note})` : ""}`;
}

function describeKey({ site, key, request_headers = [] }: ExplainResponse): [string, string][] {
  const rows: [string, string][] = [];
  if (site) rows.push(["site", site.title]);
  if (site?.rules.length === 0) rows.push(["rules", "no rule matches this request"]);
  for (const rule of site?.rules ?? []) rows.push([rule.responds ? "rule that responds" : "rule", describeRule(rule)]);
  if (key) rows.push(["key", key.primary]);
  if (key?.parameters_dropped?.length) rows.push(["ignored parameters", key.parameters_dropped.join(" ")]);
  if (key?.cookies_removed?.length) rows.push(["removed cookies", key.cookies_removed.join(" ")]);
  for (const item of key?.selected_by ?? []) {
    rows.push(["varies by", `${item.name} = ${item.value ?? "(absent)"}`]);
  }
  if (key?.variants_known) rows.push(["variants", `${key.variants_known} known`]);
  for (const [name, value] of request_headers) rows.push(["request header", `${name}: ${value}`]);
  return rows;
}

function formatFreshnessTerm(name: string, value: number | null): string {
  if (value === null) return "–";
  return TIMESTAMP_TERMS.test(name) ? new Date(1000 * value).toLocaleString("en-GB") : `${value} s`;
}

function PropertyList({ rows }: { rows: [string, ReactNode][] }) {
  return (
    <dl className="facts">
      {rows.map(([name, value], index) => (
        <div key={`${name}-${index}`}><dt>{name}</dt><dd>{value}</dd></div>
      ))}
    </dl>
  );
}
