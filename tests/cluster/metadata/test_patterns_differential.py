"""Differential tests of the bounded access pattern log, including snapshot round trips."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro.cluster.metadata import Op, combined_state_machine, commands, make_command, tables
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.limits import PATTERNS_BATCH_BYTES_MAX
from neuro.kvstore.state_machine import Op as KeyOp
from neuro.kvstore.state_machine import make_payload

COUNT_MAX, BYTES_MAX, AGE_S_MAX = 5, 100, 50
STEPS = st.lists(st.tuples(st.integers(0, 200), st.binary(min_size=1, max_size=60)), max_size=30)


@pytest.fixture(autouse=True, scope="module")
def _small_limits() -> object:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tables, "PATTERNS_COUNT_MAX", COUNT_MAX)
        patch.setattr(tables, "PATTERNS_BYTES_MAX", BYTES_MAX)
        patch.setattr(tables, "PATTERNS_AGE_S_MAX", AGE_S_MAX)
        yield


def share(newest_s: int, data: bytes) -> bytes:
    return make_command(Op.PATTERNS, 1, 0, commands.STARTED.pack(newest_s) + data)


def keep(steps: list[tuple[int, bytes]]) -> list[bytes]:
    """Return the expected contents: the longest suffix of batches, trimmed after each append."""
    kept: list[tuple[int, bytes]] = []
    for newest_s, data in steps:
        kept.append((newest_s, data))
        while (
            len(kept) > COUNT_MAX
            or sum(len(each) for _, each in kept) > BYTES_MAX
            or kept[0][0] < newest_s - AGE_S_MAX
        ):
            del kept[0]
    return [data for _, data in kept]


@pytest.mark.slow
@given(STEPS, st.integers(0, 30), st.integers(1, 5_000))
@settings(deadline=None)
def test_every_member_keeps_the_same_newest_batches_also_after_a_snapshot(
    steps: list[tuple[int, bytes]], half: int, cut: int
) -> None:
    first, second = ReplicatedState(), ReplicatedState()
    for index, step in enumerate(steps[:half], 1):
        assert first.apply(index, 1, share(*step)).is_ok
    data = b"".join(first.snapshot())
    second.restore(data[at : at + cut] for at in range(0, len(data), cut))
    assert b"".join(second.snapshot()) == data
    for index, step in enumerate(steps[half:], half + 1):
        assert first.apply(index, 1, share(*step)) == second.apply(index, 1, share(*step))
    record = second.metadata.patterns
    assert record.after(0) == keep(steps)
    assert record.last_sequence == len(steps)
    assert record.size_bytes == sum(map(len, record.after(0)))
    assert record.after(max(0, len(steps) - 2)) == keep(steps)[-2:]
    assert first.state_hash == second.state_hash
    assert b"".join(first.snapshot()) == b"".join(second.snapshot())


def test_snapshot_without_patterns_restores_none() -> None:
    state = ReplicatedState()
    state.apply(1, 1, make_command(Op.PURGE, 1, 0, b"purge"))
    before = b"".join(state.snapshot())
    assert state.apply(2, 1, share(1, b"first")).is_ok
    assert b"first" in b"".join(state.snapshot())
    state.restore([before])
    assert state.metadata.patterns.after(0) == []
    assert b"".join(state.snapshot()) == before


def test_patterns_of_another_version_are_rejected_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    state = ReplicatedState()
    state.apply(1, 1, share(1, b"first"))
    monkeypatch.setattr(combined_state_machine, "PATTERNS_VERSION", 2)
    data = b"".join(state.snapshot())
    monkeypatch.undo()
    with pytest.raises(ValueError, match="unsupported access pattern version"):
        ReplicatedState().restore([data])


@pytest.mark.parametrize("size", [0, PATTERNS_BATCH_BYTES_MAX + 1])
def test_empty_and_too_large_batches_are_rejected(size: int) -> None:
    state = ReplicatedState()
    assert not state.apply(1, 1, share(1, bytes(size))).is_ok
    assert state.metadata.patterns.last_sequence == 0


def test_patterns_cost_neither_time_nor_revisions_of_the_store() -> None:
    state = ReplicatedState()
    state.apply(1, 1, make_payload(KeyOp.PUT, "k", b"v"))
    revision = state.keys.revision
    state.apply(2, 1, share(1, b"first"))
    assert (state.keys.revision, state.keys.lease_count) == (revision, 0)
