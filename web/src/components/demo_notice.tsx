// Labels the traffic of the demo as simulated, and shows the state of its cluster on every page.

import type { LiveEvent } from "../logic/api_types.ts";
import { age, membersUp, plural } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";

export function DemoNotice({ live: { status: { members, store }, now, objects_from_peers } }: { live: LiveEvent }) {
  const term = store?.terms.at(-1);
  return (
    <p className="notice decision demo">
      <span><b>Demo with simulated visitors.</b> Their network link is simulated too.</span>
      <a href={makeHref("cluster")}>
        {membersUp(members)} nodes up · {plural(objects_from_peers, "object")} from other nodes ·{" "}
        {term?.leader ? `node ${term.leader} elected leader ${age(now - term.at)} ago` : "no leader"}
      </a>
    </p>
  );
}
