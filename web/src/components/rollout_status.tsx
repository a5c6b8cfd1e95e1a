// The progress of a configuration rollout.

import type { Revisions } from "../logic/api_types.ts";
import { useLive } from "../logic/node_state_stream.ts";
import { Command } from "./cli_command.tsx";
import { Prose } from "./prose.tsx";
import { State } from "./tiles.tsx";

/** Whether this node has no other members, so that a rollout has no canary phase. */
export function useIsSingleNode(): boolean {
  return (useLive().event?.status.members.length ?? 0) <= 1;
}

export function RolloutStatus({ revisions }: { revisions: Revisions }) {
  const { stable, next, canary_node, canary_elapsed_s, nodes, unmanaged_nodes, down_nodes, replay } = revisions;
  const newest = revisions.revisions[0];
  const running = nodes.filter(({ revision }) => revision === stable).length;
  let text = stable ? `Revision ${stable} is active on ${running} of ${nodes.length + unmanaged_nodes.length + down_nodes.length} nodes` : "The cluster has no configuration yet";
  if (next) text = canary_node ? `Revision ${next} is running on canary node ${canary_node}` : `All nodes are validating revision ${next}`;
  return (
    <section className="card form">
      <h2 aria-live="polite">{text}</h2>
      {next > 0 && canary_node > 0 && newest && (
        <label className="block">
          Canary phase: {canary_elapsed_s} of {newest.canary_s} s. The revision is rolled back if the canary has more errors than the other nodes.
          <progress value={canary_elapsed_s} max={newest.canary_s} />
        </label>
      )}
      {next > 0 && replay.map((line) => <p key={line}>{line}</p>)}
      {newest?.state === "aborted" && <p className="notice error">Revision {newest.number} was aborted: <Prose text={newest.decision} /></p>}
      {nodes.map(({ node, error }) => error && <p key={node} className="notice error">Node {node} cannot apply the active revision: <Prose text={error} /></p>)}
      {down_nodes.map((node) => <p key={node}><State tone="bad" text={`node ${node} is down`} /> It applies the active revision when it returns.</p>)}
      {unmanaged_nodes.map((node) => <p key={node}>Node {node} has not reported its revision yet.</p>)}
    </section>
  );
}

export function NoRevisions() {
  return (
    <p className="notice">
      This node has no revisions. To change it, edit the file and run <Command text="neurocache ctl config reload" />
      <span className="muted block">
        The editor and rollback are not available with <code>--no-cluster</code> or on a read-only disk.
      </span>
    </p>
  );
}
