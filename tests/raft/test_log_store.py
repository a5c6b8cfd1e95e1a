"""The compiled log index agrees with its Python reference, also for invalid arguments."""

from __future__ import annotations

from random import Random

import pytest

from neuro.raft import Entry, EntryKind, LogStore
from neuro.util.invariants import InvariantError
from tests.raft.reference_log_store import ReferenceLogStore

INTEGER_MAX = (1 << 63) - 1
"""The largest number that a peer can send."""


def call(store: LogStore | ReferenceLogStore, name: str, arguments: tuple[object, ...]) -> object:
    try:
        result = getattr(store, name)(*arguments)
    except InvariantError as error:
        result = str(error)
    return result, store.base_index, store.last_index


def draw_call(random: Random, store: ReferenceLogStore) -> tuple[str, tuple[object, ...]]:
    indexes = [0, INTEGER_MAX, *range(store.base_index - 1, store.last_index + 3)]
    low, high = random.choices(indexes, k=2)
    bytes_max = random.choice([random.randrange(100), INTEGER_MAX])
    term = (store.term_at(store.last_index) or 0) + random.randint(-1, 2)
    first = store.last_index + random.choice([0, 1, 1, 1, 2])
    entries = [
        Entry(first + at, term, EntryKind.COMMAND, bytes(random.randrange(4)))
        for at in range(random.randrange(8))
    ]
    calls: list[tuple[str, tuple[object, ...]]] = [
        ("reset", (random.choice([0, 7, 1 << 62]), 3)),
        *[("truncate_from", (low,)), ("compact", (low,))] * 2,
        *[("append", (entries,)), ("entries", (low, high, bytes_max))] * 10,
        *[("term_at", (low,)), ("last_with_term_at_most", (high, term - 2))] * 4,
        *[("size_bytes", (low, high)), ("count_ending_at", (high, bytes_max))] * 4,
    ]
    return random.choice(calls)


def test_random_calls_have_the_results_of_the_reference() -> None:
    random, store, reference = Random(0), LogStore(), ReferenceLogStore()
    for _ in range(10_000):
        drawn = draw_call(random, reference)
        assert call(store, *drawn) == call(reference, *drawn), drawn


@pytest.mark.parametrize("removal", [("truncate_from", (1,)), ("compact", (1,)), ("reset", (0, 0))])
def test_removed_entry_leaves_the_cached_slice(removal: tuple[str, tuple[int, ...]]) -> None:
    store = LogStore([Entry(1, 1, EntryKind.COMMAND, b"old")])
    assert store.entries(1, 1, 0) is store.entries(1, 1, 0)
    call(store, *removal)
    new = Entry(store.last_index + 1, 2, EntryKind.COMMAND, b"new")
    store.append([new])
    assert store.entries(new.index, new.index, 0) == (new,)
