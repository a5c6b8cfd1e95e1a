"""A change of leader between the writes of a revision does not leave the revision incomplete."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.metadata import Op
from neuro.config.revision import hash_bytes
from neuro.features.rollout import state_machine
from neuro.features.rollout.revision_store import RevisionStore
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from tests.cluster.backends.cluster_fixtures import running_cluster

PACKED = b"revision"
ENTRY = state_machine.Entry(digest=hash_bytes(PACKED), size_bytes=len(PACKED), at_s=1, node=1)


@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.slow
async def test_write_with_an_unknown_outcome_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_applied: bool
) -> None:
    async with running_cluster("raft", tmp_path) as group:
        secrets = group.planes[1].system
        propose, failures = secrets._log.propose, 0

        async def interrupt(op: Op, *args: Any, **options: Any) -> dict[str, Any]:
            nonlocal failures
            if op is not Op.SYSTEM or not failures:
                return await propose(op, *args, **options)
            failures -= 1
            if is_applied:
                await propose(op, *args, **options)
            raise OutcomeUnknown("leadership changed during the write")

        monkeypatch.setattr(secrets._log, "propose", interrupt)
        store = RevisionStore(secrets)
        version, empty = store.read()
        begun = state_machine.begin(empty, ENTRY)
        failures = 1
        assert await store.swap(version, begun)
        failures = 1
        await store.write_packed(begun.next, PACKED)
        assert store.read_packed(begun.entries[-1]) == PACKED

        failures = 1
        assert not await store.swap(version, state_machine.end(begun, "an outdated decision"))
        failures = 2
        with pytest.raises(OutcomeUnknown):
            await store.write_packed(begun.next, PACKED)
