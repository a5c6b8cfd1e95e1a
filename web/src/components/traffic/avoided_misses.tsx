// The misses that each mechanism has avoided, their waiting time, and the requests that it has sent.

import type { SavingsTotal } from "../../logic/api_types.ts";
import { listMechanisms } from "../../logic/avoided_misses.ts";
import { formatAvoided, formatSaved } from "../../logic/statistics.ts";
import { bytes, count, duration, NONE, plural } from "../../logic/format.ts";
import { Table } from "../table.tsx";

export function AvoidedMisses({ savings }: { savings: SavingsTotal }) {
  const unusedBytes = Math.max(0, savings.background_bytes - savings.background_used_bytes);
  return (
    <Table
      caption="Misses avoided" note={`Of ${plural(savings.requests, "request")}, in addition to ordinary cache hits`}
      columns={["Mechanism", "Misses avoided", "Time saved", "Origin requests"]} isProse empty=""
      rows={listMechanisms(savings).map(({ name, text, avoided, savedMs, requests }) => ({
        key: name,
        cells: [
          <>{name}<span className="muted block wide-only">{text}</span></>,
          formatAvoided(avoided),
          formatSaved(savedMs),
          requests === null ? NONE : count(requests),
        ],
      }))}
      footer={
        <>
          Each avoided miss is valued at its own object's time to first byte.
          Prefetching has fetched {bytes(unusedBytes)} without a use so far, and learning has taken {duration(savings.learning_cpu_ms / 1_000)} of
          CPU time without training jobs.
        </>
      }
    />
  );
}
