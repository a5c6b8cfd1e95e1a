// The searchable list of sites, and the invitation to add the first one.

import { useState } from "react";
import type { SiteList as Document, Status } from "../../logic/api_types.ts";
import { count, plural } from "../../logic/format.ts";
import { makeHref, setQuery } from "../../logic/hash_router.ts";
import { useSession } from "../../logic/session.ts";
import { LoginHint } from "../cli_command.tsx";
import { ErrorNotice } from "../prose.tsx";
import { usePoll } from "../use_poll.ts";
import { SiteSummary, useSiteReports } from "./site_summary.tsx";

const PAGE_SIZE = 20;

const AddLink = () => <a className="button main" href={makeHref("overview", { site: "", add: "1" })}>Add a site</a>;

export function FirstSite() {
  const { can_operate } = useSession();
  return (
    <section className="card welcome">
      <h2>Add your first site</h2>
      <p className="muted">Enter a host name and your application's address. NeuroCache tests the site, and shows what it will cache.</p>
      {can_operate ? <AddLink /> : <LoginHint purpose="add a site" />}
    </section>
  );
}

/** The demo rejects every origin except its own, so it does not offer to add a site. */
export function SiteList({ status, search, isDemo }: { status: Status; search: string; isDemo: boolean }) {
  const [first, setFirst] = useState(0);
  const { data, errorText } = usePoll<Document>(`sites?${new URLSearchParams({ contains: search, first: String(first), count: String(PAGE_SIZE) })}`, 5_000);
  const { notices, ...reports } = useSiteReports("");
  return (
    <>
      <form className="filters site-heading" onSubmit={(event) => event.preventDefault()}>
        <h2>Sites</h2>
        <span className="muted">Since the nodes started</span>
        {(status.site_count !== 1 || search) && (
          <label className="long">
            <span className="hidden">Search</span>
            <input type="search" defaultValue={search} placeholder="Search by name, host or origin" onChange={(event) => { setFirst(0); setQuery({ find: event.target.value.trim() }); }} />
          </label>
        )}
        {!isDemo && <span className="end"><AddLink /></span>}
      </form>
      <ErrorNotice text={errorText} />
      {notices}
      {!data && !errorText && <p className="muted">Loading…</p>}
      {data?.total === 0 && <p className="muted">{search ? "No site matches." : "No sites are configured."}</p>}
      {data?.sites.map((site) => <SiteSummary key={site.name} facts={{ site, status, ...reports }} isListed />)}
      {data && (data.total > PAGE_SIZE || first > 0) && (
        <span className="buttons">
          <button type="button" disabled={first === 0} onClick={() => setFirst(first - PAGE_SIZE)}>Previous</button>
          <button type="button" disabled={first + PAGE_SIZE >= data.total} onClick={() => setFirst(first + PAGE_SIZE)}>Next</button>
          {count(first + 1)} to {count(first + data.sites.length)} of {plural(data.total, "site")}
        </span>
      )}
    </>
  );
}
