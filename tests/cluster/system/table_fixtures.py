"""System tables on a log in memory."""

from __future__ import annotations

from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.metadata.owners import Owner
from neuro.cluster.system.cluster_table import ClusterTable
from neuro.cluster.system.table import SystemTable
from tests.cluster.replica_group import ReplicaGroup

NOW_S = 1_900_000_000


class TableGroup(ReplicaGroup):
    def add_table(self, node: int) -> ClusterTable:
        log = self.add_log(node)
        table = ClusterTable(log, propose_ms=1_000, now_s=lambda: NOW_S)
        log.watch(table.on_applied)
        table.on_applied()
        return table


def fill_quota(group: ReplicaGroup, owner: Owner) -> list[str]:
    """Use up the bytes of an owner that has no entries, and return the new names."""
    count = owner.bytes_max // SYSTEM_VALUE_BYTES_MAX
    names = [f"{owner.prefix}filler-{number}" for number in range(count)]
    for name in names:
        group.put(name, bytes(SYSTEM_VALUE_BYTES_MAX))
    return names


def record_changes(table: SystemTable, owner: Owner) -> list[list[str]]:
    """Return a list that receives the sorted names of each notification."""
    changes: list[list[str]] = []
    table.watch(owner, lambda names: changes.append(sorted(names)))
    return changes
