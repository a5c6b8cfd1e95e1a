// The Cluster page: the state of each node, the topology, join tokens and membership actions.

import { useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import type { MemberHealth, NewJoinToken, RoundTrips, Status, Store } from "../logic/api_types.ts";
import { age, bytes, clock, count, latency, memberProblems, membersUp, NONE, plural } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { Command, LoginHint } from "../components/cli_command.tsx";
import { type Action, ActionDialog, Dialog } from "../components/confirm_action.tsx";
import { Folded } from "../components/folded.tsx";
import { LeaderHistory } from "../components/cluster/leader_timeline.tsx";
import { ErrorNotice } from "../components/prose.tsx";
import { Table } from "../components/table.tsx";
import { MEMBER_TONES, State, type Tile, Tiles } from "../components/tiles.tsx";
import { describeRoundTrip, Topology, TOPOLOGY_NODES_MAX } from "../components/cluster/topology.tsx";
import { usePoll } from "../components/use_poll.ts";
import type { PageProps } from "./index.ts";

const DNS_LABELS: Record<string, string> = { live: "in rotation", silent: "removed", unready: "removed: not ready", unreached: "removed: unreachable" };

export function Cluster({ live: { status, now, objects_from_peers } }: PageProps) {
  const { store, members } = status;
  const own = Number(status.id);
  const [action, setAction] = useState<Action | null>(null);
  const [isAdding, setAdding] = useState(false);
  const [done, setDone] = useState("");
  const { can_operate } = useSession();
  const measured = usePoll<RoundTrips>("members/round-trips", 5_000).data?.members ?? [];
  const problems = memberProblems(members);
  const roundTrips = new Map(measured.map(({ node, rtt_s }) => [node, rtt_s]));
  return (
    <>
      <p className={done ? "notice good" : "hidden"} role="status">{done}</p>
      <Table
        caption="Nodes" note={`${status.problems.length ? "Degraded" : "Healthy"}: ${membersUp(members)} up${problems && ` (${problems})`}`}
        action={store && <button type="button" className="main" onClick={() => setAdding(true)}>Add a node</button>}
        columns={["Node", "State", "Role", "Region", "Version", "DNS", "Round trip", "Last seen", ...(can_operate ? ["Actions"] : [])]}
        textColumns={[1, 2, 3, 4, 5]} wideColumns={[2, 4, 5, 6, 7]} isProse empty=""
        rows={members.map((member) => {
          const { node, state, role, region, version, dns, last_seen_s, reasons } = member;
          return {
            key: String(node),
            cells: [
              <><b>node&nbsp;{node}</b>{node === own && <span className="muted"> (this&nbsp;node)</span>}</>,
              <><State tone={MEMBER_TONES[state]} text={state} />{reasons.length > 0 && <span className="muted block">{reasons.join(", ").replaceAll("_", " ")}</span>}</>,
              role, <span className="nowrap">{region ?? NONE}</span>, version ?? NONE, dns === null ? NONE : DNS_LABELS[dns] ?? dns,
              describeRoundTrip(state, roundTrips.get(node)), last_seen_s === null || node === own ? NONE : `${age(last_seen_s)} ago`,
              ...(can_operate ? [<Actions status={status} member={member} onAction={setAction} />] : []),
            ],
          };
        })}
        footer={<>{members.length > 1 && `This node has received ${plural(objects_from_peers, "object")} from its peers. `}<Command text="neurocache ctl status" /></>}
      />
      <div className="columns">
        {members.length > 1 && members.length <= TOPOLOGY_NODES_MAX && <Topology members={members} own={own} roundTrips={roundTrips} />}
        {store && members.length > 1 && <Tiles tiles={listQuorumTiles(status, store)} />}
      </div>
      {store && members.length > 1 && <LeaderHistory terms={store.terms} now={now} />}
      {!store && !status.shared && <p className="notice">This node runs without a cluster. To create one, use <code>neurocache up</code> and <code>neurocache join</code>.</p>}
      {!can_operate && <LoginHint purpose="manage nodes" />}
      {(store || status.shared) && <Folded title="Replication internals"><Internals status={status} /></Folded>}
      {action && <ActionDialog action={action} onEnd={(text) => { setAction(null); setDone(text); }} />}
      {isAdding && (
        <Dialog title="Add a node" onClose={() => setAdding(false)}>
          {can_operate ? <JoinCommand /> : <LoginHint purpose="create a join token" />}
        </Dialog>
      )}
    </>
  );
}

function listQuorumTiles({ members, dns, shared }: Status, store: Store): Tile[] {
  const voters = members.filter(({ role }) => role !== "learner");
  const running = voters.filter(({ state }) => state !== "down" && state !== "unknown").length;
  const needed = Math.floor(voters.length / 2) + 1;
  const spare = Math.max(0, running - needed);
  const purgeLag = shared ? shared.purge_last - shared.purge_position : 0;
  return [
    ["Quorum", store.leader ? "yes" : "lost", `${running} of ${plural(voters.length, "voter")} running, ${needed} needed`, !store.leader],
    ["Further failures tolerated", count(spare), "before purges and changes stop", spare === 0 && running < voters.length],
    ["Leader", store.leader ? `node ${store.leader}` : "none", `${plural(store.counts.leader_changes, "change")} since node start`],
    dns
      ? ["In DNS rotation", `${dns.nodes.filter(({ state }) => state === "live").length} of ${dns.nodes.length}`, dns.zone]
      : ["Pending purges", count(purgeLag), "on this node"],
  ];
}

function JoinCommand() {
  const [created, setCreated] = useState<NewJoinToken | null>(null);
  const [errorText, setErrorText] = useState("");
  useEffect(() => void callApi<NewJoinToken>("members/join-token", {}).then(setCreated, (error: Error) => setErrorText(error.message)), []);
  if (errorText) {
    return (
      <>
        <ErrorNotice text={errorText} />
        <p>A node that was started with <code>neurocache serve</code> can issue join tokens after you stop it and run:</p>
        <Command text="neurocache up --adopt" />
      </>
    );
  }
  if (!created) return <p className="muted">Creating a join token…</p>;
  return (
    <>
      <p>Run this command on the new host. Add <code>--region NAME</code> if you use GeoDNS.</p>
      <Command text={`neurocache join ${created.token}`} />
      <p className="notice warning">
        Treat the token like a password. It admits one node until {clock(created.expires_at)}, and gives that node the cluster's private keys.
      </p>
      <p className="muted">To revoke all unused tokens: <Command text="neurocache ctl join-token revoke" /></p>
    </>
  );
}

function Internals({ status: { store, shared } }: { status: Status }) {
  return (
    <>
      {store && (
        <Tiles
          tiles={[
            ["Raft term", count(store.term), store.votes ? "this node votes" : "this node does not vote yet"],
            ["Commit index", count(store.commit_index), `${count(store.queues.unapplied)} entries not yet applied`],
            ["KV store keys", count(store.keys), `revision ${count(store.revision)}, ${bytes(store.bytes)}`],
            ["WAL fsync p50", latency(store.disk.sync_p50_s), `p99 ${latency(store.disk.sync_p99_s)}`],
          ]}
        />
      )}
      <div className="columns">
        {store && (
          <Table
            caption="Raft members" note="Only the leader knows the lag" columns={["Node", "Raft address", "Lag (entries)"]} textColumns={[1]} isProse empty="None"
            rows={store.members.map(({ node, raft_address, lag }) => ({ key: String(node), cells: [`node ${node}`, raft_address, lag === null ? NONE : count(lag)] }))}
          />
        )}
        {shared && (
          <Table
            caption="Shared cache" note={`${count(shared.entries)} directory entries, ${count(shared.purge_last - shared.purge_position)} purges pending`}
            columns={["Node", "Peer address"]} textColumns={[1]} isProse empty="None"
            rows={shared.nodes.map(({ node, content_address }) => ({ key: String(node), cells: [`node ${node}`, content_address || NONE] }))}
          />
        )}
      </div>
    </>
  );
}

function Actions({ status, member: { node, role, state }, onAction }: { status: Status; member: MemberHealth; onAction: (action: Action) => void }) {
  const actions: [string, Action][] = [];
  if (role === "voter" && state !== "down") actions.push(["Make leader", makeTransfer(node)]);
  if (String(node) === status.id) actions.push(status.reasons.includes("drained") ? ["Undo drain", makeDrain(node, false)] : ["Drain", makeDrain(node, true)]);
  if (status.store && status.members.length > 1) actions.push(["Remove", makeRemoval(node)]);
  return (
    <span className="buttons">
      {actions.map(([name, action]) => <button key={name} type="button" aria-label={`${name}: node ${node}`} onClick={() => onAction(action)}>{name}</button>)}
    </span>
  );
}

function makeTransfer(node: number): Action {
  return {
    title: `Make node ${node} the leader`,
    text: "The current leader pauses writes until this member has the complete log, then transfers leadership. This usually takes a few milliseconds.",
    command: `neurocache ctl members transfer ${node}`,
    button: `Make node ${node} the leader`, path: "members/transfer", body: { node },
  };
}

function makeDrain(node: number, drained: boolean): Action {
  return {
    title: drained ? `Drain node ${node}` : `Put node ${node} back into rotation`,
    text: drained
      ? "/readyz reports not ready, so load balancers stop sending traffic to this node. If it is the leader, it transfers leadership. Requests that still arrive are served."
      : "/readyz reports ready again, so load balancers resume sending traffic to this node.",
    command: `neurocache ctl drain${drained ? "" : " --undo"}`,
    button: drained ? "Drain node" : "Return to rotation", path: "drain", body: { drained },
  };
}

function makeRemoval(node: number): Action {
  return {
    title: `Remove node ${node} from the cluster`,
    text: "The node stops replicating and voting, and its ID cannot be reused. Other nodes no longer fetch cached objects from it. The removal is rejected if the cluster would lose quorum.",
    command: `neurocache ctl members remove ${node}`,
    button: `Remove node ${node}`, path: "members/remove", body: { node }, confirmText: `node ${node}`,
  };
}
