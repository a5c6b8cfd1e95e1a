// The form that fetches a site's sitemap pages or some paths into the cache, like `ctl warm`.

import { useEffect, useRef, useState } from "react";
import { ApiError, callApi } from "../../logic/admin_api_client.ts";
import type { SitemapPages, WarmResult } from "../../logic/api_types.ts";
import { count } from "../../logic/format.ts";
import { ErrorNotice, Prose } from "../prose.tsx";

/** Leaves some of the browser's 6 connections to the rest of the page. */
const CONCURRENCY = 2;
const PROBLEMS_SHOWN = 50;
/** Longer than the node's own limits for one URL and for a sitemap. */
const TIMEOUT_MS = 240_000;
const START = { total: 0, fetched: 0, fresh: 0, uncacheable: 0, failed: 0, note: "", problems: [] as string[] };

export function WarmForm({ baseUrl }: { baseUrl: string }) {
  const [base, setBase] = useState(baseUrl);
  const [text, setText] = useState("");
  const [progress, setProgress] = useState(START);
  const [isRunning, setRunning] = useState(false);
  const [errorText, setErrorText] = useState("");
  const isStopped = useRef(false);
  useEffect(() => () => void (isStopped.current = true), []);
  const paths = text.split("\n").map((line) => line.trim()).filter(Boolean);
  const stop = (error: Error) => { isStopped.current = true; setErrorText(error.message); };

  const work = async (pending: string[]) => {
    while (pending.length && !isStopped.current) {
      const url = pending.shift()!;
      const { result, reason } = await callApi<WarmResult>("warm", { url }, TIMEOUT_MS).catch((error: Error): WarmResult => {
        if (error instanceof ApiError && error.status === 400) return { result: "failed", reason: error.message };
        throw error;
      });
      const problems = reason ? [`\`${url}\`: ${reason}`] : [];
      setProgress((old) => ({ ...old, [result]: old[result] + 1, problems: [...old.problems, ...problems].slice(0, PROBLEMS_SHOWN) }));
    }
  };
  const run = async () => {
    isStopped.current = false;
    setRunning(true);
    setErrorText("");
    setProgress(START);
    const root = new URL(base).origin;
    const { urls, detail } = paths.length
      ? { urls: paths.map((path) => (path.startsWith("/") ? root + path : path)), detail: "" }
      : await callApi<SitemapPages>("warm/pages", { url: root }, TIMEOUT_MS);
    setProgress({ ...START, total: urls.length, note: detail });
    await Promise.all(Array.from({ length: CONCURRENCY }, () => work(urls).catch(stop)));
  };
  const { total, fetched, fresh, uncacheable, failed, note, problems } = progress;
  return (
    <form className="fields" onSubmit={(event) => { event.preventDefault(); void run().catch(stop).finally(() => setRunning(false)); }}>
      <p>Fetch pages into this node's cache before visitors request them. Closing this dialog stops it.</p>
      <fieldset disabled={isRunning}>
        <label className="block">Address that visitors use<input type="url" required value={base} onChange={(event) => setBase(event.target.value)} /></label>
        <label className="block">
          Paths, one per line. Leave it empty for the front page and the sitemap's pages.
          <textarea rows={4} value={text} placeholder="/news/" spellCheck={false} onChange={(event) => setText(event.target.value)} />
        </label>
        <button type="submit" className="main">{isRunning ? "Warming…" : paths.length ? "Warm these paths" : "Warm the whole site"}</button>
      </fieldset>
      <ErrorNotice text={errorText} />
      {note && <p className="muted"><Prose text={note} /></p>}
      {total > 0 && (
        <>
          <progress aria-label="Progress" max={total} value={fetched + fresh + uncacheable + failed} />
          <p role="status"><b>{count(fetched)} fetched, {count(fresh)} already fresh, {count(uncacheable)} uncacheable, {count(failed)} failed</b></p>
        </>
      )}
      {problems.length > 0 && <ul className="sample" tabIndex={0}>{problems.map((line, at) => <li key={at}><Prose text={line} /></li>)}</ul>}
    </form>
  );
}
