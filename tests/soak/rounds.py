"""One soak round: clients use new keys during faults, then the cluster is healed and checked.

New keys keep the linearizability search small. Each round's final values are read again at the end
of the run, to detect writes that were lost later.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from dataclasses import dataclass, field

from tests.soak.faults import Fault, choose_fault
from tests.soak.members import (
    heal,
    wait_until_served,
)
from tests.support.cluster import Cluster
from tests.support.kv_history import History
from tests.support.raft_members import (
    wait_until_equal,
)

CLIENT_COUNT = 5
PAUSE_S_MAX = 0.15
"""Between two calls of a client: a round's calls are to be spread over all its faults."""
FILLER_BYTES = 4_000
"""Values that make logs grow, so that members that were away need snapshots."""
QUIET_S_MAX = 1.5


@dataclass
class Report:
    """Summary of one round."""

    number: int
    faults: list[str] = field(default_factory=list)
    call_count: int = 0
    unknown_count: int = 0
    longest_gap_ms: int = 0
    settle_ms: int = 0
    final: dict[str, str] = field(default_factory=dict)


class Filler:
    """Background writer that writes as fast as one client can, without checking results."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.count = 0

    async def run(self) -> None:
        """Until it is cancelled."""
        async with self._cluster.client(timeout_ms=2_000) as client:
            while True:
                writes = [
                    client.call("put", key=f"filler/{n}", value=bytes(FILLER_BYTES))
                    for n in range(16)
                ]
                done = await asyncio.gather(*writes, return_exceptions=True)
                self.count += sum(not isinstance(each, BaseException) for each in done)
                await asyncio.sleep(0.5 if self._cluster.etcd else 0.02)  # etcd has a quota.


async def run_round(cluster: Cluster, number: int, chance: random.Random, fault_s: float) -> Report:
    """Inject faults for `fault_s` seconds, heal the cluster and check the history.

    Raises:
        AssertionError: The cluster violated a guarantee or did not recover.
    """
    report = Report(number)
    history = History(
        number, prefix=f"round-{number}/", pause_s_max=PAUSE_S_MAX, has_sessions=not cluster.etcd
    )
    clients = [cluster.client(timeout_ms=4_000) for _ in range(CLIENT_COUNT)]
    filler = asyncio.create_task(Filler(cluster).run())
    try:
        async with history.record(clients):
            await _break_things(cluster, report, chance, fault_s)
            heal(cluster)
            healed_s = time.monotonic()
            await wait_until_served(cluster)
    finally:
        filler.cancel()
        await asyncio.gather(filler, return_exceptions=True)
    statuses = [] if cluster.etcd else await wait_until_equal(cluster)
    report.settle_ms = int(1_000 * (time.monotonic() - healed_s))
    assert not any(a for s in statuses for a in s["alarms"] if a["kind"] == "corrupt"), statuses
    report.final = await read_all(cluster, history.prefix)
    history.record_final_values(report.final)
    await asyncio.to_thread(history.check)
    done = history.list_completed()
    report.call_count, report.unknown_count = len(done), history.unknown_count
    report.longest_gap_ms = _find_longest_gap_ms([op.end for op in done])
    assert done, "no call completed in the whole round"
    return report


async def _break_things(
    cluster: Cluster, report: Report, chance: random.Random, fault_s: float
) -> None:
    deadline_s = time.monotonic() + fault_s
    while time.monotonic() < deadline_s:
        await asyncio.sleep(chance.uniform(0.2, QUIET_S_MAX))
        fault: Fault = choose_fault(cluster, chance)
        report.faults.append(fault.name)
        await fault.run(cluster, chance)


async def read_all(cluster: Cluster, prefix: str) -> dict[str, str]:
    """The values of a round's keys, as a linearizable read has them."""
    async with cluster.client(timeout_ms=15_000) as client:
        return {item["key"]: item["value"].decode() async for item in client.scan(prefix)}


def _find_longest_gap_ms(ends_ns: list[int]) -> int:
    ends_ns.sort()
    gaps = [later - earlier for earlier, later in itertools.pairwise(ends_ns)]
    return max(gaps, default=0) // 1_000_000
