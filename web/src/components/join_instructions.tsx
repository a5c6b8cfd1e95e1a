// Instructions for adding a second node to a single-node cluster.

import type { Member } from "../logic/api_types.ts";
import { quote } from "../logic/shell_quote.ts";
import { Command } from "./cli_command.tsx";

/** The default endpoint of `neurocache ctl members`. */
const DEFAULT_CLIENT = "127.0.0.1:3001";

interface Props {
  first: Member;
  /** An origin of this node, for the second node to use. */
  origin: string | undefined;
}

export function JoinInstructions({ first, origin }: Props) {
  const id = first.node + 1;
  // The default ports for this node ID, as defined in neuro/config.
  const raft = `127.0.0.1:${7000 + id}`;
  const client = `127.0.0.1:${3000 + id}`;
  const peers = `${first.node}=${first.raft_address},${id}=${raft}`;
  const endpointsFlag = first.client_address === DEFAULT_CLIENT ? "" : ` --endpoints ${first.client_address}`;
  const originFlag = origin ? ` --origin ${quote(origin)}` : "";
  return (
    <section className="card form">
      <h2>Add a second node on this host</h2>
      <p><Command text={`neurocache ctl members add ${id} ${raft} ${client}${endpointsFlag}`} /></p>
      <p><Command text={`neurocache serve --id ${id} --join --peers ${peers}${originFlag}`} /></p>
      <p className="muted">
        To run nodes on several hosts, use <code>neurocache up</code> and <code>neurocache join</code>, which also set up
        certificates. See <code>docs/getting-started/deploy-a-cluster.md</code>.
      </p>
    </section>
  );
}
