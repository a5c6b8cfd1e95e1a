// The Configuration page: rollout status, revision history and an editor for the cluster
// configuration.

import { useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import type { Difference, Pushed, RevisionRow, RevisionText, Revisions } from "../logic/api_types.ts";
import { useSession } from "../logic/session.ts";
import { Command } from "../components/cli_command.tsx";
import { type Action, ActionForm } from "../components/confirm_action.tsx";
import { Table } from "../components/table.tsx";
import { usePoll } from "../components/use_poll.ts";

const DIFF_CLASSES: Record<string, string> = { "+": "added", "-": "removed", "@": "muted" };
const STATE_LABELS: Record<RevisionRow["state"], string> = {
  active: "active", rolling_out: "rolling out", superseded: "superseded", aborted: "aborted",
};

export function Configuration() {
  const { data, errorText } = usePoll<Revisions>("config/history", 1000);
  const { can_operate } = useSession();
  const [action, setAction] = useState<Action | null>(null);
  const [compared, setCompared] = useState<Difference | null>(null);
  const [diffError, setDiffError] = useState("");
  const compare = (number: number) => {
    const query = number === data?.stable ? `new=${number}` : `old=${data?.stable ?? 0}&new=${number}`;
    callApi<Difference>(`config/diff?${query}`).then(
      (found) => { setCompared(found); setDiffError(""); }, (error: Error) => setDiffError(error.message),
    );
  };
  const actions = (row: RevisionRow) => can_operate && (
    <span className="buttons">
      <button type="button" className="quiet" aria-label={`Compare ${row.number}`} onClick={() => compare(row.number)}>Compare</button>
      {row.state === "superseded" && (
        <button type="button" className="quiet" aria-label={`Roll back to ${row.number}`} onClick={() => setAction(makeRollback(row.number))}>Roll back</button>
      )}
      {row.state === "rolling_out" && <button type="button" className="quiet" onClick={() => setAction(makeAbort(row.number))}>Abort</button>}
    </span>
  );
  return (
    <>
      <div className="heading">
        <h1>Configuration</h1>
        <Command text="neurocache ctl config history" />
      </div>
      {(errorText || diffError) && <p className="notice error" role="alert">{errorText || diffError}</p>}
      {data && <RolloutStatus revisions={data} />}
      {!can_operate && (
        <p className="notice">
          To view and edit the configuration here, open the login link that this command prints: <Command text="neurocache ctl dashboard" />
        </p>
      )}
      {data && can_operate && <Editor revisions={data} />}
      {action && <ActionForm key={action.title} action={action} onEnd={() => setAction(null)} />}
      {compared && (
        <section className="card form">
          <h2>Changes from revision {compared.old} to {compared.new}</h2>
          <Diff lines={compared.lines} />
        </section>
      )}
      {data && (
        <section className="card">
          <Table
            caption="Revisions" columns={["Revision", "State", "Pushed", "Note", "Result", "Actions"]} textColumns={[1, 2, 3, 4, 5]}
            empty="No revisions yet"
            rows={data.revisions.map((row) => ({
              key: String(row.number),
              cells: [row.number, STATE_LABELS[row.state], `${new Date(row.at * 1000).toLocaleString()} on node ${row.node}`, row.note, row.decision, actions(row)],
            }))}
          />
        </section>
      )}
    </>
  );
}

function RolloutStatus({ revisions }: { revisions: Revisions }) {
  const { stable, next, canary_node, canary_elapsed_s, nodes, unmanaged_nodes, down_nodes, replay } = revisions;
  const newest = revisions.revisions[0];
  const running = nodes.filter(({ revision }) => revision === stable).length;
  let text = stable ? `Revision ${stable} is active on ${running} of ${nodes.length + unmanaged_nodes.length + down_nodes.length} nodes` : "The cluster has no configuration yet";
  if (next) text = canary_node ? `Revision ${next} is running on canary node ${canary_node}: ${canary_elapsed_s} of ${newest?.canary_s} s` : `All nodes are validating revision ${next}`;
  return (
    <section className="card form" aria-live="polite">
      <h2>{text}</h2>
      {next > 0 && replay.map((line) => <p key={line}>{line}</p>)}
      {newest?.state === "aborted" && <p className="notice error">Revision {newest.number} was aborted: {newest.decision}</p>}
      {nodes.map(({ node, error }) => error && <p key={node} className="notice error">Node {node} cannot apply the active revision: {error}</p>)}
      {down_nodes.map((node) => <p key={node} className="notice error">Node {node} is down. It applies the active revision when it returns.</p>)}
      {unmanaged_nodes.map((node) => <p key={node} className="notice">Node {node} does not use the cluster configuration</p>)}
    </section>
  );
}

function Editor({ revisions: { stable, next } }: { revisions: Revisions }) {
  const [base, setBase] = useState<RevisionText | null>(null);
  const [text, setText] = useState("");
  const [note, setNote] = useState("");
  const [preview, setPreview] = useState<Pushed | null>(null);
  const [errorText, setErrorText] = useState("");
  // Keep unsaved edits when another revision becomes active, unless it has the same text.
  useEffect(() => {
    if (base?.number === stable) return undefined; // Loading it again would overwrite edits made meanwhile.
    let isMounted = true;
    callApi<RevisionText>(`config/revision?number=${stable}`).then((found) => {
      if (!isMounted || (base !== null && text !== base.text && text !== found.text)) return;
      setBase(found);
      setText(found.text);
    }, (error: Error) => setErrorText(error.message));
    return () => { isMounted = false; };
  }, [stable, base === null]);
  if (base === null) return errorText ? <p className="notice error" role="alert">{errorText}</p> : null;
  const push = (dry_run: boolean) => {
    callApi<Pushed>("config/push", { text, note, base: base.number, name: "line", dry_run }).then(
      (found) => { setPreview(dry_run ? found : null); setErrorText(""); },
      (error: Error) => { setPreview(null); setErrorText(error.message); },
    );
  };
  return (
    <form className="card form" onSubmit={(event) => { event.preventDefault(); push(true); }}>
      <label className="block">
        Configuration, based on revision {base.number}
        <textarea rows={16} value={text} spellCheck={false} onChange={(event) => { setText(event.target.value); setPreview(null); }} />
      </label>
      {base.files.length > 0 && <p className="muted">The files of this revision stay unchanged. To change them, use <code>neurocache ctl config push</code>.</p>}
      {errorText && <pre className="notice error lines" role="alert">{errorText}</pre>}
      <div className="buttons">
        <button type="submit" className="main" disabled={text === base.text || next > 0}>Preview changes</button>
        <button type="button" className="quiet" disabled={text === base.text} onClick={() => { setBase(null); setPreview(null); setErrorText(""); }}>
          Discard
        </button>
      </div>
      {preview && (
        <>
          <Diff lines={preview.lines} />
          {preview.replay.map((line) => <p key={line}>On this node, {line}</p>)}
          <label className="block">
            Note for the revision history
            <input value={note} maxLength={200} onChange={(event) => setNote(event.target.value)} />
          </label>
          <button type="button" className="danger" onClick={() => push(false)}>Push to all nodes</button>
        </>
      )}
    </form>
  );
}

function Diff({ lines }: { lines: string[] }) {
  if (lines.length === 0) return <p>No changes</p>;
  return (
    <pre className="lines" tabIndex={0}>
      {lines.map((line, index) => <span key={index} className={DIFF_CLASSES[line[0] ?? ""]}>{line}{"\n"}</span>)}
    </pre>
  );
}

function makeRollback(number: number): Action {
  return {
    title: `Roll back to revision ${number}`,
    text: "All nodes validate the revision and apply it without a canary phase. Sites whose caching rules change are purged.",
    command: `neurocache ctl config rollback ${number}`,
    button: "Roll back now", path: "config/rollback", body: { to: number },
  };
}

function makeAbort(number: number): Action {
  return {
    title: `Abort the rollout of revision ${number}`,
    text: "The canary node returns to the active revision and purges the sites that the new revision changed.",
    command: "neurocache ctl config rollback",
    button: "Abort rollout", path: "config/rollback", body: { stop: number },
  };
}
