// The Overview page: the alerts, the traffic and its gains, the nodes, and whether each site is cached
// and current. With a site selected it is that site's page, and it also has the form for a new site.

import type { Alert } from "../logic/api_types.ts";
import { capitalize, plural } from "../logic/format.ts";
import { makeHref, parseRoute } from "../logic/hash_router.ts";
import { Command } from "../components/cli_command.tsx";
import { DemoRace } from "../components/demo_race.tsx";
import { Activity } from "../components/overview/activity.tsx";
import { ErrorNotice, Prose } from "../components/prose.tsx";
import { FirstSite, SiteList } from "../components/sites/site_list.tsx";
import { SitePage } from "../components/sites/site_page.tsx";
import type { PageProps } from "./index.ts";

export function Overview(props: PageProps) {
  const { live, query, site } = props;
  const { status } = live;
  return (
    <>
      {site || query.has("add") ? <AlertCount rows={live.alerts} /> : <Alerts rows={live.alerts} />}
      <ErrorNotice text={capitalize(status.revision?.file_error ?? "")} />
      <Content {...props} />
    </>
  );
}

function Content({ live, query, scope, site }: PageProps) {
  const { status } = live;
  if (status.reasons.includes("config_missing")) {
    return (
      <>
        <ErrorNotice text={`This node has no usable configuration, so it responds with 503. ${capitalize(status.revision?.error ?? "")}`} />
        <p><a href={makeHref("configuration")}>Edit the configuration, or roll back</a></p>
      </>
    );
  }
  if (site || query.has("add")) return <SitePage live={live} query={query} site={site} />;
  if (status.site_count === 0 && status.revision) return <FirstSite />;
  return (
    <>
      {live.is_demo && <DemoRace live={live} />}
      <Activity live={live} scope={scope} />
      <SiteList status={status} search={query.get("find") ?? ""} isDemo={live.is_demo} />
    </>
  );
}

/** The alerts, each with a link to its page and a command that shows details or fixes the problem. */
function Alerts({ rows }: { rows: Alert[] }) {
  if (rows.length === 0) return null;
  return (
    <section className={`notice alerts ${rows[0]!.level}`} aria-label="Alerts">
      <ul>
        {rows.map(({ level, text, command, page }, index) => (
          <li key={index}>
            <span><b className={level === "error" ? "bad" : "warn"}>{capitalize(level)}:</b> <Prose text={text} /></span>
            {page && <AlertLink target={page} />}
            <Command text={command} />
          </li>
        ))}
      </ul>
    </section>
  );
}

/** On one site's page, the full alerts would seem to be about that site. */
function AlertCount({ rows }: { rows: Alert[] }) {
  if (rows.length === 0) return null;
  return <p className="muted">This node has <a href={makeHref("overview", { site: "" })}>{plural(rows.length, "alert")}</a>.</p>;
}

/** An alert may concern another site or node than the selected one. */
function AlertLink({ target }: { target: string }) {
  const { page, query } = parseRoute(target);
  return <a href={makeHref(page, { site: "", node: "", ...Object.fromEntries(query) })}>Open {capitalize(page)}</a>;
}
