// Why a URL is answered as it is: the verdict first, then the facts that led to it.

import { useEffect, useState } from "react";
import { ask } from "../logic/api.ts";
import { completeUrl } from "../logic/complete.ts";
import type { ExplainResponse, Top } from "../logic/documents.ts";
import { age, bytes, clock } from "../logic/format.ts";
import { makeHref, setQuery } from "../logic/route.ts";
import { quote } from "../logic/words.ts";
import { Command } from "../parts/command.tsx";
import { Misses } from "../parts/misses.tsx";
import { Next } from "../parts/next.tsx";
import { listPlainHosts, nameTop } from "../parts/site_choice.tsx";
import { Table } from "../parts/table.tsx";
import { Verdict } from "../parts/verdict.tsx";
import type { PageProps } from "./index.ts";

const MOMENTS = /^(date|expires|.*_until)$/;

export function Explain({ live, query, site }: PageProps) {
  const url = query.get("url") ?? "";
  const method = query.get("method") ?? undefined;
  const client = query.get("client") ?? undefined;
  const lines = query.get("fields")?.split("\n") ?? [];
  const flags = [
    ...(method ? ["-X", method] : []), ...(client ? ["--client", client] : []), ...lines.flatMap((line) => ["-H", line]),
  ].map((word) => ` ${quote(word)}`).join("");
  const [answer, setAnswer] = useState<ExplainResponse | null>(null);
  const [fault, setFault] = useState("");
  const [asked, setAsked] = useState(0);
  useEffect(() => {
    if (!url) {
      setAnswer(null);
      setFault("");
      return;
    }
    const fields = lines.map((line) => [line.split(":", 1)[0], line.slice(line.indexOf(":") + 1)]);
    ask<ExplainResponse>("explain", { url, method, client, headers: fields }).then(
      (found) => { setAnswer(found); setFault(""); },
      (error: Error) => { setAnswer(null); setFault(error.message); },
    );
  }, [url, flags, asked]);
  const submit = (form: FormData) => {
    const typed = String(form.get("url"));
    const own = listPlainHosts(site).map((host) => `http://${host}`);
    void ask<Top>(nameTop(site)).then(({ urls }) => urls.map(({ name }) => name), () => []).then((known) => {
      setQuery({ url: completeUrl(typed, [...known, ...own]), ...(typed !== url && { method: "", client: "", fields: "" }) });
      setAsked((count) => count + 1);
    });
  };
  return (
    <>
      <div className="heading">
        <h1>Why is it (not) cached?</h1>
        {url && <Command text={`neurocache ctl explain ${quote(url)}${flags}`} />}
      </div>
      <form className="filters" action={submit}>
        <label className="long">
          URL
          <input key={url} name="url" type="text" defaultValue={url} placeholder="/page, or http://www.example.org/page" />
        </label>
        <button type="submit" className="main">Explain</button>
      </form>
      {!url && <Misses site={site} />}
      {fault && <p className="notice error" role="alert">{fault}</p>}
      {site && answer?.site && answer.site.title !== site.name && (
        <p className="notice">This URL is of <b>{answer.site.title}</b>, not of {site.name}.</p>
      )}
      {answer && <Answer answer={answer} url={url} />}
      {answer && live.prediction?.next && <Next url={url} makeLink={(next) => makeHref("explain", { url: next })} />}
    </>
  );
}

