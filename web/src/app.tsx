// The frame of all pages: which node this is, how it is, and where to go.

import { useEffect, useState } from "react";
import type { Site } from "./logic/documents.ts";
import { age } from "./logic/format.ts";
import { useLive } from "./logic/live.ts";
import { makeHref, useRoute } from "./logic/route.ts";
import { useSession } from "./logic/session.ts";
import { findPages } from "./pages/index.ts";
import { SiteChoice, WithSite } from "./parts/site_choice.tsx";
import { ThemeButton } from "./parts/theme.tsx";

export function App() {
  const live = useLive();
  const { page, query } = useRoute();
  const { fault } = useSession();
  const pages = findPages(live.event);
  const current = pages.find((each) => each.name === page) ?? pages[0]!;
  useEffect(() => {
    document.title = `${current.title} · NeuroCache`;
  }, [current.title]);
  useEffect(() => {
    addEventListener("keydown", findFilter);
    return () => removeEventListener("keydown", findFilter);
  }, []);
  const status = live.event?.status;
  const chosen = query.get("site") ?? "";
  const show = (site: Site | null) => live.event && live.history && (
    <>
      {site && current.whole && <p className="notice">Not of <b>{site.name}</b> alone: {current.whole}.</p>}
      <current.View live={live.event} history={live.history} query={query} site={site} />
    </>
  );
  return (
    <>
      <a className="skip" href="#main" onClick={focusMain}>To the content</a>
      <header>
        <div className="bar">
          <a className="name" href={makeHref("")}>NeuroCache</a>
          {status && (
            <span className="muted node">
              node {status.id}
              <span className="wide-only"> · {status.version} · up {age(status.uptime_s)}</span>
            </span>
          )}
          {((status?.site_count ?? 0) > 1 || chosen) && <SiteChoice chosen={chosen} />}
          <Connection />
          <ThemeButton />
        </div>
        <nav aria-label="Pages">
          {pages.map(({ name, title }) => (
            <a key={name} href={makeHref(name)} aria-current={name === current.name ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
      </header>
      <main id="main" tabIndex={-1}>
        {fault && <p className="notice error" role="alert">{fault}</p>}
        {!live.event && <p className="muted">Asking the node…</p>}
        {live.event && (chosen ? <WithSite key={chosen} name={chosen} show={show} /> : show(null))}
      </main>
    </>
  );
}

/** `/` goes to the first filter of a page, as in a terminal's pager. */
function findFilter(event: KeyboardEvent): void {
  const isTyping = (event.target as HTMLElement).matches("input, textarea, select");
  const filter = document.querySelector<HTMLInputElement>("main form input");
  if (event.key !== "/" || isTyping || !filter) return;
  event.preventDefault();
  filter.focus();
}

function focusMain(event: { preventDefault: () => void }): void {
  event.preventDefault();
  document.getElementById("main")?.focus();
}

/** Whether what is shown is of now. Said aloud only when it changes. */
function Connection() {
  const { heardAt, isConnected } = useLive();
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  if (isConnected) return <span className="badge live" role="status">live</span>;
  if (heardAt === 0) return <span className="badge" role="status">connecting</span>;
  return (
    <span className="badge lost">
      <span role="status">no connection</span>, data is {age((now - heardAt) / 1000)} old
    </span>
  );
}
