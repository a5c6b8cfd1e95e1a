// The layout shared by all pages: node name, site selector, connection status and navigation.

import { useEffect, useState } from "react";
import type { Site } from "./logic/api_types.ts";
import { age } from "./logic/format.ts";
import { useLive } from "./logic/node_state_stream.ts";
import { makeHref, useRoute } from "./logic/hash_router.ts";
import { useSession } from "./logic/session.ts";
import { listPages } from "./pages/index.ts";
import { SiteSelector, WithSite } from "./components/site_selector.tsx";
import { ThemeButton } from "./components/theme.tsx";

export function App() {
  const live = useLive();
  const { page, query } = useRoute();
  const { errorText } = useSession();
  const pages = listPages(live.event);
  const current = pages.find((each) => each.name === page) ?? pages[0]!;
  useEffect(() => {
    document.title = `${current.title} · NeuroCache`;
  }, [current.title]);
  useEffect(() => {
    addEventListener("keydown", focusFilterOnSlash);
    return () => removeEventListener("keydown", focusFilterOnSlash);
  }, []);
  const status = live.event?.status;
  const selected = query.get("site") ?? "";
  const show = (site: Site | null) => live.event && live.history && (
    <>
      {site && current.scopeNote && <p className="notice">Not limited to <b>{site.name}</b>: {current.scopeNote}.</p>}
      <current.View live={live.event} history={live.history} query={query} site={site} />
    </>
  );
  return (
    <>
      <a className="skip" href="#main" onClick={focusMain}>Skip to content</a>
      <header>
        <div className="bar">
          <a className="name" href={makeHref("")}>NeuroCache</a>
          {status && (
            <span className="muted node">
              node {status.id}
              <span className="wide-only"> · {status.version} · up {age(status.uptime_s)}</span>
            </span>
          )}
          {((status?.site_count ?? 0) > 1 || selected) && <SiteSelector selected={selected} />}
          <ConnectionStatus />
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
        {errorText && <p className="notice error" role="alert">{errorText}</p>}
        {!live.event && <p className="muted">Loading…</p>}
        {live.event && (selected ? <WithSite key={selected} name={selected} show={show} /> : show(null))}
      </main>
    </>
  );
}

/** Focus the first filter of the page when the user presses `/`. */
function focusFilterOnSlash(event: KeyboardEvent): void {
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

/** The state of the live stream. Screen readers announce state changes, but not the ticking age. */
function ConnectionStatus() {
  const { lastEventAt, isConnected } = useLive();
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  if (isConnected) return <span className="badge live" role="status">live</span>;
  if (lastEventAt === 0) return <span className="badge" role="status">connecting</span>;
  return (
    <span className="badge lost">
      <span role="status">disconnected</span>, data is {age((now - lastEventAt) / 1000)} old
    </span>
  );
}
