// The configuration for all nodes: where it is, what was before, and a way to change it.

import { useEffect, useState } from "react";
import { ask } from "../logic/api.ts";
import type { Difference, Pushed, RevisionRow, RevisionText, Revisions } from "../logic/documents.ts";
import { useSession } from "../logic/session.ts";
import { Command } from "../parts/command.tsx";
import { type Order, OrderForm } from "../parts/order.tsx";
import { Table } from "../parts/table.tsx";
import { usePoll } from "../parts/use_poll.ts";

const LOOKS: Record<string, string> = { "+": "comes", "-": "goes", "@": "muted" };

export function Configuration() {
  const { data, fault } = usePoll<Revisions>("config/history", 1000);
  const { can_operate } = useSession();
  const [order, setOrder] = useState<Order | null>(null);
  const [compared, setCompared] = useState<Difference | null>(null);
  const [refusal, setRefusal] = useState("");
  const compare = (number: number) => {
    const query = number === data?.stable ? `new=${number}` : `old=${data?.stable ?? 0}&new=${number}`;
    ask<Difference>(`config/diff?${query}`).then(
      (found) => { setCompared(found); setRefusal(""); }, (error: Error) => setRefusal(error.message),
    );
  };
  const actions = (row: RevisionRow) => can_operate && (
    <span className="buttons">
      <button type="button" className="quiet" aria-label={`Compare ${row.number}`} onClick={() => compare(row.number)}>Compare</button>
      {row.state === "superseded" && (
        <button type="button" className="quiet" aria-label={`Go back to ${row.number}`} onClick={() => setOrder(goBack(row.number))}>Go back</button>
      )}
      {row.state === "rolling_out" && <button type="button" className="quiet" onClick={() => setOrder(stop(row.number))}>Stop</button>}
    </span>
  );
  return (
    <>
      <div className="heading">
        <h1>Configuration</h1>
        <Command text="neurocache ctl config history" />
      </div>
      {(fault || refusal) && <p className="notice error" role="alert">{fault || refusal}</p>}
      {data && <Progress revisions={data} />}
      {!can_operate && (
        <p className="notice">
          To see and change the text from here, open the link that this command prints: <Command text="neurocache ctl dashboard" />
        </p>
      )}
      {data && can_operate && <Editor revisions={data} />}
      {order && <OrderForm key={order.title} order={order} onEnd={() => setOrder(null)} />}
      {compared && (
        <section className="card form">
          <h2>From revision {compared.old} to {compared.new}</h2>
          <Lines lines={compared.lines} />
        </section>
      )}
      {data && (
        <section className="card">
          <Table
            caption="Revisions" columns={["Revision", "State", "Pushed", "Note", "Verdict", "Orders"]} texts={[1, 2, 3, 4, 5]}
            empty="None yet"
            rows={data.revisions.map((row) => ({
              key: String(row.number),
              cells: [row.number, row.state, `${new Date(row.at * 1000).toLocaleString()}, at node ${row.node}`, row.note, row.decision, actions(row)],
            }))}
          />
        </section>
      )}
    </>
  );
}

function Progress({ revisions }: { revisions: Revisions }) {
  const { stable, next, canary_node, canary_elapsed_s, nodes, unmanaged_nodes, replay } = revisions;
  const newest = revisions.revisions[0];
  const running = nodes.filter(({ revision }) => revision === stable).length;
  let text = stable ? `Revision ${stable} is in force on ${running} of ${nodes.length} nodes` : "The group has no configuration yet";
  if (next) text = canary_node ? `Node ${canary_node} tastes revision ${next}: ${canary_elapsed_s} of ${newest?.canary_s} s` : `All nodes check revision ${next}`;
  return (
    <section className="card form" aria-live="polite">
      <h2>{text}</h2>
      {next > 0 && replay.map((line) => <p key={line}>{line}</p>)}
      {newest?.state === "aborted" && <p className="notice error">Revision {newest.number} was given up: {newest.decision}</p>}
      {nodes.map(({ node, error }) => error && <p key={node} className="notice error">Node {node} is behind: {error}</p>)}
      {unmanaged_nodes.map((node) => <p key={node} className="notice">Node {node} has a configuration of its own</p>)}
    </section>
  );
}

function Editor({ revisions: { stable, next } }: { revisions: Revisions }) {
  const [base, setBase] = useState<RevisionText | null>(null);
  const [text, setText] = useState("");
  const [note, setNote] = useState("");
  const [tried, setTried] = useState<Pushed | null>(null);
  const [fault, setFault] = useState("");
  // What somebody is writing stays when another revision comes, unless that one is his own.
  useEffect(() => {
    let isOpen = true;
    ask<RevisionText>(`config/revision?number=${stable}`).then((found) => {
      if (!isOpen || (base !== null && text !== base.text && text !== found.text)) return;
      setBase(found);
      setText(found.text);
    }, (error: Error) => setFault(error.message));
    return () => { isOpen = false; };
  }, [stable, base === null]);
  if (base === null) return fault ? <p className="notice error" role="alert">{fault}</p> : null;
  const push = (dry_run: boolean) => {
    ask<Pushed>("config/push", { text, note, base: base.number, name: "line", dry_run }).then(
      (found) => { setTried(dry_run ? found : null); setFault(""); },
      (error: Error) => { setTried(null); setFault(error.message); },
    );
  };
  return (
    <form className="card form" onSubmit={(event) => { event.preventDefault(); push(true); }}>
      <label className="block">
        Text, from revision {base.number}
        <textarea rows={16} value={text} spellCheck={false} onChange={(event) => { setText(event.target.value); setTried(null); }} />
      </label>
      {base.files.length > 0 && <p className="muted">Its files stay as they are; others come with <code>ctl config push</code></p>}
      {fault && <pre className="notice error lines" role="alert">{fault}</pre>}
      <div className="buttons">
        <button type="submit" className="main" disabled={text === base.text || next > 0}>Show what would change</button>
        <button type="button" className="quiet" disabled={text === base.text} onClick={() => { setBase(null); setTried(null); setFault(""); }}>
          Discard
        </button>
      </div>
      {tried && (
        <>
          <Lines lines={tried.lines} />
          {tried.replay.map((line) => <p key={line}>At this node, {line}</p>)}
          <label className="block">
            Note for the history
            <input value={note} maxLength={200} onChange={(event) => setNote(event.target.value)} />
          </label>
          <button type="button" className="danger" onClick={() => push(false)}>Push to all nodes</button>
        </>
      )}
    </form>
  );
}

function Lines({ lines }: { lines: string[] }) {
  if (lines.length === 0) return <p>No difference</p>;
  return (
    <pre className="lines" tabIndex={0}>
      {lines.map((line, index) => <span key={index} className={LOOKS[line[0] ?? ""]}>{line}{"\n"}</span>)}
    </pre>
  );
}

function goBack(number: number): Order {
  return {
    title: `Go back to revision ${number}`,
    text: "All nodes check it and take it at once. Sites that store otherwise now are purged.",
    command: `neurocache ctl config rollback ${number}`,
    button: "Go back now", path: "config/rollback", body: { to: number },
  };
}

function stop(number: number): Order {
  return {
    title: `Stop revision ${number}`,
    text: "The node that tastes it goes back, and purges the sites that it changes.",
    command: "neurocache ctl config rollback",
    button: "Stop it", path: "config/rollback", body: { stop: number },
  };
}