function Answer({ answer, url }: { answer: ExplainResponse; url: string }) {
  const { decision: verdict, stored, freshness, storability, advice, events = [] } = answer;
  const isRefused = !stored && storability?.cache_status === "NOT-STORED";
  return (
    <>
      <section className="notice answer" aria-label="Verdict">
        <div>
          <p className="large">
            <Verdict word={verdict.cache_status} /> {sentence(verdict.explanation)}
            {isRefused && `: ${storability.explanation}`}
          </p>
          <p className="muted">
            {verdict.source}
            {verdict.then && ` · ${verdict.then}`}
          </p>
          {answer.overload && <p>In the line: {answer.overload}</p>}
        </div>
        {stored && <a href={makeHref("purge", { kind: "urls", value: url })}>Purge it…</a>}
      </section>
      {advice && (
        <section className="notice advice" aria-label="Advice">
          <p>{advice.text}, add to the configuration, before other rules of its site:</p>
          <pre>{advice.lines.join("\n")}</pre>
        </section>
      )}
      <div className="columns">
        <section className="card">
          <h2>Stored</h2>
          <Facts rows={tellStored(answer)} />
        </section>
        <section className="card">
          <h2>Key and rules</h2>
          <Facts rows={tellKey(answer)} />
        </section>
      </div>
      <section className="card prose">
        <Table
          caption="What was decided about it of late"
          columns={["Time", "Outcome", "Why", "Rule"]} texts={[1, 2, 3]}
          empty="Nothing is remembered; plain hits are not noted"
          rows={events.toReversed().map((event, index) => ({
            key: `${event.at_ms}-${index}`,
            cells: [clock(event.at_ms / 1000), <Verdict word={event.cache_status} />, event.explanation, event.source],
          }))}
        />
      </section>
      {freshness && (
        <section className="card prose">
          <Table
            caption={`How its age is counted: ${freshness.is_fresh ? "fresh" : "not fresh"}`}
            columns={["Figure", "Value", "From"]} texts={[2]} empty=""
            rows={freshness.lines.map(({ name, value_s, how }) => ({
              key: name,
              cells: [name.replaceAll("_", " "), tellSeconds(name, value_s), how],
            }))}
          />
        </section>
      )}
      {stored && (
        <details className="card">
          <summary>All {stored.headers.length} header fields</summary>
          <Facts rows={stored.headers} />
        </details>
      )}
    </>
  );
}

function tellStored({ stored, filled_from, holders, purge, uncacheable_for_s, storability }: ExplainResponse): [string, string][] {
  const rows: [string, string][] = [];
  if (stored) {
    const size = stored.bytes === null ? "still arriving" : bytes(stored.bytes);
    rows.push(["response", `${stored.status}, ${size}, ${age(stored.age_s)} old`]);
    if (filled_from) rows.push(["from", filled_from]);
    if (stored.tags.length) rows.push(["tags", stored.tags.join(" ")]);
  } else {
    rows.push(["response", "nothing is stored"]);
    if (storability) rows.push(["last one", `${storability.cache_status.toLowerCase().replace("-", " ")}: ${storability.explanation}`]);
  }
  if (uncacheable_for_s) rows.push(["not kept", `remembered as uncacheable for ${age(uncacheable_for_s)}`]);
  if (purge?.is_soft_purged) rows.push(["purged", "soft: stale until it is renewed"]);
  for (const item of purge?.recent ?? []) rows.push(["purged", `${clock(item.at)} by ${item.by}`]);
  if (holders?.peers?.length) rows.push(["also on", `node ${holders.peers.join(", ")}`]);
  return rows;
}

function tellKey({ site, key, request_headers = [] }: ExplainResponse): [string, string][] {
  const rows: [string, string][] = [];
  if (site) rows.push(["site", site.title], ["rules", site.rules.join(", ") || "none is for this path"]);
  if (key) rows.push(["key", key.primary]);
  if (key?.parameters_dropped?.length) rows.push(["left out", key.parameters_dropped.join(" ")]);
  for (const item of key?.selected_by ?? []) {
    rows.push(["varies by", `${item.name} = ${item.value ?? "(absent)"}`]);
  }
  if (key?.variants_known) rows.push(["variants", `${key.variants_known} known`]);
  for (const [name, value] of request_headers) rows.push(["asked with", `${name}: ${value}`]);
  return rows;
}

function tellSeconds(name: string, value: number | null): string {
  if (value === null) return "–";
  return MOMENTS.test(name) ? new Date(1000 * value).toLocaleString("en-GB") : `${value} s`;
}

function sentence(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

export function Facts({ rows }: { rows: [string, string][] }) {
  return (
    <dl className="facts">
      {rows.map(([name, value], index) => (
        <div key={`${name}-${index}`}><dt>{name}</dt><dd>{value}</dd></div>
      ))}
    </dl>
  );
}
