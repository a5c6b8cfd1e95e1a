"""Differential tests of the KV state machine: reference model, snapshots and hash seeds."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from hashlib import blake2b
from itertools import chain
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro.kvstore.state_machine import CommandResult, KvStateMachine, Op, make_payload
from neuro.kvstore.state_machine.ordered_keys import OrderedKeys
from tests.kvstore.state_machine.command_strategies import (
    COMMANDS,
    KEYS,
    VALUES,
    fill_in,
)
from tests.kvstore.state_machine.reference_machine import NaiveMachine


def rows_of(machine: KvStateMachine, revision: int = 0) -> dict[str, tuple[Any, ...]]:
    rows: dict[str, tuple[Any, ...]] = {}
    after = ""
    while True:
        page = machine.scan("", after=after, count_max=2, revision=revision)
        assert page is not None
        rows.update((key, tuple(record)) for key, record in page.items)
        if not page.has_more:
            return rows
        after = page.items[-1][0]


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.lists(COMMANDS, max_size=40))
def test_state_machine_matches_the_reference(commands: list[tuple[Any, ...]]) -> None:
    machine, reference = KvStateMachine(), NaiveMachine()
    seen: dict[str, tuple[Any, ...]] = {}
    watch = machine.watch("", is_prefix=True, next_revision=1)
    for index, unfilled in enumerate(commands, 2):
        command = fill_in(unfilled, machine.time_ms)
        op, *arguments = command
        result = machine.apply(index, 1, make_payload(Op[op.upper()], *arguments))
        # A transaction with duplicate written keys is rejected, whichever error is checked first.
        code, revision = reference.apply(index, op, *arguments)
        assert (result.code, result.revision) == (code, revision), command
        assert rows_of(machine) == reference.rows
        assert machine.time_ms == reference.time_ms
        assert machine.lease_ids() == sorted(reference.leases)
        assert machine.size_bytes == sum(
            len(key.encode()) + len(row[0]) + 128 for key, row in reference.rows.items()
        )
        batch = watch.read_batch(1_000)
        assert batch is not None
        for _, change in batch.changes:
            assert (tuple(change.previous) if change.previous else None) == seen.get(change.key)
            if change.record is None:
                del seen[change.key]
            else:
                seen[change.key] = tuple(change.record)
        assert seen == reference.rows
        assert batch.revision == revision
    for revision, rows in enumerate(reference.states):
        if revision:
            assert rows_of(machine, revision) == rows


@settings(max_examples=80, deadline=None)
@given(st.lists(COMMANDS, max_size=30), st.integers(0, 30), st.integers(1, 97))
@pytest.mark.slow
def test_a_restored_machine_goes_on_as_if_nothing_had_happened(
    commands: list[tuple[Any, ...]], cut: int, width: int
) -> None:
    machine, restored = KvStateMachine(), KvStateMachine()
    for index, unfilled in enumerate(commands, 2):
        if index == cut + 2:
            data = b"".join(machine.snapshot())
            chunks = [data[i : i + width] for i in range(0, len(data), width)]
            restored.restore(chunks)
        op, *arguments = fill_in(unfilled, machine.time_ms)
        payload = make_payload(
            Op[op.upper()], *arguments, session=2, sequence=1 + index % 5, acknowledged=index % 3
        )
        if index == 2:
            payload = make_payload(Op.SESSION_OPEN)
        result = machine.apply(index, 1, payload)
        if index >= cut + 2:
            assert restored.apply(index, 1, payload) == result
    if cut < len(commands):
        assert restored.state_hash == machine.state_hash
        assert list(restored.snapshot()) == list(machine.snapshot())


@settings(max_examples=200, deadline=None)
@given(st.lists(st.binary(max_size=64) | st.recursive(
    st.none() | st.integers(0, 2**64 - 1) | st.text(max_size=3) | st.binary(max_size=3),
    lambda inner: st.lists(inner, max_size=6), max_leaves=12,
).map(lambda arguments: make_payload(Op.TXN, arguments)), max_size=5))  # fmt: skip
@pytest.mark.slow
def test_no_payload_makes_the_machine_raise(payloads: list[bytes]) -> None:
    machine = KvStateMachine()
    for index, payload in enumerate(payloads, 1):
        result = machine.apply(index, 1, payload)
        assert not result.is_ok or result.revision == 0
    assert machine.revision == 0


@given(st.binary(max_size=300), st.integers(1, 2**40), st.integers(1, 2**40))
def test_a_state_s_hash_covers_the_last_one_the_command_and_its_outcome(
    payload: bytes, index: int, term: int
) -> None:
    machine = KvStateMachine()
    machine.apply(1, 1, make_payload(Op.PUT, "a", b"1", 0))
    before = machine.state_hash
    result = machine.apply(index, term, payload)
    head = f"{index} {term} {len(payload)} ".encode()
    link = before + head + payload + msgpack.packb(result)
    assert machine.state_hash == blake2b(link, digest_size=16).digest()


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(
    st.integers(1, len(Op)),
    st.lists(
        st.none() | st.booleans() | st.integers(0, 2**64 - 1) | KEYS | VALUES
        | st.floats() | st.lists(st.lists(KEYS | VALUES | st.integers(0, 9), max_size=4), max_size=2),
        max_size=5,
    ),
)  # fmt: skip
def test_arguments_of_any_kind_are_rejected_or_obeyed(op: int, arguments: list[Any]) -> None:
    machine = KvStateMachine()
    machine.apply(1, 1, make_payload(Op.PUT, "a", b"1", 0))
    before = rows_of(machine)
    result = machine.apply(2, 1, make_payload(Op(op), *arguments))
    if not result.is_ok:
        assert rows_of(machine) == before
    restored = KvStateMachine()
    restored.restore(machine.snapshot())
    assert list(restored.snapshot()) == list(machine.snapshot())


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.text(min_size=1, max_size=3), max_size=60), st.text(max_size=2), st.text(max_size=3)
)
def test_ordered_keys_are_a_sorted_set(words: list[str], prefix: str, after: str) -> None:
    keys, model = OrderedKeys(), set[str]()
    frozen = []
    for word in words:
        frozen.append((keys.snapshot(), sorted(model)))
        (keys.remove if word in model else keys.add)(word)
        model ^= {word}
        expected = sorted(name for name in model if name.startswith(prefix) and name > after)
        assert list(keys.iterate_prefix(prefix, after)) == expected
    assert len(keys) == len(model)
    assert all(list(chain.from_iterable(runs)) == then for runs, then in frozen)


def test_ordered_keys_divide_and_vanish_run_by_run() -> None:
    order = random.Random(1)
    names = [f"{number:05}" for number in range(6_000)]
    order.shuffle(names)
    keys = OrderedKeys(names[:2_000])
    for name in names[2_000:]:
        keys.add(name)
    assert list(keys.iterate_from("")) == sorted(names)
    order.shuffle(names)
    frozen = []
    while names:
        if len(names) % 500 == 0:
            frozen.append((keys.snapshot(), sorted(names)))
        keys.remove(names.pop())
        if len(names) % 500 == 0:
            assert list(keys.iterate_from("03")) == sorted(n for n in names if n >= "03")
    assert len(keys) == 0
    assert all(list(chain.from_iterable(runs)) == then for runs, then in frozen)


HISTORY_PROGRAM = """
import random
from hashlib import sha256
from neuro.kvstore.state_machine import KvStateMachine, Op, make_payload
random = random.Random(7)
machine = KvStateMachine()
for index in range(2, 3_000):
    key = "k%d" % random.randrange(200)
    lease = random.choice([0, 0, *machine.lease_ids()[-3:]])
    payload = random.choice([
        make_payload(Op.PUT, key, b"v%d" % index, lease),
        make_payload(Op.PUT, key, b"v%d" % index, lease, session=5, sequence=index, acknowledged=index - 9),
        make_payload(Op.DELETE, key[:2], True),
        make_payload(Op.LEASE_GRANT, 1_000),
        make_payload(Op.LEASE_REVOKE, lease),
        make_payload(Op.SESSION_OPEN),
        make_payload(Op.TICK, machine.time_ms, random.randrange(2_000)),
        make_payload(Op.TXN, [[key, "version", "<", 3]], [["put", key, b"t", lease], ["put", key + "t", b"t", lease]], [["delete", key]]),
    ]) if index != 5 else make_payload(Op.SESSION_OPEN)
    machine.apply(index, index // 100, payload)
print(machine.state_hash.hex(), machine.revision, machine.lease_count, sha256(b"".join(machine.snapshot())).hexdigest())
"""


@pytest.mark.slow
def test_equal_logs_give_equal_bytes_whatever_the_hash_seed() -> None:
    responses = {
        subprocess.run(
            [sys.executable, "-c", HISTORY_PROGRAM],
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True, text=True, check=True,
        ).stdout
        for seed in ("0", "1", "4242", "random")
    }  # fmt: skip
    assert len(responses) == 1
    assert int(responses.pop().split()[1]) > 500


def test_large_values_compact_the_history() -> None:
    machine = KvStateMachine()
    payload = make_payload(Op.PUT, "key", bytes(1 << 20), 0)
    for index in range(2, 42):
        assert type(machine.apply(index, 1, payload)) is CommandResult
        assert machine.applied_index == index
    assert machine.compacted_revision > 0
