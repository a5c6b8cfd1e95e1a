// The certificates that this node serves.

import type { Https } from "../../logic/api_types.ts";
import { plural } from "../../logic/format.ts";
import { Table } from "../table.tsx";

export function Certificates({ https }: { https: Https | null | undefined }) {
  if (!https?.certificates.length) return null;
  return (
    <Table
      caption="Certificates" columns={["Names", "Expires in"]} isProse empty=""
      rows={https.certificates.map(({ names, from, days_left }) => ({
        key: names.join(),
        cells: [<>{names.join(", ")}<span className="muted block">Source: {from}</span></>, days_left > 0 ? plural(Math.floor(days_left), "day") : <b className="bad">expired</b>],
      }))}
    />
  );
}
