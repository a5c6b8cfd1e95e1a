"""The log entries of a site edit do not depend on the size of the configuration."""

from __future__ import annotations

import random
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.metadata.system_table import SystemValues
from neuro.cluster.system.cluster_table import ClusterTable
from neuro.config.revision import Revision
from neuro.features.rollout import state_machine
from neuro.features.rollout.revision_store import RevisionStore, pack_revision, read_stable_revision


class CountingTable(ClusterTable):
    """A table that applies each write at once."""

    write_count = 0

    async def _propose(self, name: str, value: bytes, expected: int) -> None:
        self.write_count += 1
        self._replica.put(self.write_count, name, value, expected)


@pytest.mark.slow
async def test_an_edit_writes_few_entries_and_old_parts_are_removed() -> None:
    log: Any = SimpleNamespace(identity=b"log", machine=SimpleNamespace(system=SystemValues()))
    table, rng = CountingTable(log, propose_ms=1), random.Random(1)
    store, files = RevisionStore(table), {"page.html": rng.randbytes(300_000)}
    sites = [f'[[site]]\nhosts = ["s{number}.test"]\n' for number in range(3_000)]
    for number in range(1, state_machine.KEPT_COUNT_MAX + 10):
        sites[rng.randrange(len(sites))] += "# geändert\n"
        del sites[rng.randrange(len(sites))]
        revision, before = Revision("".join(sites), files), table.write_count
        version, state = store.read()
        if is_edit := number > 2:
            entry, packed = await store.pack_edit(revision, 1, state.find(state.stable))
        else:
            entry, packed = await pack_revision(revision, 1)
        assert await store.begin(version, state, entry, packed) == number
        version, state = store.read()
        await store.swap(version, state_machine.end(state, "", is_accepted=True))
        assert table.write_count - before <= 5 or not is_edit  # A canary phase adds one.
        assert read_stable_revision(table.items("")) == revision
    assert not table.items("config/part/1/")
    state = store.read()[1]
    assert [file.number for file in state.former_files] == [1, 2]

    entry, _ = await store.pack_edit(Revision("".join(sites)), 1, state.entries[-1])
    assert not entry.patched, "a removed file must not stay in the stored data"
