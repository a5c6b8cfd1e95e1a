// The Cluster page: leader, replication lag, shared cache nodes and membership actions.

import { useState } from "react";
import type { Member, MemberHealth, Store } from "../logic/api_types.ts";
import { age, bytes, count, latency, NONE } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { Command } from "../components/cli_command.tsx";
import { type Action, ActionForm } from "../components/confirm_action.tsx";
import { JoinInstructions } from "../components/join_instructions.tsx";
import { Table } from "../components/table.tsx";
import { LeaderHistory } from "../components/leader_timeline.tsx";
import { Tile } from "./objects.tsx";
import type { PageProps } from "./index.ts";

export function Cluster({ live }: PageProps) {
  const { store, shared, reasons, members } = live.status;
  const [action, setAction] = useState<Action | null>(null);
  const [done, setDone] = useState("");
  const { can_operate } = useSession();
  const choose = (next: Action) => { setDone(""); setAction(next); };
  return (
    <>
      <div className="heading">
        <h1>Cluster</h1>
        <Command text="neurocache ctl members list" />
      </div>
      {members.length > 1 && <Health members={members} />}
      {store && <StoreTiles store={store} />}
      {store && <Members store={store} health={members} isDrained={reasons.includes("drained")} onAction={can_operate ? choose : null} />}
      {store?.members.length === 1 && <JoinInstructions first={store.members[0]!} origin={live.status.origins[0]?.url} />}
      <p className={done ? "notice" : "hidden"} role="status">{done}</p>
      {action && <ActionForm key={action.title} action={action} onEnd={(text) => { setAction(null); setDone(text); }} />}
      {store && !can_operate && (
        <p className="notice">
          To manage the cluster here, open the login link that this command prints: <Command text="neurocache ctl dashboard" />
        </p>
      )}
      <div className="columns">
        {store && <LeaderHistory terms={store.terms} now={live.now} />}
        {shared && shared.nodes.length > 0 && (
          <section className="card">
            <Table
              caption={`Shared cache: ${count(shared.entries)} directory entries, ${count(shared.purge_last - shared.purge_position)} purges pending`}
              columns={["Node", "Peer address", "Load"]} textColumns={[1]} empty=""
              rows={shared.nodes.map(({ node, content_address, load }) => ({
                key: String(node),
                cells: [`node ${node}`, content_address || "–", `${Math.round(load / 10)} %`],
              }))}
            />
          </section>
        )}
      </div>
    </>
  );
}

function Health({ members }: { members: MemberHealth[] }) {
  const upCount = members.filter(({ state }) => state === "up").length;
  return (
    <section className="card">
      <Table
        caption={`Health: ${upCount} of ${members.length} up`}
        columns={["Node", "State", "Region", "Version", "DNS", "Last seen"]} textColumns={[1, 2, 3, 4]} empty=""
        rows={members.map(({ node, state, region, version, dns, last_seen_s }) => ({
          key: String(node),
          cells: [
            `node ${node}`, state === "up" ? state : <b>{state.replace("_", " ")}</b>,
            region ?? NONE, version ?? NONE, dns ?? NONE, last_seen_s === null ? NONE : `${age(last_seen_s)} ago`,
          ],
        }))}
      />
    </section>
  );
}

function StoreTiles({ store }: { store: Store }) {
  const leader = store.leader === 0 ? "none" : `node ${store.leader}`;
  return (
    <dl className="tiles">
      <Tile name="Leader" value={leader} note={`term ${count(store.term)}, leader changes: ${count(store.counts.leader_changes)}`} />
      <Tile name="This node" value={store.role.replaceAll("_", " ")} note={store.votes ? "voting" : "not voting yet"} />
      <Tile name="Commit index" value={count(store.commit_index)} note={`${count(store.queues.unapplied)} entries not yet applied`} />
      <Tile name="KV store keys" value={count(store.keys)} note={`revision ${count(store.revision)}, ${bytes(store.bytes)}`} />
      <Tile name="WAL fsync p50" value={latency(store.disk.sync_p50_s)} note={`p99 ${latency(store.disk.sync_p99_s)}`} />
    </dl>
  );
}

interface MembersProps {
  store: Store;
  health: MemberHealth[];
  isDrained: boolean;
  /** Null if the session is not allowed to change the cluster. */
  onAction: ((action: Action) => void) | null;
}

function Members({ store, health, isDrained, onAction }: MembersProps) {
  const isLeader = store.leader === store.node;
  return (
    <section className="card members">
      <Table
        caption="Members"
        columns={["Node", "Role", "Raft address", ...(isLeader ? ["Lag (entries)"] : []), ...(onAction ? ["Actions"] : [])]}
        textColumns={[1, 2]} empty="None"
        rows={store.members.map((member) => ({
          key: String(member.node),
          cells: [
            `node ${member.node}${member.node === store.node ? " (this node)" : ""}`,
            <Role member={member} />, member.raft_address,
            ...(isLeader ? [formatLag(member)] : []),
            ...(onAction ? [<Actions store={store} health={health} member={member} isDrained={isDrained} onAction={onAction} />] : []),
          ],
        }))}
      />
      {!isLeader && store.leader !== 0 && (
        <p className="muted footnote">Replication lag is only available on the leader. See the dashboard of node {store.leader}.</p>
      )}
    </section>
  );
}

function formatLag({ lag }: Member): string {
  return lag === null ? NONE : count(lag);
}

function Role({ member }: { member: Member }) {
  return member.leader ? <b>leader</b> : <>{member.kind}</>;
}

interface ActionsProps extends MembersProps {
  member: Member;
  onAction: (action: Action) => void;
}

function Actions({ store, health, member, isDrained, onAction }: ActionsProps) {
  const { node } = member;
  const isOwn = node === store.node;
  const actions: [string, Action][] = [];
  const isDown = health.some((each) => each.node === node && each.state === "down");
  if (member.kind === "voter" && !member.leader && !isDown) actions.push(["Make leader", makeTransfer(node)]);
  if (isOwn) actions.push(isDrained ? ["Undo drain", makeDrain(node, false)] : ["Drain", makeDrain(node, true)]);
  if (store.members.length > 1) actions.push(["Remove", makeRemoval(node)]);
  return (
    <span className="buttons">
      {actions.map(([name, action]) => (
        <button
          key={name} type="button" className="quiet" aria-label={`${name}: node ${node}`}
          onClick={() => onAction(action)}
        >
          {name}
        </button>
      ))}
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
