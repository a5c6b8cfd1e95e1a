// Editor of the cluster configuration. The node validates the text while the operator types, and
// returns the errors or the diff.

import { Suspense, useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { Pushed, Revisions, RevisionText } from "../../logic/api_types.ts";
import { type ConfigError, parseErrors } from "../../logic/config_errors.ts";
import { fromImport } from "../background_import.tsx";
import { Diff } from "../config_diff.tsx";
import { ErrorNotice, Prose } from "../prose.tsx";
import { useIsSingleNode } from "../rollout_status.tsx";

const TomlEditor = fromImport(import("./toml_editor.tsx"));
const FILE_NAME = "editor";
const DEBOUNCE_MS = 400;
const CANARY_CHOICES: [number, string][] = [[30, "30 seconds"], [120, "2 minutes"], [600, "10 minutes"], [0, "None"]];
const NO_ERRORS: ConfigError[] = [];

/** The node's response for one version of the text. */
interface Check {
  text: string;
  preview: Pushed | null;
  errors: ConfigError[];
}

interface Draft {
  base: RevisionText;
  text: string;
}

/** Load the active revision. Unsaved edits are kept when another one becomes active. */
function useDraft(stable: number) {
  const [draft, setDraft] = useState<Draft | null>(null);
  const [errorText, setErrorText] = useState("");
  const isLoaded = draft !== null;
  useEffect(() => {
    let isCurrent = true;
    callApi<RevisionText>(`config/revision?number=${stable}`).then((found) => {
      const base = { ...found, text: found.text.replaceAll("\r\n", "\n") };
      const isEdited = (old: Draft) => old.text !== old.base.text && old.text !== base.text;
      if (isCurrent) setDraft((old) => (old && isEdited(old) ? old : { base, text: base.text }));
    }, (error: Error) => setErrorText(error.message));
    return () => { isCurrent = false; };
  }, [stable, isLoaded]);
  return { draft, setDraft, errorText };
}

export function ConfigEditor({ revisions: { stable, next } }: { revisions: Revisions }) {
  const { draft, setDraft, errorText } = useDraft(stable);
  const [check, setCheck] = useState<Check | null>(null);
  const text = draft?.text ?? "";
  const isEdited = draft !== null && text !== draft.base.text;
  const push = (options: object) => callApi<Pushed>("config/push", { text, base: draft?.base.number, name: FILE_NAME, ...options }).then(
    (preview): Check => ({ text, preview, errors: NO_ERRORS }),
    (error: Error): Check => ({ text, preview: null, errors: parseErrors(error.message, FILE_NAME) }),
  );
  useEffect(() => {
    if (!isEdited || next > 0) return undefined;
    let isCurrent = true;
    // Without a canary phase, the check does not connect to origins whose address is half typed.
    const timer = setTimeout(() => void push({ dry_run: true, canary_s: 0 }).then((found) => isCurrent && setCheck(found)), DEBOUNCE_MS);
    return () => { isCurrent = false; clearTimeout(timer); };
  }, [text, isEdited, next]);
  if (draft === null) return <ErrorNotice text={errorText} />;
  const current = isEdited && next === 0 && check?.text === text ? check : null;
  const setText = (changed: string) => setDraft((old) => old && { ...old, text: changed });
  const submit = (form: FormData) => push({ note: form.get("note"), canary_s: form.has("canary") ? Number(form.get("canary")) : undefined }).then(
    (found) => setCheck(found.preview ? null : { ...found, preview: current?.preview ?? null }),
  );
  return (
    <section className="card">
      <div className="card-head">
        <h2>Editor</h2>
        <span className="muted">Based on revision {draft.base.number}</span>
        <span className="end buttons">
          <button type="button" disabled={!isEdited} onClick={() => setDraft(null)}>Discard</button>
        </span>
      </div>
      <div className="form">
        <Suspense fallback={<p className="muted">Loading…</p>}>
          <TomlEditor text={text} errors={current?.errors ?? NO_ERRORS} onChange={setText} />
        </Suspense>
        {draft.base.files.length > 0 && <p className="muted">The files of this revision stay unchanged. To change them, use <code>neurocache ctl config push</code>.</p>}
        {isEdited && !current && <p className="muted">{next > 0 ? `Revision ${next} is rolling out. The next push has to wait for it.` : "Checking…"}</p>}
        {current && current.errors.length > 0 && (
          <div className="notice error" role="alert">
            {current.errors.map(({ line, text: message }, index) => <p key={index}>{line > 0 && <b>Line {line}: </b>}<Prose text={message} /></p>)}
          </div>
        )}
        {current?.preview && <PushForm preview={current.preview} onSubmit={submit} />}
      </div>
    </section>
  );
}

function PushForm({ preview, onSubmit }: { preview: Pushed; onSubmit: (form: FormData) => Promise<void> }) {
  const isSingle = useIsSingleNode();
  return (
    <>
      <Diff lines={preview.lines} />
      {preview.replay.map((line) => <p key={line}>On this node, {line}</p>)}
      <form className="filters" onSubmit={(event) => { event.preventDefault(); void onSubmit(new FormData(event.currentTarget)); }}>
        <label className="long">Note for the history<input name="note" maxLength={200} /></label>
        {isSingle ? <label className="check"><input type="checkbox" name="canary" value={0} />Skip the origin check</label> : (
          <label>
            Canary phase
            <select name="canary">{CANARY_CHOICES.map(([seconds, label]) => <option key={seconds} value={seconds}>{label}</option>)}</select>
          </label>
        )}
        <button type="submit" className="main">{isSingle ? "Push" : "Push to all nodes"}</button>
      </form>
    </>
  );
}
