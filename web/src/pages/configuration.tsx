// The Configuration page: rollout status, editor and history of the cluster configuration, the
// certificates, and the effective settings of this node.

import { useState } from "react";
import type { RevisionRow, Revisions } from "../logic/api_types.ts";
import { age } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { Command, LoginHint } from "../components/cli_command.tsx";
import { RevisionDiff } from "../components/config_diff.tsx";
import { Certificates } from "../components/configuration/certificates.tsx";
import { ConfigEditor } from "../components/configuration/config_editor.tsx";
import { type Action, ActionDialog, Dialog } from "../components/confirm_action.tsx";
import { Folded } from "../components/folded.tsx";
import { ErrorNotice, Prose } from "../components/prose.tsx";
import { NoRevisions, RolloutStatus } from "../components/rollout_status.tsx";
import { Settings } from "../components/configuration/settings.tsx";
import { Table } from "../components/table.tsx";
import { State, type Tone } from "../components/tiles.tsx";
import { usePoll } from "../components/use_poll.ts";
import type { PageProps } from "./index.ts";

const STATE_TONES: Record<RevisionRow["state"], Tone> = { active: "good", rolling_out: "warn", superseded: "neutral", aborted: "bad" };

export function Configuration({ live, query }: PageProps) {
  if (!live.status.revision) {
    return (
      <>
        <NoRevisions />
        <Certificates https={live.status.https} />
        <Settings query={query} />
      </>
    );
  }
  return (
    <>
      {live.status.revision.file_error && <p className="notice error"><Prose text={live.status.revision.file_error} /></p>}
      <ClusterConfiguration now={live.now} />
      <Certificates https={live.status.https} />
      <Folded title={`Effective settings of node ${live.status.id}`}><Settings query={query} /></Folded>
    </>
  );
}

function ClusterConfiguration({ now }: { now: number }) {
  const { data, errorText } = usePoll<Revisions>("config/history", 1000);
  const { can_operate } = useSession();
  const [action, setAction] = useState<Action | null>(null);
  const [compared, setCompared] = useState(0);
  const listActions = ({ number, state }: RevisionRow, stable: number) => (
    <span className="buttons">
      {state === "superseded" && <button type="button" onClick={() => setAction(makeRollback(stable, number))}>Roll back to {number}</button>}
      {state === "rolling_out" && <button type="button" onClick={() => setAction(makeAbort(number))}>Abort</button>}
      <button type="button" aria-label={`Diff of revision ${number}`} onClick={() => setCompared(number)}>Diff</button>
    </span>
  );
  return (
    <>
      <ErrorNotice text={errorText} />
      {!data && !errorText && <p className="muted">Loading…</p>}
      {data && <RolloutStatus revisions={data} />}
      {!can_operate && <LoginHint purpose="edit or roll back the configuration" />}
      {data && (
        <div className="columns editing">
          {can_operate && <ConfigEditor revisions={data} />}
          <Table
            caption="History" columns={["Revision", ...(can_operate ? ["Actions"] : [])]} isProse empty="No revisions yet"
            rows={data.revisions.map((row) => ({
              key: String(row.number),
              cells: [
                <>
                  <b>{row.number}</b> <State tone={STATE_TONES[row.state]} text={row.state} /> {row.note}
                  <span className="muted block" title={new Date(row.at * 1000).toLocaleString()}>{age(now - row.at)} ago on node {row.node}{row.decision && `; ${row.decision}`}</span>
                </>,
                ...(can_operate ? [listActions(row, data.stable)] : []),
              ],
            }))}
            footer={<Command text="neurocache ctl config history" />}
          />
        </div>
      )}
      {action && <ActionDialog action={action} onEnd={() => setAction(null)} />}
      {compared > 0 && <Dialog title={`Changes in revision ${compared}`} onClose={() => setCompared(0)}><RevisionDiff from={0} to={compared} /></Dialog>}
    </>
  );
}

function makeRollback(stable: number, number: number): Action {
  return {
    title: `Roll back to revision ${number}`,
    text: "The revision is validated and applied at once. Sites whose caching rules change are purged.",
    details: <RevisionDiff from={stable} to={number} />,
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
