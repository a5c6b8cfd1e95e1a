// Purging in two steps: what would go, then that it goes. A large one is confirmed by its number.

import { useState } from "react";
import { ask } from "../logic/api.ts";
import type { PurgeReport } from "../logic/documents.ts";
import { bytes, count } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { quote } from "../logic/words.ts";
import { Command } from "../parts/command.tsx";
import { listPlainHosts } from "../parts/site_choice.tsx";
import type { PageProps } from "./index.ts";

const KINDS = {
  urls: { title: "URLs", hint: "http://www.example.org/page", flag: "" },
  prefixes: { title: "All that begins with", hint: "http://www.example.org/img/", flag: "--prefix " },
  hosts: { title: "Whole hosts", hint: "www.example.org", flag: "--host " },
  tags: { title: "Tags", hint: "article-42", flag: "--tag " },
  all: { title: "Everything", hint: "", flag: "--all" },
} as const;
type Kind = keyof typeof KINDS;

/** From so many objects on a slip would cost the origin something. */
const LARGE = 100;

export function Purge({ live, query, site }: PageProps) {
  // Another link to this page is another purge.
  return <PurgeForm key={query.toString()} live={live} query={query} site={site} />;
}

function PurgeForm({ live, query, site }: Omit<PageProps, "history">) {
  const asked = query.get("kind") ?? (site ? "hosts" : "");
  const [kind, setKind] = useState<Kind>(asked in KINDS ? (asked as Kind) : "urls");
  const [text, setText] = useState(query.get("value") ?? listPlainHosts(site).join("\n"));
  const [isSoft, setSoft] = useState(false);
  const [report, setReport] = useState<PurgeReport | null>(null);
  const [fault, setFault] = useState("");
  const [typed, setTyped] = useState("");
  const { can_purge } = useSession();
  // A dry run looks at this node only; the purge is for all.
  const hasOthers = (live.status.shared?.nodes.length ?? 0) > 1;

  const patterns = site?.hosts.filter((host) => host.includes("*")) ?? [];
  const values = text.split("\n").map((line) => line.trim()).filter(Boolean);
  const named = kind === "all" ? { all: true } : { [kind]: values };
  const words = kind === "all" ? ["--all"] : values.map((value) => `${KINDS[kind].flag}${quote(value)}`);
  const isNamed = kind === "all" || values.length > 0;
  const isUncounted = report?.objects == null || (hasOthers && kind === "all");
  const wanted = isUncounted ? "all" : String(report.objects);
  const isLarge = report !== null && (isUncounted || report.objects! >= LARGE);

  const change = (action: () => void) => {
    action();
    setReport(null);
    setTyped("");
  };
  const run = (dry_run: boolean) => {
    ask<PurgeReport>("purge", { ...named, soft: isSoft, dry_run }).then(
      (found) => { setReport(found); setFault(""); setTyped(""); },
      (error: Error) => setFault(error.message),
    );
  };
  return (
    <>
      <div className="heading">
        <h1>Purge</h1>
        <Command text={`neurocache ctl purge ${words.join(" ")}${isSoft ? " --soft" : ""}`} />
      </div>
      {!can_purge && (
        <p className="notice">
          To purge from here, open the link that this command prints: <Command text="neurocache ctl dashboard" />
        </p>
      )}
      <form className="card form" onSubmit={(event) => { event.preventDefault(); run(true); }}>
        <fieldset disabled={!can_purge}>
          <legend className="hidden">What to purge</legend>
          <div className="choices" role="radiogroup" aria-label="What to purge">
            {(Object.keys(KINDS) as Kind[]).map((name) => (
              <label key={name}>
                <input type="radio" name="kind" checked={kind === name} onChange={() => change(() => setKind(name))} />
                {KINDS[name].title}{site && (name === "tags" || name === "all") && ", of all sites"}
              </label>
            ))}
          </div>
          {kind !== "all" && (
            <label className="block">
              One a line
              <textarea
                rows={4} value={text} placeholder={KINDS[kind].hint} spellCheck={false}
                onChange={(event) => change(() => setText(event.target.value))}
              />
            </label>
          )}
          {kind === "hosts" && patterns.length > 0 && (
            <p className="muted">A purge knows no <code>*</code>: add each host of <code>{patterns.join(", ")}</code> that is meant.</p>
          )}
          <label className="check">
            <input type="checkbox" checked={isSoft} onChange={(event) => change(() => setSoft(event.target.checked))} />
            Soft: served once more while they are renewed, where the origin allowed that
          </label>
          <button type="submit" className="main" disabled={!isNamed}>Show what would go</button>
        </fieldset>
      </form>
      {fault && <p className="notice error" role="alert">{fault}</p>}
      {report && (
        <section className="card form" aria-live="polite">
          <h2>{tell(report)}{report.dry_run && hasOthers && " here; other nodes may hold more"}</h2>
          {report.sample.length > 0 && (
            <ul className="sample">{report.sample.map((key) => <li key={key}><code>{key}</code></li>)}</ul>
          )}
          {report.dry_run && (report.objects !== 0 || hasOthers) && (
            <>
              {isLarge && (
                <label className="block">
                  Type <b>{wanted}</b> to confirm
                  <input value={typed} onChange={(event) => setTyped(event.target.value)} autoComplete="off" />
                </label>
              )}
              <button type="button" className="danger" disabled={isLarge && typed !== wanted} onClick={() => run(false)}>
                {isSoft ? "Make stale" : "Purge"} {hasOthers ? "on all nodes" : report.objects === null ? "them all" : objects(report.objects)}
              </button>
            </>
          )}
        </section>
      )}
    </>
  );
}

function objects(number: number): string {
  return `${count(number)} ${number === 1 ? "object" : "objects"}`;
}

function tell({ dry_run, objects: number, bytes: size, soft, sequence, nodes }: PurgeReport): string {
  if (dry_run && number === 0) return "Nothing of that is stored";
  const many = number === null ? "A number of objects that takes longer to count" : `${objects(number)}, ${bytes(size ?? 0)},`;
  if (dry_run) return `${many} would be ${soft ? "made stale" : "purged"}`;
  const where = nodes ? `, on ${nodes.applied.length} of ${nodes.applied.length + nodes.pending.length + nodes.down.length} nodes` : "";
  return `Purge ${sequence ?? ""} is in force${where}: ${many} ${soft ? "made stale" : "purged"}`;
}
