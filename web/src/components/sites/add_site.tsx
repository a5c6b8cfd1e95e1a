// The form for a new site: its hosts, its origin with a test, and a recipe.

import { lazy, Suspense, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { OriginTest, OriginTestResponse, RecipeRow, Revisions } from "../../logic/api_types.ts";
import { parseFieldErrors } from "../../logic/config_errors.ts";
import { latency } from "../../logic/format.ts";
import { makeHref, setQuery } from "../../logic/hash_router.ts";
import { fromForm, getSiteName, type Schema, type Table } from "../../logic/site_table.ts";
import { ErrorNotice, Prose } from "../prose.tsx";
import { Field, FormContext } from "./field.tsx";
import { RecipeChoice, RecipeRules } from "./recipes.tsx";
import { ErrorSummary, isConflict, useSubmission } from "./submission.tsx";
import { useDraft } from "./use_draft.ts";

const SchemaForm = lazy(() => import("./schema_form.tsx"));
const EMPTY = { hosts: "", origin: "", recipe: "", hasFallback: false, starter: {} as Table, files: {} as Record<string, string> };
const CONFLICT = "Another revision was pushed first. Your input is kept: review the site again when that revision is active.";

export function AddSite({ schema, recipes, directories }: { schema: Schema; recipes: RecipeRow[]; directories: string[] }) {
  const [draft, setDraft, forget] = useDraft("new", EMPTY, ({ hosts, origin }) => Boolean(hosts || origin));
  const change = (changes: Partial<typeof EMPTY>) => setDraft((old) => ({ ...old, ...changes }));
  const { review, view, error, isBusy } = useSubmission(({ site }) => { forget(); setQuery({ site: getSiteName(site!), add: "" }); });
  const errors = error && !isConflict(error) ? parseFieldErrors(error.message, schema) : [];
  const hosts = draft.hosts.split(/[\s,]+/).filter(Boolean);
  const url = draft.origin.trim().replace(/^\//, "file:///");
  const isDirectory = url.startsWith("file:");
  const test = useOriginTest(url, hosts[0] ?? "*");
  const findRecipe = (name: string) => recipes.find((each) => each.name === name);
  const chooseRecipe = (recipe: string) => change({ recipe, starter: findRecipe(recipe)?.starter ?? {} });
  const starterKeys = Object.keys(findRecipe(draft.recipe)?.starter ?? {});
  const origins = [isDirectory && draft.hasFallback ? { url, fallback: "/index.html" } : url];
  const site = fromForm(schema, { hosts, origins, recipe: draft.recipe || undefined, ...draft.starter }, {});
  const submit = () => review(`Add ${getSiteName(site)}`, async () => {
    await test.run();
    return { base: (await callApi<Revisions>("config/history")).stable, site, files: draft.files };
  });
  const permitted = directories.length ? `or a directory in \`${directories.join("`, `")}\`` : "or a directory once `node.directories` in the node's file permits it";
  return (
    <FormContext value={{ errors, attachFile: (name, content) => change({ files: { ...draft.files, [name]: content } }) }}>
      <form id="new-site" className="columns editing" onSubmit={(event) => { event.preventDefault(); void submit(); }}>
        <fieldset className="card form site-form" disabled={isBusy}>
          <Field path="hosts" label="Hosts" help="The names that visitors use, separated by commas. To try it on this computer, use `localhost`.">
            {(attributes) => <input {...attributes} required placeholder="example.org, www.example.org" value={draft.hosts} onChange={(event) => change({ hosts: event.target.value })} />}
          </Field>
          <Field path="origins" label="Origin" help={`Your application's URL as the nodes reach it, ${permitted}.`}>
            {(attributes) => (
              <span className="buttons">
                <input {...attributes} required placeholder="http://127.0.0.1:8000" value={draft.origin} onChange={(event) => change({ origin: event.target.value })} />
                <button type="button" disabled={!url} onClick={test.run}>Test origin</button>
              </span>
            )}
          </Field>
          {isDirectory && (
            <label className="check">
              <input type="checkbox" checked={draft.hasFallback} onChange={(event) => change({ hasFallback: event.target.checked })} />
              Single-page application: serve /index.html for missing pages
            </label>
          )}
          {test.view}
          <h3>Recipe</h3>
          {test.recipe && test.recipe !== draft.recipe && (
            <p className="notice">
              The origin's response suggests the recipe <b>{test.recipe}</b>.{" "}
              <button type="button" onClick={() => chooseRecipe(test.recipe)}>Use this recipe</button>
            </p>
          )}
          <RecipeChoice recipes={recipes} value={draft.recipe} onChange={chooseRecipe} />
          {starterKeys.length > 0 && (
            <Suspense>
              <p>This recipe needs the following settings. Replace the sample values with yours.</p>
              <SchemaForm key={draft.recipe} schema={schema} keys={starterKeys} value={draft.starter} onChange={(starter) => change({ starter })} />
            </Suspense>
          )}
        </fieldset>
        <RecipeRules recipe={findRecipe(draft.recipe)} />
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

/** A result is shown only while the inputs are those that were tested. */
function useOriginTest(origin: string, host: string) {
  const [last, setLast] = useState<{ origin: string; host: string; result?: OriginTest } | null>(null);
  const run = async () => {
    const request = { origin, host };
    setLast(request);
    const result = await callApi<OriginTest>("config/origin-test", request).catch((error: Error) => ({ error: error.message, response: null }));
    setLast((old) => (old === request ? { ...request, result } : old));
  };
  const current = last?.origin === origin && last.host === host ? last : null;
  return { run, recipe: current?.result?.response?.recipe ?? "", view: current && <TestResult result={current.result} /> };
}

function TestResult({ result }: { result: OriginTest | undefined }) {
  if (!result) return <p className="notice" role="status">Testing the origin…</p>;
  if (!result.response) return <p className="notice error" role="status"><b>The test failed:</b> <Prose text={result.error} /></p>;
  const { status, first_byte_s } = result.response;
  return (
    <p className={`notice ${status < 400 ? "good" : "warning"}`} role="status">
      <b>The origin responded with {status}</b> to <code>GET /</code> in {latency(first_byte_s)}. <Prose text={describeResponse(result.response)} />
    </p>
  );
}

function describeResponse({ status, location, cache_control, sets_cookie }: OriginTestResponse): string {
  if (status >= 400) return "If that is unexpected, check that it accepts this host name and has a front page.";
  if (location) return `It redirects to \`${location}\`.`;
  const caching = cache_control ? `It sends \`Cache-Control: ${cache_control}\`.` : "It does not send `Cache-Control`, so caching may need a recipe or a TTL rule.";
  return sets_cookie ? `${caching} It also sets a cookie, which prevents caching of this page by default.` : caching;
}
