// The form for a new site: its hosts, its origin with a test, and a recipe.

import { Suspense, useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { RecipeRow, Revisions, SiteTest } from "../../logic/api_types.ts";
import { parseFieldErrors } from "../../logic/config_errors.ts";
import { makeHref, setQuery } from "../../logic/hash_router.ts";
import { fromForm, getSiteName, type Schema, type Table } from "../../logic/site_table.ts";
import { fromImport } from "../background_import.tsx";
import { ErrorNotice } from "../prose.tsx";
import { Field, FormContext } from "./field.tsx";
import { RecipeChoice, RecipeRules } from "./recipes.tsx";
import { RULE_NOTE, SiteTestResult, useSiteTests } from "./site_test.tsx";
import { ErrorSummary, isConflict, useSubmission } from "./submission.tsx";
import { useDraft } from "./use_draft.ts";

const SchemaForm = fromImport(import("./schema_form.tsx"));
const GENERAL_RECIPE = "website";
const TYPING_PAUSE_MS = 800;
/** An origin that is tested without leaving its field. A half-typed name could be a stranger's. */
const COMPLETE_ORIGIN = /^https?:\/\/[^/]+:\d{4,5}\/?$/;
/** `recipe` and `starter` are null until the operator changes them. */
const EMPTY = { hosts: "", origin: "", recipe: null as string | null, hasFallback: false, starter: null as Table | null, files: {} as Record<string, string> };
const NO_RECIPE_NOTE = "Without a recipe, only responses that the origin marks as cacheable are cached, and changes are not detected.";
const CONFLICT = "Another revision was pushed first. Your input is kept: review the site again when that revision is active.";

/** The causes whose rules the operator has accepted. They apply only to the test that offered them. */
interface Accepted {
  test: SiteTest | null | undefined;
  causes: string[];
}

export function AddSite({ schema, recipes, directories }: { schema: Schema; recipes: RecipeRow[]; directories: string[] }) {
  const [draft, setDraft, forget] = useDraft("new", EMPTY, ({ hosts, origin }) => Boolean(hosts || origin));
  const change = (changes: Partial<typeof EMPTY>) => setDraft((old) => ({ ...old, ...changes }));
  const { review, view, error, isBusy } = useSubmission(({ site }) => { forget(); setQuery({ site: getSiteName(site!), add: "" }); });
  const errors = error && !isConflict(error) ? parseFieldErrors(error.message, schema) : [];
  const hosts = draft.hosts.split(/[\s,]+/).filter(Boolean);
  const url = draft.origin.trim().replace(/^\//, "file:///");
  const isDirectory = url.startsWith("file:");
  const findRecipe = (name: string) => recipes.find((each) => each.name === name);

  // The first test recommends a recipe. If the operator selects another one, a second test judges it.
  const tests = useSiteTests();
  const firstRequest = { hosts: hosts.length ? hosts : ["*"], origin: url };
  const first = tests.find(firstRequest);
  const recommended = first ? first.recipe : GENERAL_RECIPE;
  const recipe = draft.recipe ?? recommended;
  const makeRequest = (name: string, result: SiteTest) => (name && name !== result.recipe ? { ...firstRequest, recipe: name } : firstRequest);
  const test = first && tests.find(makeRequest(recipe, first));
  const runTests = async (selected = draft.recipe) => {
    const result = await tests.run(firstRequest);
    const name = selected ?? result.recipe;
    return { name, result: await tests.run(makeRequest(name, result)) };
  };
  const startTests = () => void (url && hosts.length > 0 && runTests());
  useEffect(() => {
    const timer = setTimeout(() => COMPLETE_ORIGIN.test(url) && startTests(), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [draft.hosts, url]);
  const chooseRecipe = (name: string) => {
    change({ recipe: name, starter: null });
    if (url) void runTests(name);
  };
  const [accepted, setAccepted] = useState<Accepted>({ test: null, causes: [] });
  const listAccepted = (result: Accepted["test"]) => (accepted.test === result ? accepted.causes : []);

  const getStarter = (name: string) => draft.starter ?? findRecipe(name)?.starter ?? {};
  const starterKeys = Object.keys(findRecipe(recipe)?.starter ?? {});
  const origins = [isDirectory && draft.hasFallback ? { url, fallback: "/index.html" } : url];
  const submit = () => review(`Add ${getSiteName({ hosts })}`, async () => {
    const { name, result } = await runTests();
    const rules = name ? result.findings.filter(({ cause }) => listAccepted(result).includes(cause)) : [];
    const adopted = result.adoption && { hosts: result.adoption.hosts, public_url: result.adoption.public_url };
    const required = name && result.requirement ? [result.requirement] : [];
    const entered = fromForm(schema, { hosts, origins, ...adopted, recipe: name || undefined, ...getStarter(name) }, {});
    const site = [...required, ...rules].reduce<Table>((table, { settings }) => addSettings(table, settings), entered);
    const { stable } = await callApi<Revisions>("config/history");
    const request = { base: stable, site, files: draft.files, ...(result.is_unreachable && { canary_s: 0 }) };
    return { request, cacheNote: describeOutcome(result, name, rules.length) };
  });
  const permitted = directories.length ? `or a directory in \`${directories.join("`, `")}\`` : "or a directory once `node.directories` in the node's file permits it";
  return (
    <FormContext value={{ errors, attachFile: (name, content) => change({ files: { ...draft.files, [name]: content } }) }}>
      <form id="new-site" className="columns editing" onSubmit={(event) => { event.preventDefault(); void submit(); }}>
        <fieldset className="card form site-form" disabled={isBusy}>
          <Field path="hosts" label="Hosts" help="The names that visitors use, separated by commas. To try it on this computer, use `localhost`.">
            {(attributes) => <input {...attributes} required placeholder="example.org, www.example.org" value={draft.hosts} onBlur={startTests} onChange={(event) => change({ hosts: event.target.value })} />}
          </Field>
          <Field path="origins" label="Origin" help={`Your application's URL as the nodes reach it, ${permitted}.`}>
            {(attributes) => (
              <span className="buttons">
                <input {...attributes} required placeholder="http://127.0.0.1:8000" value={draft.origin} onBlur={startTests} onChange={(event) => change({ origin: event.target.value })} />
                <button type="button" disabled={!url} onClick={() => { if (test) tests.clear(); void runTests(); }}>Test origin</button>
              </span>
            )}
          </Field>
          {isDirectory && (
            <label className="check">
              <input type="checkbox" checked={draft.hasFallback} onChange={(event) => change({ hasFallback: event.target.checked })} />
              Single-page application: serve /index.html for missing pages
            </label>
          )}
          <SiteTestResult test={test} accepted={listAccepted(test)} onAccept={recipe ? (causes) => setAccepted({ test, causes }) : undefined} />
          <h3>Recipe</h3>
          {!recipe && <p className="notice warning">{NO_RECIPE_NOTE}</p>}
          <RecipeChoice recipes={recipes} value={recipe} first={recommended} isRecommended={Boolean(first?.recipe && !first.error)} onChange={chooseRecipe} />
          {starterKeys.length > 0 && (
            <Suspense>
              <p>This recipe needs the following settings. Replace the sample values with yours.</p>
              <SchemaForm key={recipe} schema={schema} keys={starterKeys} value={getStarter(recipe)} onChange={(starter) => change({ starter })} />
            </Suspense>
          )}
        </fieldset>
        <RecipeRules recipe={findRecipe(recipe)} />
      </form>
      <div className="action-bar pinned">
        <ErrorSummary errors={errors} />
        <ErrorNotice text={isConflict(error) ? CONFLICT : ""} />
        {view}
        <div className="heading">
          <button type="submit" form="new-site" className="main" disabled={isBusy}>Review and add</button>
          <a href={makeHref("overview")} onClick={forget}>Cancel</a>
        </div>
      </div>
    </FormContext>
  );
}

/** Merge settings of the test into a site's table. Tables are merged, and arrays are joined. */
function addSettings(table: Table, settings: Table): Table {
  const merged = { ...table };
  for (const [name, value] of Object.entries(settings)) {
    if (Array.isArray(value)) merged[name] = [...((table[name] ?? []) as unknown[]), ...value];
    else if (typeof value === "object") merged[name] = addSettings((table[name] ?? {}) as Table, value as Table);
    else merged[name] = value;
  }
  return merged;
}

/** Repeat the test's result for the review, whose dialog covers the form. */
function describeOutcome({ error, summary, findings }: SiteTest, recipe: string, acceptedCount: number): string {
  if (error) return `No page could be tested: ${error}.${recipe ? "" : ` ${NO_RECIPE_NOTE}`}`;
  if (!recipe) return NO_RECIPE_NOTE;
  if (acceptedCount > 0) return `${summary} ${RULE_NOTE}`;
  if (findings.some(({ fix }) => fix)) return `${summary} The form offers a rule that caches more of them.`;
  return [summary, ...findings.map(({ paths, text }) => (paths.length ? `\`${paths[0]}\`: ${text}` : text))].join(" ");
}
