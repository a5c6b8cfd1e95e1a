"""Tests of applying committed entries in batches."""

from __future__ import annotations

from typing import Any

import pytest

from neuro.kvstore.driver.applier import Applier
from neuro.kvstore.replica.system_state import HASH_INTERVAL
from neuro.kvstore.state_machine import KvStateMachine, Op, make_payload
from neuro.raft import Entry, EntryKind


@pytest.mark.parametrize("batch_size", [1, 3, 20])
def test_each_entry_is_reported_once_with_its_term_and_result(batch_size: int) -> None:
    payload = make_payload(Op.PUT, "k", b"v", 0)
    entries = [Entry(index, 1 + index // 4, EntryKind.COMMAND, payload) for index in range(1, 11)]
    applier = Applier(KvStateMachine())
    reported: list[tuple[int, int, int]] = []

    def record(first: int, term: int, results: Any) -> None:
        reported.extend((at, term, result.revision) for at, result in enumerate(results, first))

    for at in range(0, len(entries), batch_size):
        applier.apply_all(tuple(entries[at : at + batch_size]), record)
    assert reported == [(entry.index, entry.term, entry.index) for entry in entries]
    assert applier.bytes_since_snapshot == sum(entry.size_bytes for entry in entries)


def test_hash_check_that_is_due_inside_a_batch_covers_the_state_at_its_index() -> None:
    payload = make_payload(Op.PUT, "k", b"v", 0)
    indexes = range(HASH_INTERVAL - 2, HASH_INTERVAL + 3)
    entries = tuple(Entry(index, 1, EntryKind.COMMAND, payload) for index in indexes)
    single, batched = Applier(KvStateMachine()), Applier(KvStateMachine())
    single.applied_index = batched.applied_index = indexes[0] - 1
    checks = [single.apply(entry)[1] for entry in entries]
    assert [check is not None for check in checks] == [False, False, True, False, False]
    assert batched.apply_all(entries, lambda *_: None) == checks[2]
    assert batched.machine.state_hash == single.machine.state_hash
