// The searchable list of sites, and the invitation to add the first one.

import { useState } from "react";
import type { SiteList as Document, Status } from "../../logic/api_types.ts";
import { count, NONE, percent, plural } from "../../logic/format.ts";
import { makeHref, setQuery } from "../../logic/hash_router.ts";
import type { Scope } from "../../logic/scope.ts";
import { useSession } from "../../logic/session.ts";
import { describeCertificate, describeHealth, type Verdict } from "../../logic/site_health.ts";
import { ratio } from "../../logic/time_series.ts";
import { useAnalytics } from "../analytics.tsx";
import { LoginHint } from "../cli_command.tsx";
import { ErrorNotice, Prose } from "../prose.tsx";
import { RatioBar, Table } from "../table.tsx";
import { State } from "../tiles.tsx";
import { usePoll } from "../use_poll.ts";
import { makeOutdatedTile, usePageViews } from "./page_views.tsx";

const PAGE_SIZE = 50;

const AddLink = () => <a className="button main" href={makeHref("sites", { site: "", add: "1" })}>Add a site</a>;

export function FirstSite() {
  const { can_operate } = useSession();
  return (
    <section className="card welcome">
      <h2>Add your first site</h2>
      <p className="muted">Enter a host name and your application's address, and select a recipe. NeuroCache tests the origin, and shows how to get the first cache hit.</p>
      {can_operate ? <AddLink /> : <LoginHint purpose="add a site" />}
    </section>
  );
}

export function SiteList({ status, scope, search }: { status: Status; scope: Scope; search: string }) {
  const [first, setFirst] = useState(0);
  const { data, errorText } = usePoll<Document>(`sites?${new URLSearchParams({ contains: search, first: String(first), count: String(PAGE_SIZE) })}`, 5_000);
  const analytics = useAnalytics(scope);
  const traffic = new Map(analytics.data?.sites.map((row) => [row.name, row]));
  const pageViews = new Map(usePageViews(scope.node).data?.sites.map((row) => [row.site, row]));
  const total = data?.total ?? 0;
  return (
    <>
      <form className="filters" onSubmit={(event) => event.preventDefault()}>
        <label className="long">
          <span className="hidden">Search</span>
          <input type="search" defaultValue={search} placeholder="Search by name, host or origin" onChange={(event) => { setFirst(0); setQuery({ find: event.target.value.trim() }); }} />
        </label>
        <span className="end"><AddLink /></span>
      </form>
      <ErrorNotice text={errorText} />
      {analytics.notices}
      <Table
        caption={data ? plural(total, "site") : "Sites"} note="Requests and hit ratio cover the selected period. Views count since each node's start."
        columns={["Site", "Health", "Certificate", "Recipe", "Views without a wait", "Outdated", "Requests", "Hit ratio"]}
        textColumns={[1, 2, 3]} wideColumns={[2, 3, 4, 5, 6]} isProse empty={data ? "No site matches" : "Loading…"}
        rows={(data?.sites ?? []).map((site) => {
          const row = traffic.get(site.name);
          const hitRatio = row ? ratio(row.hits, row.lookups) : null;
          const views = pageViews.get(site.name);
          return {
            key: site.name,
            cells: [
              <><a href={makeHref("sites", { site: site.name })}><b>{site.name}</b></a><span className="muted block">{summarize(site.origins)}</span></>,
              <Label {...describeHealth(site, status)} />, <Label {...describeCertificate(site, status.https)} />, site.recipe ?? NONE,
              views ? percent(ratio(views.without_wait, views.views)) : NONE, views ? makeOutdatedTile([views])[1] : NONE,
              row ? count(row.requests) : NONE, <RatioBar ratio={hitRatio ?? 0} text={percent(hitRatio)} />,
            ],
          };
        })}
        footer={(total > PAGE_SIZE || first > 0) && (
          <span className="buttons">
            <button type="button" disabled={first === 0} onClick={() => setFirst(first - PAGE_SIZE)}>Previous</button>
            <button type="button" disabled={first + PAGE_SIZE >= total} onClick={() => setFirst(first + PAGE_SIZE)}>Next</button>
            {data && `${count(first + 1)} to ${count(first + data.sites.length)} of ${count(total)}`}
          </span>
        )}
      />
    </>
  );
}

const Label = ({ tone, text, detail }: Verdict) => <><State tone={tone} text={text} />{detail && <span className="muted block"><Prose text={detail} /></span>}</>;

export const summarize = ([first = "", ...others]: string[]) => (others.length ? `${first} and ${others.length} more` : first);
