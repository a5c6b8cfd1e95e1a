// The Sites page: the list of sites, the form for a new one, or the settings of the selected one.

import type { Reachability, Recipes, Site, SiteSchema } from "../logic/api_types.ts";
import { capitalize, count, percent, plural } from "../logic/format.ts";
import { makeHref, setQuery } from "../logic/hash_router.ts";
import { guessBaseUrl, makeTestCommand } from "../logic/reachability.ts";
import { useSession } from "../logic/session.ts";
import { describeCertificate, describeHealth } from "../logic/site_health.ts";
import type { Schema } from "../logic/site_table.ts";
import { ratio } from "../logic/time_series.ts";
import { useAnalytics } from "../components/analytics.tsx";
import { PurgeForm } from "../components/cache/purge.tsx";
import { Command, LoginHint } from "../components/cli_command.tsx";
import { Dialog } from "../components/confirm_action.tsx";
import { ErrorNotice } from "../components/prose.tsx";
import { NoRevisions } from "../components/rollout_status.tsx";
import { AddSite } from "../components/sites/add_site.tsx";
import { PageViews } from "../components/sites/page_views.tsx";
import { SiteEditor } from "../components/sites/site_editor.tsx";
import { FirstSite, SiteList, summarize } from "../components/sites/site_list.tsx";
import { VisitorAccess } from "../components/sites/visitor_access.tsx";
import { WarmForm } from "../components/sites/warm.tsx";
import { Tiles } from "../components/tiles.tsx";
import { usePoll } from "../components/use_poll.ts";
import type { PageProps } from "./index.ts";

export function Sites({ live, query, scope, site }: PageProps) {
  const { status } = live;
  const { can_operate } = useSession();
  const fileError = <ErrorNotice text={capitalize(status.revision?.file_error ?? "")} />;
  if (status.reasons.includes("config_missing")) {
    return (
      <>
        <ErrorNotice text={`This node has no usable configuration, so it responds with 503. ${capitalize(status.revision?.error ?? "")}`} />
        <p><a href={makeHref("configuration")}>Edit the configuration, or roll back</a></p>
      </>
    );
  }
  if (!site && !query.has("add")) {
    return <>{fileError}{status.site_count || !status.revision ? <SiteList status={status} scope={scope} search={query.get("find") ?? ""} /> : <FirstSite />}</>;
  }
  return (
    <>
      <div className="breadcrumb">
        <a href={makeHref("sites", { site: "" })}>All sites</a><h2>{site?.name ?? "Add a site"}</h2>
        {site && (
          <span className="end buttons">
            {["purge", "warm"].map((action) => <button key={action} type="button" onClick={() => setQuery({ action })}>{capitalize(action)}</button>)}
          </span>
        )}
      </div>
      {fileError}
      {site && <Summary site={site} live={live} query={query} scope={scope} />}
      {!status.revision && <NoRevisions />}
      {status.revision && (can_operate
        ? <Forms name={site?.name} tab={query.get("tab") ?? ""} revision={status.revision.revision} />
        : <LoginHint purpose={site ? "edit this site" : "add a site"} />)}
    </>
  );
}

function Forms({ name, ...props }: { name: string | undefined; tab: string; revision: number }) {
  const schema = usePoll<SiteSchema>("config/schema", 60_000);
  const recipes = usePoll<Recipes>("config/recipes", 60_000);
  if (!schema.data || !recipes.data) return <ErrorNotice text={schema.errorText || recipes.errorText} />;
  const shared = { schema: schema.data.site as unknown as Schema, recipes: recipes.data.recipes };
  return name ? <SiteEditor {...shared} {...props} name={name} /> : <AddSite {...shared} directories={schema.data.directories} />;
}

function Summary({ site, live, query, scope }: Pick<PageProps, "live" | "query" | "scope"> & { site: Site }) {
  const { status } = live;
  const { can_operate, can_purge } = useSession();
  // A restart, an edit and a login each change the report.
  const version = [status.started_at, status.revision?.revision, can_operate].join();
  const { data: report, errorText } = usePoll<Reachability>(`site/reachability?${new URLSearchParams({ site: site.name })}`, 15_000, version);
  const close = () => setQuery({ action: "" });
  const { data, notices } = useAnalytics(scope);
  const { requests = 0, hits = 0, lookups = 0 } = data?.total ?? {};
  const [health, certificate] = [describeHealth(site, status), describeCertificate(site, status.https)];
  return (
    <>
      {notices}
      {query.get("action") === "purge" && <Dialog title={`Purge ${site.name}`} onClose={close}><PurgeForm live={live} query={query} site={site} isSiteOnly /></Dialog>}
      {query.get("action") === "warm" && report && (
        <Dialog title={`Warm ${site.name}`} onClose={close}>{can_purge ? <WarmForm baseUrl={guessBaseUrl(site, report, status)} /> : <LoginHint purpose="warm the cache" />}</Dialog>
      )}
      {report ? <VisitorAccess site={site} report={report} status={status} /> : <ErrorNotice text={errorText} />}
      <Tiles
        tiles={[
          ["Health", health.text, health.detail || summarize(site.origins), health.tone === "bad"],
          ["Certificate", certificate.text, certificate.detail || summarize(site.hosts), certificate.tone === "bad"],
          ["Requests", count(requests), plural(lookups, "lookup")],
          ["Hit ratio", percent(ratio(hits, lookups)), plural(hits, "hit")],
        ]}
      />
      <PageViews site={site.name} node={scope.node} />
      {data && report && hits === 0 && health.text !== "down" && site.origins.length > 0 && (
        <section className="notice block" aria-label="Get a cache hit">
          <p><b>Get a cache hit.</b> Run this command twice on the node's host. The second <code>Cache-Status</code> header should contain <code>hit</code>.</p>
          <Command text={makeTestCommand(site, report, status)} />
          <p className="muted">If it does not, see <a href={makeHref("history", { kind: "misses" })}>the reason and its fix</a>.</p>
        </section>
      )}
    </>
  );
}
