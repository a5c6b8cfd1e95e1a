// The Purge tab of the Cache page. Every purge starts with a dry run, and a large purge must be
// confirmed by typing the number of objects.

import { useState } from "react";
import { expandPath } from "../../logic/absolute_url.ts";
import { callApi } from "../../logic/admin_api_client.ts";
import type { PurgeReport } from "../../logic/api_types.ts";
import { bytes, plural } from "../../logic/format.ts";
import { useSession } from "../../logic/session.ts";
import { quote } from "../../logic/shell_quote.ts";
import { Command, LoginHint } from "../cli_command.tsx";
import { ErrorNotice } from "../prose.tsx";
import { listPlainHosts, useSites, useTop } from "../scope_selector.tsx";
import type { PageProps } from "../../pages/index.ts";

const KINDS = {
  urls: { title: "URLs", hint: "/news/", flag: "" },
  prefixes: { title: "Prefix", hint: "/img/", flag: "--prefix " },
  hosts: { title: "Hosts", hint: "www.example.org", flag: "--host " },
  tags: { title: "Tags", hint: "article-42", flag: "--tag " },
  all: { title: "Everything", hint: "", flag: "--all" },
} as const;
type Kind = keyof typeof KINDS;

/** Purging this many objects by mistake would put noticeable load on the origin. */
const CONFIRM_MIN_OBJECTS = 100;
/** Long, so that the selection does not change between a dry run and its purge. */
const SEEN_HOSTS_INTERVAL_MS = 86_400_000;
const SITE_TITLES: Partial<Record<Kind, string>> = { hosts: "Whole site", urls: "Paths", prefixes: "Path prefixes" };

export function Purge({ live, query, site }: PageProps) {
  // The key resets the form when the user follows a different purge link.
  return <PurgeForm key={query.toString()} live={live} query={query} site={site} />;
}

