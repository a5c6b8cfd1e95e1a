// The layout shared by all pages: navigation, connection status, and the page title with its selectors.

import { useEffect, useState } from "react";
import logo from "./brand/logo.svg";
import type { LiveEvent, Site, Status } from "./logic/api_types.ts";
import { age } from "./logic/format.ts";
import { makeHref, useRoute } from "./logic/hash_router.ts";
import { useLive } from "./logic/node_state_stream.ts";
import { resolveScope } from "./logic/scope.ts";
import { logOut, useSession } from "./logic/session.ts";
import { type Page, PAGES } from "./pages/index.ts";
import { LoginPage } from "./components/cli_command.tsx";
import { DemoNotice } from "./components/demo_notice.tsx";
import { ErrorNotice } from "./components/prose.tsx";
import { ScopeSelector, WithSite } from "./components/scope_selector.tsx";
import { ThemeButton } from "./components/theme.tsx";

export function App() {
  const { event, isConnected } = useLive();
  const { page, query } = useRoute();
  const { errorText, can_read } = useSession();
  const needsLogin = !can_read && !isConnected;
  const current = PAGES.find(({ name }) => name === page) ?? PAGES[0]!;
  useEffect(() => {
    document.title = `${current.title} · NeuroCache`;
    scrollTo(0, 0);
  }, [current]);
  useEffect(() => {
    addEventListener("keydown", focusFilterOnSlash);
    return () => removeEventListener("keydown", focusFilterOnSlash);
  }, []);
  return (
    <>
      <a className="skip" href="#main" onClick={focusMain}>Skip to content</a>
      <Sidebar current={current} status={event?.status} />
      <main id="main" tabIndex={-1}>
        <ErrorNotice text={errorText} />
        {needsLogin && <LoginPage />}
        {!needsLogin && (event ? <Content page={current} live={event} query={query} /> : <p className="muted">Loading…</p>)}
      </main>
    </>
  );
}

function Content({ page, ...props }: { page: Page; live: LiveEvent; query: URLSearchParams }) {
  const { id, members } = props.live.status;
  const scope = resolveScope(props.query, page, Number(id));
  const show = (site: Site | null) => <page.View {...props} scope={scope} site={site} />;
  return (
    <>
      <div className="heading">
        <h1>{page.title}</h1>
        <ScopeSelector scope={scope} coverage={page} members={members} />
      </div>
      {props.live.is_demo && <DemoNotice live={props.live} />}
      {scope.site ? <WithSite key={scope.site} name={scope.site} show={show} /> : show(null)}
    </>
  );
}

/** The navigation. On a phone it is a menu that the button opens. */
function Sidebar({ current, status }: { current: Page; status: Status | undefined }) {
  const [isOpen, setOpen] = useState(false);
  const { is_logged_in } = useSession();
  const downCount = status?.members.filter(({ state }) => state === "down").length ?? 0;
  return (
    <header className={isOpen ? "open" : undefined}>
      <a className="brand" href={makeHref("")}><img src={logo} alt="" width={28} height={28} />NeuroCache</a>
      <ConnectionStatus />
      <button type="button" className="menu" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>Menu</button>
      <nav aria-label="Pages">
        {PAGES.map(({ name, title, icon }) => (
          <a key={name} href={makeHref(name)} aria-current={name === current.name ? "page" : undefined} onClick={() => setOpen(false)}>
            <svg viewBox="0 0 24 24" aria-hidden="true"><path d={icon} /></svg>
            {title}
            {name === "cluster" && downCount > 0 && <span className="count">{downCount} down</span>}
          </a>
        ))}
      </nav>
      <div className="about">
        {status && <span>Node {status.id} · {status.version}<br />Up {age(status.uptime_s)}</span>}
        <ThemeButton />
        {is_logged_in && <button type="button" className="quiet" onClick={() => void logOut()}>Log out</button>}
      </div>
    </header>
  );
}

/** Focus the first filter of the page when the user presses `/`. */
function focusFilterOnSlash(event: KeyboardEvent): void {
  const isTyping = (event.target as HTMLElement).matches("input, textarea, select, .editor");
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
  const { can_read } = useSession();
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  if (isConnected) return <span className="badge live" role="status">live</span>;
  if (!can_read) return <span className="badge" role="status">logged out</span>;
  if (lastEventAt === 0) return <span className="badge" role="status">connecting</span>;
  return (
    <span className="badge lost">
      <span role="status">disconnected</span>, data is {age((now - lastEventAt) / 1000)} old
    </span>
  );
}
