// The nodes with their leader, their states and their requests.

import type { MemberHealth, Status, TrafficNode } from "../../logic/api_types.ts";
import { count, membersUp, NONE } from "../../logic/format.ts";
import { makeHref } from "../../logic/hash_router.ts";
import { Table } from "../table.tsx";
import { MEMBER_TONES, State } from "../tiles.tsx";

/** As many as fit next to a chart. */
const NODES_SHOWN = 5;

export function NodeList({ status: { members, store }, traffic }: { status: Status; traffic: TrafficNode[] }) {
  const isCluster = members.length > 1;
  const isLeader = ({ role }: MemberHealth) => isCluster && role === "leader";
  const rank = (member: MemberHealth) => (isLeader(member) ? 0 : member.state === "up" ? 2 : 1);
  const shown = [...members].sort((a, b) => rank(a) - rank(b)).slice(0, NODES_SHOWN).sort((a, b) => a.node - b.node);
  const hasNoLeader = isCluster && store !== null && !store.leader;
  return (
    <Table
      caption="Nodes" columns={["Node", "State", "Requests"]} textColumns={[1]} isProse empty=""
      note={isCluster ? <>{membersUp(members)} up{hasNoLeader && <b className="bad">, no leader</b>}</> : "Standalone"}
      action={<a href={makeHref("cluster")}>{members.length > NODES_SHOWN ? "All nodes" : "Cluster"}</a>}
      rows={shown.map((member) => {
        const requests = traffic.find(({ node }) => node === member.node)?.requests;
        return {
          key: String(member.node),
          cells: [
            <span className="nowrap">node {member.node} {isLeader(member) && <span className="state leader">leader</span>}</span>,
            <State tone={MEMBER_TONES[member.state]} text={member.state} />,
            requests === undefined ? NONE : count(requests),
          ],
        };
      })}
    />
  );
}
