// The group: who leads, who is behind, who holds objects; and what may be changed of it.

import { useState } from "react";
import type { Member, Store } from "../logic/documents.ts";
import { age, bytes, count, latency, NONE } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { Command } from "../parts/command.tsx";
import { type Order, OrderForm } from "../parts/order.tsx";
import { Joining } from "../parts/joining.tsx";
import { Table } from "../parts/table.tsx";
import { Terms } from "../parts/terms.tsx";
import { Tile } from "./objects.tsx";
import type { PageProps } from "./index.ts";

export function Cluster({ live }: PageProps) {
  const { store, shared, reasons } = live.status;
  const [order, setOrder] = useState<Order | null>(null);
  const [done, setDone] = useState("");
  const { can_operate } = useSession();
  const choose = (next: Order) => { setDone(""); setOrder(next); };
  return (
    <>
      <div className="heading">
        <h1>Cluster</h1>
        <Command text="neurocache ctl members list" />
      </div>
      {store && <StoreFigures store={store} />}
      {store && <Members store={store} isDrained={reasons.includes("drained")} onOrder={can_operate ? choose : null} />}
      {store?.members.length === 1 && <Joining first={store.members[0]!} origin={live.status.origins[0]?.url} />}
      <p className={done ? "notice" : "hidden"} role="status">{done}</p>
      {order && <OrderForm key={order.title} order={order} onEnd={(text) => { setOrder(null); setDone(text); }} />}
      {store && !can_operate && (
        <p className="notice">
          To change the group from here, open the link that this command prints: <Command text="neurocache ctl dashboard" />
        </p>
      )}
      <div className="columns">
        {store && <Terms terms={store.terms} now={live.now} />}
        {shared && shared.nodes.length > 0 && (
          <section className="card">
            <Table
              caption={`Shared cache: ${count(shared.entries)} objects known, ${count(shared.purge_last - shared.purge_position)} purges to carry out`}
              columns={["Node", "Gives objects at", "Load"]} texts={[1]} empty=""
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

function StoreFigures({ store }: { store: Store }) {
  const leader = store.leader === 0 ? "none" : `node ${store.leader}`;
  return (
    <dl className="tiles">
      <Tile name="Leader" value={leader} note={`term ${count(store.term)}, changes: ${count(store.counts.leader_changes)}`} />
      <Tile name="This node" value={store.role.replaceAll("_", " ")} note={store.votes ? "votes" : "does not vote yet"} />
      <Tile name="Committed" value={count(store.commit_index)} note={`${count(store.queues.unapplied)} to apply`} />
      <Tile name="Keys" value={count(store.keys)} note={`revision ${count(store.revision)}, ${bytes(store.bytes)}`} />
      <Tile name="Sync of the log" value={latency(store.disk.sync_p50_s)} note={`99 of 100 within ${latency(store.disk.sync_p99_s)}`} />
    </dl>
  );
}

interface MembersProps {
  store: Store;
  isDrained: boolean;
  /** Null for whoever may not change the group. */
  onOrder: ((order: Order) => void) | null;
}

function Members({ store, isDrained, onOrder }: MembersProps) {
  const isLeader = store.leader === store.node;
  return (
    <section className={`card members ${isLeader ? "of-leader" : ""}`}>
      <Table
        caption="Members"
        columns={["Node", "Role", "Peers reach it at", ...(isLeader ? ["Behind", "Last heard"] : []), ...(onOrder ? ["Change"] : [])]}
        texts={[1, 2]} empty="None"
        rows={store.members.map((member) => ({
          key: String(member.node),
          cells: [
            `node ${member.node}${member.node === store.node ? " (this one)" : ""}`,
            <Role member={member} />, member.raft_address,
            ...(isLeader ? [tellLag(member), tellSilence(member)] : []),
            ...(onOrder ? [<Actions store={store} member={member} isDrained={isDrained} onOrder={onOrder} />] : []),
          ],
        }))}
      />
      {!isLeader && store.leader !== 0 && (
        <p className="muted footnote">Only the leader knows how far behind the others are: see the dashboard of node {store.leader}.</p>
      )}
    </section>
  );
}

function tellLag({ lag }: Member): string {
  return lag === null ? NONE : count(lag);
}

function tellSilence({ silent_s }: Member): string {
  return silent_s === null ? NONE : `${age(silent_s)} ago`;
}

function Role({ member }: { member: Member }) {
  return member.leader ? <b>leader</b> : <>{member.kind}</>;
}

interface ActionsProps extends MembersProps {
  member: Member;
  onOrder: (order: Order) => void;
}

function Actions({ store, member, isDrained, onOrder }: ActionsProps) {
  const { node } = member;
  const isOwn = node === store.node;
  const orders: [string, Order][] = [];
  if (member.kind === "voter" && !member.leader) orders.push(["Make leader", makeTransfer(node)]);
  if (isOwn) orders.push(isDrained ? ["Undo drain", makeDrain(node, false)] : ["Drain", makeDrain(node, true)]);
  if (store.members.length > 1) orders.push(["Remove", makeRemoval(node)]);
  return (
    <span className="buttons">
      {orders.map(([name, order]) => (
        <button
          key={name} type="button" className="quiet" aria-label={`${name}: node ${node}`}
          onClick={() => onOrder(order)}
        >
          {name}
        </button>
      ))}
    </span>
  );
}

function makeTransfer(node: number): Order {
  return {
    title: `Make node ${node} the leader`,
    text: "The leader stops taking writes until this member has all of its log, then hands over: some milliseconds.",
    command: `neurocache ctl members transfer ${node}`,
    button: `Make node ${node} the leader`, path: "members/transfer", body: { node },
  };
}

function makeDrain(node: number, drained: boolean): Order {
  return {
    title: drained ? `Drain node ${node}` : `Put node ${node} back into rotation`,
    text: drained
      ? "/readyz says no, so that balancers send nobody here, and leadership is given away. Whoever still comes is served."
      : "/readyz says yes again, and balancers send visitors here.",
    command: `neurocache ctl drain${drained ? "" : " --undo"}`,
    button: drained ? "Drain it" : "Put it back", path: "drain", body: { drained },
  };
}

function makeRemoval(node: number): Order {
  return {
    title: `Remove node ${node} from the group`,
    text: "It gets no log and has no vote any more, and its number is never used again. What it caches is found by nobody else. The group refuses if it would stop.",
    command: `neurocache ctl members remove ${node}`,
    button: `Remove node ${node}`, path: "members/remove", body: { node }, word: `node ${node}`,
  };
}
