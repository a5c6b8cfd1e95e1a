// The forms of an existing site. All tabs edit one draft, which becomes one revision.

import { Suspense, useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { RecipeRow, SiteTable } from "../../logic/api_types.ts";
import { parseFieldErrors } from "../../logic/config_errors.ts";
import { makeHref, setQuery } from "../../logic/hash_router.ts";
import { type Clash, fromForm, getSiteName, isEqual, merge, type Schema, type Table, toForm } from "../../logic/site_table.ts";
import { fromImport } from "../background_import.tsx";
import { Diff } from "../config_diff.tsx";
import { ErrorNotice } from "../prose.tsx";
import { FormContext } from "./field.tsx";
import { RecipeRules } from "./recipes.tsx";
import { ErrorSummary, isConflict, useSubmission } from "./submission.tsx";
import { Switches } from "./switches.tsx";
import { useDraft } from "./use_draft.ts";

const SchemaForm = fromImport(import("./schema_form.tsx"));
/** The last tab offers every key of the schema that no other tab has. */
const TABS = [
  { name: "", title: "General", keys: ["hosts", "origins", "recipe", "public_url", "public_paths"] },
  { name: "ttl", title: "TTLs", keys: ["ttl", "cache"] },
  { name: "bypass", title: "Bypasses", keys: ["bypass"] },
  { name: "redirect", title: "Redirects", keys: ["redirect"] },
  { name: "limits", title: "Rate limits", keys: ["limits", "rate_limit"] },
  { name: "access", title: "Access", keys: ["access", "client"] },
  { name: "advanced", title: "Advanced", keys: ["key", "compression"] },
];
const findTab = (path: string) => TABS.find(({ keys }) => keys.includes(path.split(".")[0]!)) ?? TABS.at(-1)!;
const TTL_NOTE = "If this change affects cached responses, the next request for each of them revalidates it.";
const ORIGIN_NOTE = "Responses of the previous origin can stay cached until they expire. If the new origin has different content, purge the site";
const listOrigins = (site: Table) => [site, site.route ?? []].flat().map((each) => [(each as Table).origins, (each as Table).origin_host]);

interface Draft {
  base: SiteTable;
  value: Table;
  files: Record<string, string>;
}

interface Props {
  name: string;
  tab: string;
  /** The revision that this node runs. */
  revision: number;
  schema: Schema;
  recipes: RecipeRow[];
}

const loadSite = (name: string) => callApi<SiteTable>(`config/site?${new URLSearchParams({ name })}`);

export function SiteEditor(props: Props) {
  const [active, setActive] = useState<SiteTable | null>(null);
  const [errorText, setErrorText] = useState("");
  useEffect(() => {
    loadSite(props.name).then((found) => { setActive(found); setErrorText(""); }, (error: Error) => setErrorText(error.message));
  }, [props.revision]);
  return <><ErrorNotice text={errorText} />{active && <Editor {...props} active={active} />}</>;
}

function Editor({ name, tab, schema, recipes, active }: Props & { active: SiteTable }) {
  const start = (base: SiteTable): Draft => ({ base, value: toForm(schema, base.site), files: {} });
  const write = ({ base, value }: Draft) => fromForm(schema, value, base.site);
  const isEdited = (each: Draft) => !isEqual(write(each), each.base.site);
  const [draft, setDraft, forget] = useDraft(`site ${name}`, start(active), isEdited);
  const [applied, setApplied] = useState(0);
  const [changesOrigin, setChangesOrigin] = useState(false);
  const { review, view, error, setError, isBusy } = useSubmission(({ site }, revision) => {
    forget();
    setApplied(revision);
    if (site) setDraft(start({ revision, site }));
    setQuery(site ? { site: getSiteName(site) } : { site: "", tab: "" });
  });
  useEffect(() => setDraft((old) => {
    if (active.revision <= old.base.revision) return old;
    if (!isEdited(old) || isEqual(write(old), active.site)) return start(active);
    return isEqual(old.base.site, active.site) ? { ...old, base: active } : old; // Another site has changed.
  }), [active]);
  const errors = error && !isConflict(error) ? parseFieldErrors(error.message, schema) : [];
  useEffect(() => void (errors[0]?.path && setQuery({ tab: findTab(errors[0].path).name })), [error]);

  const current = TABS.find((each) => each.name === tab) ?? TABS[0]!;
  // The site of `--origin` gets its hosts and its origin from that flag.
  const keys = current.keys.filter((key) => draft.base.site.hosts || !["hosts", "origins"].includes(key));
  const moreKeys = Object.keys(schema.properties!).filter((key) => findTab(key) === current && !current.keys.includes(key));
  const attachFile = (file: string, content: string) => setDraft((old) => ({ ...old, files: { ...old.files, [file]: content } }));
  const target = { base: draft.base.revision, name };
  const hasChanges = isEdited(draft);
  const recipe = recipes.find((each) => each.name === draft.value.recipe);
  const setValue = (value: Table) => setDraft((old) => ({ ...old, value }));
  const reviewChanges = () => {
    const site = write(draft);
    const isMoved = !isEqual(listOrigins(site), listOrigins(draft.base.site));
    setApplied(0);
    setChangesOrigin(isMoved);
    void review(`Change ${name}`, async () => ({ request: { ...target, site, files: draft.files }, cacheNote: isMoved ? `${ORIGIN_NOTE} afterward.` : TTL_NOTE }));
  };
  const discard = () => { setDraft(start(active.revision > draft.base.revision ? active : draft.base)); setError(null); };
  return (
    <FormContext value={{ errors, attachFile }}>
      <nav className="tabs" aria-label="Settings of the site">
        {TABS.map((each) => <a key={each.name} href={makeHref("overview", { tab: each.name })} aria-current={each === current ? "page" : undefined}>{each.title}</a>)}
      </nav>
      <div className="columns editing">
        <fieldset className="card form site-form" disabled={isBusy}>
          {current === TABS[0] && <Switches value={draft.value} saved={draft.base.site} recipe={recipe} onChange={setValue} />}
          {keys.length < current.keys.length && <p className="muted">This site serves all other hosts from the origin in <code>--origin</code> or <code>origin.url</code>.</p>}
          <Suspense fallback={<p className="muted">Loading…</p>}>
            <SchemaForm key={current.name} schema={schema} keys={keys} moreKeys={moreKeys} value={draft.value} onChange={setValue} />
          </Suspense>
        </fieldset>
        <RecipeRules recipe={recipe} />
      </div>
      <div className={hasChanges ? "action-bar pinned" : "action-bar"}>
        <ErrorSummary errors={errors} />
        {isConflict(error) && <Conflict name={name} message={error!.message} schema={schema} draft={draft} onMerged={(merged) => { setDraft(merged); setError(null); }} />}
        {view}
        {applied > 0 && changesOrigin && (
          <p className="notice warning">{ORIGIN_NOTE}. <button type="button" onClick={() => { setChangesOrigin(false); setQuery({ action: "purge" }); }}>Purge the site</button></p>
        )}
        <fieldset className="heading" disabled={isBusy}>
          <button type="button" className="main" disabled={!hasChanges} onClick={reviewChanges}>Review changes</button>
          <button type="button" disabled={!hasChanges} onClick={discard}>Discard</button>
          <span role="status" className="muted">{hasChanges ? "Unsaved changes" : applied > 0 && applied === target.base && <b className="good">Revision {applied} is active.</b>}</span>
          <a className="end" href={makeHref("configuration")}>TOML and rollback</a>
          {Boolean(draft.base.site.hosts) && (
            <button type="button" className="danger" onClick={() => review(`Remove ${name}`, async () => ({ request: { ...target, remove: true, canary_s: 0 } }))}>Remove site</button>
          )}
        </fieldset>
      </div>
    </FormContext>
  );
}

/** A concurrent edit. If both edits changed the same value, the user selects one. */
function Conflict({ name, message, schema, draft, onMerged }: { name: string; message: string; schema: Schema; draft: Draft; onMerged: (draft: Draft) => void }) {
  const [clashes, setClashes] = useState<Clash[]>([]);
  const [errorText, setErrorText] = useState("");
  const reapply = (side: "mine" | "theirs") => loadSite(name).then((base) => {
    const found: Clash[] = [];
    const [old, mine, theirs] = [draft.base.site, fromForm(schema, draft.value, draft.base.site), base.site].map((each) => toForm(schema, each));
    const value = merge(old, mine, theirs, (clash) => { found.push(clash); return clash[side]; }) as Table;
    if (found.length === 0 || isEqual(found, clashes)) onMerged({ ...draft, base, value });
    else setClashes(found);
  }, (error: Error) => setErrorText(error.message));
  const [summary = "", , ...lines] = message.split("\n");
  const show = (value: unknown) => <code>{JSON.stringify(value) ?? "not set"}</code>;
  return (
    <div className="notice warning fields" role="alert">
      <p><b>The configuration changed while you were editing:</b> {summary.split(": ")[1] ?? summary}. Your changes are still in the form.</p>
      {lines.length > 0 && <Diff lines={lines} />}
      {clashes.map(({ path, mine, theirs }) => <p key={path}>Both edits change <b>{path}</b>: yours to {show(mine)}, the other to {show(theirs)}.</p>)}
      <ErrorNotice text={errorText} />
      <span className="buttons">
        <button type="button" onClick={() => reapply("theirs")}>{clashes.length ? "Keep the other values" : "Reapply my changes"}</button>
        {clashes.length > 0 && <button type="button" onClick={() => reapply("mine")}>Use my values</button>}
      </span>
    </div>
  );
}