/** `isSiteOnly` omits the kinds that affect other sites. */
export function PurgeForm({ live, query, site, isSiteOnly }: Pick<PageProps, "live" | "query" | "site"> & { isSiteOnly?: boolean }) {
  const requestedKind = (query.has("value") ? query.get("kind") : null) ?? (site ? "hosts" : "");
  const kinds = Object.keys(isSiteOnly ? SITE_TITLES : KINDS) as Kind[];
  const [kind, setKind] = useState(kinds.find((name) => name === requestedKind) ?? "urls");
  const [texts, setTexts] = useState<Partial<Record<Kind, string>>>(query.has("value") ? { [kind]: query.get("value") } : {});
  // Recent requests show the hosts behind a wildcard, and a port that is forwarded to the node.
  const top = useTop(site, SEEN_HOSTS_INTERVAL_MS).data;
  const allSites = useSites();
  const sites = site ? [site] : allSites;
  // The list names the object API too, which has no host.
  const seen = top?.hosts.map(({ name }) => name).filter((name) => !name.includes(" ")) ?? [];
  const hosts = [...new Set([...sites.flatMap(listPlainHosts), ...seen.map((name) => name.replace(/:\d+$/, ""))])];
  const text = texts[kind] ?? (kind === "hosts" && site ? hosts.join("\n") : "");
  const setText = (value: string) => setTexts({ ...texts, [kind]: value });
  const isUrl = kind === "urls" || kind === "prefixes";
  const [isSoft, setSoft] = useState(false);
  const [lastReport, setReport] = useState<(PurgeReport & { selection: string }) | null>(null);
  const [errorText, setErrorText] = useState("");
  const [typed, setTyped] = useState("");
  const { can_purge } = useSession();
  // A dry run only counts objects on this node, but the purge applies to all nodes.
  const hasPeers = (live.status.shared?.nodes.length ?? 0) > 1;

  const patterns = sites.flatMap((each) => each.hosts).filter((host) => host.includes("*"));
  const lines = text.split("\n").map((line) => line.trim()).filter(Boolean);
  const port = Number(live.status.edge.address.split(":").at(-1));
  const values = isUrl ? lines.flatMap((line) => expandPath(line, [...hosts, ...seen], [port])) : lines;
  const selectors = kind === "all" ? { all: true } : { [kind]: values };
  const args = kind === "all" ? ["--all"] : values.map((value) => `${KINDS[kind].flag}${quote(value)}`);
  const hasSelector = kind === "all" || values.length > 0;
  // The form can change while a dry run is in progress. Its count must not confirm another purge.
  const selection = JSON.stringify([selectors, isSoft]);
  const report = lastReport?.dry_run && lastReport.selection !== selection ? null : lastReport;
  const isUncounted = report?.objects == null || (hasPeers && kind === "all");
  const confirmText = isUncounted ? "all" : String(report.objects);
  const isLarge = report !== null && (isUncounted || report.objects! >= CONFIRM_MIN_OBJECTS);

  const change = (action: () => void) => {
    action();
    setReport(null);
    setTyped("");
  };
  const run = (dry_run: boolean) => {
    callApi<PurgeReport>("purge", { ...selectors, soft: isSoft, dry_run }).then(
      (found) => { setReport({ ...found, selection }); setErrorText(""); setTyped(""); },
      (error: Error) => setErrorText(error.message),
    );
  };
  return (
    <>
      {!can_purge && <LoginHint purpose="purge" />}
      <form className="card form" onSubmit={(event) => { event.preventDefault(); run(true); }}>
        <fieldset disabled={!can_purge}>
          <legend className="hidden">What to purge</legend>
          <div className="choices" role="radiogroup" aria-label="What to purge">
            {kinds.map((name) => (
              <label key={name}>
                <input type="radio" name="kind" checked={kind === name} onChange={() => change(() => setKind(name))} />
                {isSiteOnly ? SITE_TITLES[name] : KINDS[name].title}{site && (name === "tags" || name === "all") && " (all sites)"}
              </label>
            ))}
          </div>
          {kind !== "all" && (
            <label className="block">
              One per line{isUrl && `: a path that starts with /${site ? "" : " (on all sites)"}, or a complete URL`}{kind === "hosts" && site && ": the site's hosts"}
              <textarea
                rows={4} value={text} placeholder={KINDS[kind].hint} spellCheck={false}
                onChange={(event) => change(() => setText(event.target.value))}
              />
            </label>
          )}
          {(site ? kind === "hosts" || isUrl : isUrl && lines.some((line) => line.startsWith("/"))) && patterns.length > 0 && (
            <p className="muted">Purging does not support wildcard hosts. Recently requested hosts are included; list each other {isUrl ? "URL whose host" : "host that"} matches <code>{patterns.join(", ")}</code>.</p>
          )}
          <label className="check">
            <input type="checkbox" checked={isSoft} onChange={(event) => change(() => setSoft(event.target.checked))} />
            Soft purge: mark as stale. If the origin allows it, the stale response is served during revalidation.
          </label>
          {hasPeers && <p className="muted">The purge applies to all nodes. The dry run counts only the objects on this node.</p>}
          <button type="submit" className="main" disabled={!hasSelector}>Dry run</button>
        </fieldset>
        {hasSelector && <Command text={`neurocache ctl purge ${args.join(" ")}${isSoft ? " --soft" : ""}`} />}
      </form>
      <ErrorNotice text={errorText} />
      {report && (
        <section className="card form" aria-live="polite">
          <h2>{describeReport(report)}{report.dry_run && hasPeers && " on this node; other nodes may have more"}</h2>
          {report.sample.length > 0 && (
            <ul className="sample">{report.sample.map((key) => <li key={key}><code>{key}</code></li>)}</ul>
          )}
          {report.dry_run && (report.objects !== 0 || hasPeers) && (
            <>
              {isLarge && (
                <label className="block">
                  Type <b>{confirmText}</b> to confirm
                  <input value={typed} onChange={(event) => setTyped(event.target.value)} autoComplete="off" />
                </label>
              )}
              <button type="button" className="danger" disabled={isLarge && typed !== confirmText} onClick={() => run(false)}>
                {isSoft ? "Soft purge" : "Purge"} {hasPeers ? "on all nodes" : report.objects === null ? "all matching objects" : plural(report.objects, "object")}
              </button>
            </>
          )}
        </section>
      )}
    </>
  );
}

function describeReport({ dry_run, objects: number, bytes: size, soft, sequence, nodes }: PurgeReport): string {
  if (dry_run && number === 0) return "No cached objects match";
  const subject = number === null ? "All matching objects (too many to count)" : `${plural(number, "object")}, ${bytes(size ?? 0)},`;
  if (dry_run) return `${subject} would be ${soft ? "marked as stale" : "purged"}`;
  const where = nodes ? ` on ${nodes.applied.length} of ${nodes.applied.length + nodes.pending.length + nodes.down.length} nodes` : "";
  return `Purge ${sequence ?? ""} applied${where}: ${subject} ${soft ? "marked as stale" : "purged"}`;
}
